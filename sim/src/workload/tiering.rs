//! The clients of a run with tiered topics: an operator that enables tiering, and a reader of old
//! records. The reference model checks the responses.

use super::script::requests::{self, TOPIC};
use super::script::{Client, ScriptActor};
use super::{Locked, SharedState, pick, tier_offsets};
use crate::plan::Plan;
use crate::random::Random as _;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::rng;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest};
use klamm_protocol::wire::batch::Batch;
use std::time::Duration;

const COPY_DISABLE: &str = "remote.log.copy.disable";
const FETCH_LIMITS: [i32; 4] = [1, 700, 5_000, 50_000];

type Ends = SortedMap<(String, PartitionIndex), Offset>;

/// How far each partition has been uploaded. A fetch below that may have to wait for a download,
/// and so return nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uploaded {
    ends: Locked<Ends>,
    /// These include the segments that no manifest lists yet, which a new leader may adopt.
    stored_ends: Locked<Ends>,
    has_bucket: Locked<bool>,
}

impl Uploaded {
    pub(crate) fn add_bucket(&self) {
        *self.has_bucket.lock() = true;
    }

    pub(crate) fn has_bucket(&self) -> bool {
        *self.has_bucket.lock()
    }

    pub(crate) fn end(&self, topic: &str, index: PartitionIndex) -> Offset {
        self.ends.lock().get(&(topic.to_owned(), index)).copied().unwrap_or_default()
    }

    pub(crate) fn raise(&self, topic: &str, index: PartitionIndex, end: Offset) {
        raise(&self.ends, topic, index, end);
    }

    pub(crate) fn on_segment(&self, topic: &str, index: PartitionIndex, end: Offset) {
        raise(&self.stored_ends, topic, index, end);
    }

    /// Whether a segment with this offset or a later one was ever in the bucket.
    pub(crate) fn has_stored(&self, topic: &str, index: PartitionIndex, offset: Offset) -> bool {
        let stored = self.stored_ends.lock().get(&(topic.to_owned(), index)).copied();
        offset < stored.unwrap_or_default().max(self.end(topic, index))
    }
}

fn raise(ends: &Locked<Ends>, topic: &str, index: PartitionIndex, end: Offset) {
    let mut ends = ends.lock();
    let known = ends.entry((topic.to_owned(), index)).or_insert(end);
    *known = end.max(*known);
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
    let lookups = |script| tier_offsets::run(script, plan.clone());
    let mut all = vec![
        (ClientId(632), Client::actor(at, shared, |it| read_old_records(it, plan.seed))),
        (ClientId(634), Box::new(ScriptActor::new(shared, Duration::from_secs(3), lookups))),
    ];
    if let Some(start) = knobs.enabled_at.map(Instant) {
        let main = |it| switch_tiering(it, plan.clone(), start, topics, expendable);
        all.push((ClientId(633), Client::actor(at, shared, main)));
    }
    all
}

async fn switch_tiering(
    mut client: Client,
    plan: Plan,
    start: Instant,
    topics: Vec<String>,
    expendable: Option<String>,
) {
    const DISABLED: &[(&str, Option<&str>)] =
        &[("remote.storage.enable", Some("false")), ("remote.log.delete.on.disable", Some("true"))];
    const PAUSED: &[(&str, Option<&str>)] = &[
        (COPY_DISABLE, Some("true")),
        ("local.retention.ms", Some("-2")),
        ("local.retention.bytes", Some("-2")),
    ];
    let configs = plan.tiering_configs();
    let mut enabled: Vec<_> = configs.iter().map(|(key, value)| (*key, Some(&**value))).collect();
    enabled.push((COPY_DISABLE, Some("false")));
    let mut rng = rng::stream(plan.seed, "tiering operator");

    client.wait_until(start).await;
    while client.turn(Duration::from_millis(rng.random_range(100..4_000))).await {
        let disabled = expendable.as_ref().filter(|_| rng.random_ratio(1, 3));
        let paused = topics.get(rng.random_range(0..2 * topics.len()));
        let changes = |topic: &String| {
            let configs = if disabled == Some(topic) {
                DISABLED
            } else if paused == Some(topic) {
                PAUSED
            } else {
                &enabled
            };
            requests::config_changes((TOPIC, topic), configs)
        };
        drop(client.call(requests::alter_configs(topics.iter().map(changes).collect())).await);
    }
}

/// Reads several partitions at once from random uploaded offsets, often with small limits.
async fn read_old_records(mut client: Client, seed: u64) {
    let mut rng = rng::stream(seed, "old records");
    let mut positions = Ends::new();
    while client.turn(Duration::from_millis(rng.random_range(10..400))).await {
        let uploaded = client.shared().borrow().uploaded.ends.lock().clone();
        let mut partitions = Vec::new();
        for ((topic, partition), end) in uploaded.into_iter().filter(|(_, end)| end.0 > 0) {
            let position = positions.entry((topic.clone(), partition)).or_default();
            if *position >= end || rng.random_ratio(1, 6) {
                *position = Offset(rng.random_range(0..end.0));
            }
            let wanted = FetchPartition {
                partition,
                fetch_offset: *position,
                partition_max_bytes: pick(&mut rng, &FETCH_LIMITS),
                ..Default::default()
            };
            partitions.push((topic, wanted));
        }
        let request = FetchRequest {
            max_wait_ms: 200,
            min_bytes: 1,
            max_bytes: pick(&mut rng, &FETCH_LIMITS),
            isolation_level: rng.random_ratio(2, 3).into(),
            topics: requests::fetch_topics(partitions),
            ..Default::default()
        };
        let Ok(response) = client.call_with_version(11, request).await else { continue };
        let mut has_error = false;
        for topic in response.responses {
            for data in topic.partitions {
                if let Some(last) = Batch::readable(&requests::fetched_bytes(&data)).0.last() {
                    let partition = (topic.topic.clone(), data.partition_index);
                    positions.insert(partition, last.header().next_offset());
                }
                has_error |= !data.error_code.is_none();
            }
        }
        if has_error && rng.random_ratio(1, 6) {
            client.try_next_node();
        }
    }
}
