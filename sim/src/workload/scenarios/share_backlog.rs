//! The share group of the workload consumes what is left. It must then have processed every
//! committed record, and seen no aborted one.

use super::Cluster;
use crate::workload::script::{Outcome, Script, require_ok};
use crate::workload::share::{Consumer, GROUP, TOPICS};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::record::Records;
use std::time::Duration;

/// How long the start offset may stay where it is. Locks of the workload's members expire sooner.
const STALL_MAX: Duration = Duration::from_secs(20);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    for topic in TOPICS {
        let records = cluster.eventually(async || read_stable(cluster, topic).await).await?;
        let end = records.last().map_or(0, |(offset, _)| offset + 1);
        let mut consumer = Consumer::new(cluster.fork(), &cluster.plan, cluster.client.0, topic);
        let mut start = -1;
        let mut since = cluster.now();
        while start < end {
            let step = async {
                consumer.poll(false).await?;
                consumer
                    .member()
                    .ok_or("no member")?
                    .progress(cluster.coordinator(cluster.entry, 0, GROUP).await?)
                    .await
            };
            match step.await {
                Ok((now, _)) if now > start => (start, since) = (now, cluster.now()),
                last if cluster.now().since(since) > STALL_MAX => {
                    return Err(format!(
                        "the share group makes no progress [at {start} of {end} in {topic}: \
                         {last:?}]"
                    ));
                }
                _ => cluster.sleep(super::POLL).await,
            }
        }
        // Records that were deleted meanwhile need not be delivered.
        let remaining: SortedSet<_> = cluster
            .eventually(async || read_stable(cluster, topic).await)
            .await?
            .into_iter()
            .collect();
        let mut kept = records.iter().filter(|it| it.1 || remaining.contains(it));
        kept.try_for_each(|&(offset, is_aborted)| {
            cluster.shared().borrow().share.check(topic, offset, is_aborted)
        })?;
    }
    Ok(())
}

/// The offset of each record below the last stable offset, and whether it is aborted.
async fn read_stable(cluster: &Cluster, topic: &str) -> Outcome<Vec<(i64, bool)>> {
    let (leader, _) = cluster.leader(cluster.entry, (topic, 0)).await?;
    let mut from = cluster.list_offset(leader, (topic, 0), -2).await?;
    let mut records = Vec::new();
    loop {
        let (data, batches) = cluster
            .fetch(
                leader,
                FetchRequest { isolation_level: 1, ..Script::fetch_request((topic, 0), from) },
            )
            .await?;
        require_ok("Fetch", data.error_code)?;
        let Some(last) = batches.last() else { return Ok(records) };
        let mut aborted = data.aborted_transactions.unwrap_or_default();
        for batch in &batches {
            let header = batch.header();
            let own = aborted.iter().position(|it| {
                it.producer_id == header.producer_id && it.first_offset <= header.base_offset
            });
            if header.is_control() {
                aborted.retain(|it| {
                    it.producer_id != header.producer_id || it.first_offset > header.base_offset
                });
            } else {
                let decoded: Vec<_> = Records::of(batch, 1 << 24)
                    .and_then(Iterator::collect)
                    .map_err(|bad| format!("{bad:?}"))?;
                let offsets = decoded
                    .into_iter()
                    .map(|record| record.offset)
                    .filter(|offset| *offset >= from);
                records.extend(
                    offsets.map(|offset| (offset.0, header.is_transactional() && own.is_some())),
                );
            }
        }
        from = last.header().next_offset();
    }
}
