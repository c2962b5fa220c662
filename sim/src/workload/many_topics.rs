//! The workload of the large cluster: it creates many topics, and writes one record to each of them
//! in every phase.

use super::script::{Outcome, Script, produce_request, requests};
use super::{SharedState, scenarios};
use crate::world::actor::Actor;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::create_topics::CreateTopicsRequest;
use klamm_protocol::wire::api::produce::ProduceRequest;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
const TOPICS_PER_REQUEST: usize = 1_000;
/// Leaders that have not applied the newest metadata yet get this many rounds, half a second apart.
const ROUNDS: u32 = 20;

fn name(number: u32) -> String {
    format!("many-{number}")
}

/// Creates the topics `new` through the broker `entry`, and then writes to all topics up to their
/// end with acks=all.
pub(crate) fn client(shared: &SharedState, entry: u32, new: Range<u32>) -> Box<dyn Actor> {
    scenarios::counted("many-topics", shared, TIMEOUT, move |script| async move {
        create(&script, entry, new.clone()).await.and(write(&script, entry, new.end).await)
    })
}

async fn create(script: &Script, entry: u32, new: Range<u32>) -> Outcome {
    for numbers in new.collect::<Vec<_>>().chunks(TOPICS_PER_REQUEST) {
        let topics = numbers.iter().map(|it| requests::plain_topic(&name(*it), 1, 3)).collect();
        let request = CreateTopicsRequest { topics, timeout_ms: 20_000, validate_only: false };
        script.call_ok(entry, request).await?;
    }
    Ok(())
}

async fn write(script: &Script, entry: u32, topics: u32) -> Outcome {
    let (mut left, mut error): (BTreeSet<String>, _) =
        ((0..topics).map(name).collect(), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    for _ in 0..ROUNDS {
        let record = script.record(8);
        let mut requests: SortedMap<u32, ProduceRequest> = SortedMap::new();
        for topic in script.call(entry, requests::all_metadata()).await?.topics {
            let leader = topic.partitions.first().and_then(|it| u32::try_from(it.leader_id.0).ok());
            let Some((leader, name)) = leader.zip(topic.name.filter(|name| left.contains(name)))
            else {
                continue;
            };
            let one = produce_request((&name, 0), -1, &record);
            let request = requests.entry(leader).or_insert_with(|| ProduceRequest {
                topic_data: Vec::new(),
                timeout_ms: 20_000,
                ..one.clone()
            });
            request.topic_data.extend(one.topic_data);
        }
        for (leader, request) in requests {
            for topic in script.fork().call(leader, request).await?.responses {
                match topic.partition_responses.iter().find(|it| !it.error_code.is_none()) {
                    Some(failed) => error = failed.error_code,
                    None => drop(left.remove(&topic.name)),
                }
            }
        }
        if left.is_empty() {
            return Ok(());
        }
        script.sleep(Duration::from_millis(500)).await;
    }
    Err(format!("{} topics cannot be written: {error}", left.len()))
}
