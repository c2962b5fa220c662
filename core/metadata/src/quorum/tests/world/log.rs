//! A minimal model of the metadata log and its disk.

use crate::quorum::{ElectionState, Tail, Voters};
use klamm_protocol::id::{LeaderEpoch, Offset};
use std::collections::VecDeque;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    LeaderChange,
    Voters(Voters),
    Data(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) epoch: LeaderEpoch,
    pub(super) value: Value,
}

/// A node's written data, and how much of it would survive a power loss.
#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) log: Vec<Entry>,
    pub(super) durable: usize,
    /// Incremented by each truncation, which invalidates the syncs in flight.
    pub(super) truncations: u64,
    pub(super) election: ElectionState,
    /// Election states that are not durable yet.
    pub(super) saving: VecDeque<(u64, ElectionState)>,
}

pub(super) fn offset(at: usize) -> Offset {
    Offset(i64::try_from(at).expect("short logs"))
}

pub(super) fn position(offset: Offset) -> usize {
    usize::try_from(offset.0).expect("offsets of a log")
}

impl Disk {
    pub(super) fn tail(&self) -> Tail {
        Tail {
            end: offset(self.log.len()),
            epoch: self.last_epoch(),
            durable: offset(self.durable),
        }
    }

    pub(super) fn last_epoch(&self) -> LeaderEpoch {
        self.log.last().map_or(LeaderEpoch(0), |entry| entry.epoch)
    }

    /// The largest epoch of the log that is at most `epoch`, and where it ends (KIP-279).
    pub(super) fn end_of(&self, epoch: LeaderEpoch) -> (LeaderEpoch, usize) {
        let end = self.log.iter().position(|entry| entry.epoch > epoch).unwrap_or(self.log.len());
        (if end == 0 { LeaderEpoch(0) } else { self.log[end - 1].epoch }, end)
    }

    pub(super) fn truncate(&mut self, to: usize) {
        self.log.truncate(to);
        self.durable = self.durable.min(to);
        self.truncations += 1;
    }

    /// The voters records, with their offsets.
    pub(super) fn voters(&self) -> Vec<(Offset, Voters)> {
        let voters = |(at, entry): (usize, &Entry)| match &entry.value {
            Value::Voters(voters) => Some((offset(at), voters.clone())),
            Value::LeaderChange | Value::Data(_) => None,
        };
        self.log.iter().enumerate().filter_map(voters).collect()
    }
}
