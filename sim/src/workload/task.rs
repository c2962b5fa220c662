//! Clients that send one request at a time. A [`Task`] chooses the requests and handles the
//! responses, and a [`Connection`] delivers them.

use crate::workload::connection::{Connection, ConnectionEvent};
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
    fn send_request(&mut self, now: Now, connection: &mut Connection);
    /// Handles a response. The connection is ready again.
    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response);
    /// Called if the request in flight will get no response.
    fn on_request_lost(&mut self) {}
}

/// A task and its connection.
pub(crate) struct TaskClient<T> {
    connection: Connection,
    task: T,
}

impl<T: Task> TaskClient<T> {
    /// Runs `task` against one of the addresses `at`, and moves to the next one after a failure or
    /// a redirect.
    #[must_use]
    pub(crate) fn new(at: Vec<Address>, task: T) -> Self {
        Self { connection: Connection::new(at), task }
    }

    fn is_due(&self, now: Now) -> bool {
        self.connection.is_ready() && self.task.next().is_some_and(|at| at <= now.at)
    }
}

impl<T: Task> Actor for TaskClient<T> {
    fn handle(&mut self, now: Now, input: ToClient) {
        match self.connection.handle(now, input) {
            ConnectionEvent::Response(response) => {
                self.task.on_response(now, &mut self.connection, &response)
            }
            ConnectionEvent::RequestLost => self.task.on_request_lost(),
            ConnectionEvent::Nothing | ConnectionEvent::Ready => {}
        }
        if self.is_due(now) {
            self.task.send_request(now, &mut self.connection);
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.connection.poll()
    }

    fn deadline(&self) -> Option<Instant> {
        if self.connection.is_ready() { self.task.next() } else { self.connection.deadline() }
    }
}
