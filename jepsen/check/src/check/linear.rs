//! Linearizability of each partition: whether its sends and polls can be put in one order, each at
//! an instant within its operation, so that the log explains them all.
//!
//! ```text
//!   log of a key       0    1    2    3         offsets give the order of the appends, so nothing is searched:
//!   send a   |--------x|    :    :    :         an append's instant lies after its begin, and before its good end and
//!   send b       |----:----x-----:----|         before the end of every poll that shows it; the order of instants is
//!   poll            |-:----:-|   :    :         that of offsets. That can be met exactly if no append begins after a
//!   send c                    |--x--| :         later offset was already known to exist.
//! ```
//!
//! A poll may be stale, since Kafka's leaders hold no lease and followers serve reads, but it
//! delivers exactly the log's slice from its position on. Freshness is demanded where
//! [`Op::ends`](crate::history::Op::ends) claims it.

use std::collections::BTreeMap;

use super::index::{Event, Index, KeyId, Run, Sent, Txn, TxnId, ValueId};
use super::orders::Orders;
use super::report::{Case, Findings};
use super::{Kind, Options};
use crate::history::{Action, Key, Offset, Process, Stage};

pub(super) fn check(
    index: &Index<'_>,
    orders: &Orders,
    options: &Options,
    findings: &mut Findings,
) {
    check_offsets(index, orders, findings);
    let mut sweep = Sweep {
        index,
        orders,
        rebalances_logged: options.rebalances_logged,
        known: vec![None; index.keys.len()],
        delivered: vec![false; index.values.len()],
        floors: BTreeMap::new(),
        readers: BTreeMap::new(),
    };
    for (at, event) in index.events.iter().enumerate() {
        match event {
            Event::Begin(id) => sweep.begin(*id, findings),
            Event::End(id) => sweep.end(*id, findings),
            Event::Assigned => sweep.assigned(at),
            Event::Other => {}
        }
    }
}

/// Each offset holds one value, and each value is at one offset that is not negative.
fn check_offsets(index: &Index<'_>, orders: &Orders, findings: &mut Findings) {
    for (key, name) in index.keys.iter().enumerate() {
        for (at, slot) in orders.slots(key).iter().enumerate() {
            let held = orders.held(slot);
            let elsewhere =
                |value: &ValueId| orders.placed(*value).is_some_and(|placed| placed.first != at);
            if held.len() < 2 && !held.iter().any(elsewhere) {
                continue;
            }
            findings.add(Kind::LinearOffset, || Case {
                key: Some(*name),
                values: held.iter().map(|value| index.values[*value].value).collect(),
                offsets: vec![slot.offset],
                ops: held.iter().flat_map(|value| index.writer_op(*value)).collect(),
                what: format!("offset {} does not hold exactly one unique value", slot.offset.0),
            });
        }
    }
    for txn in &index.txns {
        let sent = index
            .sends_of(txn)
            .iter()
            .filter(|_| index.must_have_committed(txn))
            .map(|sent| (sent.value, sent.offset));
        let read = index
            .runs_of(txn)
            .iter()
            .flat_map(|run| index.reads_of(run))
            .map(|read| (read.value, read.offset));
        for (value, offset) in sent
            .chain(read)
            .filter_map(|(value, offset)| Some((value, offset.filter(|offset| offset.0 < 0)?)))
        {
            findings.add(Kind::LinearOffset, || Case {
                key: Some(index.keys[index.key_of(value)]),
                values: vec![index.values[value].value],
                offsets: vec![offset],
                ops: vec![index.op_index(txn)],
                what: format!("offset {} is not a valid log offset", offset.0),
            });
        }
    }
}

/// An offset below the end of an empty log.
const BEFORE_ALL: Offset = Offset(-1);

/// The highest offset known to exist, and the entry that showed it.
type Known = Option<(Offset, usize)>;

/// One pass over the history in real-time order.
struct Sweep<'i, 'h> {
    index: &'i Index<'h>,
    orders: &'i Orders,
    rebalances_logged: bool,
    known: Vec<Known>,
    /// Of each value, whether a poll has delivered it.
    delivered: Vec<bool>,
    /// For open operations that report end offsets, the highest known offsets when they began.
    floors: BTreeMap<TxnId, Vec<(KeyId, Known)>>,
    readers: BTreeMap<Process, Reader>,
}

/// One consumer.
#[derive(Default)]
struct Reader {
    subscribed: bool,
    /// Its position in each key, if known.
    positions: BTreeMap<KeyId, Offset>,
}

impl Sweep<'_, '_> {
    fn begin(&mut self, id: TxnId, findings: &mut Findings) {
        let txn = &self.index.txns[id];
        for sent in self.index.sends_of(txn) {
            self.append(txn, sent, findings);
        }
        let ends = &self.index.ops[txn.op].ends;
        if !ends.is_empty() {
            let keys = ends.keys().map(|key| {
                self.index.key_id(*key).expect("the index has every key with an end offset")
            });
            self.floors.insert(id, keys.map(|key| (key, self.known[key])).collect());
        }
    }

    /// A send that begins now must be written after every known offset.
    fn append(&self, txn: &Txn, sent: &Sent, findings: &mut Findings) {
        let value = sent.value;
        let key = self.index.key_of(value);
        let (Some(offset), Some((known, shown))) = (self.offset_of(txn, sent), self.known[key])
        else {
            return;
        };
        // A record that was delivered before its send is already reported.
        if offset > known || txn.stage == Stage::Fail || self.delivered[value] {
            return;
        }
        findings.add(Kind::LinearAppend, || Case {
            key: Some(self.index.keys[key]),
            values: vec![self.index.values[value].value],
            offsets: vec![offset, known],
            ops: vec![self.index.ops[shown].index, self.index.op_index(txn)],
            what: format!(
                "a send that started after offset {} existed was written at offset {}",
                known.0, offset.0
            ),
        });
    }

    /// The offset of a send: from its response, or else from the polls.
    fn offset_of(&self, txn: &Txn, sent: &Sent) -> Option<Offset> {
        let reported = sent.offset.filter(|offset| txn.stage == Stage::Ok && offset.0 >= 0);
        let key = self.index.key_of(sent.value);
        reported.or_else(|| {
            self.orders.placed(sent.value).map(|placed| self.orders.slots(key)[placed.first].offset)
        })
    }

    fn end(&mut self, id: TxnId, findings: &mut Findings) {
        let txn = &self.index.txns[id];
        self.check_freshness(id, findings);
        for run in self.index.runs_of(txn) {
            self.check_not_from_future(txn, run, findings);
            self.check_contiguous(txn, run, findings);
            let highest = self.index.reads_of(run).iter().filter_map(|read| read.offset).max();
            self.learn(run.key, highest, txn.op);
        }
        if txn.stage == Stage::Ok {
            for sent in self.index.sends_of(txn) {
                self.learn(self.index.key_of(sent.value), self.offset_of(txn, sent), txn.op);
            }
        }
        self.rebalanced(txn);
    }

    fn learn(&mut self, key: KeyId, offset: Option<Offset>, op: usize) {
        let Some(offset) = offset else { return };
        if self.known[key].is_none_or(|(known, _)| known < offset) {
            self.known[key] = Some((offset, op));
        }
    }

    /// An end offset from the latest leader must be above every offset known when the request
    /// began.
    fn check_freshness(&mut self, id: TxnId, findings: &mut Findings) {
        let txn = &self.index.txns[id];
        for (key, floor) in self.floors.remove(&id).unwrap_or_default() {
            let end = self.index.ops[txn.op].ends[&self.index.keys[key]];
            let (known, shown) = floor.unwrap_or((BEFORE_ALL, txn.invoked));
            if end <= known {
                findings.add(Kind::LinearStale, || Case {
                    key: Some(self.index.keys[key]),
                    values: Vec::new(),
                    offsets: vec![known, end],
                    ops: vec![self.index.ops[shown].index, self.index.op_index(txn)],
                    what: format!(
                        "offset {} already existed, but the latest leader returned the end offset \
                         {}",
                        known.0, end.0
                    ),
                });
            }
            self.learn(key, end.0.checked_sub(1).filter(|last| *last >= 0).map(Offset), txn.op);
        }
    }

    fn check_not_from_future(&mut self, txn: &Txn, run: &Run, findings: &mut Findings) {
        for read in self.index.reads_of(run) {
            self.delivered[read.value] = true;
            let Some(writer) =
                self.index.values[read.value].writer.map(|writer| &self.index.txns[writer])
            else {
                continue;
            };
            if writer.invoked < txn.op {
                continue;
            }
            findings.add(Kind::LinearFuture, || Case {
                key: Some(self.index.keys[run.key]),
                values: vec![self.index.values[read.value].value],
                offsets: read.offset.into_iter().collect(),
                ops: vec![self.index.op_index(txn), self.index.ops[writer.invoked].index],
                what: format!(
                    "value {} was delivered before its send started",
                    self.index.values[read.value].value.0
                ),
            });
        }
    }

    /// A poll delivers the records from its position on, every one, in order.
    fn check_contiguous(&mut self, txn: &Txn, run: &Run, findings: &mut Findings) {
        let rebalanced =
            self.index.ops[txn.op].rebalanced().any(|key| key == self.index.keys[run.key]);
        let reader = self.readers.entry(txn.process).or_default();
        let follows = !reader.subscribed || self.rebalances_logged;
        let mut position =
            reader.positions.get(&run.key).copied().filter(|_| follows && !rebalanced);
        for read in self.index.reads_of(run) {
            let Some(offset) = read.offset else {
                position = None;
                continue;
            };
            if let Some(position) = position
                && !rebalanced
            {
                step(self.index, self.orders, txn, run.key, position, offset, findings);
            }
            position = Some(Offset(offset.0.saturating_add(1)));
        }
        // An aborted poll is read again from where it began.
        if txn.stage == Stage::Ok
            && let Some(position) = position
        {
            reader.positions.insert(run.key, position);
        }
    }

    fn rebalanced(&mut self, txn: &Txn) {
        let Some(reader) = self.readers.get_mut(&txn.process) else { return };
        for key in self.index.ops[txn.op].rebalanced() {
            if let Some(key) = self.index.key_id(key) {
                reader.positions.remove(&key);
            }
        }
    }

    fn assigned(&mut self, at: usize) {
        let op = &self.index.ops[at];
        let reader = self.readers.entry(op.process).or_default();
        match &op.action {
            Action::Assign { keys, seek_to_beginning } if op.stage == Stage::Ok => {
                reader.assign(self.index, keys, *seek_to_beginning)
            }
            Action::Subscribe { .. } => {
                *reader = Reader { subscribed: true, positions: BTreeMap::new() }
            }
            Action::Assign { .. } => *reader = Reader::default(),
            Action::Micro { .. }
            | Action::Crash
            | Action::DebugTopicPartitions { .. }
            | Action::Other { .. } => {}
        }
    }
}

impl Reader {
    /// A manual assignment keeps the positions of the keys that the consumer already had. Other
    /// keys start at a committed or reset offset, which the history does not record.
    fn assign(&mut self, index: &Index<'_>, keys: &[Key], seek_to_beginning: bool) {
        let ids = keys.iter().filter_map(|key| index.key_id(*key));
        let held = std::mem::take(&mut self.positions);
        self.positions = match seek_to_beginning {
            true => ids.map(|key| (key, Offset(0))).collect(),
            false if self.subscribed => BTreeMap::new(),
            false => ids.filter_map(|key| Some((key, *held.get(&key)?))).collect(),
        };
        self.subscribed = false;
    }
}

/// Checks that the first record at or after `position` is the one at `offset`.
fn step(
    index: &Index<'_>,
    orders: &Orders,
    txn: &Txn,
    key: KeyId,
    position: Offset,
    offset: Offset,
    findings: &mut Findings,
) {
    let case = |offsets: Vec<Offset>, what: String| Case {
        key: Some(index.keys[key]),
        values: Vec::new(),
        offsets,
        ops: vec![index.op_index(txn)],
        what,
    };
    if offset < position {
        findings.add(Kind::LinearRegress, || {
            case(
                vec![position, offset],
                format!(
                    "the consumer's position was {}, but offset {} was delivered",
                    position.0, offset.0
                ),
            )
        });
        return;
    }
    if offset == position {
        return;
    }
    let slots = orders.slots(key);
    let next = slots.get(slots.partition_point(|slot| slot.offset < position));
    if let Some(next) = next.filter(|next| next.offset < offset) {
        let left_out = next.offset;
        findings.add(Kind::LinearGap, || {
            case(
                vec![left_out, offset],
                format!(
                    "the record at offset {} was skipped before offset {} was delivered",
                    left_out.0, offset.0
                ),
            )
        });
    }
}
