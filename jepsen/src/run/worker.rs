//! One thread of the workload: asks what is next, lets its client do it, writes down what came of
//! it. A client whose operation ended as unknown is thrown away.

use super::client::{Client, Clients};
use super::operations::Operations;
use klamm_checker::history::{Action, Completion, Process};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};

/// Longer than any client needs to give up by itself: who is still at it then is stuck.
const OPERATION_MAX: Duration = Duration::from_secs(20);

/// How long a client that is replaced may take to leave.
const CLOSE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Worker {
    process: Process,
    client: Option<Client>,
    clients: Arc<Clients>,
    operations: Arc<Operations>,
}

impl Worker {
    pub(super) fn new(thread: u32, clients: Arc<Clients>, operations: Arc<Operations>) -> Self {
        Self { process: Process::Client(thread), client: None, clients, operations }
    }

    /// Runs one operation each `period`, or back to back, until `stop` is set.
    pub(super) async fn main_phase(
        mut self,
        period: Duration,
        mut stop: watch::Receiver<bool>,
    ) -> Self {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while !*stop.borrow_and_update() {
            tokio::select! {
                biased;
                _ = stop.changed() => continue,
                () = self.wait(&mut ticks) => {}
            }
            self.step().await;
        }
        self
    }

    /// Reads everything to its end. Answers whether it got there before `stop`.
    pub(super) async fn last_phase(mut self, mut stop: watch::Receiver<bool>) -> bool {
        loop {
            if *stop.borrow_and_update() {
                return false;
            }
            if !self.step().await {
                return true;
            }
        }
    }

    /// A consumer in a group has heartbeats to send, whatever its application does.
    async fn wait(&mut self, ticks: &mut Interval) {
        let Some(client) = &mut self.client else {
            ticks.tick().await;
            return;
        };
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            () = client.idle() => {}
        }
    }

    /// Answers whether there was anything left to do.
    async fn step(&mut self) -> bool {
        let Some(action) = self.operations.begin(self.process) else { return false };
        let completion = self.act(action).await;
        let next = self.operations.end(self.process, completion);
        if next != self.process {
            (self.process, self.client) = (next, None);
        }
        true
    }

    async fn act(&mut self, action: Action) -> Completion {
        if action == Action::Crash {
            let client = self.client.take();
            if !self.operations.is_deploying(self.process) {
                return Completion::info("the client crashed");
            }
            if let Some(client) = client {
                // Who cannot say good-bye goes without.
                drop(tokio::time::timeout(CLOSE_MAX, client.close()).await);
            }
            return Completion::info("the client was replaced");
        }
        let client = match &mut self.client {
            Some(client) => client,
            none => match self.clients.client(self.process) {
                Ok(client) => none.insert(client),
                Err(why) => return Completion::fail(format!("{why:#}")),
            },
        };
        let acted = tokio::time::timeout(OPERATION_MAX, client.act(&action)).await;
        acted.unwrap_or_else(|_| Completion::info("the client is stuck"))
    }
}
