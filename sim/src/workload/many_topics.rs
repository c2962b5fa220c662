//! The workload of the large cluster: it creates many topics, and writes one record to each of them
//! in every phase.

use super::SharedState;
use super::script::{Outcome, Script, ScriptActor, batch, produce_request, require_ok};
use crate::world::actor::Actor;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::record::Identity;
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
    shared.borrow_mut().scenarios += 1;
    Box::new(ScriptActor::new(shared, TIMEOUT, move |script| async move {
        let outcome = async {
            create(&script, entry, new.clone()).await.and(write(&script, entry, new.end).await)
        }
        .await;
        let shared = &mut *script.shared().borrow_mut();
        if let Err(what) = outcome {
            shared.violations.push(format!("many-topics: {what}"));
        }
        shared.scenarios -= 1;
    }))
}

async fn create(script: &Script, entry: u32, new: Range<u32>) -> Outcome {
    for numbers in new.collect::<Vec<_>>().chunks(TOPICS_PER_REQUEST) {
        let topic = |number: &u32| CreatableTopic {
            name: name(*number),
            num_partitions: 1,
            replication_factor: 3,
            ..Default::default()
        };
        let request = CreateTopicsRequest {
            topics: numbers.iter().map(topic).collect(),
            timeout_ms: 20_000,
            validate_only: false,
        };
        script
            .call(entry, request)
            .await?
            .topics
            .iter()
            .try_for_each(|topic| require_ok("CreateTopics", topic.error_code))?;
    }
    Ok(())
}

async fn write(script: &Script, entry: u32, topics: u32) -> Outcome {
    let (mut left, mut error): (BTreeSet<String>, _) =
        ((0..topics).map(name).collect(), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    for _ in 0..ROUNDS {
        let record = batch(script.wall(), 8).finish(Identity::NONE);
        let mut requests: SortedMap<u32, ProduceRequest> = SortedMap::new();
        for topic in
            script.call(entry, MetadataRequest { topics: None, ..Default::default() }).await?.topics
        {
            let leader = topic
                .partitions
                .first()
                .and_then(|partition| u32::try_from(partition.leader_id.0).ok());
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
                match topic
                    .partition_responses
                    .iter()
                    .find(|partition| !partition.error_code.is_none())
                {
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
