//! Formats values for violation messages and reports.
//!
//! Lists and details that vary between runs are put in square brackets, because `outcome::rule_of`
//! ignores those when it compares violations.

use klamm_client::producer::Why;
use klamm_core::broker::io::Halt;
use klamm_metadata::controller::image::Partition;
use klamm_metadata::quorum::{ElectionState, Replica};
use std::fmt::Display;

/// `[a, b, c]`
pub fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    format!("[{}]", items.join(", "))
}

/// The value, or `none`.
pub fn or_none(value: Option<impl Display>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

/// A voter's node id and directory id.
pub fn voter((id, directory): &Replica) -> String {
    format!("{id} (directory {directory})")
}

/// A voter set.
pub fn voters<'a>(voters: impl IntoIterator<Item = &'a Replica>) -> String {
    list(voters.into_iter().map(voter))
}

/// A partition's state in the metadata.
pub fn partition(partition: &Partition) -> String {
    let Partition { leader, leader_epoch, replicas, isr, elr, adding, removing, .. } = partition;
    let mut parts =
        vec![format!("leader {}", or_none(*leader)), format!("leader epoch {leader_epoch}")];
    parts.extend(
        [("replicas", replicas), ("ISR", isr)].map(|(name, ids)| format!("{name} {}", list(ids))),
    );
    let optional = [("ELR", elr), ("adding", adding), ("removing", removing)];
    parts.extend(
        optional
            .into_iter()
            .filter(|(_, ids)| !ids.is_empty())
            .map(|(name, ids)| format!("{name} {}", list(ids))),
    );
    list(parts)
}

/// A voter's persistent quorum state.
pub(crate) fn election(election: &ElectionState) -> String {
    format!(
        "epoch {}, leader {}, voted for {}",
        election.epoch,
        or_none(election.leader),
        or_none(election.voted.map(|(id, _)| id))
    )
}

/// Why a broker halted.
pub(crate) fn halt(halt: &Halt) -> &str {
    match halt {
        Halt::Stopped => "shutdown was requested",
        Halt::Unregistered { why }
        | Halt::Misconfigured { why }
        | Halt::DirsOffline { why }
        | Halt::Metadata { why }
        | Halt::MetadataConflict { why } => why,
    }
}

/// Why a producer gave up on a record.
pub fn send_error(why: Why) -> &'static str {
    match why {
        Why::TimedOut => "timed out",
        Why::BufferFull => "the buffer is full",
        Why::TooLarge => "the record is too large",
        Why::Refused(error) => error.name(),
        Why::Closed => "the producer is closed",
    }
}
