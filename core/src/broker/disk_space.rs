//! Free space of the log directories. Below its reserve a directory takes no records from clients, so that there is room for the metadata log,
//! committed offsets and deletions.
//!
//! Free space is measured once a second. Appends since the last measurement are subtracted from it, so that a fast producer cannot use up the reserve
//! between two measurements.

use super::io::Level;
use super::stored::Pending;
use super::{Broker, Timer};
use crate::id::DirId;
use crate::probe;
use crate::store::StoreOp;
use std::time::Duration;

/// How often free space is measured. The store counts the age of deleted segments in these intervals.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// What is known of one log directory's file system.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskSpace {
    total: Option<u64>,
    /// As last measured.
    free: Option<u64>,
    is_full: bool,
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

    /// Whether so much was appended that the next measurement should not wait for its timer. Each of `dirs` directories gets only a share of the
    /// room, since they may be on one file system.
    fn is_stale(&self, reserve: u64, dirs: u64) -> bool {
        let share = |free: u64| (free.saturating_sub(reserve) / (2 * dirs)).max(reserve / 64);
        !self.is_full && self.free.is_some_and(|free| self.appended - self.requested_at > share(free))
    }
}

impl Broker {
    fn disk_space(&self, dir: DirId) -> Option<&DiskSpace> {
        self.dirs.get(usize::from(dir.0)).map(|known| &known.space)
    }

    fn disk_space_mut(&mut self, dir: DirId) -> &mut DiskSpace {
        &mut self.dirs[usize::from(dir.0)].space
    }

    pub(super) fn is_full(&self, dir: DirId) -> bool {
        self.disk_space(dir).is_some_and(|space| space.is_full)
    }

    /// Free bytes at the last measurement.
    pub(super) fn free_bytes(&self, dir: DirId) -> Option<u64> {
        self.disk_space(dir)?.free
    }

    /// The size of the file system at the last measurement.
    pub(super) fn total_bytes(&self, dir: DirId) -> Option<u64> {
        self.disk_space(dir)?.total
    }

    /// A write has failed for lack of space.
    pub(super) fn mark_full(&mut self, dir: DirId) {
        self.space(dir, 0);
    }

    /// Measures every directory, and sets the timer for the next time.
    pub(super) fn ask_space(&mut self) {
        self.timer(SPACE_INTERVAL, Timer::Space);
        for at in 0..self.dirs.len() {
            self.measure(DirId(u16::try_from(at).expect("few directories")));
        }
    }

    fn measure(&mut self, dir: DirId) {
        if self.dir_offline(dir).is_none() {
            let space = self.disk_space_mut(dir);
            let appended = space.appended;
            space.requested_at = appended;
            self.store(StoreOp::Space { dir }, Pending::Space { dir, appended });
        }
    }

    /// Subtracts the appends among `writes` from the directory's free space.
    pub(super) fn count_appends(&mut self, dir: DirId, writes: &[StoreOp]) {
        let batches = writes.iter().filter_map(|op| if let StoreOp::Append { batches, .. } = op { Some(batches) } else { None });
        let bytes: u64 = batches.flatten().map(|batch| u64::from(batch.header().bytes)).sum();
        if bytes == 0 {
            return;
        }
        let (reserve, dirs) = (self.config.reserve_bytes, self.dirs.len() as u64);
        let space = self.disk_space_mut(dir);
        // Measured before these bytes are counted: the store gets the request ahead of them.
        if space.is_stale(reserve, dirs) {
            self.measure(dir);
        }
        self.disk_space_mut(dir).appended += bytes;
        self.update_full(dir);
    }

    /// The store has measured a directory. The request was made when `appended` bytes had been appended to it.
    pub(super) fn space_measured(&mut self, dir: DirId, total: u64, free: u64, appended: u64) {
        self.disk_space_mut(dir).total = Some(total);
        self.set_free(dir, free, appended);
    }

    /// A directory has `free` bytes now.
    pub(super) fn space(&mut self, dir: DirId, free: u64) {
        let appended = self.disk_space_mut(dir).appended;
        self.set_free(dir, free, appended);
    }

    fn set_free(&mut self, dir: DirId, free: u64, appended: u64) {
        let space = self.disk_space_mut(dir);
        (space.free, space.measured_at) = (Some(free), appended);
        // Creating or truncating a replica takes little space, and may use the reserve.
        if free > 0 {
            self.shape_again(dir);
        }
        self.update_full(dir);
    }

    fn update_full(&mut self, dir: DirId) {
        let reserve = self.config.reserve_bytes;
        let space = self.disk_space_mut(dir);
        let Some(free) = space.estimate() else { return };
        let is_full = free < reserve;
        if std::mem::replace(&mut space.is_full, is_full) == is_full {
            return;
        }
        let path = &self.config.broker.dirs[usize::from(dir.0)].path;
        if is_full {
            let text = format!("log directory {path} has {free} bytes free, fewer than its reserve of {reserve}: produce is refused");
            self.note(Level::Error, text);
        } else {
            probe!("produce resumes when the disk has room again");
            self.note(Level::Info, format!("log directory {path} has room again: produce resumes"));
            self.keep_epoch_at_last();
            self.keep_dir_ids();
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
