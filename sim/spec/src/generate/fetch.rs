//! Draws Fetch requests.

use super::{by_topic, produce, transactions};
use crate::client::{Client, Outcome, To};
use crate::model::TopicPartition;
use crate::model::admin::Operation;
use crate::model::log::LONG_POLL_MS;
use crate::model::transactions::NO_PRODUCER;
use klamm_protocol::ApiKey;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};
use std::time::Duration;

const UNLIMITED: i32 = 1 << 20;

fn is_follower(client: &Client<'_>, broker: BrokerId, topic: &str, index: PartitionIndex) -> bool {
    client
        .model()
        .partition(topic, index)
        .is_some_and(|it| it.leader != broker && it.replicas.contains(&broker))
}

fn topics(client: &Client<'_>, wanted: Vec<(String, FetchPartition)>) -> Vec<FetchTopic> {
    by_topic(wanted, |topic, partitions| FetchTopic {
        topic_id: client.topic_id(&topic),
        topic,
        partitions,
    })
}

fn request(client: &Client<'_>, broker: BrokerId, partitions: Vec<TopicPartition>) -> FetchRequest {
    let draw = &client.draw;
    let wanted = |it: TopicPartition| {
        let log = client.log(&it);
        let fetch_offset = client.log_offset(&log);
        let exact: i32 = log
            .entries_from(fetch_offset)
            .iter()
            .take(draw.pick(&[1, 2, 3]))
            .map(|it| it.header.bytes as i32)
            .sum();
        let checks_epoch = draw.chance(15) && !is_follower(client, broker, &it.0, it.1);
        let wanted = FetchPartition {
            partition: it.1,
            current_leader_epoch: client.current_leader_epoch(&it),
            fetch_offset,
            last_fetched_epoch: if checks_epoch {
                client.any_leader_epoch(&it)
            } else {
                LeaderEpoch(-1)
            },
            partition_max_bytes: if draw.chance(60) {
                UNLIMITED
            } else {
                draw.pick(&[0, 1, exact, (exact - 1).max(0), exact + 20])
            },
            ..Default::default()
        };
        (it.0, wanted)
    };
    FetchRequest {
        max_wait_ms: draw.mostly(0, &[20]),
        min_bytes: draw.mostly(1, &[0, UNLIMITED]),
        max_bytes: if draw.chance(60) { i32::MAX } else { draw.pick(&[0, 1, 200, 500]) },
        isolation_level: draw.pick(&[0, 1]),
        topics: topics(client, partitions.into_iter().map(wanted).collect()),
        ..Default::default()
    }
}

pub(super) async fn without_session(client: &mut Client<'_>) -> Outcome {
    let (to, partitions) = client.partitions();
    let broker = client.resolve(&to);
    let version = client.version(ApiKey::Fetch);
    let may_lag = version >= 11
        && partitions.iter().any(|(topic, index)| is_follower(client, broker, topic, *index));
    let request = request(client, broker, partitions);
    if may_lag {
        let cause = "a follower learns the high watermark after its leader";
        client.eventually(cause, To::Broker(broker), version, request).await.map(drop)
    } else {
        client.call(To::Broker(broker), version, request).await.map(drop)
    }
}

/// Opens, continues or closes a session. Sessions read only from leaders, because a follower's lag
/// would make their state uncertain.
pub(super) async fn in_session(client: &mut Client<'_>) -> Outcome {
    // A throttled fetch would also leave the session in an uncertain state.
    if client.model().cluster.has_quotas {
        return Ok(());
    }
    let broker = client.resolve(&produce::leader(&client.partition()));
    for _ in 0..client.draw.pick(&[1, 2, 4]) {
        let draw = &client.draw;
        let mut version = client.version(ApiKey::Fetch).max(7);
        let open = client.model().sessions.iter().find(|(key, _)| key.0 == broker);
        let mut partitions =
            if open.is_none() || draw.chance(50) { client.partitions().1 } else { Vec::new() };
        partitions.retain(|(topic, index)| !is_follower(client, broker, topic, *index));
        let mut request = FetchRequest { session_epoch: 0, ..request(client, broker, partitions) };
        if let Some((&(_, id), session)) = open {
            (request.session_id, request.session_epoch) =
                (id, draw.mostly(session.epoch, &[0, -1, session.epoch + 1, 1]));
            if (version >= 13) != session.uses_topic_ids && draw.chance(95) {
                version = if session.uses_topic_ids { client.newest(ApiKey::Fetch) } else { 12 };
            }
            for cached in &session.partitions {
                let (topic, topic_id, index) = cached.key.clone();
                if draw.chance(8)
                    || cached
                        .topic
                        .as_ref()
                        .is_some_and(|name| is_follower(client, broker, name, index))
                {
                    request.forgotten_topics_data.push(ForgottenTopic {
                        topic,
                        topic_id,
                        partitions: vec![index],
                    });
                }
            }
        }
        let session_id = request.session_id;
        client.call(To::Broker(broker), version, request).await?;
        if session_id != 0 && !client.model().sessions.contains_key(&(broker, session_id)) {
            let request = FetchRequest { session_id, session_epoch: 1, ..Default::default() };
            client.call(To::Broker(broker), version, request).await?;
        }
    }
    Ok(())
}

/// Waits at the end of a log, and wakes the fetch with a write or with the end of the oldest open
/// transaction.
pub(super) async fn long_poll(client: &mut Client<'_>) -> Outcome {
    let (partition, model) = (client.partition(), client.model());
    let is_allowed = [Operation::Read, Operation::Write]
        .iter()
        .all(|it| model.access(*it, &partition.0, partition.1).is_ok());
    if !is_allowed
        || model.topic_limit(&partition.0, "max.message.bytes") < 150
        || model.cluster.has_quotas
    {
        return Ok(());
    }
    let log = client.log(&partition);
    let oldest = log.transactions().iter().find(|it| it.end.is_none()).map(|it| it.producer);
    let blocking = model
        .transactions
        .by_id
        .iter()
        .find(|(id, it)| Some(it.producer.0) == oldest && transactions::can_end(client, id));
    let blocking = blocking.map(|(id, it)| (id.clone(), it.producer));
    let isolation_level =
        if oldest.is_some() { blocking.is_some().into() } else { client.draw.pick(&[0, 1]) };
    let wanted = FetchPartition {
        partition: partition.1,
        fetch_offset: log.readable_end(isolation_level),
        partition_max_bytes: UNLIMITED,
        ..Default::default()
    };
    let topics = topics(client, vec![(partition.0.clone(), wanted)]);
    let request = FetchRequest {
        max_wait_ms: LONG_POLL_MS,
        min_bytes: 1,
        isolation_level,
        topics,
        ..Default::default()
    };
    let fetch = client.start(produce::leader(&partition), client.version(ApiKey::Fetch), request);
    client.sleep(Duration::from_millis(10)).await;
    if let Some((id, producer)) = blocking {
        transactions::end_as(client, &id, producer, To::Transaction(id.clone())).await?;
        transactions::await_markers(client, &id).await?;
    } else {
        let batches =
            vec![(partition.clone(), produce::bytes(&produce::smallest(client, NO_PRODUCER)))];
        let version = client.version(ApiKey::Produce);
        produce::send(client, produce::leader(&partition), version, None, batches).await?;
    }
    client.finish(fetch).await.map(drop)
}

/// Reads every log from its start, so that no write goes unchecked.
pub(super) async fn read_all(client: &mut Client<'_>) -> Outcome {
    for partition in Vec::from_iter(client.model().used_partitions().into_keys()) {
        let wanted = FetchPartition {
            partition: partition.1,
            fetch_offset: client.log(&partition).start(),
            partition_max_bytes: UNLIMITED,
            ..Default::default()
        };
        let topics = topics(client, vec![(partition.0.clone(), wanted)]);
        let request = FetchRequest {
            isolation_level: client.draw.pick(&[0, 1]),
            topics,
            ..Default::default()
        };
        client.send(produce::leader(&partition), request).await?;
    }
    Ok(())
}

pub(super) async fn close_sessions(client: &mut Client<'_>) -> Outcome {
    for (broker, session_id) in client.model().sessions.clone().into_keys() {
        client
            .unchecked(To::Broker(broker), 7, FetchRequest { session_id, ..Default::default() })
            .await?;
    }
    Ok(())
}
