//! The faults of a run and their schedule.

use super::{LOAD, MS, SECOND, pick};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng::Rng;
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The maximum clock drift, in parts per million.
pub(crate) const DRIFT_MAX: i64 = 50_000;

/// A fault that the simulator can inject. Durations are in nanoseconds unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The node's process crashes and is restarted.
    Kill {
        /// The number of effects or disk operations that the node executes before the crash.
        after: u64,
        /// The downtime, in ns.
        down: u64,
    },
    /// The node's machine loses power and is restarted.
    PowerLoss {
        /// The number of effects or disk operations that the node executes before the power loss.
        after: u64,
        /// The downtime, in ns.
        down: u64,
    },
    /// The node shuts down cleanly and is restarted.
    Restart {
        /// The downtime, in ns.
        down: u64,
    },
    /// The node receives no input for this many ns.
    Pause(u64),
    /// One client receives no input for this many ns.
    PauseClient(u64),
    /// One client is partitioned from the node for this many ns.
    Cut(u64),
    /// This many connections are reset.
    Reset(u32),
    /// The disk is slow.
    SlowDisk {
        /// The factor by which its latency grows.
        factor: u32,
        /// The duration, in ns.
        lasts: u64,
    },
    /// The next fsync fails. The machine is then rebooted, because its page cache can no longer be
    /// trusted.
    FailSync,
    /// The next write fails.
    FailWrite,
    /// This many of the next reads fail.
    FailReads(u32),
    /// The disk is full or nearly full.
    FillDisk {
        /// The free space, in bytes.
        left: u64,
        /// The duration, in ns.
        lasts: u64,
        /// The disk runs out of inodes instead: it has space, but no file can be created.
        #[serde(default)]
        files: bool,
    },
    /// The second disk is full, even if files are deleted. The node keeps running, because its
    /// metadata log is on the first disk.
    FillSecondDisk {
        /// The duration, in ns.
        lasts: u64,
    },
    /// All I/O on the second disk fails. Its replicas are offline until the first restart after the
    /// fault has ended.
    BreakDisk {
        /// The duration, in ns.
        lasts: u64,
    },
    /// The node's wall clock jumps by this many ms.
    ClockJump(i64),
    /// A bit flips in a flushed batch.
    Rot {
        /// The node. An intact copy of the batch remains on another one.
        node: u32,
        /// A random number that selects the bit.
        pick: u64,
        /// If not 0, the segment stays intact, and this many reads of it return another sector.
        #[serde(default)]
        misreads: u32,
    },
    /// The node or another one crashes soon after the node takes one of a set of rare code paths,
    /// or acknowledges records.
    Ambush {
        /// Selects the code paths. If `None`, the trigger is an acknowledgement.
        salt: Option<u64>,
        /// The number of effects executed between the trigger and the crash.
        after: u64,
        /// The downtime, in ns.
        down: u64,
        /// Whether the machine loses power.
        power: bool,
    },
    /// Traffic from one node to another is held back for this many ns, in one direction only.
    OneWay(u64),
    /// Each node reaches only its neighbours in a ring for this many ns.
    Ring(u64),
    /// Messages between two nodes are delayed.
    SlowLink {
        /// The maximum additional delay, in ns.
        by: u64,
        /// The duration, in ns.
        lasts: u64,
    },
    /// One connection of a node or a client stalls for this many ns. It loses no data, and other
    /// connections are unaffected.
    Stall(u64),
    /// The node's metadata fetch responses are held back for this many ns. Other traffic is
    /// unaffected.
    LateMetadata(u64),
    /// The node's followers receive no records from it, but are otherwise healthy. They fall out of
    /// its ISRs and rejoin one by one.
    Laggards {
        /// The duration, in ns.
        lasts: u64,
        /// For this many ns at the end, the node has stale metadata. The followers rejoin during
        /// that time.
        late: u64,
    },
    /// The node keeps running but refuses connections for this many ns.
    Refuse(u64),
    /// The node's clocks run fast or slow by this many parts per million.
    Drift(i64),
    /// Several nodes crash at once.
    KillMany {
        /// Whether all nodes crash, instead of two.
        all: bool,
        /// Whether their machines lose power.
        power: bool,
        /// The longest downtime, in ns. Each node is down for a different fraction of it.
        down: u64,
    },
    /// A broker loses its disk and restarts on a newly formatted one. It is not a voter, so no vote
    /// is lost.
    Wipe {
        /// The downtime, in ns.
        down: u64,
    },
    /// A voter of the metadata quorum loses its disk and restarts on a newly formatted one. It
    /// becomes an observer, because it has lost its votes.
    WipeVoter {
        /// The downtime, in ns.
        down: u64,
    },
    /// A broker permanently loses its second disk after a replica has moved there, but before the
    /// controller has learned of the move.
    LoseSecondDisk {
        /// How long to wait for such a move, in ns.
        within: u64,
        /// The downtime, in ns.
        down: u64,
    },
    /// A rolling restart: each node in turn shuts down cleanly and is restarted.
    Rolling {
        /// The downtime of each node, in ns.
        down: u64,
    },
    /// A broker restarts, and loses power just as a leader proposes to add it back to the ISR. The
    /// controller receives the proposal only after the broker's next incarnation is up. Until then,
    /// that incarnation cannot fetch the records that it lost.
    RebootInProposal {
        /// The downtime of the first restart, in ns.
        away: u64,
        /// The downtime after the power loss, in ns.
        down: u64,
        /// Whether the proposal is lost, and retried after the next incarnation has fetched.
        /// Otherwise it is delayed.
        is_lost: bool,
    },
    /// The next node to start finds auxiliary files of its logs corrupt or missing.
    Spoil {
        /// The kind of file.
        what: Spoilt,
        /// A random number that selects the damage.
        pick: u64,
    },
    /// A bit flips in fetch responses that a node receives.
    Garble {
        /// The number of responses.
        answers: u32,
        /// Whether only FetchSnapshot responses are corrupted.
        of_snapshots: bool,
    },
    /// The next node to start gets a new address. Nothing listens on the old one.
    Relocate,
    /// The next message of one kind is delayed, and with it those behind it on its connection. All
    /// other traffic continues.
    DelayMessage {
        /// Its API key.
        api: i16,
        /// Whether it is a response or a request.
        is_response: bool,
        /// Whether a node or a client makes the request.
        between_nodes: bool,
        /// The delay, in ns.
        by: u64,
    },
    /// A node's disks have no space whenever it creates one kind of file. A full disk rarely fails
    /// exactly those, and usually stops the node.
    NoSpaceFor {
        /// The kind.
        files: FileKind,
        /// The duration, in ns.
        lasts: u64,
        /// How often the node is restarted meanwhile.
        restarts: u8,
    },
    /// One disk of a node stops responding, and then continues.
    StallDisk {
        /// The duration, in ns.
        lasts: u64,
        /// Writes and reads still work.
        only_syncs: bool,
        /// It is the second disk, if there is one.
        second: bool,
    },
    /// The disks of a running node are copied. Later it is killed, and starts on the copy.
    OldCopy {
        /// The minimum age of the copy, in ns.
        age: u64,
        /// The longest that a node stays down, in ns.
        down: u64,
        /// All nodes are killed, and that one starts first.
        all: bool,
    },
    /// A majority of the voters is killed, and formatted again with the same directory ids.
    EmptyVoters {
        /// The longest that a node stays down, in ns.
        down: u64,
        /// All nodes are killed, and those start first.
        all: bool,
    },
    /// The wall clock of one node, the same throughout a run, is set days or years ahead or back.
    /// The next such fault may correct it.
    WrongClock {
        /// The node, modulo the number of nodes.
        node: u32,
        /// The step, in ms.
        by: i64,
        /// The node also restarts, and so starts with the new time.
        restarts: bool,
    },
    /// A node restarts with a mistake in its configuration file, and later with the correct file.
    Misconfigure {
        /// What is wrong.
        mistake: super::mistakes::Mistake,
        /// The duration, in ns.
        lasts: u64,
    },
}

/// Files beside the segments of data partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileKind {
    /// Leader epoch checkpoints.
    Epochs,
    /// Producer snapshots.
    Producers,
    /// Transaction indexes.
    Transactions,
    /// The checkpoints of high watermarks, log start offsets and recovery points.
    Offsets,
}

impl FileKind {
    /// What the names of these files and of their temporary files contain.
    pub(crate) fn pattern(self) -> &'static str {
        match self {
            Self::Epochs => "leader-epoch-checkpoint",
            Self::Producers => ".snapshot",
            Self::Transactions => ".txnindex",
            Self::Offsets => "offset-checkpoint",
        }
    }
}

/// Files whose loss or corruption a node must tolerate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Spoilt {
    /// Segment indexes.
    Index,
    /// Producer snapshots.
    Producers,
    /// Leader epoch checkpoints.
    Epochs,
    /// Recovery point checkpoints.
    Points,
    /// High watermark checkpoints.
    Highs,
    /// Metadata snapshots, except the one at the log start offset.
    Metadata,
}

impl Fault {
    /// Whether a `Rot` with this `pick` also corrupts batches that were synced in the last second.
    /// A power loss follows.
    pub(crate) fn hits_recent_batches(pick: u64) -> bool {
        pick >> 48 & 3 == 0
    }

    /// The fault's name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill { .. } => "kill",
            Self::PowerLoss { .. } => "power-loss",
            Self::Restart { .. } => "restart",
            Self::Pause(_) => "pause",
            Self::PauseClient(_) => "pause-client",
            Self::Cut(_) => "cut",
            Self::Reset(_) => "reset",
            Self::SlowDisk { .. } => "slow-disk",
            Self::StallDisk { .. } => "stall-disk",
            Self::FailSync => "fail-sync",
            Self::FailWrite => "fail-write",
            Self::FailReads(_) => "fail-reads",
            Self::FillDisk { .. } => "fill-disk",
            Self::FillSecondDisk { .. } => "fill-second-disk",
            Self::NoSpaceFor { .. } => "no-space-for",
            Self::BreakDisk { .. } => "break-disk",
            Self::ClockJump(_) => "clock-jump",
            Self::WrongClock { .. } => "wrong-clock",
            Self::Rot { misreads: 0, .. } => "rot",
            Self::Rot { .. } => "misdirected-read",
            Self::Ambush { .. } => "ambush",
            Self::OneWay(_) => "one-way",
            Self::Ring(_) => "ring",
            Self::SlowLink { .. } => "slow-link",
            Self::Stall(_) => "stall",
            Self::DelayMessage { .. } => "delay-message",
            Self::LateMetadata(_) => "late-metadata",
            Self::Laggards { .. } => "laggards",
            Self::Refuse(_) => "refuse",
            Self::Drift(_) => "drift",
            Self::KillMany { .. } => "kill-many",
            Self::Wipe { .. } => "wipe",
            Self::WipeVoter { .. } => "wipe-voter",
            Self::OldCopy { .. } => "old-copy",
            Self::EmptyVoters { .. } => "empty-voters",
            Self::LoseSecondDisk { .. } => "lose-second-disk",
            Self::Rolling { .. } => "rolling-restart",
            Self::RebootInProposal { .. } => "reboot-in-proposal",
            Self::Spoil { .. } => "spoil",
            Self::Misconfigure { .. } => "misconfigure",
            Self::Garble { .. } => "garble",
            Self::Relocate => "relocate",
        }
    }
}

impl Fault {
    /// The fault's duration in ns, or `None` if it is instantaneous, however long its consequences
    /// last.
    #[must_use]
    pub fn lasts(self) -> Option<u64> {
        match self {
            Self::Pause(lasts)
            | Self::PauseClient(lasts)
            | Self::Cut(lasts)
            | Self::OneWay(lasts)
            | Self::Ring(lasts)
            | Self::Stall(lasts)
            | Self::LateMetadata(lasts)
            | Self::Laggards { lasts, .. }
            | Self::Refuse(lasts)
            | Self::SlowDisk { lasts, .. }
            | Self::StallDisk { lasts, .. }
            | Self::FillDisk { lasts, .. }
            | Self::FillSecondDisk { lasts }
            | Self::NoSpaceFor { lasts, .. }
            | Self::BreakDisk { lasts }
            | Self::Misconfigure { lasts, .. }
            | Self::SlowLink { lasts, .. } => Some(lasts),
            Self::Kill { .. }
            | Self::PowerLoss { .. }
            | Self::Restart { .. }
            | Self::Reset(_)
            | Self::DelayMessage { .. }
            | Self::FailSync
            | Self::FailWrite
            | Self::FailReads(_)
            | Self::ClockJump(_)
            | Self::WrongClock { .. }
            | Self::Rot { .. }
            | Self::Ambush { .. }
            | Self::Drift(_)
            | Self::KillMany { .. }
            | Self::Wipe { .. }
            | Self::WipeVoter { .. }
            | Self::OldCopy { .. }
            | Self::EmptyVoters { .. }
            | Self::LoseSecondDisk { .. }
            | Self::Rolling { .. }
            | Self::RebootInProposal { .. }
            | Self::Spoil { .. }
            | Self::Garble { .. }
            | Self::Relocate => None,
        }
    }

    /// The affected node in a cluster of `nodes`, or `None` if it is chosen at random.
    pub(crate) fn target(self, nodes: u32) -> Option<u32> {
        if let Self::WrongClock { node, .. } = self {
            return Some(node % nodes + 1);
        }
        if let Self::Rot { node, .. } = self { Some(node) } else { None }
    }

    /// When the node has stale metadata, in ns after the injection.
    pub(crate) fn old_metadata(self) -> Option<Range<u64>> {
        if let Self::Laggards { lasts, late } = self {
            return Some(lasts.saturating_sub(late)..lasts);
        }
        if let Self::LateMetadata(lasts) = self { Some(0..lasts) } else { None }
    }

    /// Whether the fault permanently destroys replicas.
    pub(crate) fn takes_a_disk(self) -> bool {
        matches!(
            self,
            Self::Wipe { .. }
                | Self::WipeVoter { .. }
                | Self::LoseSecondDisk { .. }
                | Self::OldCopy { .. }
                | Self::EmptyVoters { .. }
        )
    }
}

/// A random subset of the faults that the fault bounds allow: with a single replica in page-cache
/// mode no power may be lost.
pub(super) fn faults(durability: Durability, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut kinds: Vec<u32> =
        (0..13).filter(|kind| durability == Durability::Fsync || ![1, 8].contains(kind)).collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(2..=6));
    let mut all = Vec::new();
    for kind in kinds {
        for _ in 0..rng.random_range(1..=4) {
            all.push((rng.random_range(2 * SECOND..LOAD - 2 * SECOND), fault(kind, rng)));
        }
    }
    all.shared_sort();
    all
}

/// The second disk fails in two thirds of the runs that have one. This requires that acknowledged
/// data is flushed.
pub(super) fn with_broken_disks(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if durability == Durability::PageCache || rng.random_ratio(1, 3) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=4) {
        faults.push((
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            Fault::BreakDisk { lasts: rng.random_range(50 * MS..6 * SECOND) },
        ));
    }
    faults.shared_sort();
    faults
}

/// A third of the full disks run out of inodes instead of bytes.
pub(super) fn with_exhausted_inodes(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    for (_, fault) in &mut faults {
        if let Fault::FillDisk { files, .. } = fault {
            *files = rng.random_ratio(1, 3);
        }
    }
    faults
}

/// In a fifth of the runs with `log.durability=fsync`, one kind of file cannot be created for a
/// while.
pub(super) fn with_missing_space(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if durability == Durability::Fsync && rng.random_ratio(1, 5) {
        let files = *pick(
            rng,
            &[FileKind::Epochs, FileKind::Producers, FileKind::Transactions, FileKind::Offsets],
        );
        for _ in 0..rng.random_range(1..=2) {
            let (lasts, restarts) =
                (rng.random_range(2 * SECOND..12 * SECOND), rng.random_range(0..=2));
            faults.push((
                rng.random_range(2 * SECOND..LOAD - lasts),
                Fault::NoSpaceFor { files, lasts, restarts },
            ));
        }
        faults.shared_sort();
    }
    faults
}

/// The second disk fills up in half of the runs that have one.
pub(super) fn with_full_second_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        for _ in 0..rng.random_range(1..=4) {
            // Long enough for topics to be created meanwhile.
            let lasts = rng.random_range(SECOND..10 * SECOND);
            faults.push((
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                Fault::FillSecondDisk { lasts },
            ));
        }
        faults.shared_sort();
    }
    faults
}

/// In half of the clusters, bits flip on one of `nodes`, and in half of those also in the same logs
/// on a second node. Not in page-cache mode, where a power loss could destroy the intact copy.
pub(super) fn with_rot(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    nodes: &[u32],
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    let node = *pick(rng, nodes);
    if durability == Durability::PageCache || rng.random_ratio(1, 2) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=4) {
        faults.push((
            rng.random_range(8 * SECOND..LOAD - 2 * SECOND),
            Fault::Rot { node, pick: rng.random(), misreads: 0 },
        ));
    }
    for _ in 0..*pick(rng, &[0, 1, 4]) {
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 2 * SECOND),
            Fault::Rot { node, pick: rng.random(), misreads: rng.random_range(1..=3) },
        ));
    }
    // All nodes crash before the scrubber finds the flipped bit, so that recovery meets it first.
    let flip = |(at, fault): &(u64, Fault)| {
        if let Fault::Rot { pick, misreads: 0, .. } = fault { Some((*at, *pick)) } else { None }
    };
    let flips: Vec<(u64, u64)> = faults.iter().filter_map(flip).collect();
    for (at, pick) in &flips {
        let crashes = rng.random_ratio(1, 3).then(|| rng.random());
        let crashes = if Fault::hits_recent_batches(*pick) { Some(true) } else { crashes };
        faults.extend(
            crashes.map(|power| (at + 2, Fault::KillMany { all: true, power, down: SECOND })),
        );
    }
    let second = *pick(rng, nodes);
    if second != node && rng.random_ratio(3, 4) {
        faults.extend(
            flips.iter().map(|(at, _)| {
                (at + 1, Fault::Rot { node: second, pick: rng.random(), misreads: 0 })
            }),
        );
    }
    faults
}

/// The faults that need several nodes. With page-cache durability, the fault bounds exclude power
/// loss.
pub(super) fn cluster_faults(durability: Durability, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut kinds: Vec<u32> = (0..7).collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(1..=3));
    let mut all = Vec::new();
    for kind in kinds {
        for _ in 0..rng.random_range(1..=3) {
            all.push((
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                cluster_fault(kind, durability, rng),
            ));
        }
    }
    all
}

/// In half of the clusters, some connections stall for longer than any request timeout. All stalls
/// have ended once the cluster is healed.
pub(super) fn with_stalls(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=8) {
        let (at, lasts) = (
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            rng.random_range(SECOND..16 * SECOND),
        );
        faults.push((at, Fault::Stall(lasts.min(LOAD + STALL_BEYOND_LOAD - at))));
    }
    faults
}

/// In a third of the clusters, disks stop responding for a while.
pub(super) fn with_stalled_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 3) {
        for _ in 0..rng.random_range(1..=3) {
            let (at, lasts) = (
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                rng.random_range(500 * MS..7 * SECOND),
            );
            faults.push((
                at,
                Fault::StallDisk {
                    lasts: lasts.min(LOAD - at),
                    only_syncs: rng.random(),
                    second: rng.random(),
                },
            ));
        }
    }
    faults
}

/// The latest that a stall ends after the load, in ns.
pub(crate) const STALL_BEYOND_LOAD: u64 = 2 * SECOND;

/// In half of the clusters, nodes have stale metadata for a while.
pub(super) fn with_late_metadata(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=8) {
        let (at, lasts) = (
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            rng.random_range(50 * MS..3 * SECOND),
        );
        faults.push((at, Fault::LateMetadata(lasts)));
    }
    faults
}

/// Followers lag in half of the clusters whose `replica.lag.time.max.ms` is at most a second.
pub(super) fn with_laggards(
    mut faults: Vec<(u64, Fault)>,
    lag_ms: u64,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if lag_ms > 1_000 || rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=6) {
        let (at, late) = (
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            rng.random_range(200 * MS..1_800 * MS),
        );
        faults.push((
            at,
            Fault::Laggards { lasts: late + rng.random_range(500 * MS..2_200 * MS), late },
        ));
    }
    faults
}

/// Adds up to `most` faults that take effect when a node starts. Half of them come with a restart.
/// The others affect the next node that starts for any reason.
fn at_starts(
    faults: &mut Vec<(u64, Fault)>,
    most: u32,
    rng: &mut Rng,
    mut fault: impl FnMut(&mut Rng) -> Fault,
) {
    for _ in 0..rng.random_range(1..=most) {
        let at = rng.random_range(2 * SECOND..LOAD - 4 * SECOND);
        faults.push((at, fault(rng)));
        if rng.random_bool(0.5) {
            faults.push((at + MS, Fault::Restart { down: rng.random_range(10 * MS..SECOND) }));
        }
    }
    faults.shared_sort();
}

/// In a quarter of the runs, files beside the logs are corrupted or removed.
pub(super) fn with_corrupt_files(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    use Spoilt as S;
    let kinds = [S::Producers, S::Index, S::Epochs, S::Points, S::Highs, S::Metadata];
    if rng.random_ratio(1, 4) {
        at_starts(&mut faults, 6, rng, |rng| Fault::Spoil {
            what: *pick(rng, &kinds),
            pick: rng.random(),
        });
    }
    faults
}

/// In a sixth of the clusters, nodes restart with new addresses.
pub(super) fn with_relocations(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 6) {
        at_starts(&mut faults, 4, rng, |_| Fault::Relocate);
    }
    faults
}

/// In a sixth of the clusters, bits flip in the fetch responses that nodes receive.
pub(super) fn with_garbles(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 6) {
        for _ in 0..rng.random_range(1..=6) {
            let garble = Fault::Garble {
                answers: rng.random_range(1..=8),
                of_snapshots: rng.random_ratio(1, 3),
            };
            faults.push((rng.random_range(SECOND..LOAD - 2 * SECOND), garble));
        }
    }
    faults
}

/// One or two disks are lost.
pub(super) fn with_wipes(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    remove_bit_flips(&mut faults);
    for _ in 0..rng.random_range(1..=2) {
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 4 * SECOND),
            Fault::Wipe { down: rng.random_range(10 * MS..3 * SECOND) },
        ));
    }
    faults
}

/// Second disks are lost, each just after a replica has moved there.
pub(super) fn with_lost_second_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    remove_bit_flips(&mut faults);
    for _ in 0..rng.random_range(1..=3) {
        let (within, down) =
            (rng.random_range(2 * SECOND..10 * SECOND), rng.random_range(10 * MS..3 * SECOND));
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 4 * SECOND),
            Fault::LoseSecondDisk { within, down },
        ));
    }
    faults
}

/// The lost disk may have had the only intact copy of a corrupt batch.
pub(super) fn remove_bit_flips(faults: &mut Vec<(u64, Fault)>) {
    faults.retain(|(_, fault)| !matches!(fault, Fault::Rot { .. }));
}

/// In half of the runs in which a copy is lost, reads fail shortly before or after each loss, often
/// enough for replicas to be treated as unreadable.
pub(super) fn with_read_errors_at_losses(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    let is_loss = |fault: Fault| {
        fault.takes_a_disk() || (durability == Durability::PageCache && fault.takes_power())
    };
    let losses: Vec<u64> =
        faults.iter().filter(|(_, fault)| is_loss(*fault)).map(|(at, _)| *at).collect();
    if rng.random_bool(0.5) {
        for at in losses.into_iter().flat_map(|at| [at; 3]) {
            faults.push((
                rng.random_range(at - SECOND..at + SECOND / 2),
                Fault::FailReads(*pick(rng, &[3, 6, 12])),
            ));
        }
    }
    faults
}

fn cluster_fault(kind: u32, durability: Durability, rng: &mut Rng) -> Fault {
    let lasts = rng.random_range(50 * MS..4 * SECOND);
    let down = rng.random_range(10 * MS..3 * SECOND);
    match kind {
        0 => Fault::OneWay(lasts),
        1 => Fault::Ring(lasts),
        2 => Fault::SlowLink { by: *pick(rng, &[20 * MS, 200 * MS, SECOND]), lasts },
        3 => Fault::Refuse(lasts),
        4 => Fault::Drift(*pick(rng, &[-DRIFT_MAX, -1_000, 1_000, DRIFT_MAX])),
        5 => Fault::KillMany {
            all: rng.random_bool(0.5),
            power: durability == Durability::Fsync && rng.random_bool(0.5),
            down,
        },
        6 => Fault::Rolling { down: rng.random_range(10 * MS..SECOND) },
        _ => unreachable!("seven kinds"),
    }
}

fn fault(kind: u32, rng: &mut Rng) -> Fault {
    let after = rng.random_range(0..200);
    let down = rng.random_range(10 * MS..3 * SECOND);
    let lasts = rng.random_range(50 * MS..4 * SECOND);
    match kind {
        0 => Fault::Kill { after, down },
        1 => Fault::PowerLoss { after, down },
        2 => Fault::Restart { down },
        3 => Fault::Pause(lasts),
        4 => Fault::PauseClient(lasts),
        5 => Fault::Cut(lasts),
        6 => Fault::Reset(rng.random_range(1..=3)),
        7 => Fault::SlowDisk { factor: rng.random_range(3..60), lasts },
        8 => Fault::FailSync,
        9 => Fault::FailWrite,
        10 => Fault::FailReads(rng.random_range(1..=6)),
        11 => Fault::FillDisk { left: rng.random_range(0..20_000), lasts, files: false },
        12 => Fault::ClockJump(*pick(rng, &[-3_600_000, -5_000, -50, 50, 5_000, 3_000_000])),
        _ => unreachable!("thirteen kinds"),
    }
}
