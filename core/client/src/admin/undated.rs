//! Finds records whose timestamp says nothing about their age. A search by time passes over them,
//! however fresh they are.

use super::{Console, accept, call, leader, metadata};
use klamm_protocol::address::Address;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Record, Records};
use std::ops::Range;

/// September 2001. An earlier timestamp is missing, in seconds, or from a clock that was never set.
pub const PLAUSIBLE_MIN: Timestamp = Timestamp(1_000_000_000_000);
const FETCH_BYTES: i32 = 8 << 20;
/// The largest batch after decompression.
const BATCH_BYTES_MAX: usize = 1 << 30;
/// Responses without records in a row, as while a broker downloads a segment.
const EMPTY_FETCHES_MAX: u32 = 60;

/// The first such record among these offsets. It reads all before it.
pub async fn first<B: Console>(
    brokers: &mut B,
    part: &TopicPartition,
    offsets: Range<Offset>,
) -> Result<Option<Record>, B::Error> {
    if offsets.is_empty() {
        return Ok(None);
    }
    let at = leader(&metadata(brokers, Some(&[part.topic.to_string()])).await?, part)
        .map_err(B::error)?;
    let mut next = offsets.start;
    while next < offsets.end {
        for batch in fetch(brokers, &at, part, next).await? {
            let corrupt = |_| {
                B::error(format!(
                    "{part}: cannot read the record batch at offset {}",
                    batch.header().base_offset
                ))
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
async fn fetch<B: Console>(
    brokers: &mut B,
    at: &Address,
    part: &TopicPartition,
    from: Offset,
) -> Result<Vec<Batch>, B::Error> {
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
        let response = call(brokers, Some(at), request.clone(), 12).await?;
        accept::<B>(&what, response.error_code, None)?;
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            accept::<B>(&what, data.error_code, None)?;
            let (batches, _) = Batch::readable(
                &data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default(),
            );
            if !batches.is_empty() {
                return Ok(batches);
            }
        }
    }
    Err(B::error(format!("{what}: the broker returns no readable records at offset {from}")))
}
