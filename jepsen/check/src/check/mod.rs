//! Checks a history for Jepsen's anomalies of Kafka-like logs, and each partition for
//! linearizability, in O(n log n). Offsets reveal the order of a log, so no search is needed.
//!
//! A valid verdict is not a proof of correctness. It means that no client observed an anomaly.

mod commits;
mod consumed;
mod cycles;
mod groups;
mod index;
mod kind;
mod lag;
mod linear;
mod orders;
mod quirks;
mod report;
mod scc;
mod sessions;
mod share;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Action, History, Stage};
use index::Index;
use orders::Orders;

pub use consumed::Consumed;
pub use kind::Kind;
pub use lag::Lag;
pub use report::{Case, Ended, Found, Report, Verdict};

/// What a test allows, and what its histories mean.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Whether consumers subscribed to groups, so that polls may skip or go back at a rebalance.
    /// `None` means whether the history has a `subscribe`.
    pub subscribes: Option<bool>,
    /// Whether the cycle search includes write dependencies. Kafka does not isolate writes, so most
    /// of these cycles are allowed.
    pub ww_deps: bool,
    /// Whether cycles of process order are reported separately. Jepsen's kafka workload reports
    /// them as real-time cycles.
    pub process_edges: bool,
    /// Whether [`Op::rebalances`](crate::history::Op::rebalances) has every assignment change. If
    /// so, the linearizability check also tracks the positions of subscribed consumers between
    /// polls.
    pub rebalances_logged: bool,
    /// Whether to match Jepsen's checker exactly, including its quirks. The extensions are still
    /// reported, as allowed.
    pub only_jepsens: bool,
    /// Further anomalies to allow, such as gaps if retention may delete records.
    pub allow: BTreeSet<Kind>,
}

/// Checks `history` for anomalies.
///
/// ```
/// use klamm_checker::check::{Kind, Options, Verdict, check};
/// use klamm_checker::history::{Action, Completion, Key, Offset, Process, Record, Recorder, Value};
/// let (a, b) = (Process::Client(0), Process::Client(1));
/// let mut recorder = Recorder::default();
/// recorder.invoke(0, a, Action::send(Key(0), Value(1)));
/// recorder.complete(1, a, Completion::fail("not the leader"));
/// recorder.invoke(2, b, Action::poll());
/// let seen = [(Key(0), vec![Record::at(Offset(0), Value(1))])];
/// recorder.complete(3, b, Completion::ok(Action::polled(seen.into())));
/// let report = check(recorder.history(), &Options::default());
/// assert_eq!(report.verdict, Verdict::Invalid);
/// assert_eq!(report.bad().collect::<Vec<_>>(), [Kind::G1a]);
/// ```
#[must_use]
pub fn check(history: &History, options: &Options) -> Report {
    let index = Index::new(history);
    let orders = Orders::new(&index);
    let mut findings = report::Findings::default();
    values::check(&index, &orders, &mut findings);
    // A share group delivers in any order, and has no positions.
    if let Some(deliveries) = share::Deliveries::of(history) {
        deliveries.check(&mut findings);
    } else {
        sessions::check(&index, &orders, &mut findings);
        cycles::check(&index, &orders, options, &mut findings);
        linear::check(&index, &orders, options, &mut findings);
        groups::check(&index, &mut findings);
        commits::check(&index, &orders, &mut findings);
    }
    if options.only_jepsens {
        quirks::check(&index, &mut findings);
    }
    let subscribes = options.subscribes.unwrap_or_else(|| subscribes(history));
    let found = findings.finish(|kind| kind.is_allowed(options, subscribes));
    let ended = ended(&index);
    let verdict = if options.only_jepsens && quirks::fails(&index, &orders) {
        Verdict::Undecided
    } else if found.values().any(|found| !found.allowed) {
        Verdict::Invalid
    } else if ended.ok == 0 {
        Verdict::Undecided
    } else {
        Verdict::Valid
    };
    Report {
        verdict,
        found,
        ended,
        worst_realtime_lag: lag::worst(&index),
        consume_counts: consumed::count(&index),
        info_causes: info_causes(&index),
    }
}

fn subscribes(history: &History) -> bool {
    history.ops().iter().any(|op| matches!(op.action, Action::Subscribe { .. }))
}

fn ended(index: &Index<'_>) -> Ended {
    let mut ended = Ended::default();
    for txn in &index.txns {
        match txn.stage {
            Stage::Ok => ended.ok += 1,
            Stage::Fail => ended.fail += 1,
            Stage::Info | Stage::Invoke => ended.info += 1,
        }
    }
    ended
}

fn info_causes(index: &Index<'_>) -> BTreeMap<String, usize> {
    let mut causes: BTreeMap<String, usize> = BTreeMap::new();
    for txn in index.txns.iter().filter(|txn| txn.stage == Stage::Info) {
        if let Some(error) = &index.ops[txn.op].error {
            *causes.entry(error.clone()).or_default() += 1;
        }
    }
    causes
}
