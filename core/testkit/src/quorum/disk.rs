//! A node's metadata log and election state, and how much of them is durable.

use klamm_metadata::quorum::{ElectionState, Tail, Voters};
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use std::collections::VecDeque;
use std::fmt;

/// A record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The epoch whose leader wrote it.
    pub epoch: LeaderEpoch,
    /// Its content.
    pub value: Value,
}

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Value {
    /// The first record of a leader.
    LeaderChange(BrokerId),
    /// A new voter set.
    Voters(Box<Voters>),
    /// Any other record, by its number.
    Data(u32),
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}: ", self.epoch)?;
        match &self.value {
            Value::LeaderChange(leader) => write!(f, "leader change to {leader}"),
            Value::Voters(voters) => write!(f, "{} voters", voters.len()),
            Value::Data(number) => write!(f, "record {number}"),
        }
    }
}

/// Formats records as `[a, b, c]`.
#[must_use]
pub fn format_log(log: &[Entry]) -> String {
    format!("[{}]", log.iter().map(Entry::to_string).collect::<Vec<_>>().join(", "))
}

/// What a node has written.
#[derive(Clone, Debug, Default, Hash)]
pub struct Disk {
    /// The metadata log.
    pub log: Vec<Entry>,
    /// The number of records that survive a power loss.
    pub durable: usize,
    /// The durable election state.
    pub election: ElectionState,
    /// The election states that are being saved, oldest first.
    pub saving: VecDeque<ElectionState>,
}

impl Disk {
    pub(super) fn tail(&self) -> Tail {
        let epoch = self.log.last().map_or(LeaderEpoch(0), |entry| entry.epoch);
        Tail { end: offset(self.log.len()), epoch, durable: offset(self.durable) }
    }

    /// The largest epoch of the log that is at most `epoch`, and where it ends (KIP-279).
    pub(super) fn end_of(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let end = self.log.iter().position(|entry| entry.epoch > epoch).unwrap_or(self.log.len());
        (self.log[..end].last().map_or(LeaderEpoch(0), |entry| entry.epoch), offset(end))
    }

    /// The voters records from this index on, with their offsets.
    pub(super) fn voters_from(&self, from: usize) -> Vec<(Offset, Voters)> {
        let voters = |(at, entry): (usize, &Entry)| match &entry.value {
            Value::Voters(voters) => Some((offset(at), Voters::clone(voters))),
            Value::LeaderChange(_) | Value::Data(_) => None,
        };
        self.log.iter().enumerate().skip(from).filter_map(voters).collect()
    }
}

/// The offset of the record at this index.
#[must_use]
pub fn offset(at: usize) -> Offset {
    Offset(i64::try_from(at).expect("logs are short"))
}

/// The index of the record at this offset.
#[must_use]
pub fn position(offset: Offset) -> usize {
    usize::try_from(offset.0).expect("the offset is not negative")
}
