//! Snapshots of the metadata log (KIP-630): their file names, and when a fetching replica needs
//! one.
//!
//! Source: Kafka's `Snapshots` and `ReplicatedLog.validateOffsetAndEpoch`.

use super::epochs::Epochs;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_protocol::id::{LeaderEpoch, Offset};

/// The suffix of snapshot files.
pub const CHECKPOINT: &str = ".checkpoint";

/// Identifies a snapshot of the log below `end`, whose last record has `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The offset after its last record.
    pub end: Offset,
    /// That record's epoch.
    pub epoch: LeaderEpoch,
}

impl SnapshotId {
    /// The path of its file. Names are padded, so that their order is that of the snapshots.
    #[must_use]
    pub fn file(self) -> String {
        format!("{METADATA_FOLDER}/{:020}-{:010}{CHECKPOINT}", self.end.0, self.epoch.0)
    }

    /// The snapshot whose file has that path.
    #[must_use]
    pub fn of_file(path: &str) -> Option<Self> {
        let name = path.strip_prefix(METADATA_FOLDER)?.strip_prefix('/')?;
        let (end, epoch) = name.strip_suffix(CHECKPOINT)?.split_once('-')?;
        let digits =
            |text: &str, count| text.len() == count && text.bytes().all(|c| c.is_ascii_digit());
        let named = digits(end, 20) && digits(epoch, 10);
        named.then_some(Self {
            end: Offset(end.parse().ok()?),
            epoch: LeaderEpoch(epoch.parse().ok()?),
        })
    }
}

/// How a replica's log relates to the leader's, given its end offset and last epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PositionCheck {
    /// Its log is a prefix of the leader's.
    Valid,
    /// That epoch, or the one before it, ends at `end` in the leader's log. The replica diverges
    /// there or earlier.
    Diverging {
        /// The leader's largest epoch that is not above the replica's.
        epoch: LeaderEpoch,
        /// Where it ends.
        end: Offset,
    },
    /// The log alone cannot validate the position, or no longer has the following records. The
    /// replica must start from this snapshot.
    Behind(SnapshotId),
}

/// Validates a replica's position against the leader's log. `snapshots` are the leader's snapshots,
/// in order. An epoch of −1 means a log without records.
pub fn check_position(
    (start, end): (Offset, Offset),
    epochs: &Epochs,
    snapshots: &mut dyn DoubleEndedIterator<Item = SnapshotId>,
    (offset, epoch): (Offset, LeaderEpoch),
) -> PositionCheck {
    let earliest = snapshots.next();
    let latest = snapshots.next_back().or(earliest);
    if let (Some(earliest), Some(latest)) = (earliest, latest) {
        let is_between = offset == start && start > Offset::ZERO && epoch != earliest.epoch;
        // A snapshot is shorter than the log that it replaces, so an empty replica always starts
        // from it.
        if offset == Offset::ZERO || offset < start || is_between || epoch < earliest.epoch {
            return PositionCheck::Behind(latest);
        }
    }
    if offset == Offset::ZERO && start == Offset::ZERO {
        return PositionCheck::Valid;
    }
    // An epoch that only the snapshot below the log knows ends where the log's first one begins.
    let (known, at) = epochs.end_of(epoch, end);
    if known == epoch && at >= offset {
        PositionCheck::Valid
    } else {
        PositionCheck::Diverging { epoch: known, end: at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(end: i64, epoch: i32) -> SnapshotId {
        SnapshotId { end: Offset(end), epoch: LeaderEpoch(epoch) }
    }

    fn told(
        log: (i64, i64),
        entries: &[(i32, i64)],
        snapshots: &[SnapshotId],
        (offset, epoch): (i64, i32),
    ) -> PositionCheck {
        let mut epochs = Epochs::default();
        entries
            .iter()
            .for_each(|(epoch, start)| epochs.assign(LeaderEpoch(*epoch), Offset(*start)));
        check_position(
            (Offset(log.0), Offset(log.1)),
            &epochs,
            &mut snapshots.iter().copied(),
            (Offset(offset), LeaderEpoch(epoch)),
        )
    }

    fn diverging(epoch: i32, end: i64) -> PositionCheck {
        PositionCheck::Diverging { epoch: LeaderEpoch(epoch), end: Offset(end) }
    }

    #[test]
    fn file_names_match_kafka_and_round_trip() {
        assert_eq!(
            id(7, 3).file(),
            "__cluster_metadata-0/00000000000000000007-0000000003.checkpoint"
        );
        assert_eq!(SnapshotId::of_file(&id(7, 3).file()), Some(id(7, 3)));
        for other in [
            "__cluster_metadata-0/quorum-state",
            "__cluster_metadata-0/7-3.checkpoint",
            "bootstrap.checkpoint",
            "t-0/",
        ] {
            assert_eq!(SnapshotId::of_file(other), None, "{other}");
        }
    }

    #[test]
    fn a_log_without_snapshots_validates_by_its_epochs() {
        let entries = [(1, 0), (3, 10)];
        assert_eq!(told((0, 20), &entries, &[], (0, -1)), PositionCheck::Valid);
        assert_eq!(told((0, 20), &entries, &[], (20, 3)), PositionCheck::Valid);
        assert_eq!(told((0, 20), &entries, &[], (12, 2)), diverging(1, 10));
        assert_eq!(told((0, 20), &entries, &[], (21, 3)), diverging(3, 20));
        assert_eq!(told((0, 0), &[], &[], (0, -1)), PositionCheck::Valid);
    }

    #[test]
    fn a_replica_below_the_log_start_gets_the_latest_snapshot() {
        let (log, entries, snapshots) =
            ((100, 200), [(5, 100), (7, 150)], [id(100, 5), id(180, 7)]);
        let latest = PositionCheck::Behind(id(180, 7));
        for behind in [(0, -1), (50, 4), (99, 5), (100, 4), (120, 4)] {
            assert_eq!(told(log, &entries, &snapshots, behind), latest, "{behind:?}");
        }
        for sound in [(100, 5), (150, 5), (180, 7), (200, 7)] {
            assert_eq!(told(log, &entries, &snapshots, sound), PositionCheck::Valid, "{sound:?}");
        }
        assert_eq!(told(log, &entries, &snapshots, (160, 5)), diverging(5, 150));
    }

    #[test]
    fn a_snapshots_epoch_is_known_without_its_records() {
        let snapshots = [id(100, 5)];
        assert_eq!(told((100, 120), &[(7, 100)], &snapshots, (100, 5)), PositionCheck::Valid);
        assert_eq!(told((100, 120), &[(7, 100)], &snapshots, (101, 5)), diverging(5, 100));
        assert_eq!(told((100, 100), &[], &snapshots, (100, 5)), PositionCheck::Valid);
        assert_eq!(told((100, 100), &[], &snapshots, (0, -1)), PositionCheck::Behind(id(100, 5)));
    }

    #[test]
    fn the_position_after_the_latest_snapshot_is_valid() {
        for (log, entries) in
            [((100, 120), vec![(5, 100)]), ((0, 120), vec![(4, 0), (5, 90)]), ((100, 100), vec![])]
        {
            assert_eq!(told(log, &entries, &[id(100, 5)], (100, 5)), PositionCheck::Valid);
        }
    }
}
