//! The released profiles.

use crate::plan::profile;
use clap::ValueEnum;

/// An area that a search concentrates on. The command line has more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// Every seed, in order.
    #[default]
    General,
    /// Leader elections: crashes, refused connections and delayed metadata.
    Elections,
    /// Disk errors, full disks, corruption and lost writes.
    Disks,
    /// Consumer groups.
    Groups,
    /// Reassignments, log directory moves and voter changes.
    Moves,
    /// Clean shutdowns, rolling restarts and replaced disks.
    Restarts,
    /// Clock jumps and drift.
    Clocks,
    /// Network partitions, slow links and connection resets.
    Network,
    /// Stale metadata with lagging followers, while min.insync.replicas changes.
    Metadata,
    /// Unclean elections of a replica that lacks records the others have already deleted.
    Unclean,
    /// Failure or loss of a second disk during replica moves and restarts.
    Directories,
    /// Replicas that move off a broker and back while its second disk is offline.
    Returns,
    /// Full disks at startup.
    FullDisks,
    /// Groups that use the consumer protocol (KIP-848).
    Consumers,
    /// Bit flips in old segments.
    Rot,
    /// Crashes with unflushed records, followed by a shutdown soon after the restart.
    PageCache,
    /// Power loss just before a broker rejoins the ISR.
    Rejoins,
    /// Corrupt or missing indexes, snapshots and checkpoints at startup.
    Spoilt,
}

impl Profile {
    /// The seed that it runs as its `number`th, from 0, on clusters of `nodes` nodes.
    #[must_use]
    #[inline]
    pub fn seed(self, number: u64, nodes: u32) -> u64 {
        profile::Profile::value_variants()[self as usize].seed(number, nodes)
    }
}

#[test]
fn the_current_profiles_begin_with_the_released_ones() {
    for released in Profile::value_variants() {
        assert_eq!(format!("{released:?}"), format!("{:?}", profile::Profile::value_variants()[*released as usize]));
    }
}
