//! Anomalies of one process, or of one operation, against the version order: skips and steps back.

use std::collections::BTreeMap;

use super::Kind;
use super::index::{Event, Index, KeyId, Txn, ValueId};
use super::orders::Orders;
use super::report::{Case, Findings};
use crate::history::{Action, Key, Process, Stage};

/// Per key, the operation that last touched it and its last value there.
type Last = BTreeMap<KeyId, (usize, Option<ValueId>)>;

pub(super) fn check(index: &Index<'_>, orders: &Orders, findings: &mut Findings) {
    for txn in &index.txns {
        inside_polls(index, orders, txn, findings);
        inside_sends(index, orders, txn, findings);
    }
    across(index, orders, findings);
}

fn inside_polls(index: &Index<'_>, orders: &Orders, txn: &Txn, findings: &mut Findings) {
    for run in index.runs_of(txn) {
        // While an assignment changes, a consumer may lose its place.
        if index.ops[txn.op].rebalanced().any(|key| key == index.keys[run.key]) {
            continue;
        }
        for pair in index.reads_of(run).windows(2) {
            let step = Step {
                index,
                orders,
                key: run.key,
                from: Some(pair[0].value),
                to: Some(pair[1].value),
                ops: [txn.op, txn.op],
            };
            step.verify(Some(Kind::IntPollSkip), Kind::IntNonmonotonicPoll, findings);
        }
    }
}

fn inside_sends(index: &Index<'_>, orders: &Orders, txn: &Txn, findings: &mut Findings) {
    if txn.sends.len() < 2 || !txn.ended {
        return;
    }
    for (key, run) in index.send_runs(txn) {
        for pair in run.windows(2) {
            let step = Step {
                index,
                orders,
                key,
                from: Some(pair[0].value),
                to: Some(pair[1].value),
                ops: [txn.op, txn.op],
            };
            step.verify(Some(Kind::IntSendSkip), Kind::IntNonmonotonicSend, findings);
        }
    }
}

fn across(index: &Index<'_>, orders: &Orders, findings: &mut Findings) {
    let mut polled: BTreeMap<Process, Last> = BTreeMap::new();
    let mut sent: BTreeMap<Process, Last> = BTreeMap::new();
    for (at, event) in index.events.iter().enumerate() {
        match event {
            Event::End(id) => {
                let txn = &index.txns[*id];
                if !txn.runs.is_empty() {
                    polls(index, orders, txn, polled.entry(txn.process).or_default(), findings);
                }
                if !txn.sends.is_empty() && txn.stage != Stage::Fail {
                    sends(index, orders, txn, sent.entry(txn.process).or_default(), findings);
                }
            }
            Event::Assigned => {
                let op = &index.ops[at];
                for last in
                    [polled.get_mut(&op.process), sent.get_mut(&op.process)].into_iter().flatten()
                {
                    keep_only(index, last, &op.action);
                }
            }
            Event::Begin(_) | Event::Other => {}
        }
    }
}

fn polls(index: &Index<'_>, orders: &Orders, txn: &Txn, last: &mut Last, findings: &mut Findings) {
    for run in index.runs_of(txn) {
        let reads = index.reads_of(run);
        if let Some((op, from)) = last.get(&run.key) {
            let step = Step {
                index,
                orders,
                key: run.key,
                from: *from,
                to: reads.first().map(|read| read.value),
                ops: [*op, txn.op],
            };
            step.verify(Some(Kind::PollSkip), Kind::NonmonotonicPoll, findings);
        }
        // An aborted or unknown poll leaves the consumer where it was.
        if txn.stage == Stage::Ok {
            last.insert(run.key, (txn.op, reads.last().map(|read| read.value)));
        }
    }
}

fn sends(index: &Index<'_>, orders: &Orders, txn: &Txn, last: &mut Last, findings: &mut Findings) {
    for (key, run) in index.send_runs(txn) {
        if let Some((op, from)) = last.get(&key) {
            let step = Step {
                index,
                orders,
                key,
                from: *from,
                to: Some(run[0].value),
                ops: [*op, txn.op],
            };
            step.verify(None, Kind::NonmonotonicSend, findings);
        }
        last.insert(key, (txn.op, run.last().map(|sent| sent.value)));
    }
}

/// Forgets the keys that an assign or subscribe takes away from a process.
fn keep_only(index: &Index<'_>, last: &mut Last, action: &Action) {
    let kept: &[Key] = match action {
        Action::Assign { keys, .. } | Action::Subscribe { keys } => keys,
        Action::Micro { .. }
        | Action::Crash
        | Action::DebugTopicPartitions { .. }
        | Action::Other { .. } => return,
    };
    last.retain(|key, _| kept.contains(&index.keys[*key]));
}

/// One step of a reader or writer through the version order of a key.
struct Step<'i, 'h> {
    index: &'i Index<'h>,
    orders: &'i Orders,
    key: KeyId,
    from: Option<ValueId>,
    to: Option<ValueId>,
    ops: [usize; 2],
}

impl Step<'_, '_> {
    fn verify(&self, skip: Option<Kind>, back: Kind, findings: &mut Findings) {
        let delta = self.orders.delta(self.from, self.to);
        if delta < 1 {
            findings.add(back, || self.case(format!("moved back by {} in the log", -delta)));
        } else if delta > 1
            && let Some(skip) = skip
        {
            findings.add(skip, || {
                self.case(format!(
                    "skipped {} records, starting with value {}",
                    delta - 1,
                    self.first_skipped()
                ))
            });
        }
    }

    fn first_skipped(&self) -> i64 {
        let from = self
            .from
            .and_then(|from| self.orders.index_of(from))
            .expect("a skip starts at a known index");
        self.index.values[self.orders.chosen(self.key, from + 1)].value.0
    }

    fn case(&self, what: String) -> Case {
        let [before, at] = self.ops.map(|op| self.index.ops[op].index);
        Case {
            key: Some(self.index.keys[self.key]),
            values: [self.from, self.to]
                .into_iter()
                .flatten()
                .map(|value| self.index.values[value].value)
                .collect(),
            offsets: Vec::new(),
            ops: if before == at { vec![at] } else { vec![before, at] },
            what,
        }
    }
}
