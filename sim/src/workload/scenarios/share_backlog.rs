//! The share group of the workload consumes what is left. It must then have processed every
//! record since its start, and with `read_committed` seen no aborted one. With dead letters, it has
//! accepted each record or written its dead letter.

use super::Cluster;
use crate::plan::ShareReset;
use crate::workload::script::{Outcome, Script, requests, require, require_ok};
use crate::workload::share::{Consumer, GROUP, TOPICS, dead_letters};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::record::{Payload, Record};
use std::time::Duration;

/// How long the start offset may stay where it is. Locks of the workload's members expire sooner.
const STALL_MAX: Duration = Duration::from_secs(20);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let knobs = cluster.plan.share_group.ok_or("the plan has no share group")?;
    if cluster.plan.dead_letters().is_some() {
        cluster.eventually(async || dead_letters::repair(cluster, cluster.entry).await).await?;
        // Kafka's leaders and coordinators wait for a fetch.
        if cluster.plan.kafka.is_none() {
            wait_for_dead_letters(cluster).await?;
        }
    }
    for topic in TOPICS {
        let records = cluster.eventually(async || read_stable(cluster, topic).await).await?;
        let end = records.last().map_or(0, |(record, _)| record.offset.0 + 1);
        let mut consumer = Consumer::new(cluster.fork(), &cluster.plan, cluster.client.0, topic);
        let mut start = -1;
        let mut since = cluster.now();
        while start < end {
            let step = async {
                consumer.poll(false).await?;
                let member = consumer.member().ok_or("no member")?;
                member.progress(cluster.coordinator(cluster.entry, 0, GROUP).await?).await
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
        let remaining = cluster.eventually(async || read_stable(cluster, topic).await).await?;
        let remaining: SortedSet<_> = remaining.iter().map(|(record, _)| record.offset).collect();
        let mut committed = Vec::new();
        let first = match knobs.reset {
            ShareReset::Earliest => 0,
            ShareReset::Latest | ShareReset::ByDuration => {
                cluster.shared().borrow().share.first_delivered(topic).unwrap_or(end)
            }
        };
        for (record, is_aborted) in records {
            let is_aborted = is_aborted && knobs.reads_committed;
            if is_aborted || (record.offset.0 >= first && remaining.contains(&record.offset)) {
                cluster.shared().borrow().share.check(topic, record.offset.0, is_aborted)?;
                committed.extend((!is_aborted).then_some(record));
            }
        }
        check_dead_letters(cluster, topic, start, &committed).await?;
    }
    Ok(())
}

/// The rejected records must get their dead letters while the group has no consumer.
async fn wait_for_dead_letters(cluster: &Cluster) -> Outcome {
    let deadline = cluster.now().after(STALL_MAX);
    for topic in TOPICS {
        loop {
            let letters = read_dead_letters(cluster, topic).await?;
            let missing = cluster
                .shared()
                .borrow()
                .share
                .rejected(topic)
                .find(|it| !letters.contains_key(it));
            let Some(offset) = missing else { break };
            if cluster.now() > deadline {
                return Err(format!(
                    "a rejected record gets no dead letter without a consumer [offset {offset} of {topic}]"
                ));
            }
            cluster.sleep(Duration::from_secs(1)).await;
        }
    }
    Ok(())
}

/// The copy in each dead letter, by the offset of its record.
async fn read_dead_letters(
    cluster: &Cluster,
    topic: &str,
) -> Outcome<SortedMap<i64, Option<Payload>>> {
    let all = cluster.eventually(async || read_stable(cluster, dead_letters::TOPIC).await).await?;
    let all: Vec<Record> = all.into_iter().map(|(record, _)| record).collect();
    Ok(dead_letters::of_topic(&all, topic)?.into_iter().collect())
}

async fn check_dead_letters(
    cluster: &Cluster,
    topic: &'static str,
    start: i64,
    records: &[Record],
) -> Outcome {
    let Some(knobs) = cluster.plan.dead_letters() else { return Ok(()) };
    let letters = read_dead_letters(cluster, topic).await?;
    let shared = cluster.shared().borrow();
    if let Some(offset) =
        shared.share.rejected(topic).find(|it| *it < start && !letters.contains_key(it))
    {
        return Err(format!("a rejected record has no dead letter [offset {offset} of {topic}]"));
    }
    for Record { offset, payload, .. } in records {
        let letter = letters.get(&offset.0);
        shared.share.check_dead_letter(topic, offset.0, letter.is_some())?;
        let expected = knobs.copies_records.then_some(payload);
        if letter.is_some_and(|copy| copy.as_ref() != expected)
            && !shared.share.is_removable(topic, offset.0)
        {
            return Err(format!("a dead letter has the wrong copy [offset {offset} of {topic}]"));
        }
    }
    Ok(())
}

/// Each record below the last stable offset, and whether it is aborted.
async fn read_stable(cluster: &Cluster, topic: &str) -> Outcome<Vec<(Record, bool)>> {
    let (leader, _) = cluster.leader(cluster.entry, (topic, 0)).await?;
    let mut from = cluster.list_offset(leader, (topic, 0), -2).await?;
    let (mut records, mut since) = (Vec::new(), cluster.now());
    loop {
        let request =
            FetchRequest { isolation_level: 1, ..Script::fetch_request((topic, 0), from) };
        let (data, batches) = cluster.fetch(leader, request).await?;
        require_ok("Fetch", data.error_code)?;
        let Some(last) = batches.last() else {
            if from >= data.last_stable_offset {
                return Ok(records);
            }
            // The broker is downloading them from the bucket.
            require("a fetch stays empty", cluster.now().since(since) > STALL_MAX, false)?;
            cluster.sleep(super::POLL).await;
            continue;
        };
        since = cluster.now();
        let mut is_visible = requests::visibility(&data);
        for batch in &batches {
            let is_aborted = !is_visible(batch);
            if !batch.header().is_control() {
                let new = requests::records_of(batch)?.into_iter().filter(|it| it.offset >= from);
                records.extend(new.map(|record| (record, is_aborted)));
            }
        }
        from = last.header().next_offset();
    }
}
