//! The clients of a run with tiered topics: an operator that enables tiering, and a reader of old
//! records. The reference model checks the responses.

use super::SharedState;
use super::connection::Connection;
use super::script::ScriptActor;
use super::task::{Task, TaskClient};
use super::tier_offsets;
use crate::plan::Plan;
use crate::random::Random as _;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, Response};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The resource type in requests about configs.
const TOPIC: i8 = 2;

type Ends = SortedMap<(String, PartitionIndex), Offset>;

/// How far each partition has been uploaded. A fetch below that may have to wait for a download,
/// and so return nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uploaded {
    ends: Arc<Mutex<Ends>>,
    has_bucket: Arc<AtomicBool>,
}

impl Uploaded {
    pub(super) fn lock(&self) -> MutexGuard<'_, Ends> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add_bucket(&self) {
        self.has_bucket.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_bucket(&self) -> bool {
        self.has_bucket.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self, topic: &str, index: PartitionIndex) -> Offset {
        self.lock().get(&(topic.to_owned(), index)).copied().unwrap_or_default()
    }

    pub(crate) fn raise(&self, topic: &str, index: PartitionIndex, end: Offset) {
        self.lock()
            .entry((topic.to_owned(), index))
            .and_modify(|known| *known = end.max(*known))
            .or_insert(end);
    }
}

/// `topics` are those that may be tiered. Now and then, uploads are paused on one of them, and
/// tiering is disabled on `expendable`.
pub(super) fn clients(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
    topics: Vec<String>,
    expendable: Option<String>,
) -> Vec<(ClientId, BoxedActor)> {
    let Some(knobs) = plan.tiering else { return Vec::new() };
    let rng = |name| rng::stream(plan.seed, name);
    let reader = OldRecords {
        shared: shared.clone(),
        rng: rng("old records"),
        next: Instant::default(),
        positions: SortedMap::new(),
    };
    let operator = knobs.enabled_at.map(|time| -> BoxedActor {
        let configs = plan.tiering_configs();
        let next = Instant(time);
        Box::new(TaskClient::new(
            at.to_vec(),
            Enabler {
                shared: shared.clone(),
                rng: rng("tiering operator"),
                next,
                topics,
                expendable,
                configs,
            },
        ))
    });
    let plan = plan.clone();
    let lookups =
        ScriptActor::new(shared, Duration::from_secs(3), |script| tier_offsets::run(script, plan));
    [
        (ClientId(632), Box::new(TaskClient::new(at.to_vec(), reader)) as BoxedActor),
        (ClientId(634), Box::new(lookups)),
    ]
    .into_iter()
    .chain(operator.map(|it| (ClientId(633), it)))
    .collect()
}

const COPY_DISABLE: &str = "remote.log.copy.disable";

struct Enabler {
    shared: SharedState,
    rng: Rng,
    next: Instant,
    topics: Vec<String>,
    expendable: Option<String>,
    configs: Vec<(&'static str, String)>,
}

impl Task for Enabler {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(Duration::from_millis(self.rng.random_range(100..4_000)));
        let set = |(name, value): (&str, &str)| AlterableConfig {
            name: name.to_owned(),
            config_operation: 0,
            value: Some(value.to_owned()),
        };
        let disabled = self.expendable.as_ref().filter(|_| self.rng.random_ratio(1, 3));
        let paused = self.topics.get(self.rng.random_range(0..2 * self.topics.len()));
        let resource = |topic: &String| {
            let configs = if disabled == Some(topic) {
                [("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")]
                    .map(set)
                    .into()
            } else if paused == Some(topic) {
                [
                    (COPY_DISABLE, "true"),
                    ("local.retention.ms", "-2"),
                    ("local.retention.bytes", "-2"),
                ]
                .map(set)
                .into()
            } else {
                let configs = self.configs.iter().map(|(name, value)| (*name, &**value));
                configs.chain([(COPY_DISABLE, "false")]).map(set).collect()
            };
            AlterConfigsResource { resource_type: TOPIC, resource_name: topic.clone(), configs }
        };
        connection.send_request(
            now,
            1,
            IncrementalAlterConfigsRequest {
                resources: self.topics.iter().map(resource).collect(),
                ..Default::default()
            }
            .into(),
        );
    }

    fn on_response(&mut self, _: Now, _: &mut Connection, _: &Response) {}
}

/// Reads several partitions at once from random uploaded offsets, often with small limits.
struct OldRecords {
    shared: SharedState,
    rng: Rng,
    next: Instant,
    positions: Ends,
}

impl Task for OldRecords {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(Duration::from_millis(self.rng.random_range(10..400)));
        let uploaded = self.shared.borrow().uploaded.lock().clone();
        let rng = &mut self.rng;
        let limit = |rng: &mut Rng| [1, 700, 5_000, 50_000][rng.random_range(0..4)];
        let mut topics: Vec<FetchTopic> = Vec::new();
        for ((topic, partition), end) in uploaded.into_iter().filter(|(_, end)| *end > Offset::ZERO)
        {
            let position = self.positions.entry((topic.clone(), partition)).or_default();
            if *position >= end || rng.random_ratio(1, 6) {
                *position = Offset(rng.random_range(0..end.0));
            }
            let wanted = FetchPartition {
                partition,
                fetch_offset: *position,
                partition_max_bytes: limit(rng),
                ..Default::default()
            };
            match topics.last_mut().filter(|last| last.topic == topic) {
                Some(last) => last.partitions.push(wanted),
                None => topics.push(FetchTopic {
                    topic,
                    partitions: vec![wanted],
                    ..Default::default()
                }),
            }
        }
        let max_bytes = limit(rng);
        let isolation_level = rng.random_ratio(2, 3).into();
        let request = FetchRequest {
            replica_id: BrokerId(-1),
            max_wait_ms: 200,
            min_bytes: 1,
            session_epoch: -1,
            topics,
            ..Default::default()
        };
        connection.send_request(
            now,
            11,
            Request::Fetch(FetchRequest { max_bytes, isolation_level, ..request }),
        );
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        let Response::Fetch(response) = response else { return };
        let mut has_error = false;
        for (topic, data) in response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |it| (&topic.topic, it)))
        {
            let (batches, _) = Batch::readable(
                &data.records.as_ref().and_then(|it| it.bytes()).unwrap_or_default(),
            );
            if let Some(last) = batches.last() {
                self.positions
                    .insert((topic.clone(), data.partition_index), last.header().next_offset());
            }
            has_error |= !data.error_code.is_none();
        }
        if has_error && self.rng.random_ratio(1, 6) {
            connection.try_next_node(now);
        }
    }
}
