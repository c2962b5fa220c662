//! The faults that were injected into a node, and what they excuse.

use crate::world::disk::{Bites, Disk};
use klamm_config::quorum::METADATA_FOLDER;
use std::collections::BTreeMap;
use std::io::ErrorKind;

/// How often each fault was planned and bit, and whether a disk fault excuses that a node stops
/// itself.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    counts: BTreeMap<&'static str, (u64, u64)>,
    /// A disk fault was injected, so that a halt is the right reaction; with true, the machine must
    /// be started anew.
    halt_is_due: Option<bool>,
    last_bites: Bites,
    /// Writes that found the disk full, when the node last stopped itself.
    full_excused: u64,
    /// The disk was made small.
    pub(crate) is_filled: bool,
    /// The disk would not read: what is offline since comes back with the next start.
    pub(crate) wants_restart: bool,
}

impl Ledger {
    /// Counts an attempt to inject a fault.
    pub(crate) fn planned(&mut self, name: &'static str) {
        self.counts.entry(name).or_default().0 += 1;
    }

    /// Counts a fault that took effect.
    pub(crate) fn bit(&mut self, name: &'static str) {
        self.counts.entry(name).or_default().1 += 1;
    }

    /// A disk fault strikes after which the node may stop itself; with `power`, its machine is then
    /// rebooted.
    pub(crate) fn disk_fault(&mut self, power: bool) {
        self.halt_is_due = Some(power || self.halt_is_due == Some(true));
    }

    /// The node has another disk, on which nothing has happened; `left` is what happened on those
    /// that it keeps.
    pub(crate) fn another_disk(&mut self, left: Bites) {
        (self.last_bites, self.full_excused, self.is_filled) = (left, left.full, false);
    }

    /// The node has stopped itself. Says whether the machine must be started anew.
    ///
    /// # Errors
    /// It had no reason.
    pub(crate) fn halted(&mut self, why: &str, bites: Bites) -> Result<bool, String> {
        let was_applied = |fault| self.counts.get(fault).is_some_and(|(_, applied)| *applied > 0);
        // A node with a corrupt log does not mark its shutdown as clean, and says so.
        if why.contains("the log is corrupt") && (bites.rotten > 0 || was_applied("spoil")) {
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
        // A halt is heard of when the last answers have left, which may be after room was made.
        let was_full = self.is_filled || bites.full > self.full_excused;
        self.full_excused = bites.full;
        // Without room the metadata log takes nothing: the broker stops, as Kafka does, and starts
        // again when the operator has made room. Nor is there room for the mark of a clean end: the
        // next start scans the logs. Nor, on a new disk, for its lock.
        if was_full
            && (why.contains("metadata log")
                || why.contains("the disk is full")
                || why.contains(&ErrorKind::StorageFull.to_string()))
        {
            return Ok(false);
        }
        // A fault that strikes while the node recovers, or closes, is seen by the store before the
        // broker.
        if self.halt_is_due.is_none() && why.contains("injected") {
            return Ok(false);
        }
        self.halt_is_due
            .take()
            .ok_or_else(|| format!("the node shut down although no disk fault was injected: {why}"))
    }

    /// The node's disks are no longer full. `no-space-for` has taken effect only if it failed
    /// something.
    pub(crate) fn make_room(&mut self, disks: &[Disk]) {
        self.is_filled = false;
        disks.iter().for_each(Disk::make_room);
        if disks.iter().filter(|disk| disk.take_denial()).count() > 0 {
            self.bit("no-space-for");
        }
    }

    /// Injected I/O errors bite when the store runs into them.
    pub(crate) fn count(&mut self, bites: Bites) {
        let errors = bites.io_errors - self.last_bites.io_errors;
        if errors > 0 {
            self.counts.entry("io-error").or_default().1 += errors;
        }
        self.last_bites = bites;
    }

    /// By fault: how often it was planned, and how often it bit.
    pub(crate) fn into_counts(self) -> BTreeMap<&'static str, (u64, u64)> {
        self.counts
    }
}

/// The counts of all nodes.
pub(crate) fn totals(ledgers: impl Iterator<Item = Ledger>) -> BTreeMap<&'static str, (u64, u64)> {
    let mut all: BTreeMap<&'static str, (u64, u64)> = BTreeMap::new();
    for (name, (planned, bit)) in ledgers.flat_map(Ledger::into_counts) {
        let entry = all.entry(name).or_default();
        (entry.0, entry.1) = (entry.0 + planned, entry.1 + bit);
    }
    all
}
