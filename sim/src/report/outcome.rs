//! The result of a run on either tier, and the check of its clients' history.

use crate::plan::SECOND;
use crate::report::Witness;
use crate::workload::WorkloadState;
use crate::workload::deleted_records::DeletedRecords;
use crate::world::trace::Trace;
use klamm_checker::check::{self, Report, Verdict as CheckVerdict};
use klamm_checker::history::{Action, History, Mop, Op, Process, Stage};
use klamm_core::broker::io::Level;
use klamm_protocol::collections::SortedMap;
use std::collections::{BTreeMap, BTreeSet};

/// Counters that show how much a run exercised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Inputs to the core, excluding ticks.
    pub inputs: u64,
    /// Effects executed.
    pub effects: u64,
    /// Crashes that hit a running or recovering node.
    pub crashes: u64,
    /// Connections reset by the network.
    pub resets: u64,
    /// Triggered crashes whose trigger occurred.
    pub triggered_crashes: u64,
    /// Crashes while a snapshot or a cleaned segment was being swapped in.
    pub swaps: u64,
    /// Snapshot chunks requested.
    pub snapshot_chunks: u64,
    /// Responses in which a bit flipped.
    pub garbled: u64,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The invariant violations. Empty if the run is clean.
    pub violations: Vec<String>,
    /// The evidence for the first violation, if only the clients' complete history reveals it.
    pub witness: Option<Witness>,
    /// The trace's hash.
    pub trace: u64,
    /// How many events the trace holds.
    pub events: u64,
    /// The simulated duration, in ns.
    pub virtual_ns: u64,
    /// How long a healed cluster took to elect new leaders for a dead broker's partitions, in
    /// simulated ns. `None` if there were none.
    pub failover_ns: Option<u64>,
    /// How much the run exercised.
    pub counts: Counts,
    /// Sends acknowledged under acks=all.
    pub acknowledged: u64,
    /// By fault: how often it was planned, and how often it took effect.
    pub faults: BTreeMap<&'static str, (u64, u64)>,
    /// By probe: how often the run reached it. Empty without the feature `sim`.
    pub probes: BTreeMap<&'static str, u64>,
    /// The clients' operations and their results.
    pub history: History,
    /// The brokers' log lines.
    pub notes: Vec<(u64, u32, Level, String)>,
}

/// The state at the end of a run.
pub(crate) struct RunEnd {
    /// The seed.
    pub(crate) seed: u64,
    /// The violations that the runner found.
    pub(crate) violations: Vec<String>,
    /// The violations that the clients found, and their history.
    pub(crate) workload: WorkloadState,
    /// The same for clients whose sends may be lost or duplicated.
    pub(crate) side: WorkloadState,
    /// Whether records acknowledged without acks=all may be lost, in a leader change or in a power
    /// loss before they were synced.
    pub(crate) may_lose_unsynced: bool,
    /// Whether the final read of all records was skipped.
    pub(crate) is_unread: bool,
    pub(crate) trace: Trace,
    pub(crate) virtual_ns: u64,
    pub(crate) failover_ns: Option<u64>,
    pub(crate) counts: Counts,
    pub(crate) faults: BTreeMap<&'static str, (u64, u64)>,
    pub(crate) notes: Vec<(u64, u32, Level, String)>,
}

impl Outcome {
    /// Checks the clients' history, unless a violation was already found.
    pub(crate) fn of(ending: RunEnd) -> Self {
        let RunEnd { mut violations, workload, side, is_unread, faults, .. } = ending;
        let history = workload.recorder.finish();
        violations.extend(workload.violations);
        violations.extend(side.violations);
        let mut witness = None;
        if violations.is_empty() {
            let mut allow: BTreeSet<check::Kind> =
                is_unread.then_some(check::Kind::Unseen).into_iter().collect();
            // Without the final read, the log start offsets are unknown too.
            allow.extend(
                (is_unread && workload.deleted.may_delete()).then_some(check::Kind::LostWrite),
            );
            let retained = without_deleted(&history, &workload.deleted);
            let mut found = check_history(&retained, &workload.group_processes, allow);
            found.extend(check_reads(&side.recorder.finish(), ending.may_lose_unsynced));
            witness = found.first().map(|(_, witness)| witness.clone());
            violations.extend(found.into_iter().map(|(what, _)| what));
        }
        let probes = probes();
        violations.extend(crate::check::corruption::unexplained(&probes, &faults));
        Self {
            seed: ending.seed,
            violations,
            witness,
            trace: ending.trace.digest(),
            events: ending.trace.events(),
            virtual_ns: ending.virtual_ns,
            failover_ns: ending.failover_ns,
            counts: ending.counts,
            acknowledged: workload.acknowledged,
            faults,
            probes,
            history,
            notes: ending.notes,
        }
    }

    /// Whether no violation was found.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }

    /// The number of faults that took effect.
    #[must_use]
    pub fn effective_faults(&self) -> u64 {
        self.faults.values().map(|(_, effective)| effective).sum()
    }

    /// Whether the run has the required size: 30 simulated seconds under load, 200 acknowledged
    /// records and two faults that took effect.
    #[must_use]
    pub fn is_full_size(&self) -> bool {
        self.virtual_ns >= 30 * SECOND && self.acknowledged >= 200 && self.effective_faults() >= 2
    }
}

/// The rule that a violation describes, without the parts that vary between seeds: numbers, ids and
/// the contents of lists.
#[must_use]
pub fn rule_of(violation: &str) -> String {
    /// The length of a UUID in Kafka's text form.
    const ID: usize = 22;
    let is_of_word = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let (mut shown, mut depth) = (String::new(), 0_usize);
    for piece in violation.split_inclusive(|c| !is_of_word(c)) {
        let word = piece.trim_end_matches(|c| !is_of_word(c));
        let (id, rest) = if word.len() == ID && word.contains(char::is_lowercase) {
            ("0", &piece[ID..])
        } else {
            ("", piece)
        };
        for c in id.chars().chain(rest.chars()).map(|c| if c.is_ascii_digit() { '#' } else { c }) {
            depth = depth.saturating_sub(usize::from("]}".contains(c)));
            shown.extend((depth == 0 && (c != '#' || !shown.ends_with('#'))).then_some(c));
            depth += usize::from("[{".contains(c));
        }
    }
    shown.chars().take(90).collect()
}

#[cfg(feature = "sim")]
fn probes() -> BTreeMap<&'static str, u64> {
    klamm_protocol::probe::take_hits()
}

#[cfg(not(feature = "sim"))]
fn probes() -> BTreeMap<&'static str, u64> {
    BTreeMap::new()
}

/// Changes the sends of legitimately deleted records to an unknown outcome, because those records
/// need not have been read.
fn without_deleted(history: &History, gone: &DeletedRecords) -> History {
    let is_gone = |op: &Op| {
        let sent = |mop: &Mop| matches!(mop, Mop::Send { key, offset: Some(offset), .. } if offset.0 < gone.start(*key));
        op.stage == Stage::Ok && op.action.mops().iter().any(sent)
    };
    if !history.ops().iter().any(is_gone) {
        return history.clone();
    }
    let mut retired = SortedMap::new();
    let mut next =
        history.ops().iter().filter_map(|op| number(op.process)).max().map_or(0, |last| last + 1);
    let mut ops = Vec::with_capacity(history.ops().len());
    for op in history.ops() {
        let process = *retired.get(&op.process).unwrap_or(&op.process);
        let stage = if is_gone(op) { Stage::Info } else { op.stage };
        if is_gone(op) {
            // A process gets a new number after an unknown outcome.
            retired.insert(op.process, Process::Client(next));
            next += 1;
        }
        ops.push(Op { stage, process, ..op.clone() });
    }
    History::new(ops).expect("the edited history is valid")
}

fn number(process: Process) -> Option<u32> {
    match process {
        Process::Client(number) => Some(number),
        Process::Nemesis => None,
    }
}

/// A violation and its evidence.
type Found = (String, Witness);

/// Checks a history. Clients outside groups are also checked separately, so that no rebalance can
/// excuse their anomalies.
fn check_history(
    history: &History,
    members: &BTreeSet<Process>,
    allow: BTreeSet<check::Kind>,
) -> Vec<Found> {
    let options = check::Options { allow, ..Default::default() };
    let ops = history.ops();
    let is_member = |op: &&Op| members.contains(&op.process);
    if !ops.iter().any(|op| is_member(&op)) {
        return anomalies(history, &check::check(history, &options));
    }
    let others = ops
        .iter()
        .filter(|op| !is_member(op))
        .zip(0..)
        .map(|(op, index)| Op { index, ..op.clone() })
        .collect();
    let others = History::new(others).expect("the edited history is valid");
    let mut found = anomalies(&others, &check::check(&others, &options));
    let options = check::Options { rebalances_logged: true, ..options };
    found.extend(anomalies(history, &check::check(history, &options)));
    found
}

/// Checks records that may be lost or duplicated when produced: once they are read, all readers
/// must see the same. If they `may_be_lost` after the acknowledgement, their offsets can be reused,
/// so only the reads count.
fn check_reads(history: &History, may_be_lost: bool) -> Vec<Found> {
    let report = if may_be_lost {
        check::check(&without_offsets(history), &check::Options::default())
    } else {
        check::check(history, &check::Options::default())
    };
    let bad = report.bad().filter(|kind| *kind == check::Kind::InconsistentOffsets);
    let found = bad.map(|kind| (kind, first_of(history, &report, kind)));
    found
        .map(|(kind, (what, witness))| {
            (format!("without acks=all: {}: {what}", kind.name()), witness)
        })
        .collect()
}

/// The history without the offsets of sends.
fn without_offsets(history: &History) -> History {
    let mut ops = history.ops().to_vec();
    for op in &mut ops {
        let Action::Micro { mops, .. } = &mut op.action else { continue };
        for mop in mops {
            if let Mop::Send { offset, .. } = mop {
                *offset = None;
            }
        }
    }
    History::new(ops).expect("the edited history is valid")
}

/// The first case of an anomaly, with the entries of the history that show it.
fn first_of(history: &History, report: &Report, kind: check::Kind) -> Found {
    let Some(case) = report.found[&kind].cases.first() else { return Found::default() };
    let ops = case
        .ops
        .iter()
        .filter_map(|index| history.ops().get(usize::try_from(*index).ok()?))
        .cloned()
        .collect();
    (
        case.what.clone(),
        Witness { key: case.key, offsets: case.offsets.clone(), values: case.values.clone(), ops },
    )
}

fn anomalies(history: &History, report: &Report) -> Vec<Found> {
    if report.verdict == CheckVerdict::Undecided {
        return vec![("undecided: no send or poll succeeded".to_owned(), Witness::default())];
    }
    let found = report.bad().map(|kind| (kind, first_of(history, report, kind)));
    found.map(|(kind, (what, witness))| (format!("{}: {what}", kind.name()), witness)).collect()
}

#[cfg(test)]
mod tests {
    use super::check_reads;
    use super::rule_of;
    use klamm_checker::history::{
        Action, Completion, History, Key, Offset, Polled, Process, Record, Recorder, Value,
    };

    const KEY: Key = Key(0);

    /// A send is acknowledged at offset 5, after an earlier attempt without a response wrote the
    /// record at offset 4. Each reader is a separate process and reads both offsets.
    fn history(sent: Option<i64>, read: &[i64]) -> History {
        let mut recorder = Recorder::default();
        if let Some(value) = sent.map(Value) {
            recorder.invoke(1, Process::Client(0), Action::send(KEY, value));
            let seen = Action::sent(KEY, Offset(5), value);
            recorder.complete(
                2,
                Process::Client(0),
                Completion::info("acknowledged without acks=all").seeing(seen),
            );
        }
        for (value, number) in read.iter().map(|value| Value(*value)).zip(1..) {
            recorder.invoke(u64::from(2 * number), Process::Client(number), Action::poll());
            let polled = Polled::from([(
                KEY,
                vec![Record::at(Offset(4), Value(1)), Record::at(Offset(5), value)],
            )]);
            recorder.complete(
                u64::from(2 * number + 1),
                Process::Client(number),
                Completion::ok(Action::polled(polled)),
            );
        }
        recorder.finish()
    }

    #[test]
    fn reads_must_agree_across_leader_changes() {
        assert!(check_reads(&history(Some(1), &[1, 1]), true).is_empty());
        assert_eq!(check_reads(&history(None, &[1, 2]), true).len(), 1);
        assert_eq!(check_reads(&history(None, &[1, 2]), false).len(), 1);
    }

    #[test]
    fn an_unsynced_record_may_be_lost_only_if_the_run_allows_it() {
        assert!(check_reads(&history(Some(1), &[2, 2]), true).is_empty());
        assert_eq!(check_reads(&history(Some(1), &[2, 2]), false).len(), 1);
    }

    #[test]
    fn a_rule_ignores_numbers_ids_and_lists() {
        let one = rule_of("t0-1: BwcHBwcHBwcHBwcHBwcHBw is at 7 (ISR [1, {2}]), and not at 9");
        assert_eq!(one, "t#-#: # is at # (ISR []), and not at #");
        assert_eq!(one, rule_of("t12-0: CQkJCQ_JCQk-CQkJ9QkJCQ is at 7000 (ISR []), and not at 1"));
        assert_ne!(
            rule_of("NOT_LEADER_OR_FOLLOWER"),
            rule_of("INVALID_PRODUCER_EPOCH"),
            "as long as ids, and none"
        );
        assert_ne!(
            one,
            rule_of("t0-1: BwcHBwcHBwcHBwcHBwcHBw is at 7 (ISR [1, {2}]), and not below 9")
        );
    }
}
