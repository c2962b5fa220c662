//! Repeatedly creates, fills, reads and deletes a topic with the same name. No record of one
//! incarnation may appear in the next.

use super::script::{Client, Script, batch_of, produce_request, requests};
use crate::plan::Plan;
use crate::random::Random as _;
use klamm_explore::show;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::wire::api::fetch::{FetchRequest, FetchResponse};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Identity, Records};
use std::time::Duration;

const NAME: &str = "fleeting";
const PAUSE: Duration = Duration::from_millis(200);
/// Produce and Fetch with topic ids, so that a node that has missed the deletion does not accept or
/// return records of another incarnation.
const VERSION: i16 = 13;

/// Record values by offset.
type Values = SortedMap<i64, String>;

/// One cycle takes about `every`.
pub(super) async fn run(client: Client, plan: Plan, every: Duration) {
    let rng = rng::stream(plan.seed, "fleeting actor");
    let mut churn = TopicChurn { client, plan, rng, former: SortedSet::new(), values: 0 };
    while churn.cycle(every).await.is_some() {}
}

/// Its steps return `None` once the run is draining.
struct TopicChurn {
    client: Client,
    plan: Plan,
    rng: Rng,
    /// The ids of earlier incarnations, which a lagging node may still return.
    former: SortedSet<Uuid>,
    values: u64,
}

impl TopicChurn {
    async fn cycle(&mut self, every: Duration) -> Option<()> {
        let id = self.create().await?;
        let acknowledged = self.fill(id).await?;
        self.read(id, &acknowledged).await?;
        self.client.delay_turn(every);
        self.delete(id).await?;
        self.former.insert(id);
        self.client.delay_turn(Duration::ZERO);
        Some(())
    }

    async fn turn(&mut self) -> Option<()> {
        self.client.turn(PAUSE).await.then_some(())
    }

    /// A single node's errors count as responses.
    fn is_redirected(&mut self, code: ErrorCode) -> bool {
        self.client.has_several_nodes() && self.client.follow_redirect(code)
    }

    async fn create(&mut self) -> Option<Uuid> {
        loop {
            self.turn().await?;
            let configs = if self.rng.random_ratio(1, 4) {
                vec![("cleanup.policy", "compact".to_owned())]
            } else {
                self.plan.tiering_configs()
            };
            let (least, most) =
                (if self.plan.loses_a_copy() { 2 } else { 1 }, self.plan.replication);
            let replicas = if most > 1 { self.rng.random_range(least..=most) } else { 1 };
            let request =
                requests::create_topics(vec![requests::new_topic(NAME, 1, replicas, &configs)]);
            let Ok(response) = self.client.call(request).await else { continue };
            let code = response.topics.first().map(|topic| topic.error_code);
            if !matches!(code, Some(ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS)) {
                continue;
            }
            self.turn().await?;
            let Ok(response) = self.client.call(requests::metadata(NAME)).await else { continue };
            let id = response.topics.first().map_or(Uuid::ZERO, |topic| topic.topic_id);
            if id != Uuid::ZERO && !self.former.contains(&id) {
                return Some(id);
            }
        }
    }

    /// Returns the acknowledged values.
    async fn fill(&mut self, id: Uuid) -> Option<Values> {
        let mut acknowledged = Values::new();
        let mut left = self.rng.random_range(1..6u32);
        while left > 0 {
            self.turn().await?;
            self.values += 1;
            let value = format!("{}:{}", self.former.len(), self.values);
            // Every value is its own key, so that compaction keeps them all.
            let key = Some(value.clone().into());
            let batch = batch_of(self.client.wall(), key, value.clone().into());
            let mut request = produce_request(("", 0), -1, &batch.finish(Identity::NONE));
            request.topic_data[0].topic_id = id;
            request.timeout_ms = 3_000;
            let response = self.client.call_with_version(VERSION, request).await;
            let Ok(result) = response.and_then(requests::first_produced) else { continue };
            if result.error_code.is_none() {
                acknowledged.insert(result.base_offset.0, value);
            }
            if !self.is_redirected(result.error_code) {
                left -= 1;
            }
        }
        Some(acknowledged)
    }

    /// Reads the topic to its end and checks it. It gives up after an error.
    async fn read(&mut self, id: Uuid, acknowledged: &Values) -> Option<()> {
        let (mut seen, mut from) = (Values::new(), 0);
        loop {
            let data = requests::first_fetched(self.fetch(id, from).await?);
            let Some(data) = data
                .ok()
                .filter(|it| it.error_code.is_none() && it.high_watermark != Offset::UNKNOWN)
            else {
                return Some(());
            };
            let batches = match Batch::all(&requests::fetched_bytes(&data)) {
                Ok(batches) => batches,
                Err(bad) => {
                    self.client.violation(format!("a consumer received a corrupt batch [{bad}]"));
                    return Some(());
                }
            };
            for record in batches.iter().flat_map(|it| Records::of(it, 1 << 20)).flatten().flatten()
            {
                let value = record.payload.value.unwrap_or_default();
                seen.insert(record.offset.0, String::from_utf8_lossy(&value).into_owned());
            }
            // A deposed leader may report a stale high watermark.
            let high = data.high_watermark.0;
            let uploaded = self.client.shared().borrow().uploaded.end(NAME, PartitionIndex(0)).0;
            match batches.last().map(|last| last.header().next_offset().0) {
                Some(next) if next < high => from = next,
                None if from < high.min(uploaded) => {}
                Some(_) | None => {
                    self.check(&seen, acknowledged, high);
                    return Some(());
                }
            }
            self.client.delay_turn(Duration::ZERO);
        }
    }

    /// Retries until a node responds without a redirect.
    async fn fetch(&mut self, id: Uuid, from: i64) -> Option<FetchResponse> {
        loop {
            self.turn().await?;
            let mut request =
                FetchRequest { min_bytes: 0, ..Script::fetch_request(("", 0), Offset(from)) };
            request.topics[0].topic_id = id;
            if self.rng.random_ratio(1, 8) {
                // A fetch in a session that does not exist.
                request = FetchRequest { session_id: 77, session_epoch: 5, ..Default::default() };
            }
            let Ok(response) = self.client.call_with_version(VERSION, request).await else {
                continue;
            };
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            let mut codes = partitions.map(|it| it.error_code).chain([response.error_code]);
            if !codes.any(|code| self.is_redirected(code)) {
                return Some(response);
            }
        }
    }

    /// Checks that all acknowledged records are present, and none from an earlier incarnation.
    fn check(&self, seen: &Values, acknowledged: &Values, high: i64) {
        let incarnation = self.former.len();
        let own = format!("{incarnation}:");
        if let Some((offset, value)) = seen.iter().find(|(_, value)| !value.starts_with(&own)) {
            self.client.violation(format!(
                "incarnation {incarnation} of a topic has the value {value} of another incarnation \
                 at offset {offset}"
            ));
        }
        for (offset, value) in acknowledged {
            if seen.get(offset) != Some(value) && (self.plan.replication == 1 || *offset < high) {
                return self.client.violation(format!(
                    "{value} was acknowledged at offset {offset}, but the topic holds [{}] there",
                    show::or_none(seen.get(offset))
                ));
            }
        }
    }

    /// By topic id, so that a delayed request does not delete the next incarnation.
    async fn delete(&mut self, topic_id: Uuid) -> Option<()> {
        let topics = vec![DeleteTopicState { name: None, topic_id }];
        let request = DeleteTopicsRequest { topics, timeout_ms: 5_000, ..Default::default() };
        loop {
            self.turn().await?;
            let response = self.client.call_with_version(6, request.clone()).await;
            let code = response.ok().and_then(|it| Some(it.responses.first()?.error_code));
            // A request whose response was lost may have deleted it.
            if matches!(code, Some(ErrorCode::NONE | ErrorCode::UNKNOWN_TOPIC_ID)) {
                return Some(());
            }
        }
    }
}
