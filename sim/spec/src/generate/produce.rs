//! Draws batches and Produce requests.

use crate::client::{Client, Outcome, To};
use crate::model::TopicPartition;
use crate::model::admin::Operation;
use crate::model::transactions::{NO_PRODUCER, Producer};
use bytes::Bytes;
use klamm_protocol::ApiKey;
use klamm_protocol::id::{Offset, ProducerEpoch, Sequence};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::{Batch, BatchHeader, Compression, build};
use klamm_protocol::wire::record::{BatchBuilder, Header, Identity, Payload};

const HOUR_MS: i64 = 3_600_000;
const CONTROL_BIT: i16 = 0b10_0000;

/// Writes to several partitions without a producer id.
pub(super) async fn plain(client: &mut Client<'_>) -> Outcome {
    let (to, partitions) = client.partitions();
    let batch = |it: TopicPartition| {
        (
            it.clone(),
            bytes(&records(client, &it.0, client.draw.pick(&[1, 2, 5])).finish(Identity::NONE)),
        )
    };
    let batches = partitions.into_iter().map(batch).collect();
    send(client, to, client.version(ApiKey::Produce), None, batches).await
}

pub(super) async fn idempotent(client: &mut Client<'_>) -> Outcome {
    if client.draw.chance(10) || client.model().transactions.idempotent.is_empty() {
        client
            .send(To::Any, InitProducerIdRequest { transactional_id: None, ..Default::default() })
            .await?;
    }
    let id = client.draw.pick(&client.model().transactions.idempotent);
    let partition = client.partition();
    for _ in 0..client.draw.pick(&[1, 2, 7]) {
        let latest = client
            .log(&partition)
            .written_by(id)
            .first()
            .map_or(0, |it| it.header.producer_epoch.0);
        let epoch = ProducerEpoch(client.draw.mostly(latest, &[latest + 1, (latest - 1).max(0)]));
        let batches = vec![(partition.clone(), sequenced(client, &partition, (id, epoch), false))];
        send(
            client,
            client.usually(leader(&partition)),
            client.version(ApiKey::Produce),
            None,
            batches,
        )
        .await?;
    }
    Ok(())
}

/// Sends a request with one defect.
pub(super) async fn invalid(client: &mut Client<'_>) -> Outcome {
    let partition = client.partition();
    let valid = smallest(client, NO_PRODUCER);
    let (header, mut acks) = (*valid.header(), -1);
    let rebuilt = |header| bytes(&build(header, &valid.records()));
    let mut data = bytes(&valid);
    match client.draw.below(9) {
        0 => *data.last_mut().expect("a batch is not empty") ^= 1,
        1 => data = data.repeat(2),
        2 => data.clear(),
        3 => data = rebuilt(BatchHeader { base_offset: Offset(1), ..header }),
        4 => data = rebuilt(BatchHeader { last_offset_delta: 1, ..header }),
        5 => data = rebuilt(BatchHeader { attributes: CONTROL_BIT, ..header }),
        6 => data = rebuilt(BatchHeader { last_offset_delta: 1, records: 2, ..header }),
        // The broker corrects this one.
        7 => {
            data = rebuilt(BatchHeader {
                max_timestamp: Timestamp(header.max_timestamp.0 + client.draw.pick(&[-1000, 1000])),
                ..header
            })
        }
        _ => acks = client.draw.pick(&[-2, 2]),
    }
    client
        .send(
            leader(&partition),
            ProduceRequest { acks, ..request(client, vec![(partition, data)]) },
        )
        .await
        .map(drop)
}

pub(super) fn leader((topic, index): &TopicPartition) -> To {
    To::Leader(topic.clone(), *index)
}

pub(super) fn bytes(batch: &Batch) -> Vec<u8> {
    batch.pieces().flat_map(|piece| piece.iter().copied()).collect()
}

/// A batch that is valid for every topic. With a producer, it is the first of a transaction in a
/// new epoch.
pub(super) fn smallest(client: &Client<'_>, producer @ (id, epoch): Producer) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(
        client.now().wall,
        &Payload { key: Some(Bytes::from_static(b"k")), ..Default::default() },
    );
    if producer == NO_PRODUCER {
        builder.finish(Identity::NONE)
    } else {
        builder.finish_transactional(Identity { id, epoch, sequence: Sequence(0) })
    }
}

/// Usually the producer's next batch, and otherwise a duplicate or one that is out of order.
pub(super) fn sequenced(
    client: &Client<'_>,
    partition: &TopicPartition,
    (id, epoch): Producer,
    is_transactional: bool,
) -> Vec<u8> {
    let mut earlier: Vec<_> =
        client.log(partition).written_by(id).iter().map(|it| it.header).collect();
    earlier.retain(|it| it.producer_epoch == epoch && !it.is_control());
    let next = earlier.first().map_or(Sequence(0), |it| it.last_sequence().plus(1));
    let new = (
        client.draw.mostly(next, &[next.plus(1), Sequence(0), Sequence(i32::MAX - 1)]),
        client.draw.pick(&[1, 2, 3]),
    );
    let repeated = client.draw.any(earlier.iter().take(7)).filter(|_| client.draw.chance(20));
    let (sequence, count) = repeated.map_or(new, |it| (it.base_sequence, it.records));
    let mut builder = records(client, &partition.0, count);
    let identity = Identity { id, epoch, sequence };
    // A duplicate has the records of its original.
    let is_original = |it: &BatchHeader| {
        (it.producer_epoch, it.base_sequence, it.records) == (epoch, sequence, count)
    };
    if let Some(original) =
        client.log(partition).written_by(id).iter().find(|it| is_original(&it.header))
    {
        builder = BatchBuilder::new(original.header.compression().unwrap_or_default(), None);
        original.records().iter().for_each(|it| builder.push(it.timestamp, &it.payload));
    }
    bytes(&if is_transactional {
        builder.finish_transactional(identity)
    } else {
        builder.finish(identity)
    })
}

fn records(client: &Client<'_>, topic: &str, count: i32) -> BatchBuilder {
    let draw = &client.draw;
    let mut builder = BatchBuilder::new(
        Compression::of(draw.pick(&[0, 0, 0, 0, 0, 0, 1, 2, 3, 4])).expect("a codec's number"),
        None,
    );
    let text = |length: usize| {
        (!draw.chance(5)).then(|| {
            draw.range(1000..=9999).to_string().bytes().cycle().take(length).collect::<Bytes>()
        })
    };
    // Retention must not delete anything. Times are whole seconds, so that some are equal.
    let oldest = if client.model().topic_limit(topic, "retention.ms") > 24 * HOUR_MS {
        -2 * HOUR_MS
    } else {
        0
    };
    for _ in 0..count {
        let ahead = if draw.chance(3) {
            draw.pick(&[oldest, 2 * HOUR_MS])
        } else {
            draw.range(-10..=10) * 1000
        };
        let headers = (0..draw.mostly(0, &[1, 2]))
            .map(|_| Header { name: Bytes::from_static(b"h"), value: text(2) })
            .collect();
        let payload =
            Payload { key: text(1), value: text(draw.mostly(6, &[0, 300, 5000])), headers };
        builder.push(Timestamp(client.now().wall.0 / 1000 * 1000 + ahead), &payload);
    }
    builder
}

fn request(client: &Client<'_>, batches: Vec<(TopicPartition, Vec<u8>)>) -> ProduceRequest {
    let data = |(it, bytes): (TopicPartition, Vec<u8>)| {
        (it.0, PartitionProduceData { index: it.1, records: Some(Bytes::from(bytes).into()) })
    };
    let topic_data = super::by_topic(batches.into_iter().map(data), |name, partition_data| {
        TopicProduceData { topic_id: client.topic_id(&name), name, partition_data }
    });
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 15_000, topic_data }
}

/// Sends the batches, and waits until they are replicated.
pub(super) async fn send(
    client: &mut Client<'_>,
    to: To,
    version: i16,
    transactional_id: Option<String>,
    batches: Vec<(TopicPartition, Vec<u8>)>,
) -> Outcome {
    let partitions: Vec<_> = batches.iter().map(|it| it.0.clone()).collect();
    let can_wait = partitions
        .iter()
        .all(|(topic, index)| client.model().access(Operation::Describe, topic, *index).is_ok());
    let acks = if client.draw.chance(20) && can_wait { 1 } else { -1 };
    client
        .call(to, version, ProduceRequest { transactional_id, acks, ..request(client, batches) })
        .await?;
    for partition in partitions.iter().filter(|_| acks == 1) {
        client.await_high_watermark(partition).await?;
    }
    Ok(())
}
