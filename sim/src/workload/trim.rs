//! An operator that deletes the oldest records (KIP-107). It records each request first, so that
//! the checks do not report the records as lost. In partitions where an unclean election may lose
//! records anyway, it deletes all committed ones.

use super::script::{Client, Outcome, requests};
use super::{partition_name, pick, topic_partition_of};
use crate::random::Random as _;
use klamm_checker::history::Key;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng;
use std::time::Duration;

/// The offset that stands for the high watermark.
const ALL: i64 = -1;

/// Deletes some records of `keys`, or all of one of `unclean`, at intervals of about `every`.
pub(super) async fn run(
    mut client: Client,
    keys: Vec<Key>,
    unclean: Vec<Key>,
    every: Duration,
    seed: u64,
) {
    let mut rng = rng::stream(seed, "trim actor");
    let all = [unclean.as_slice(), &keys].concat();
    while client.turn(every.mul_f64(rng.random_range(0.5..1.5))).await {
        let key = pick(&mut rng, &all);
        let offset = if unclean.contains(&key) {
            ALL
        } else {
            let shared = &mut *client.shared().borrow_mut();
            let Some(reached) = shared.acknowledged_offsets.get(&key) else { continue };
            let offset = rng.random_range(0..=reached.0 + 1);
            shared.deleted.on_delete_records(key, offset);
            offset
        };
        drop(delete_records(&mut client, key, offset).await);
    }
}

async fn delete_records(client: &mut Client, key: Key, offset: i64) -> Outcome {
    let (name, index) = topic_partition_of(key);
    let response = client.call(requests::delete_records((&name, index), offset, 5_000)).await?;
    let results = response.topics.iter().flat_map(|topic| &topic.partitions);
    let result = requests::first("DeleteRecords", results)?;
    client.follow_redirect(result.error_code);
    let (name, start) = (partition_name(key), result.low_watermark.0);
    match result.error_code {
        ErrorCode::NONE if start < offset => client.violation(format!(
            "{name}: records below offset {offset} were deleted, but the log starts at {start}"
        )),
        // All these records were acknowledged, but a newly elected leader may not know that yet
        // (KIP-207).
        ErrorCode::OFFSET_OUT_OF_RANGE if !client.has_several_nodes() => client.violation(format!(
            "{name}: deleting acknowledged records below offset {offset} failed with \
             OFFSET_OUT_OF_RANGE"
        )),
        _ => {}
    }
    Ok(())
}
