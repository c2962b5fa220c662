//! The logs that wait for one task, in the order of their ids. The task exists only while there are
//! any.

use crate::tasks::lock;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::LogId;
use std::sync::Mutex;

pub(super) struct WaitingLogs<T>(Mutex<State<T>>);

struct State<T> {
    logs: SortedMap<LogId, T>,
    is_running: bool,
}

impl<T> WaitingLogs<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State { logs: SortedMap::new(), is_running: false }))
    }

    /// Returns whether the log was not waiting yet.
    pub(super) fn insert(&self, id: LogId, log: T) -> bool {
        lock(&self.0).logs.insert(id, log).is_none()
    }

    /// Returns whether the caller must start the task.
    #[must_use]
    pub(super) fn start(&self) -> bool {
        !std::mem::replace(&mut lock(&self.0).is_running, true)
    }

    /// After `None` the task must end.
    pub(super) fn take_all(&self) -> Option<Vec<T>> {
        let mut state = lock(&self.0);
        state.is_running = !state.logs.is_empty();
        state.is_running.then(|| std::mem::take(&mut state.logs).into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_waits_once_and_one_task_runs_until_none_waits() {
        let waiting = WaitingLogs::new();
        assert_eq!([3, 1, 3, 2].map(|id| waiting.insert(LogId(id), id)), [true, true, false, true]);
        assert!(waiting.start());
        assert_eq!(waiting.take_all(), Some(vec![1, 2, 3]));
        assert!(!waiting.start(), "the task is still syncing them");
        assert_eq!(waiting.take_all(), None);
        assert!(waiting.start());
    }
}
