//! The clients' operations from invocation to completion, arranged in lanes without overlaps.

use klamm_checker::history::{Action, History, Mop, Op, Process, Stage};
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use std::collections::BTreeSet;

/// The offsets of one key that a send or a poll covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Touched {
    pub(super) key: u32,
    /// The first offset, or −1 if unknown.
    pub(super) first: i64,
    pub(super) last: i64,
    pub(super) count: usize,
}

/// One operation.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) lane: usize,
    pub(super) process: u32,
    pub(super) from: u64,
    /// When it completed, if it did.
    pub(super) until: Option<u64>,
    /// The operation's name in Jepsen.
    pub(super) what: String,
    /// `None` if it never completed.
    pub(super) stage: Option<Stage>,
    pub(super) touched: Vec<Touched>,
    pub(super) text: String,
}

/// All operations of a run, and the names of their lanes.
#[derive(Debug, Default)]
pub(super) struct Operations {
    pub(super) lanes: Vec<String>,
    pub(super) all: Vec<Operation>,
}

impl Operations {
    /// `histories` are those of the idempotent clients and of the clients whose sends may be lost
    /// or duplicated. `members` are the processes that consume in groups.
    pub(super) fn of(histories: &[History], members: &BTreeSet<Process>) -> Self {
        let mut operations = Self::default();
        for (number, history) in histories.iter().enumerate() {
            let of_history = paired(history);
            let mut kinds: SortedMap<u32, &'static str> = SortedMap::new();
            for operation in &of_history {
                let kind = match operation.what.as_str() {
                    _ if members.contains(&Process::Client(operation.process)) => "group member",
                    "send" if number == 0 => "producer",
                    "send" => "producer, acks 0/1",
                    _ if number == 0 => "reader",
                    _ => "reader, acks 0/1",
                };
                kinds.entry(operation.process).or_insert(kind);
            }
            operations.add(of_history, &kinds);
        }
        operations.all.shared_sort_by_key(|operation| operation.from);
        operations
    }

    /// Assigns lanes. A process gets a new number after an unknown outcome, so a process that
    /// starts after another has ended reuses its lane.
    fn add(&mut self, operations: Vec<Operation>, kinds: &SortedMap<u32, &'static str>) {
        let mut spans: SortedMap<u32, (u64, u64)> = SortedMap::new();
        for operation in &operations {
            let span = spans.entry(operation.process).or_insert((operation.from, operation.from));
            span.1 = span.1.max(operation.until.unwrap_or(operation.from));
        }
        let mut by_time: Vec<(u64, u64, u32)> =
            spans.into_iter().map(|(process, (from, until))| (from, until, process)).collect();
        by_time.shared_sort();
        let mut taken: SortedMap<&str, Vec<(usize, u64)>> = SortedMap::new();
        let mut lane_of: SortedMap<u32, usize> = SortedMap::new();
        for (from, until, process) in by_time {
            let kind = kinds[&process];
            let lanes = taken.entry(kind).or_default();
            let free = lanes.iter().position(|(_, busy)| *busy <= from);
            let at = free.unwrap_or_else(|| {
                self.lanes.push(format!("{kind} {}", lanes.len() + 1));
                lanes.push((self.lanes.len() - 1, 0));
                lanes.len() - 1
            });
            lanes[at].1 = until.max(from + 1);
            lane_of.insert(process, lanes[at].0);
        }
        self.all.extend(
            operations
                .into_iter()
                .map(|operation| Operation { lane: lane_of[&operation.process], ..operation }),
        );
    }
}

fn paired(history: &History) -> Vec<Operation> {
    let (mut all, mut open): (Vec<Operation>, SortedMap<u32, usize>) =
        (Vec::new(), SortedMap::new());
    for op in history.ops() {
        let Process::Client(process) = op.process else { continue };
        if op.stage == Stage::Invoke {
            open.insert(process, all.len());
            all.push(begun(process, op));
        } else if let Some(at) = open.remove(&process) {
            all[at].end(op);
        }
    }
    all
}

fn begun(process: u32, op: &Op) -> Operation {
    let (touched, text) = touched_by(&op.action);
    Operation {
        lane: 0,
        process,
        from: op.time,
        until: None,
        what: op.action.name().to_owned(),
        stage: None,
        touched,
        text,
    }
}

impl Operation {
    fn end(&mut self, op: &Op) {
        (self.until, self.stage) = (Some(op.time), Some(op.stage));
        (self.touched, self.text) = touched_by(&op.action);
        if let Some(error) = &op.error {
            self.text =
                format!("{}{}{error}", self.text, if self.text.is_empty() { "" } else { ": " });
        }
    }

    /// Whether it is a poll that returned no records.
    pub(super) fn is_empty(&self) -> bool {
        self.what == "poll" && self.touched.is_empty() && self.stage == Some(Stage::Ok)
    }
}

fn touched_by(action: &Action) -> (Vec<Touched>, String) {
    let keys = match action {
        Action::Assign { keys, .. } | Action::Subscribe { keys } => {
            keys.iter().map(|key| key.0).collect()
        }
        Action::Micro { .. }
        | Action::Crash
        | Action::DebugTopicPartitions { .. }
        | Action::Other { .. } => Vec::new(),
    };
    let mut touched: Vec<Touched> =
        keys.into_iter().map(|key| Touched { key, first: -1, last: -1, count: 0 }).collect();
    let mut text = String::new();
    for mop in action.mops() {
        match mop {
            Mop::Send { key, offset, value } => {
                let at = offset.map_or(-1, |offset| offset.0);
                touched.push(Touched { key: key.0, first: at, last: at, count: 1 });
                text = format!("value {}", value.0);
            }
            Mop::Poll(Some(polled)) => {
                for (key, records) in polled {
                    let offset = |record: Option<&klamm_checker::history::Record>| {
                        record.and_then(|record| record.offset).map_or(-1, |at| at.0)
                    };
                    touched.push(Touched {
                        key: key.0,
                        first: offset(records.first()),
                        last: offset(records.last()),
                        count: records.len(),
                    });
                }
            }
            Mop::Poll(None) => {}
        }
    }
    (touched, text)
}

#[cfg(test)]
mod tests {
    use super::Operations;
    use klamm_checker::history::{Action, Completion, Key, Offset, Process, Recorder, Value};

    #[test]
    fn a_lane_is_reused_after_an_unknown_outcome() {
        let mut recorder = Recorder::default();
        let [one, two, three] = [0, 1, 2].map(Process::Client);
        recorder.invoke(1, one, Action::send(Key(0), Value(1)));
        recorder.invoke(2, two, Action::send(Key(0), Value(2)));
        recorder.complete(3, one, Completion::info("timed out"));
        recorder.invoke(4, three, Action::send(Key(0), Value(3)));
        recorder.complete(5, three, Completion::ok(Action::sent(Key(0), Offset(7), Value(3))));
        let operations = Operations::of(&[recorder.finish()], &[].into());
        assert_eq!(operations.lanes, ["producer 1", "producer 2"]);
        let lanes: Vec<(u32, usize)> =
            operations.all.iter().map(|operation| (operation.process, operation.lane)).collect();
        assert_eq!(lanes, [(0, 0), (1, 1), (2, 0)]);
        assert_eq!(
            (operations.all[1].stage, operations.all[1].until),
            (None, None),
            "it is still open"
        );
        assert_eq!(operations.all[2].touched[0].first, 7);
        assert_eq!(operations.all[0].text, "value 1: timed out");
    }
}
