//! Cases in which Jepsen's checker departs from its own definitions. They apply only with
//! [`Options::only_jepsens`](super::Options::only_jepsens), so that both checkers agree on every
//! history.

use std::collections::BTreeSet;

use super::Kind;
use super::index::{Index, KeyId, ValueId};
use super::orders::Orders;
use super::report::{Case, Findings};
use crate::history::{Process, Stage};

/// Whether Jepsen's checker throws on this history, and so reports an unknown result.
pub(super) fn fails(index: &Index<'_>, orders: &Orders) -> bool {
    reads_unsent(index) || reads_without_offset(index, orders)
}

/// It throws if a polled value has no completed send.
fn reads_unsent(index: &Index<'_>) -> bool {
    let is_sent =
        |value: ValueId| index.values[value].writer.is_some_and(|writer| index.txns[writer].ended);
    index.runs.iter().flat_map(|run| index.reads_of(run)).any(|read| !is_sent(read.value))
}

/// It throws if a successful poll names a key for which no offset is known.
fn reads_without_offset(index: &Index<'_>, orders: &Orders) -> bool {
    let placed: BTreeSet<KeyId> = (0..index.values.len())
        .filter(|value| index.values[*value].read_ok && orders.placed(*value).is_some())
        .map(|value| index.key_of(value))
        .collect();
    let polls = index.txns.iter().filter(|txn| txn.stage == Stage::Ok);
    polls.flat_map(|txn| index.runs_of(txn)).any(|run| !placed.contains(&run.key))
}

/// Jepsen reports an empty transaction graph if there are no transactions. It also reports as
/// unseen the values that only the last operation polled, if no earlier successful operation
/// touched their key.
pub(super) fn check(index: &Index<'_>, findings: &mut Findings) {
    if index.txns.is_empty() && index.ops.iter().any(|op| op.process != Process::Nemesis) {
        findings.add(Kind::EmptyTransactionGraph, || Case {
            what: "the history has no sends or polls".to_owned(),
            ..Case::default()
        });
    }
    let Some(last) = index.txns.iter().rposition(|txn| txn.stage == Stage::Ok) else { return };
    let before = index.txns[..last].iter().filter(|txn| txn.stage == Stage::Ok);
    let polled = before.flat_map(|txn| index.runs_of(txn)).map(|run| run.key);
    let sent = index.txns[..=last]
        .iter()
        .filter(|txn| txn.stage == Stage::Ok)
        .flat_map(|txn| index.sends_of(txn));
    let touched: BTreeSet<KeyId> =
        polled.chain(sent.map(|sent| index.key_of(sent.value))).collect();
    for run in index.runs_of(&index.txns[last]) {
        if touched.contains(&run.key) || run.reads.is_empty() {
            continue;
        }
        findings.add(Kind::Unseen, || Case {
            key: Some(index.keys[run.key]),
            ops: vec![index.op_index(&index.txns[last])],
            what: "polled only by the last operation".to_owned(),
            ..Case::default()
        });
    }
}
