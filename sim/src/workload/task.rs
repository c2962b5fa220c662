//! Clients that send one request at a time. A [`Task`] chooses the requests and handles the
//! responses, and a [`Line`] manages the connection.

use crate::workload::connection::{Heard, Line};
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::time::{Instant, Now};

/// The logic of a client with its own connection.
pub(crate) trait Task {
    /// When the next request is due, or `None` if the task has finished.
    fn next(&self) -> Option<Instant>;
    /// Called when the connection is ready and a request is due. Must send a request or postpone
    /// `next`.
    fn ask(&mut self, now: Now, line: &mut Line);
    /// Handles a response. The connection is ready again.
    fn hear(&mut self, now: Now, line: &mut Line, response: &Response);
    /// Called if the request in flight will get no response.
    fn lost(&mut self) {}
}

/// A task and its connection.
pub(crate) struct TaskClient<T> {
    line: Line,
    task: T,
}

impl<T: Task> TaskClient<T> {
    /// Runs `task` against one of the addresses `at`, and moves to the next one after a failure or
    /// a redirect.
    #[must_use]
    pub(crate) fn new(at: Vec<Address>, task: T) -> Self {
        Self { line: Line::new(at), task }
    }

    fn is_due(&self, now: Now) -> bool {
        self.line.is_ready() && self.task.next().is_some_and(|at| at <= now.at)
    }
}

impl<T: Task> Actor for TaskClient<T> {
    fn handle(&mut self, now: Now, input: ToClient) {
        match self.line.handle(now, input) {
            Heard::Answer(response) => self.task.hear(now, &mut self.line, &response),
            Heard::Broken => self.task.lost(),
            Heard::Nothing | Heard::Ready => {}
        }
        if self.is_due(now) {
            self.task.ask(now, &mut self.line);
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.line.poll()
    }

    fn deadline(&self) -> Option<Instant> {
        if self.line.is_ready() { self.task.next() } else { self.line.deadline() }
    }
}
