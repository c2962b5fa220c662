//! The partition's global invariants: the rules in the core's `invariant`, and the history that
//! they need.

use super::node::{Log, Node, id};
use super::script::TOPIC;
use super::{BROKERS, State};
use crate::show;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::{self, Given, Verdict};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::wire::batch::Batch;
use std::collections::BTreeSet;

/// Identifies a batch by its leader epoch and its content.
type Mark = (LeaderEpoch, u32);

/// Formats a log for a violation message.
fn marks(log: &[Mark]) -> String {
    show::list(log.iter().map(|(epoch, crc)| format!("epoch {epoch} checksum {crc}")))
}

/// Facts that can no longer change.
#[derive(Clone, Debug, Hash)]
pub(super) struct Truth {
    /// The batches that leaders have committed. Each has one record.
    committed: Vec<Mark>,
    /// The batch that is durable on some node for each epoch and offset.
    batches: Given<(LeaderEpoch, Offset), u32>,
    /// The records that clients sent, by number.
    sent: SortedMap<u8, u32>,
    /// The acknowledged records, by offset.
    acknowledged: SortedMap<Offset, u32>,
}

fn mark(batch: &Batch) -> Mark {
    (batch.header().leader_epoch, batch.header().crc)
}

fn place(offset: Offset) -> usize {
    usize::try_from(offset.0).expect("offsets of a log")
}

fn offset(at: usize) -> Offset {
    Offset(i64::try_from(at).expect("short logs"))
}

impl Truth {
    pub(super) fn new() -> Self {
        Self {
            committed: Vec::new(),
            batches: Given::new("the batch of"),
            sent: SortedMap::new(),
            acknowledged: SortedMap::new(),
        }
    }

    pub(super) fn sent(&mut self, number: u8, batch: &Batch) {
        self.sent.insert(number, batch.header().crc);
    }

    /// The length of the prefix in which a log matches the committed batches.
    fn agrees(&self, batches: &[Batch]) -> usize {
        batches
            .iter()
            .map(mark)
            .zip(&self.committed)
            .take_while(|(held, committed)| held == *committed)
            .count()
    }

    /// Checks that a log has the committed batches below `high`.
    fn holds(&self, who: BrokerId, log: &Log, high: Offset) -> Verdict {
        if place(high) <= self.agrees(&log.batches) {
            return Ok(());
        }
        let held: Vec<Mark> = log.batches.iter().map(mark).collect();
        Err(format!(
            "{who} has high watermark {high}, but its log {} differs from the committed log {}",
            marks(&held),
            marks(&self.committed)
        ))
    }
}

fn partition(node: &Node) -> Option<&Partition> {
    node.broker.view().partitions().find(|partition| partition.id.topic == TOPIC)
}

impl State {
    /// Checks the invariants after a step.
    pub(super) fn judge(&mut self) -> Verdict {
        let touched = self.touched;
        for i in (0..BROKERS).filter(|i| touched >> i & 1 == 1) {
            self.durable_once(i)?;
            self.look(i)?;
        }
        self.acknowledged_is_committed()?;
        self.candidates_hold_everything()
    }

    /// One batch for each epoch and offset is ever durable.
    fn durable_once(&mut self, i: usize) -> Verdict {
        let node = std::rc::Rc::clone(&self.nodes[i]);
        let Some(log) = node.log() else { return Ok(()) };
        let truth = std::rc::Rc::make_mut(&mut self.truth);
        log.batches[..log.synced].iter().try_for_each(|batch| {
            let (epoch, crc) = mark(batch);
            let offset = batch.header().base_offset;
            truth.batches.give((epoch, offset), crc).map_err(|_| {
                format!("two different batches are durable at offset {offset} in epoch {epoch}")
            })
        })
    }

    /// Checks a broker's high watermark.
    fn look(&mut self, i: usize) -> Verdict {
        let node = std::rc::Rc::clone(&self.nodes[i]);
        let (Some(partition), Some(log)) = (partition(&node), node.log()) else { return Ok(()) };
        let high = partition.high();
        if partition.open_log().is_none() {
            return Ok(());
        }
        if let Some(leader) = partition.leader() {
            if high < node.high {
                return Err(format!(
                    "the high watermark of node {} went back from {} to {high}",
                    id(i),
                    node.high
                ));
            }
            let (known, end) = (self.truth.committed.len(), place(high));
            if end > known && log.batches.len() >= end {
                let new = log.batches[known..end].iter().map(mark).collect::<Vec<_>>();
                std::rc::Rc::make_mut(&mut self.truth).committed.extend(new);
            }
            if leader.epoch == self.script.leader_epoch {
                let counting: BTreeSet<BrokerId> =
                    leader.isr().into_iter().flat_map(|isr| isr.counting()).copied().collect();
                invariant::counts_for_leader(
                    &self.script.isr.iter().copied().collect::<Vec<_>>(),
                    &counting,
                )?;
            }
            self.node(i).high = high;
        }
        self.truth.holds(id(i), log, high.min(offset(log.batches.len())))
    }

    /// Each acknowledged record is committed at the acknowledged offset.
    fn acknowledged_is_committed(&mut self) -> Verdict {
        for (number, at) in std::mem::take(&mut self.acknowledged) {
            let sent = self.truth.sent.get(&number).copied();
            let is = self.truth.committed.get(place(at)).map(|(_, crc)| *crc);
            if sent.is_none() || is != sent {
                return Err(format!(
                    "record {number} was acknowledged at offset {at}, but the committed log is {}",
                    marks(&self.truth.committed)
                ));
            }
            if let Some(crc) = sent {
                std::rc::Rc::make_mut(&mut self.truth).acknowledged.insert(at, crc);
            }
        }
        Ok(())
    }

    /// Every electable replica durably has all committed records.
    fn candidates_hold_everything(&self) -> Verdict {
        let ends = self.script.isr.iter().map(|member| {
            let node = &self.nodes[usize::try_from(member.0 - 1).expect("ids count from 1")];
            let end = node.log().map_or(0, |log| self.truth.agrees(&log.batches[..log.synced]));
            (*member, offset(end))
        });
        invariant::committed_by_all(offset(self.truth.committed.len()), ends)
    }
}
