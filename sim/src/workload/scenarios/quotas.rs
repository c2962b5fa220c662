//! Byte rate quotas also hold for a client that opens a new connection for each request, and a
//! throttled connection is served again.

use super::Cluster;
use crate::workload::script::{Outcome, Script, requests, require};
use klamm_metadata::security::quota::{CLIENT_ID, CONSUMER_BYTE_RATE, PRODUCER_BYTE_RATE};
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::alter_client_quotas::{EntityData, EntryData, OpData};
use klamm_protocol::wire::value::Float64;
use std::time::Duration;

const PARTITION: (&str, i32) = ("scenario-quotas", 0);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let record = cluster.record(1000);
    // One batch is the allowance of two seconds for writes, one of which may be used in advance,
    // and of minutes for reads.
    let rates =
        [(PRODUCER_BYTE_RATE, f64::from(record.header().bytes / 2)), (CONSUMER_BYTE_RATE, 5.0)];
    let ops = rates
        .map(|(key, rate)| OpData { key: key.to_owned(), value: Float64::new(rate), remove: false })
        .to_vec();
    let entity = vec![EntityData {
        entity_type: CLIENT_ID.to_owned(),
        entity_name: Some(format!("client-{}", cluster.client.0)),
    }];
    cluster.alter_quotas(EntryData { entity, ops }).await?;
    // A broker that knows the topic also knows the quotas.
    let leader = cluster.create_topic(PARTITION.0, 1, &[("compression.type", "producer")]).await?;

    let since = cluster.now();
    cluster.fork().produce(leader, PARTITION, -1, &record).await?;
    let throttled = cluster.fork();
    throttled.produce(leader, PARTITION, -1, &record).await?;
    cluster.took("a write over the quota", since, Duration::from_secs(1), super::TIMEOUT)?;
    throttled.produce(leader, PARTITION, -1, &cluster.record(1)).await?;
    for expected in [(true, false), (false, true)] {
        let response =
            cluster.fork().call(leader, Script::fetch_request(PARTITION, Offset::ZERO)).await?;
        let is_throttled = response.throttle_time_ms > 0;
        let has_records = requests::first_fetched(response)
            .is_ok_and(|data| data.records.is_some_and(|it| !it.is_empty()));
        require("a fetch has records, and is throttled", (has_records, is_throttled), expected)?;
    }
    cluster.delete_topic(PARTITION.0).await
}
