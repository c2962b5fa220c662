//! An idle node wakes up for a deadline that is earlier than all its periodic timers.

use super::Cluster;
use crate::workload::script::{Outcome, Script};
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::fetch::FetchRequest;
use std::time::Duration;

const PARTITION: (&str, i32) = ("scenario-timers", 0);
const WAIT_MS: u8 = 10;
/// Their median needs no allowance for retransmissions, which would hide a late timer.
const FETCHES: usize = 15;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(PARTITION.0, 1, &[]).await?;
    let mut times = Vec::new();
    for _ in 0..FETCHES {
        let since = cluster.now();
        let request = Script::fetch_request(PARTITION, Offset::ZERO);
        cluster.fetch(leader, FetchRequest { max_wait_ms: WAIT_MS.into(), ..request }).await?;
        times.push(cluster.now().since(since));
    }
    times.sort_unstable();
    let median = times[FETCHES / 2];
    let wait = Duration::from_millis(WAIT_MS.into());
    if median > wait + cluster.bounds.request {
        return Err(format!("most fetches without data were late: {median:?}, expected {wait:?}"));
    }
    Ok(())
}
