//! Requests end offsets from every node, with a current leader epoch (KIP-320), and checks them
//! against earlier responses. An end offset never decreases in a later epoch (KIP-207), and a node
//! responds only in its own epoch.

use super::script::requests::{self, LATEST, NO_EPOCH};
use super::script::{Client, Outcome, require_ok};
use super::{key_of, partition_name, pick, topic_partition_of};
use crate::random::Random as _;
use klamm_checker::history::Key;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex};
use klamm_protocol::rng::Rng;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use std::collections::BTreeMap;
use std::time::Duration;

const THINK_MAX: Duration = Duration::from_millis(300);

/// The end offsets that had been reported when a request was sent, by leader epoch.
type Reported = BTreeMap<LeaderEpoch, i64>;

/// Queries one node about `keys`.
pub(super) async fn run(mut client: Client, keys: Vec<Key>, mut rng: Rng) {
    let mut own_epochs = SortedMap::new();
    loop {
        client.turn(THINK_MAX.mul_f64(rng.random_range(0.1..1.0))).await;
        let key = pick(&mut rng, &keys);
        if rng.random_ratio(1, 4) {
            drop(update_epochs(&mut client, key, &mut own_epochs).await);
            continue;
        }
        let reported = client.shared().borrow().ends.get(&key).cloned().unwrap_or_default();
        let mut epochs = reported.keys().rev().copied();
        let (newest, past) = (epochs.next(), epochs.next());
        let own = own_epochs.get(&key).copied();
        let current = pick(&mut rng, &[newest.max(own), own, None]).unwrap_or(NO_EPOCH);
        if let Some((newest, past)) = newest.zip(past)
            && rng.random_ratio(1, 4)
        {
            drop(check_past_end(&mut client, key, newest, past, &reported).await);
        } else {
            drop(check_end(&mut client, key, current, &reported).await);
        }
    }
}

/// Reads the leader epochs of a key's topic from the node's metadata.
async fn update_epochs(
    client: &mut Client,
    key: Key,
    epochs: &mut SortedMap<Key, LeaderEpoch>,
) -> Outcome {
    let (name, _) = topic_partition_of(key);
    let response = client.call_with_version(9, requests::metadata(&name)).await?;
    for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
        let key = key_of(&TopicPartition::new(name.as_str(), partition.partition_index.0));
        if let Some(key) = key.filter(|_| partition.error_code.is_none()) {
            epochs.insert(key, partition.leader_epoch);
        }
    }
    Ok(())
}

async fn check_end(
    client: &mut Client,
    key: Key,
    current: LeaderEpoch,
    reported: &Reported,
) -> Outcome {
    let request = requests::list_offsets([topic_partition_of(key)], LATEST, current);
    let result = requests::first_listed(client.call(request).await?)?;
    require_ok("ListOffsets", result.error_code)?;
    let (name, epoch, end) = (partition_name(key), result.leader_epoch, result.offset.0);
    if current.0 >= 0 && current != epoch {
        client.violation(format!(
            "{name}: ListOffsets for leader epoch {current} was answered in epoch {epoch}"
        ));
    } else if let Some((before, earlier)) = reported.range(..=epoch).find(|(_, it)| **it > end) {
        client.violation(format!(
            "{name}: the end offset went back to {end} in epoch {epoch} from {earlier} in epoch \
             {before}"
        ));
    } else {
        let shared = &mut *client.shared().borrow_mut();
        let known = shared.ends.entry(key).or_default().entry(epoch).or_insert(end);
        *known = end.max(*known);
    }
    Ok(())
}

/// The leader of the `newest` epoch looks up the end of an older one in its log.
async fn check_past_end(
    client: &mut Client,
    key: Key,
    newest: LeaderEpoch,
    past: LeaderEpoch,
    reported: &Reported,
) -> Outcome {
    let (topic, index) = topic_partition_of(key);
    let partitions = vec![OffsetForLeaderPartition {
        partition: PartitionIndex(index),
        current_leader_epoch: newest,
        leader_epoch: past,
    }];
    let topics = vec![OffsetForLeaderTopic { topic, partitions }];
    let response =
        client.call(OffsetForLeaderEpochRequest { replica_id: BrokerId(-1), topics }).await?;
    let least = reported.range(..=past).map(|(_, end)| *end).max().unwrap_or(0);
    for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
        if result.error_code.is_none() && result.end_offset.0 < least {
            client.violation(format!(
                "{}: OffsetForLeaderEpoch returned end offset {} for epoch {past}, below the high \
                 watermark {least} of that epoch",
                partition_name(key),
                result.end_offset
            ));
        }
    }
    Ok(())
}
