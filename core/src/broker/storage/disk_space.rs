//! Free space of the log directories. Below its reserve a directory takes no records from clients,
//! so that there is room for the metadata log, committed offsets, transaction markers and
//! deletions.
//!
//! Free space is measured once a second. Appends since the last measurement are subtracted from it,
//! so that a fast producer cannot use up the reserve between two measurements.

use super::{LogManager, Operation, StorageEvent};
use crate::broker::context::{Context, TimerKind};
use klamm_log::store::StoreOp;
use klamm_protocol::id::DirId;
use klamm_protocol::probe;
use std::time::Duration;

/// How often free space is measured. The store counts the age of deleted segments in these
/// intervals.
const INTERVAL: Duration = Duration::from_secs(1);
/// Markers are tried even without free space: they may fit the last block of their segment, and a
/// failed write takes the replica offline.
const MARKER_BYTES_MIN: u64 = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MeasureTimer;

impl TimerKind for MeasureTimer {
    fn reason(self) -> &'static str {
        "free space check"
    }
}

/// What is known of one log directory's file system.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskSpace {
    total: Option<u64>,
    /// As last measured.
    free: Option<u64>,
    is_full: bool,
    /// Bytes of markers appended since it became full.
    marker_bytes: u64,
    /// Bytes appended since startup.
    appended: u64,
    /// The value of `appended` that `free` accounts for.
    measured_at: u64,
    /// The value of `appended` at the last request for a measurement.
    requested_at: u64,
}

impl DiskSpace {
    fn estimate(&self) -> Option<u64> {
        self.free.map(|free| free.saturating_sub(self.appended - self.measured_at))
    }

    /// Whether so much was appended that the next measurement should not wait for its timer. Each
    /// of `dirs` directories gets only a share of the room, since they may be on one file system.
    fn is_stale(&self, reserve: u64, dirs: u64) -> bool {
        let share = |free: u64| (free.saturating_sub(reserve) / (2 * dirs)).max(reserve / 64);
        !self.is_full
            && self.free.is_some_and(|free| self.appended - self.requested_at > share(free))
    }
}

impl LogManager {
    /// Whether the directory is below its reserve.
    pub(crate) fn is_full(&self, dir: DirId) -> bool {
        self.dir(dir).space.is_full
    }

    /// Below the reserve, transaction markers may use half of the space that was left.
    pub(crate) fn has_room_for_markers(&self, dir: DirId) -> bool {
        let space = &self.dir(dir).space;
        space.marker_bytes < space.estimate().unwrap_or(0).max(MARKER_BYTES_MIN)
    }

    /// Free bytes at the last measurement.
    pub(crate) fn free_bytes(&self, dir: DirId) -> Option<u64> {
        self.dir(dir).space.free
    }

    /// The size of the file system at the last measurement.
    pub(crate) fn total_bytes(&self, dir: DirId) -> Option<u64> {
        self.dir(dir).space.total
    }

    /// Starts the periodic measurements.
    pub(crate) fn start(&mut self, cx: &Context) {
        self.timers.set(cx, Duration::ZERO, MeasureTimer);
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context) {
        if self.timers.pop_expired(cx).is_some() {
            self.timers.set(cx, INTERVAL, MeasureTimer);
            self.dirs().for_each(|dir| self.measure(cx, dir));
        }
    }

    pub(crate) fn check_timers(&self) {
        self.timers.check_periodic(MeasureTimer);
    }

    fn measure(&mut self, cx: &mut Context, dir: DirId) {
        if self.is_online(dir) && !cx.disks().verdict(dir).is_stalled {
            let space = &mut self.dir_mut(dir).space;
            let appended = space.appended;
            space.requested_at = appended;
            self.operations.submit(
                cx,
                StoreOp::Space { dir },
                Operation::MeasureSpace { dir, appended },
            );
        }
    }

    /// Subtracts the appends among `writes` from the directory's free space.
    pub(crate) fn count_appends(&mut self, cx: &mut Context, dir: DirId, writes: &[StoreOp]) {
        let batches = writes.iter().filter_map(|op| {
            if let StoreOp::Append { batches, .. } = op { Some(batches) } else { None }
        });
        let bytes: u64 =
            batches.clone().flatten().map(|batch| u64::from(batch.header().bytes)).sum();
        if bytes == 0 {
            return;
        }
        // Measured before these bytes are counted: the store gets the request ahead of them.
        if self.dir(dir).space.is_stale(cx.reserve_bytes(), self.dirs.len() as u64) {
            self.measure(cx, dir);
        }
        let space = &mut self.dir_mut(dir).space;
        space.appended += bytes;
        if space.is_full {
            let markers =
                batches.flatten().map(|batch| batch.header()).filter(|header| header.is_control());
            space.marker_bytes += markers.map(|header| u64::from(header.bytes)).sum::<u64>();
        }
        self.update_full(cx, dir);
    }

    /// Records that a write has failed for lack of space.
    pub(crate) fn mark_full(&mut self, cx: &mut Context, dir: DirId) {
        let space = &mut self.dir_mut(dir).space;
        (space.free, space.measured_at) = (Some(0), space.appended);
        self.update_full(cx, dir);
    }

    pub(super) fn on_space_measured(
        &mut self,
        cx: &mut Context,
        dir: DirId,
        total: u64,
        free: u64,
        appended: u64,
    ) -> StorageEvent {
        let space = &mut self.dir_mut(dir).space;
        let was_full = space.is_full;
        (space.total, space.free, space.measured_at) = (Some(total), Some(free), appended);
        self.update_full(cx, dir);
        StorageEvent::SpaceMeasured { dir, free, has_recovered: was_full && !self.is_full(dir) }
    }

    fn update_full(&mut self, cx: &mut Context, dir: DirId) {
        let (reserve, space) = (cx.reserve_bytes(), &mut self.dir_mut(dir).space);
        let Some(free) = space.estimate() else { return };
        let is_full = free < reserve;
        if std::mem::replace(&mut space.is_full, is_full) == is_full {
            return;
        }
        space.marker_bytes = 0;
        let now = cx.now();
        cx.disks_mut().schedule_check(now);
        let path = &cx.dir(dir).path;
        if is_full {
            cx.error(format!(
                "log directory {path} has {free} bytes free, less than its reserve of {reserve}: \
                 rejecting produce requests"
            ));
        } else {
            probe!("produce resumes when the disk has room again");
            cx.info(format!(
                "log directory {path} has free space again: accepting produce requests"
            ));
            self.dir_ids_file.retry();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_that_share_a_file_system_are_measured_again_before_they_fill_it() {
        let after = |appended| DiskSpace { free: Some(1_064), appended, ..DiskSpace::default() };
        assert_eq!([100, 101].map(|bytes| after(bytes).is_stale(64, 5)), [false, true]);
        assert!(!DiskSpace { requested_at: 101, ..after(150) }.is_stale(64, 5));
    }
}
