//! Looks up the end of a log, and then an offset by time in the same leader epoch. The reference
//! model checks the responses.

use super::{SharedState, topic_partition_of};
use crate::random::Random as _;
use crate::workload::connection::{Connection, should_try_next_node};
use crate::workload::task::Task;
use klamm_checker::history::Key;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The ListOffsets timestamp for the record with the largest timestamp.
const MAX_TIMESTAMP: i64 = -3;
/// The ListOffsets timestamp for the end offset.
const LATEST: i64 = -1;

/// The lookup in progress.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    key: Key,
    time: i64,
    /// The leader epoch in the end offset response, or `None` until that arrives.
    epoch: Option<LeaderEpoch>,
}

/// Looks up offsets by timestamp.
pub struct TimeLookups {
    keys: Vec<Key>,
    think: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    in_flight: Option<InFlight>,
}

impl TimeLookups {
    /// Queries `keys`, with pauses of up to `think`.
    #[must_use]
    pub fn new(keys: Vec<Key>, think: Duration, shared: SharedState, seed: u64) -> Self {
        Self {
            keys,
            think,
            shared,
            rng: rng::stream(seed, "times actor"),
            next: Instant::default(),
            in_flight: None,
        }
    }

    /// Picks a timestamp near that of a record. Recent records are more likely, because those are
    /// what a crash truncates.
    fn choose(&mut self, key: Key) -> Option<i64> {
        let shared = self.shared.borrow();
        let times = shared.times.get(&key)?;
        let (last, _) = times.last_key_value()?;
        if self.rng.random_ratio(1, 8) {
            return Some(MAX_TIMESTAMP);
        }
        let back = if self.rng.random_bool(0.5) {
            self.rng.random_range(0..40)
        } else {
            self.rng.random_range(0..=*last)
        };
        let (_, time) = times.range((last - back).max(0)..).next()?;
        Some((time + self.rng.random_range(-1..=1)).max(0))
    }

    /// Requests the end offset or, once the epoch is known, the timestamp.
    fn look_up(&mut self, now: Now, connection: &mut Connection, in_flight: InFlight) {
        self.in_flight = Some(in_flight);
        let (name, partition) = topic_partition_of(in_flight.key);
        let wanted = ListOffsetsPartition {
            partition_index: PartitionIndex(partition),
            current_leader_epoch: in_flight.epoch.unwrap_or(LeaderEpoch(-1)),
            timestamp: Timestamp(if in_flight.epoch.is_some() { in_flight.time } else { LATEST }),
            ..Default::default()
        };
        let topics =
            vec![ListOffsetsTopic { name, partitions: vec![wanted], ..Default::default() }];
        let request = ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() };
        connection.send_request(now, 7, Request::ListOffsets(request));
    }
}

impl Task for TimeLookups {
    fn next(&self) -> Option<Instant> {
        Some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.think.mul_f64(self.rng.random_range(0.1..1.0)));
        let key = self.keys[self.rng.random_range(0..self.keys.len())];
        let Some(time) = self.choose(key) else { return };
        self.look_up(now, connection, InFlight { key, time, epoch: None });
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        self.shared.borrow_mut().deleted.advance(now.wall);
        let (Some(in_flight), Response::ListOffsets(response)) = (self.in_flight.take(), response)
        else {
            return;
        };
        for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
            if should_try_next_node(result.error_code) {
                return connection.try_next_node(now);
            }
            if in_flight.epoch.is_none() && result.error_code == ErrorCode::NONE {
                return self.look_up(
                    now,
                    connection,
                    InFlight { epoch: Some(result.leader_epoch), ..in_flight },
                );
            }
        }
    }

    fn on_request_lost(&mut self) {
        self.in_flight = None;
    }
}
