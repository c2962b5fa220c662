//! `klamm topic trim`: deletes the oldest records of a topic.

use super::TIMEOUT_MS;
use crate::brokers::Connected;
use crate::cli::ask::{accept, refusal};
use crate::cli::configs::{self, TOPIC};
use crate::cli::confirm::{Confirm, records};
use crate::cli::failure::fail_if_any;
use crate::cli::offsets::{self, Bounds, Offsets};
use crate::cli::output::outln;
use crate::cli::position::{self, Position};
use crate::cli::time;
use anyhow::{Result, anyhow, bail};
use clap::Args;
use klamm_client::admin::offsets::{by_leader, settle};
use klamm_client::admin::undated;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use std::collections::BTreeMap;

#[derive(Debug, Args)]
#[command(after_help = position::HELP)]
pub(super) struct Trim {
    /// Topic, or a single partition as TOPIC:PARTITION
    #[arg(value_name = "TOPIC")]
    place: String,
    /// Delete the records before this position
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = position::parse)]
    before: Position,
    #[command(flatten)]
    confirm: Confirm,
}

impl Trim {
    pub(super) async fn run(self, admin: &mut Admin) -> Result<()> {
        let parts = offsets::partitions(admin, &self.place).await?;
        let Some(topic) = parts.first().map(|part| part.topic.to_string()) else { return Ok(()) };
        let bounds = offsets::bounds(admin, &parts).await?;
        check_policy(admin, &topic).await?;
        let wanted = self
            .wanted(admin, &bounds)
            .await
            .map_err(|why| anyhow!("{why:#}; nothing was deleted"))?;
        let (starts, ends) = &bounds;
        if self.confirm.dry_run {
            for (part, offset) in wanted.iter() {
                outln!("{part}: the log start offset would move from {} to {offset}", starts[part]);
            }
        }
        let (count, all) = (offsets::distance(starts, &wanted), offsets::distance(starts, ends));
        let loss = format!("{}: this deletes {} of {all}", self.place, records(Some(count)));
        if !self.confirm.approve((count > 0).then_some(loss).as_slice())? {
            return Ok(());
        }
        // Each request makes its broker rewrite a checkpoint of all logs, so one for each partition
        // would take quadratic time.
        let ((leaders, mut problems), mut outcomes) =
            (by_leader(&mut Connected(admin), &parts).await?, BTreeMap::new());
        for (at, parts) in &leaders {
            for batch in parts.chunks(offsets::BATCH) {
                match delete_records(admin, at, batch, &wanted).await {
                    Ok(codes) => outcomes.extend(codes),
                    Err(why) => problems.push(format!(
                        "cannot delete records of {} partition(s) at {at}: {why:#}",
                        batch.len()
                    )),
                }
            }
        }
        for (part, offset) in &wanted {
            match outcomes.get(part) {
                Some(&ErrorCode::NONE) => {
                    outln!("{part}: the log start offset moved from {} to {offset}", starts[part])
                }
                Some(code) => problems.push(
                    refusal(&format!("cannot delete records of {part}"), *code, None).to_string(),
                ),
                None => {}
            }
        }
        fail_if_any(&problems)
    }

    /// The new log start offsets.
    async fn wanted(&self, admin: &mut Admin, bounds: &Bounds) -> Result<Offsets> {
        if let Position::Backward(count) = self.before {
            bail!(
                "`--before -{count}` has no unit; write `-{count}d` for days, or `latest-{count}` \
                 for offsets"
            );
        }
        let (starts, ends) = bounds;
        let position = settle::<Connected<'_>>(self.before, ends)?;
        let mut wanted = offsets::resolve(admin, bounds, position).await?;
        for (part, offset) in &mut wanted {
            if *offset > ends[part] {
                bail!("offset {offset} is not in {part}, which ends at {}", ends[part]);
            }
            *offset = starts[part].max(*offset);
            if let Position::Time(before) = position
                && let Some(record) =
                    undated::first(&mut Connected(admin), part, starts[part]..*offset).await?
            {
                bail!(
                    "{part}: the record at offset {0} has the timestamp {1}, so it may be newer \
                     than {2}; trim by offset instead, as with `klamm topic trim {3}:{4} --before \
                     offset:{0}`",
                    record.offset,
                    record.timestamp.0,
                    time::format(before),
                    part.topic,
                    part.partition
                );
            }
        }
        Ok(wanted)
    }
}

/// Reports in advance what the broker would refuse, if the configs can be read.
async fn check_policy(admin: &mut Admin, topic: &str) -> Result<()> {
    let settings = configs::describe(admin, None, TOPIC, topic).await.unwrap_or_default();
    if configs::value(&settings, "cleanup.policy") == Some("compact") {
        return accept(
            &format!("cannot delete records of `{topic}`"),
            ErrorCode::POLICY_VIOLATION,
            Some("the topic is only compacted"),
        );
    }
    Ok(())
}

/// Sends one request, and returns the outcome for each of `parts`, which are of one topic.
async fn delete_records(
    admin: &mut Admin,
    at: &Address,
    parts: &[TopicPartition],
    wanted: &Offsets,
) -> Result<Vec<(TopicPartition, ErrorCode)>> {
    let partitions = parts
        .iter()
        .map(|part| DeleteRecordsPartition {
            partition_index: part.partition,
            offset: wanted[part],
        })
        .collect();
    let topics = vec![DeleteRecordsTopic { name: parts[0].topic.to_string(), partitions }];
    let response =
        admin.call_at(at, DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS }, 2).await?;
    let results = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(results
        .map(|it| (TopicPartition::new(&*parts[0].topic, it.partition_index.0), it.error_code))
        .collect())
}
