//! Validates a history entry by entry. It keeps only a small state for each process, so it can
//! validate a history that is streamed to a file.

use std::collections::BTreeMap;
use std::fmt;

use super::{Action, Op, Process, Stage};

/// The rules of a history, entry by entry: the index is dense, time never goes back, a process has
/// at most one open operation, an end names what began, and a process whose operation ended as
/// `Info` never returns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    next: u64,
    time: u64,
    processes: BTreeMap<Process, State>,
}

#[derive(Clone, Debug)]
enum State {
    Idle,
    Open { f: String },
    Retired,
}

/// The rule that an entry broke.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The index is not the next one.
    Index {
        /// The expected index.
        want: u64,
        /// The actual index.
        got: u64,
    },
    /// Time went back.
    Time {
        /// The index of the entry.
        index: u64,
    },
    /// The process began an operation before its last one ended.
    AlreadyOpen {
        /// The index of the entry.
        index: u64,
        /// The entry's process.
        process: Process,
    },
    /// The process completed an operation that it had not invoked.
    NothingOpen {
        /// The index of the entry.
        index: u64,
        /// The entry's process.
        process: Process,
    },
    /// The completion is of another kind than the invocation.
    OtherEnd {
        /// The index of the entry.
        index: u64,
        /// The entry's process.
        process: Process,
    },
    /// The process was reused after an operation with an unknown outcome.
    Retired {
        /// The index of the entry.
        index: u64,
        /// The entry's process.
        process: Process,
    },
    /// A crash did not complete as `Info`.
    CrashSurvived {
        /// The index of the entry.
        index: u64,
    },
}

impl Rules {
    /// Takes `op` as the next entry.
    ///
    /// # Errors
    /// The rule that it violates. The entry is then not added.
    pub(crate) fn admit(&mut self, op: &Op) -> Result<(), Broken> {
        let index = op.index;
        if index != self.next {
            return Err(Broken::Index { want: self.next, got: index });
        }
        if op.time < self.time {
            return Err(Broken::Time { index });
        }
        if let Process::Client(_) = op.process {
            self.step(op)?;
        }
        self.next += 1;
        self.time = op.time;
        Ok(())
    }

    /// The index that the next entry must have.
    #[must_use]
    pub(crate) fn next_index(&self) -> u64 {
        self.next
    }

    /// Whether this process ended an operation as `Info`, so that it may not be used again.
    #[must_use]
    pub(crate) fn is_retired(&self, process: Process) -> bool {
        matches!(self.processes.get(&process), Some(State::Retired))
    }

    fn step(&mut self, op: &Op) -> Result<(), Broken> {
        let Op { index, process, .. } = *op;
        let state = self.processes.entry(process).or_insert(State::Idle);
        *state = match (&*state, op.stage) {
            (State::Retired, _) => return Err(Broken::Retired { index, process }),
            (State::Idle, Stage::Invoke) => State::Open { f: op.action.name().to_owned() },
            (State::Open { .. }, Stage::Invoke) => {
                return Err(Broken::AlreadyOpen { index, process });
            }
            (State::Idle, Stage::Ok | Stage::Fail | Stage::Info) => {
                return Err(Broken::NothingOpen { index, process });
            }
            (State::Open { f }, Stage::Ok | Stage::Fail | Stage::Info) if f != op.action.name() => {
                return Err(Broken::OtherEnd { index, process });
            }
            (State::Open { .. }, Stage::Ok | Stage::Fail) if op.action == Action::Crash => {
                return Err(Broken::CrashSurvived { index });
            }
            (State::Open { .. }, Stage::Ok | Stage::Fail) => State::Idle,
            (State::Open { .. }, Stage::Info) => State::Retired,
        };
        Ok(())
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index { want, got } => write!(f, "expected index {want}, found {got}"),
            Self::Time { index } => write!(f, "time decreases at index {index}"),
            Self::AlreadyOpen { index, process } => {
                write!(
                    f,
                    "{process} invokes an operation at index {index} before its previous \
                     operation completed"
                )
            }
            Self::NothingOpen { index, process } => {
                write!(f, "{process} completes an operation at index {index} that it never invoked")
            }
            Self::OtherEnd { index, process } => write!(
                f,
                "the completion of {process} at index {index} does not match its invocation"
            ),
            Self::Retired { index, process } => {
                write!(
                    f,
                    "{process} is reused at index {index} after an operation with an unknown \
                     outcome"
                )
            }
            Self::CrashSurvived { index } => {
                write!(f, "the crash at index {index} must complete with type info")
            }
        }
    }
}

impl std::error::Error for Broken {}
