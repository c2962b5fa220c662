//! The partition's global invariants: the rules in the core's `invariant`, and the history that
//! they need.

use super::node::{Node, id};
use super::script::TOPIC;
use super::{BROKERS, State};
use crate::show;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::{self, Assignments, Verdict};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::wire::batch::Batch;
use klamm_testkit::quorum::{offset, position};
use klamm_testkit::store::MemoryLog;
use std::collections::BTreeSet;

/// Identifies a batch by its leader epoch and its content.
type BatchId = (LeaderEpoch, u32);

/// Formats a log for a violation message.
fn format_batches(log: &[BatchId]) -> String {
    show::list(log.iter().map(|(epoch, crc)| format!("epoch {epoch} checksum {crc}")))
}

/// Facts that can no longer change.
#[derive(Clone, Debug, Hash)]
pub(super) struct History {
    /// The batches that leaders have committed. Each has one record.
    committed: Vec<BatchId>,
    /// The batch that is durable on some node for each epoch and offset.
    batches: Assignments<(LeaderEpoch, Offset), u32>,
    /// The records that clients sent, by number.
    sent: SortedMap<u8, u32>,
    /// The acknowledged records, by offset.
    acknowledged: SortedMap<Offset, u32>,
}

fn batch_id(batch: &Batch) -> BatchId {
    (batch.header().leader_epoch, batch.header().crc)
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            committed: Vec::new(),
            batches: Assignments::new("the batch of"),
            sent: SortedMap::new(),
            acknowledged: SortedMap::new(),
        }
    }

    pub(super) fn sent(&mut self, number: u8, batch: &Batch) {
        self.sent.insert(number, batch.header().crc);
    }

    /// The length of the prefix in which a log matches the committed batches.
    fn matching_prefix(&self, batches: &[Batch]) -> usize {
        batches
            .iter()
            .map(batch_id)
            .zip(&self.committed)
            .take_while(|(held, committed)| held == *committed)
            .count()
    }

    /// Checks that a log has the committed batches below `high`.
    fn check_prefix(&self, who: BrokerId, log: &MemoryLog, high: Offset) -> Verdict {
        if position(high) <= self.matching_prefix(&log.batches) {
            return Ok(());
        }
        let held: Vec<BatchId> = log.batches.iter().map(batch_id).collect();
        Err(format!(
            "{who} has high watermark {high}, but its log {} differs from the committed log {}",
            format_batches(&held),
            format_batches(&self.committed)
        ))
    }
}

fn partition(node: &Node) -> Option<&Partition> {
    node.broker.view().partitions().find(|partition| partition.id.topic == TOPIC)
}

impl State {
    /// Checks the invariants after a step.
    pub(super) fn check_invariants(&mut self) -> Verdict {
        let touched = self.touched;
        for i in (0..BROKERS).filter(|i| touched >> i & 1 == 1) {
            self.check_unique_batches(i)?;
            self.check_high_watermark(i)?;
        }
        self.check_acknowledged_records()?;
        self.check_isr_has_committed()
    }

    /// One batch for each epoch and offset is ever durable.
    fn check_unique_batches(&mut self, i: usize) -> Verdict {
        let node = std::rc::Rc::clone(&self.nodes[i]);
        let Some(log) = node.log() else { return Ok(()) };
        let history = std::rc::Rc::make_mut(&mut self.history);
        log.batches[..log.synced].iter().try_for_each(|batch| {
            let (epoch, crc) = batch_id(batch);
            let offset = batch.header().base_offset;
            history.batches.assign((epoch, offset), crc).map_err(|_| {
                format!("two different batches are durable at offset {offset} in epoch {epoch}")
            })
        })
    }

    /// Checks a broker's high watermark.
    fn check_high_watermark(&mut self, i: usize) -> Verdict {
        let node = std::rc::Rc::clone(&self.nodes[i]);
        let (Some(partition), Some(log)) = (partition(&node), node.log()) else { return Ok(()) };
        let high = partition.high_watermark();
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
            let (known, end) = (self.history.committed.len(), position(high));
            if end > known && log.batches.len() >= end {
                let new = log.batches[known..end].iter().map(batch_id).collect::<Vec<_>>();
                std::rc::Rc::make_mut(&mut self.history).committed.extend(new);
            }
            if leader.epoch == self.script.leader_epoch {
                let counting: BTreeSet<BrokerId> = leader
                    .isr()
                    .into_iter()
                    .flat_map(|isr| isr.maximal_members())
                    .copied()
                    .collect();
                invariant::leader_waits_for_isr(
                    &self.script.isr.iter().copied().collect::<Vec<_>>(),
                    &counting,
                )?;
            }
            self.node(i).high = high;
        }
        self.history.check_prefix(id(i), log, high.min(offset(log.batches.len())))
    }

    /// Each acknowledged record is committed at the acknowledged offset.
    fn check_acknowledged_records(&mut self) -> Verdict {
        for (number, at) in std::mem::take(&mut self.acknowledged) {
            let sent = self.history.sent.get(&number).copied();
            let is = self.history.committed.get(position(at)).map(|(_, crc)| *crc);
            if sent.is_none() || is != sent {
                return Err(format!(
                    "record {number} was acknowledged at offset {at}, but the committed log is {}",
                    format_batches(&self.history.committed)
                ));
            }
            if let Some(crc) = sent {
                std::rc::Rc::make_mut(&mut self.history).acknowledged.insert(at, crc);
            }
        }
        Ok(())
    }

    /// Every electable replica durably has all committed records.
    fn check_isr_has_committed(&self) -> Verdict {
        let ends = self.script.isr.iter().map(|member| {
            let node = &self.nodes[usize::try_from(member.0 - 1).expect("ids count from 1")];
            let end = node
                .log()
                .map_or(0, |log| self.history.matching_prefix(&log.batches[..log.synced]));
            (*member, offset(end))
        });
        invariant::committed_by_all(offset(self.history.committed.len()), ends)
    }
}
