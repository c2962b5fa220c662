//! Reads the committed records of a partition, from a given offset.

use crate::cli::ask::{accept, leader};
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_net::client::admin::Admin;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::fetch::{
    AbortedTransaction, FetchPartition, FetchRequest, FetchTopic,
};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Payload, Records};
use klamm_protocol::wire::structure::PLAIN_BYTES_MAX;
use std::collections::{BTreeMap, BTreeSet};

const FETCH_BYTES: i32 = 1 << 20;
/// Long enough for a download from the bucket.
const FETCH_WAIT_MS: i32 = 10_000;
/// Decoding ends with the batch that exceeds this.
const DECODED_BYTES: usize = 8 << 20;

pub(super) struct Fetched {
    pub(super) topic_id: Uuid,
    pub(super) records: BTreeMap<Offset, Payload>,
    /// The offsets of aborted records, which `records` lacks.
    pub(super) aborted: BTreeSet<Offset>,
    /// The offset to fetch next.
    pub(super) next: Offset,
}

/// Some stable records from `from` on. There are none if that is outside the log.
pub(super) async fn fetch(
    admin: &mut Admin,
    part: &TopicPartition,
    from: Offset,
) -> Result<Fetched> {
    let metadata = admin.metadata(Some(&[part.topic.to_string()])).await?;
    let at = leader(&metadata, part)?;
    let partitions = vec![FetchPartition {
        partition: part.partition,
        fetch_offset: from,
        partition_max_bytes: FETCH_BYTES,
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: FETCH_WAIT_MS,
        min_bytes: 1,
        isolation_level: 1,
        max_bytes: FETCH_BYTES,
        topics: vec![FetchTopic {
            topic: part.topic.to_string(),
            partitions,
            ..Default::default()
        }],
        ..Default::default()
    };
    let what = format!("cannot read {part} at offset {from}");
    let response = admin.call_at(&at, request, 12).await?;
    let mut all = response.responses.into_iter().flat_map(|topic| topic.partitions);
    let data = all.next().with_context(|| format!("{what}: the response is empty"))?;
    let topic_id = metadata.topics.first().map_or(Uuid::ZERO, |topic| topic.topic_id);
    let mut fetched =
        Fetched { topic_id, records: BTreeMap::new(), aborted: BTreeSet::new(), next: from };
    if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
        return Ok(fetched);
    }
    accept(&what, data.error_code, None)?;
    let bytes = data.records.and_then(|records| records.bytes()).unwrap_or_default();
    let (batches, _) = Batch::readable(&bytes);
    if batches.is_empty() && from < data.high_watermark {
        bail!("{what}: it may be in an open transaction; run the command again");
    }
    let mut plain_bytes = 0;
    let mut aborts = data.aborted_transactions.unwrap_or_default();
    for batch in batches {
        if plain_bytes > DECODED_BYTES {
            break;
        }
        let header = batch.header();
        fetched.next = header.next_offset();
        let has_begun = |txn: &AbortedTransaction| {
            txn.producer_id == header.producer_id && txn.first_offset <= header.base_offset
        };
        if header.is_control() {
            aborts.retain(|txn| !has_begun(txn));
            continue;
        }
        let is_aborted = header.is_transactional() && aborts.iter().any(has_begun);
        let records =
            Records::of(&batch, PLAIN_BYTES_MAX).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        for record in records.map_err(|_| anyhow!("{what}: a batch cannot be decoded"))? {
            plain_bytes += record.payload.bytes_max();
            if is_aborted {
                fetched.aborted.insert(record.offset);
            } else if record.offset >= from {
                fetched.records.insert(record.offset, record.payload);
            }
        }
    }
    Ok(fetched)
}
