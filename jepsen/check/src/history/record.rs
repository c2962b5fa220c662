//! Records a history during a test. It panics if the caller violates a rule of histories.

use std::collections::BTreeMap;

use super::{Action, History, Holding, Key, Offset, Op, Process, Rules, Stage};

/// A history under construction.
///
/// ```
/// use klamm_checker::history::{Action, Completion, Key, Offset, Process, Recorder, Value};
/// let mut recorder = Recorder::default();
/// let client = Process::Client(0);
/// recorder.invoke(10, client, Action::send(Key(1), Value(7)));
/// recorder.complete(25, client, Completion::ok(Action::sent(Key(1), Offset(0), Value(7))));
/// recorder.invoke(30, client, Action::poll());
/// recorder.complete(99, client, Completion::info("timed out"));
/// assert!(recorder.is_retired(client));
/// assert_eq!(recorder.finish().ops().len(), 4);
/// ```
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    history: History,
    rules: Rules,
    open: BTreeMap<Process, Action>,
}

/// How an operation ended.
#[derive(Clone, Debug)]
pub struct Completion {
    stage: Stage,
    action: Option<Action>,
    error: Option<String>,
    rebalances: Vec<Vec<Key>>,
    ends: BTreeMap<Key, Offset>,
    holds: Vec<Holding>,
    commits: BTreeMap<Key, Offset>,
}

impl Completion {
    /// It took effect, and this is what was seen.
    #[must_use]
    pub fn ok(seen: Action) -> Self {
        Self::new(Stage::Ok, Some(seen), None)
    }

    /// It certainly had no effect.
    #[must_use]
    pub fn fail(error: impl Into<String>) -> Self {
        Self::new(Stage::Fail, None, Some(error.into()))
    }

    /// Its outcome is unknown.
    #[must_use]
    pub fn info(error: impl Into<String>) -> Self {
        Self::new(Stage::Info, None, Some(error.into()))
    }

    /// Adds the partial result of a failed or unknown operation. By default, the completion repeats
    /// the invocation.
    #[must_use]
    pub fn seeing(mut self, seen: Action) -> Self {
        self.action = Some(seen);
        self
    }

    /// Adds an assignment change of these keys during the operation.
    #[must_use]
    pub fn rebalanced(mut self, keys: Vec<Key>) -> Self {
        self.rebalances.push(keys);
        self
    }

    /// Sets the high watermarks from the latest leaders; see [`Op::ends`].
    #[must_use]
    pub fn ends(mut self, ends: BTreeMap<Key, Offset>) -> Self {
        self.ends = ends;
        self
    }

    /// Adds an assignment that the member had during the operation; see [`Op::holds`].
    #[must_use]
    pub fn holding(mut self, holding: Holding) -> Self {
        self.holds.push(holding);
        self
    }

    /// Sets the offsets of acknowledged commits; see [`Op::commits`].
    #[must_use]
    pub fn committed(mut self, commits: BTreeMap<Key, Offset>) -> Self {
        self.commits = commits;
        self
    }

    fn new(stage: Stage, action: Option<Action>, error: Option<String>) -> Self {
        Self {
            stage,
            action,
            error,
            rebalances: Vec::new(),
            ends: BTreeMap::new(),
            holds: Vec::new(),
            commits: BTreeMap::new(),
        }
    }
}

impl Recorder {
    /// Notes that `process` begins `action` at `time` (nanoseconds since the test began, never
    /// going back).
    ///
    /// # Panics
    /// If the caller breaks a rule of histories.
    pub fn invoke(&mut self, time: u64, process: Process, action: Action) -> &Op {
        self.open.insert(process, action.clone());
        self.push(time, process, Completion::new(Stage::Invoke, Some(action), None))
    }

    /// Notes how the open operation of `process` ended.
    ///
    /// # Panics
    /// If the caller breaks a rule of histories.
    pub fn complete(&mut self, time: u64, process: Process, completion: Completion) -> &Op {
        self.push(time, process, completion)
    }

    /// Notes what the nemesis did.
    pub fn nemesis(&mut self, time: u64, f: impl Into<String>, value: impl Into<String>) -> &Op {
        let action = Action::Other { f: f.into(), value: value.into() };
        self.push(time, Process::Nemesis, Completion::new(Stage::Info, Some(action), None))
    }

    /// Whether this process may not be used again. Its thread continues as another process.
    #[must_use]
    pub fn is_retired(&self, process: Process) -> bool {
        self.rules.is_retired(process)
    }

    /// The history so far.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the history. Operations that are still open have an unknown outcome.
    #[must_use]
    pub fn finish(self) -> History {
        self.history
    }

    fn push(&mut self, time: u64, process: Process, completion: Completion) -> &Op {
        let Completion { stage, action, error, rebalances, ends, holds, commits } = completion;
        let invoked = if stage == Stage::Invoke { None } else { self.open.remove(&process) };
        let action = action.or(invoked).expect("an operation ends only after it began");
        let op = Op {
            index: self.rules.next_index(),
            time,
            process,
            stage,
            action,
            error,
            rebalances,
            ends,
            holds,
            commits,
        };
        if let Err(broken) = self.rules.admit(&op) {
            panic!("the recorder was misused: {broken}");
        }
        self.history.ops.push(op);
        self.history.ops.last().expect("just pushed")
    }
}
