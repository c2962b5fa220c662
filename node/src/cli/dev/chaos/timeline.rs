//! The record of all faults: printed as they happen, and kept for the control endpoint.

use super::fault::Fault;
use crate::cli::output::outln;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;
use tokio::time::Instant;

/// Older events are dropped.
const EVENTS_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Source {
    Schedule,
    Trigger,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    Started,
    Finished,
    /// There was nothing to apply the fault to.
    Skipped,
    Failed,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Event {
    /// Since the start of `klamm dev`.
    at_ms: u64,
    source: Source,
    pub(super) state: State,
    #[serde(flatten)]
    fault: Fault,
    /// The fault's arguments when it starts, and its result when it ends.
    message: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = match self.source {
            Source::Schedule => "schedule",
            Source::Trigger => "trigger",
        };
        let state = match self.state {
            State::Started => "started",
            State::Finished => "finished",
            State::Skipped => "skipped",
            State::Failed => "failed",
        };
        write!(
            f,
            "{:4}.{:03} s  {source:8}  {state:8}  {}",
            self.at_ms / 1000,
            self.at_ms % 1000,
            self.message
        )
    }
}

#[derive(Debug)]
pub(super) struct Timeline {
    start: Instant,
    events: Mutex<VecDeque<Event>>,
}

impl Timeline {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), events: Mutex::default() }
    }

    pub(super) fn record(
        &self,
        source: Source,
        state: State,
        fault: &Fault,
        message: String,
    ) -> Event {
        let at_ms = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        let event = Event { at_ms, source, state, fault: fault.clone(), message };
        outln!("{event}");
        let mut events = self.events.lock().expect("no holder of the lock panics");
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event.clone());
        event
    }

    pub(super) fn events(&self) -> Vec<Event> {
        self.events.lock().expect("no holder of the lock panics").iter().cloned().collect()
    }
}
