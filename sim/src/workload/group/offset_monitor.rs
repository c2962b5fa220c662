//! Continuously fetches the groups' committed offsets, like a lag monitor. This includes times when
//! a new coordinator is still loading them.

use super::ledger::Ledger;
use super::tap::Tap;
use crate::random::Random as _;
use crate::workload::connection::{Connection, should_try_next_node};
use crate::workload::task::Task;
use crate::workload::{SharedState, topic_partition_of};
use klamm_checker::history::Key;
use klamm_protocol::id::{CallId, PartitionIndex};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// An OffsetFetch v7 request for a group's offsets of these keys.
pub(super) fn offset_fetch_request(group: &str, keys: &[Key]) -> OffsetFetchRequest {
    let mut topics: Vec<OffsetFetchRequestTopic> = Vec::new();
    for key in keys {
        let (name, partition) = topic_partition_of(*key);
        if topics.last().is_none_or(|last| last.name != name) {
            topics.push(OffsetFetchRequestTopic { name, ..Default::default() });
        }
        topics.last_mut().expect("pushed above").partition_indexes.push(PartitionIndex(partition));
    }
    OffsetFetchRequest { group_id: group.to_owned(), topics: Some(topics), ..Default::default() }
}

/// Fetches the offsets of one group at a time.
pub struct OffsetMonitor {
    groups: Vec<String>,
    keys: Vec<Key>,
    think: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    /// The group of the request in flight, and the tap that checks the response.
    in_flight: Option<(usize, Tap)>,
    calls: u64,
}

impl OffsetMonitor {
    /// Fetches these groups' offsets of these keys, with pauses of up to `think`.
    #[must_use]
    pub fn new(
        groups: Vec<String>,
        keys: Vec<Key>,
        think: Duration,
        shared: SharedState,
        seed: u64,
    ) -> Self {
        let rng = rng::stream(seed, "onlooker");
        Self {
            groups,
            keys,
            think,
            shared,
            rng,
            next: Instant::default(),
            in_flight: None,
            calls: 0,
        }
    }
}

impl Task for OffsetMonitor {
    fn next(&self) -> Option<Instant> {
        Some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.think.mul_f64(self.rng.random_range(0.0..1.0)));
        self.calls += 1;
        let at = self.rng.random_range(0..self.groups.len());
        let mut tap = Tap::default();
        let request = Request::OffsetFetch(offset_fetch_request(&self.groups[at], &self.keys));
        self.shared.borrow_mut().with_group(&self.groups[at], |ledger| {
            tap.on_request(now.at.0, CallId(self.calls), "", &request, ledger);
            Ok(())
        });
        self.in_flight = Some((at, tap));
        connection.send_request(now, 7, request);
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        let (Some((at, mut tap)), Response::OffsetFetch(result)) =
            (self.in_flight.take(), response)
        else {
            return;
        };
        let record =
            |ledger: &mut Ledger| tap.on_response(now.at.0, CallId(self.calls), response, ledger);
        self.shared.borrow_mut().with_group(&self.groups[at], record);
        if should_try_next_node(result.error_code) {
            connection.try_next_node(now);
        }
    }
}
