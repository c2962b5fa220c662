//! The transactions of one partition, through its leader (KIP-664).

use crate::cli::ask::{accept, leader};
use crate::cli::confirm::{Confirm, records};
use crate::cli::offsets;
use crate::cli::output::{Output, Table, outln, printable};
use crate::cli::time;
use anyhow::{Result, anyhow, bail};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::{Offset, ProducerEpoch, ProducerId};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::describe_producers::{
    DescribeProducersRequest, ProducerState, TopicRequest,
};
use klamm_protocol::wire::api::list_transactions::ListTransactionsRequest;
use klamm_protocol::wire::api::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

pub(super) fn parse(text: &str) -> Result<TopicPartition, &'static str> {
    let part = text
        .rsplit_once(':')
        .and_then(|(topic, partition)| Some(TopicPartition::new(topic, partition.parse().ok()?)));
    part.filter(|part| !part.topic.is_empty() && part.partition.0 >= 0)
        .ok_or("expected TOPIC:PARTITION, such as words:0")
}

/// The partition's leader, and the producers that it knows.
async fn producers(
    admin: &mut Admin,
    part: &TopicPartition,
) -> Result<(Address, Vec<ProducerState>)> {
    let at = leader(&admin.metadata(Some(&[part.topic.to_string()])).await?, part)?;
    let topics = vec![TopicRequest {
        name: part.topic.to_string(),
        partition_indexes: vec![part.partition],
    }];
    let response = admin.call_at(&at, DescribeProducersRequest { topics }, 0).await?;
    let mut producers = Vec::new();
    for answer in response.topics.into_iter().flat_map(|topic| topic.partitions) {
        accept(&part.to_string(), answer.error_code, answer.error_message.as_deref())?;
        producers.extend(answer.active_producers);
    }
    producers.shared_sort_by_key(|producer| producer.producer_id);
    Ok((at, producers))
}

pub(super) async fn describe(
    admin: &mut Admin,
    part: &TopicPartition,
    output: Output,
) -> Result<()> {
    let (_, producers) = producers(admin, part).await?;
    let known = |number: i64| Some(number).filter(|number| *number >= 0).into();
    let rows = producers.iter().map(|it| {
        let (sequence, start) =
            (known(it.last_sequence.0.into()), known(it.current_txn_start_offset.0));
        [
            it.producer_id.0.into(),
            it.producer_epoch.into(),
            sequence,
            time::format(it.last_timestamp).into(),
            start,
        ]
    });
    let table = Table::new(
        ["PRODUCER ID", "EPOCH", "LAST SEQUENCE", "LAST WRITE", "TRANSACTION START OFFSET"],
        rows,
    );
    output.list(&table, &format!("{part} has no idempotent or transactional producers"));
    Ok(())
}

/// Writes an abort marker for the transaction that begins at `start`.
pub(super) async fn abort(
    admin: &mut Admin,
    part: &TopicPartition,
    start: Offset,
    is_forced: bool,
    confirm: Confirm,
) -> Result<()> {
    let (at, producers) = producers(admin, part).await?;
    let Some(producer) =
        producers.iter().find(|producer| producer.current_txn_start_offset == start)
    else {
        let command = format!("klamm transaction producers {}:{}", part.topic, part.partition);
        bail!(
            "{part}: no open transaction starts at offset {start}; run `{command}` to see the open \
             ones"
        );
    };
    if !is_forced && let Some(id) = owner(admin, part, producer.producer_id).await? {
        let id = printable(&id);
        bail!(
            "{part}: the transaction at offset {start} does not hang: it belongs to `{id}`; abort \
             that transactional id to end it in all partitions"
        );
    }
    let ends = offsets::ends(admin, std::slice::from_ref(part), false).await.unwrap_or_default();
    if !confirm.approve(&[format!(
        "{part}: this aborts {}",
        records(ends.get(part).map(|end| end.since(start)))
    )])? {
        return Ok(());
    }
    let epoch = i16::try_from(producer.producer_epoch)
        .map_err(|_| anyhow!("{part}: the broker returned an invalid producer epoch"))?;
    let marker = WritableTxnMarker {
        producer_id: producer.producer_id,
        producer_epoch: ProducerEpoch(epoch),
        transaction_result: false,
        topics: vec![WritableTxnMarkerTopic {
            name: part.topic.to_string(),
            partition_indexes: vec![part.partition],
        }],
        // It is -1 until the producer's first marker.
        coordinator_epoch: producer.coordinator_epoch.max(0),
        ..Default::default()
    };
    let response = admin.call_at(&at, WriteTxnMarkersRequest { markers: vec![marker] }, 1).await?;
    for answer in response
        .markers
        .iter()
        .flat_map(|marker| &marker.topics)
        .flat_map(|topic| &topic.partitions)
    {
        accept(&format!("{part}: cannot write the abort marker"), answer.error_code, None)?;
    }
    outln!(
        "{part}: aborted the transaction of producer {} at offset {start}",
        producer.producer_id.0
    );
    Ok(())
}

/// The transactional id whose coordinator is going to end this producer's transaction in the
/// partition.
async fn owner(
    admin: &mut Admin,
    part: &TopicPartition,
    producer: ProducerId,
) -> Result<Option<String>> {
    let (found, problems) = super::find(
        admin,
        ListTransactionsRequest { producer_id_filters: vec![producer], ..Default::default() },
    )
    .await?;
    // The coordinator may be among the brokers that did not respond.
    if !problems.is_empty() {
        bail!(problems.join("\n"));
    }
    for (at, listed) in found {
        let state = super::state(admin, &at, &listed.transactional_id).await?;
        if super::partitions(&state).any(|open| open == *part) {
            return Ok(Some(listed.transactional_id));
        }
    }
    Ok(None)
}
