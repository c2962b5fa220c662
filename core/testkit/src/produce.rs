//! Produce requests and their batches.

use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};

/// A batch of this many records with the value `x`.
#[must_use]
pub fn batch(time: Timestamp, records: usize, identity: Identity) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    for _ in 0..records {
        builder.push(time, &Payload { key: None, value: Some("x".into()), headers: Vec::new() });
    }
    builder.finish(identity)
}

/// A request for these topics and partitions. It has no records, because a broker receives the
/// batches beside the request.
#[must_use]
pub fn request(acks: i16, timeout_ms: i32, partitions: &[(&str, i32)]) -> ProduceRequest {
    let mut request = ProduceRequest { acks, timeout_ms, ..Default::default() };
    for (topic, index) in partitions {
        let data = PartitionProduceData { index: PartitionIndex(*index), ..Default::default() };
        request.topic_data.push(TopicProduceData {
            name: (*topic).to_owned(),
            partition_data: vec![data],
            ..Default::default()
        });
    }
    request
}
