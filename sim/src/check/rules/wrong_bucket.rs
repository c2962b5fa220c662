//! A broker whose last listing has shown another bucket, or another writer, starts no write and no
//! deletion.

use crate::check::Facts;
use crate::check::rule::{Node, Rule};
use klamm_core::broker::{Effect, Input};
use klamm_log::remote::{Generation, RemoteOp, RemoteReply};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Ticket;

/// The metadata records this many generations before the next one.
const RECORDED: u64 = 2;

/// What one process has seen of the bucket.
#[derive(Debug, Default)]
pub(crate) struct WrongBucket {
    next_generation: u64,
    /// The listings of the cluster's folder in flight, with `next_generation` when they were sent.
    requests: SortedMap<Ticket, u64>,
    /// The newest generation in the last listing, or 0, if that has shown a wrong bucket.
    wrong: Option<u64>,
}

impl Rule for WrongBucket {
    fn on_input(&mut self, _: &Facts, _: u32, input: &Input) {
        let Input::Remote { ticket, outcome } = input else { return };
        let Some(next_before) = self.requests.remove(ticket) else { return };
        let Ok(RemoteReply::Names(names)) = outcome else { return };
        let generations = names.iter().filter_map(|name| Generation::parse(name));
        let newest = generations.map(|generation| generation.number).max().unwrap_or(0);
        let is_outdated = newest + RECORDED < next_before;
        let has_other_writer = newest > self.next_generation;
        self.wrong = (is_outdated || has_other_writer).then_some(newest);
    }

    fn on_effect(&mut self, _: Node<'_>, effect: &Effect) -> Verdict {
        let Effect::Remote { ticket, op } = effect else { return Ok(()) };
        match op {
            RemoteOp::List { dir } if !dir.contains('/') => {
                self.requests.insert(*ticket, self.next_generation);
            }
            RemoteOp::Put { .. }
            | RemoteOp::Copy { .. }
            | RemoteOp::Delete { .. }
            | RemoteOp::DeleteAll { .. } => {
                if let Some(newest) = self.wrong {
                    return Err(format!(
                        "a broker changes a bucket that is not its own [its newest generation is \
                         {newest}]"
                    ));
                }
            }
            RemoteOp::List { .. }
            | RemoteOp::Get { .. }
            | RemoteOp::GetRanges { .. }
            | RemoteOp::Inspect { .. }
            | RemoteOp::FindTime { .. } => {}
        }
        Ok(())
    }

    fn on_applied(&mut self, node: Node<'_>) -> Verdict {
        self.next_generation = node.view.image().next_generation();
        Ok(())
    }
}
