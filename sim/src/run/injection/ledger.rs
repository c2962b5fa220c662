//! The faults that were injected into a node, and what they excuse.

use super::corrupt_file::restore_state_file;
use crate::world::disk::{Disk, FaultCounts};
use klamm_config::quorum::METADATA_FOLDER;
use std::collections::BTreeMap;
use std::io::ErrorKind;

/// How often each fault was planned and took effect, and whether a disk fault justifies a node's
/// shutdown.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    counts: BTreeMap<&'static str, (u64, u64)>,
    /// A disk fault was injected, so a halt is correct. If true, the machine must be rebooted.
    expected_halt: Option<bool>,
    last_fault_counts: FaultCounts,
    /// The number of writes that had failed on a full disk when the node last halted.
    full_errors_at_halt: u64,
    /// The disk's capacity was reduced.
    pub(crate) is_filled: bool,
    /// Reads from the disk failed. Whatever went offline then returns only at the next start.
    pub(crate) needs_restart: bool,
}

impl Ledger {
    /// Counts an attempt to inject a fault.
    pub(crate) fn count_planned(&mut self, name: &'static str) {
        self.counts.entry(name).or_default().0 += 1;
    }

    /// Counts a fault that took effect.
    pub(crate) fn count_effective(&mut self, name: &'static str) {
        self.counts.entry(name).or_default().1 += 1;
    }

    /// Records a disk fault after which the node may halt. With `power`, its machine is then
    /// rebooted.
    pub(crate) fn expect_halt(&mut self, power: bool) {
        self.expected_halt = Some(power || self.expected_halt == Some(true));
    }

    /// The node has a new disk with no faults so far. `left` counts the faults on the disks that it
    /// keeps.
    pub(crate) fn on_disk_replaced(&mut self, left: FaultCounts) {
        self.last_fault_counts = left;
        self.full_errors_at_halt = left.full;
        self.is_filled = false;
    }

    /// Handles a node that has shut itself down. Returns whether the machine must be rebooted. An
    /// operator restores a corrupt state file on `disk`, the node's first.
    ///
    /// # Errors
    /// The node had no reason to shut down.
    pub(crate) fn on_halt(
        &mut self,
        why: &str,
        disk: &Disk,
        fault_counts: FaultCounts,
    ) -> Result<bool, String> {
        if restore_state_file(disk, why) {
            return Ok(false);
        }
        let was_applied = |fault| self.counts.get(fault).is_some_and(|(_, applied)| *applied > 0);
        // A node with a corrupt log does not mark its shutdown as clean, and reports that.
        if why.contains("the log is corrupt") && (fault_counts.rotten > 0 || was_applied("spoil")) {
            return Ok(false);
        }
        // A voter that can read neither its metadata log nor its bound does not know what it has
        // promised. A later start reads the log.
        if why.contains(METADATA_FOLDER)
            && why.contains("is corrupt at offset")
            && was_applied("spoil")
            && was_applied("misdirected-read")
        {
            return Ok(false);
        }
        if why.contains(klamm_metadata::security::MISSING_AUTHORIZER) && was_applied("misconfigure")
        {
            return Ok(false);
        }
        // A halt is reported once the last responses have been sent, which may be after space was
        // freed.
        let was_full = self.is_filled || fault_counts.full > self.full_errors_at_halt;
        self.full_errors_at_halt = fault_counts.full;
        // On a full disk, appends to the metadata log fail: the broker stops, as Kafka does, and
        // restarts when the operator has freed space. There is also no space for the clean shutdown
        // file, so the next start scans the logs, nor for the lock file of a new disk.
        if was_full
            && (why.contains("metadata log")
                || why.contains("the disk is full")
                || why.contains(&ErrorKind::StorageFull.to_string()))
        {
            return Ok(false);
        }
        // A fault that occurs while the node recovers, or closes, is seen by the store before the
        // broker.
        if self.expected_halt.is_none() && why.contains("injected") {
            return Ok(false);
        }
        self.expected_halt
            .take()
            .ok_or_else(|| format!("the node shut down although no disk fault was injected: {why}"))
    }

    pub(crate) fn deny_space(&mut self, disks: &[Disk], pattern: &'static str) {
        disks.iter().for_each(|disk| disk.deny_space_for(Some(pattern)));
        self.is_filled = true;
    }

    /// The node's disks are no longer full. `no-space-for` has taken effect only if it failed
    /// something.
    pub(crate) fn make_room(&mut self, disks: &[Disk]) {
        self.is_filled = false;
        disks.iter().for_each(Disk::make_room);
        let mut has_denied = false;
        for disk in disks {
            has_denied |= disk.take_denial();
        }
        if has_denied {
            self.count_effective("no-space-for");
        }
    }

    /// Injected I/O errors take effect when the store encounters them.
    pub(crate) fn count_io_errors(&mut self, fault_counts: FaultCounts) {
        let errors = fault_counts.io_errors - self.last_fault_counts.io_errors;
        if errors > 0 {
            self.counts.entry("io-error").or_default().1 += errors;
        }
        self.last_fault_counts = fault_counts;
    }
}

/// The counts of all nodes.
pub(crate) fn totals(ledgers: impl Iterator<Item = Ledger>) -> BTreeMap<&'static str, (u64, u64)> {
    let mut all: BTreeMap<&'static str, (u64, u64)> = BTreeMap::new();
    for (name, (planned, effective)) in ledgers.flat_map(|ledger| ledger.counts) {
        let entry = all.entry(name).or_default();
        (entry.0, entry.1) = (entry.0 + planned, entry.1 + effective);
    }
    all
}
