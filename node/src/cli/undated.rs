//! Finds records whose timestamp says nothing about their age. A search by time passes over them,
//! however fresh they are.

use super::ask::{accept, leader};
use super::time::PLAUSIBLE_MIN;
use anyhow::{Result, anyhow};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::id::Offset;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Record, Records};
use std::ops::Range;

const FETCH_BYTES: i32 = 8 << 20;
/// The largest batch after decompression.
const BATCH_BYTES_MAX: usize = 1 << 30;
/// Responses without records in a row, as while a broker downloads a segment.
const EMPTY_FETCHES_MAX: u32 = 60;

/// The first such record among these offsets. It reads all before it.
pub(super) async fn first(
    admin: &mut Admin,
    part: &TopicPartition,
    offsets: Range<Offset>,
) -> Result<Option<Record>> {
    if offsets.is_empty() {
        return Ok(None);
    }
    let at = leader(&admin.metadata(Some(&[part.topic.to_string()])).await?, part)?;
    let mut next = offsets.start;
    while next < offsets.end {
        for batch in fetch(admin, &at, part, next).await? {
            let corrupt = |_| {
                anyhow!(
                    "{part}: cannot read the record batch at offset {}",
                    batch.header().base_offset
                )
            };
            for record in Records::of(&batch, BATCH_BYTES_MAX).map_err(corrupt)? {
                let record = record.map_err(corrupt)?;
                if record.timestamp < PLAUSIBLE_MIN
                    && offsets.contains(&record.offset)
                    && !batch.header().is_control()
                {
                    return Ok(Some(record));
                }
            }
            next = batch.header().next_offset();
        }
    }
    Ok(None)
}

/// At least one batch.
async fn fetch(
    admin: &mut Admin,
    at: &Address,
    part: &TopicPartition,
    from: Offset,
) -> Result<Vec<Batch>> {
    let partition = FetchPartition {
        partition: part.partition,
        fetch_offset: from,
        partition_max_bytes: FETCH_BYTES,
        ..Default::default()
    };
    let topics = vec![FetchTopic {
        topic: part.topic.to_string(),
        partitions: vec![partition],
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: FETCH_BYTES,
        topics,
        ..Default::default()
    };
    let what = format!("cannot check the timestamps in {part}");
    for _ in 0..EMPTY_FETCHES_MAX {
        let response = admin.call_at(at, request.clone(), 12).await?;
        accept(&what, response.error_code, None)?;
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            accept(&what, data.error_code, None)?;
            let (batches, _) = Batch::readable(
                &data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default(),
            );
            if !batches.is_empty() {
                return Ok(batches);
            }
        }
    }
    Err(anyhow!("{what}: the broker returns no readable records at offset {from}"))
}
