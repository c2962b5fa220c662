//! Small random histories with every kind of anomaly.

use std::collections::BTreeMap;

use klamm_checker::history::{
    Action, Completion, History, Key, Mop, Offset, Polled, Process, Record, Recorder, Value,
};

use crate::dice::Dice;

/// One thread of the test; its process number grows whenever an outcome is unknown.
struct Thread {
    process: u32,
    open: Option<Action>,
    positions: BTreeMap<Key, usize>,
}

struct Wild {
    dice: Dice,
    recorder: Recorder,
    time: u64,
    /// In per cent, how often a thing goes wrong.
    errs: usize,
    keys: u32,
    logs: BTreeMap<Key, Vec<(Offset, Value)>>,
    sent: BTreeMap<Key, i64>,
}

const THREADS: u32 = 3;

pub(crate) fn history(seed: u64) -> History {
    let mut dice = Dice(seed);
    let errs = [0, 3, 10, 25][dice.below(4)];
    let keys = [1, 2, 2][dice.below(3)];
    let steps = 6 + dice.below(40);
    let mut wild = Wild {
        dice,
        recorder: Recorder::default(),
        time: 0,
        errs,
        keys,
        logs: BTreeMap::new(),
        sent: BTreeMap::new(),
    };
    let mut threads: Vec<Thread> = (0..THREADS)
        .map(|process| Thread { process, open: None, positions: BTreeMap::new() })
        .collect();
    for _ in 0..steps {
        let at = wild.dice.below(threads.len());
        wild.step(&mut threads[at]);
    }
    for thread in &mut threads {
        if thread.open.is_some() {
            wild.step(thread);
        }
    }
    wild.recorder.finish()
}

impl Wild {
    fn step(&mut self, thread: &mut Thread) {
        self.time += 1;
        let process = Process::Client(thread.process);
        let Some(asked) = thread.open.take() else {
            let action = self.begin();
            self.recorder.invoke(self.time, process, action.clone());
            thread.open = Some(action);
            return;
        };
        let completion = self.end(asked, thread);
        self.recorder.complete(self.time, process, completion);
        if self.recorder.is_retired(process) {
            thread.process += THREADS;
            thread.positions.clear();
        }
    }

    fn begin(&mut self) -> Action {
        let keys = (0..self.keys).map(Key).filter(|_| self.dice.percent(70)).collect();
        match self.dice.below(100) {
            0..3 => Action::Crash,
            3..10 => Action::Assign { keys, seek_to_beginning: self.dice.percent(30) },
            10..14 => Action::Subscribe { keys },
            _ => {
                let steps = [1, 1, 1, 2, 3][self.dice.below(5)];
                Action::micro(
                    (0..steps)
                        .map(|_| if self.dice.percent(55) { self.send() } else { Mop::Poll(None) })
                        .collect(),
                )
            }
        }
    }

    fn send(&mut self) -> Mop {
        let key = Key(u32::try_from(self.dice.below(self.keys as usize)).expect("few"));
        let sent = self.sent.entry(key).or_default();
        *sent += 1;
        Mop::Send { key, offset: None, value: Value(*sent) }
    }

    fn end(&mut self, asked: Action, thread: &mut Thread) -> Completion {
        let fate = self.dice.below(100);
        if asked == Action::Crash {
            return Completion::info("crashed");
        }
        let before = thread.positions.clone();
        let seen = if let Action::Micro { f, mops } = asked {
            let mops = mops.into_iter().map(|mop| self.mop(mop, fate < 10, thread)).collect();
            Action::Micro { f, mops }
        } else {
            asked
        };
        if fate < 20 {
            thread.positions = before;
        }
        let completion = match fate {
            0..10 => Completion::fail("refused").seeing(seen),
            10..14 => Completion::info("timed out"),
            14..20 => Completion::info("timed out").seeing(seen),
            _ => Completion::ok(seen),
        };
        if self.dice.percent(6) { completion.rebalanced(vec![Key(0)]) } else { completion }
    }

    fn mop(&mut self, mop: Mop, fails: bool, thread: &mut Thread) -> Mop {
        match mop {
            Mop::Send { key, value, .. } => {
                let offset = self.append(key, value, fails);
                let offset = if self.dice.percent(10) { None } else { offset };
                Mop::Send { key, offset, value }
            }
            Mop::Poll(_) => Mop::Poll(Some(self.poll(thread))),
        }
    }

    fn append(&mut self, key: Key, value: Value, fails: bool) -> Option<Offset> {
        let (gap, lands) = (self.dice.percent(10), fails == self.dice.percent(self.errs));
        let log = self.logs.entry(key).or_default();
        let end = log.last().map_or(0, |(last, _)| last.0 + 1) + i64::from(gap);
        if lands {
            log.push((Offset(end), value));
        }
        let errs = self.dice.percent(self.errs);
        (!fails || lands).then_some(Offset(if errs {
            (end + 1 - 2 * i64::from(gap)).max(0)
        } else {
            end
        }))
    }

    fn poll(&mut self, thread: &mut Thread) -> Polled {
        let mut seen = Polled::new();
        for key in (0..self.keys).map(Key) {
            let log = self.logs.get(&key).cloned().unwrap_or_default();
            let position = thread.positions.entry(key).or_default();
            if self.dice.percent(self.errs) {
                *position = self.dice.below(log.len() + 1);
            }
            let from = (*position).min(log.len());
            let to = log.len().min(from + self.dice.below(5));
            *position = to;
            let mut records: Vec<Record> =
                log[from..to].iter().map(|(offset, value)| Record::at(*offset, *value)).collect();
            if !records.is_empty() && self.dice.percent(self.errs) {
                self.spoil(key, &mut records);
            }
            if !records.is_empty() || self.dice.percent(10) {
                seen.insert(key, records);
            }
        }
        seen
    }

    fn spoil(&mut self, key: Key, records: &mut Vec<Record>) {
        let at = self.dice.below(records.len());
        match self.dice.below(7) {
            0 => drop(records.remove(at)),
            1 => records.swap(0, at),
            2 => records.insert(0, records[at]),
            3 => records[at].offset = None,
            4 => records[at].offset = Some(Offset(i64::try_from(self.dice.below(8)).expect("few"))),
            5 => records.truncate(at),
            _ => {
                let sent = self.sent.get(&key).copied().unwrap_or_default();
                records[at].value = Value(
                    1 + i64::try_from(self.dice.below(usize::try_from(sent).expect("few") + 1))
                        .expect("few"),
                );
            }
        }
    }
}
