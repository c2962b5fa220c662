//! Partition reassignments (KIP-455): starts, lists, awaits and cancels them.

use super::throttle::Throttle;
use crate::cli::ask::accept;
use crate::cli::offsets;
use crate::cli::output::{Output, Table, ids, outln};
use anyhow::Result;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, OngoingPartitionReassignment,
};
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// Partitions in one request.
const BATCH: usize = 1000;
const TIMEOUT_MS: i32 = 25_000;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polls that may fail in a row, as during a controller failover.
const FAILURES_MAX: u32 = 60;

/// A partition and its new replicas. Without those, its reassignment is cancelled.
pub(super) type Target<'a> = (&'a TopicPartition, Option<&'a [BrokerId]>);

#[derive(Debug, Args)]
pub(super) struct Moves {
    /// Only these topics, or single partitions as TOPIC:PARTITION
    #[arg(value_name = "TOPIC")]
    places: Vec<String>,
    /// Return the partitions to their former replicas
    #[arg(long, conflicts_with = "json")]
    cancel: bool,
    #[command(flatten)]
    output: Output,
}

impl Moves {
    pub(super) async fn run(self, admin: &mut Admin) -> Result<()> {
        let named = offsets::partitions_of_all(admin, &self.places).await?;
        let mut moving = super::state::from_controller(ongoing(admin)).await?;
        moving.retain(|part, _| self.places.is_empty() || named.contains(part));
        if !self.cancel {
            let rows = moving.iter().map(|(part, it)| {
                [
                    json!(&*part.topic),
                    json!(part.partition.0),
                    ids(&it.replicas),
                    ids(&it.adding_replicas),
                    ids(&it.removing_replicas),
                ]
            });
            self.output.list(
                &Table::new(["TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING"], rows),
                "no partition is moving",
            );
            return Ok(());
        }
        submit(admin, &Vec::from_iter(moving.keys().map(|part| (part, None))), true).await?;
        outln!("cancelled {} move(s)", moving.len());
        if Throttle::default().remove(admin).await? {
            outln!("removed the replication throttles");
        }
        Ok(())
    }
}

pub(super) async fn ongoing(
    admin: &mut Admin,
) -> Result<SortedMap<TopicPartition, OngoingPartitionReassignment>> {
    let request = ListPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics: None };
    let response = admin.call(request, 0).await?;
    accept("cannot list reassignments", response.error_code, response.error_message.as_deref())?;
    let all = response
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |it| (topic.name.as_str(), it)));
    Ok(all
        .map(|(topic, it)| (TopicPartition::new(topic, it.partition_index.0), it.clone()))
        .collect())
}

/// `targets` are sorted.
pub(super) async fn submit(
    admin: &mut Admin,
    targets: &[Target<'_>],
    may_resize: bool,
) -> Result<()> {
    let partition = |(part, to): &Target<'_>| ReassignablePartition {
        partition_index: part.partition,
        replicas: to.map(<[_]>::to_vec),
    };
    let topic = |all: &[Target<'_>]| ReassignableTopic {
        name: all[0].0.topic.to_string(),
        partitions: all.iter().map(partition).collect(),
    };
    for batch in targets.chunks(BATCH) {
        let topics = batch.chunk_by(|a, b| a.0.topic == b.0.topic).map(topic).collect();
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: TIMEOUT_MS,
            allow_replication_factor_change: may_resize,
            topics,
        };
        let mut response = admin.call(request.clone(), 1).await?;
        // A controller before Kafka 4.1 cannot guard the replication factor.
        if response.error_code == ErrorCode::UNSUPPORTED_VERSION {
            response = admin.call(request, 0).await?;
        }
        accept(
            "cannot reassign partitions",
            response.error_code,
            response.error_message.as_deref(),
        )?;
        let all = response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |it| (&topic.name, it)));
        // A move may complete just before it is cancelled.
        for (topic, it) in
            all.filter(|(_, it)| it.error_code != ErrorCode::NO_REASSIGNMENT_IN_PROGRESS)
        {
            accept(
                &format!("cannot reassign {topic}-{}", it.partition_index),
                it.error_code,
                it.error_message.as_deref(),
            )?;
        }
    }
    Ok(())
}

pub(super) async fn wait_for(admin: &mut Admin, awaited: &BTreeSet<TopicPartition>) -> Result<()> {
    // It draws on a terminal only.
    let style =
        ProgressStyle::with_template("{bar:40} {human_pos}/{human_len} partitions {elapsed}")
            .expect("a valid template");
    let (bar, mut failures) = (ProgressBar::new(awaited.len() as u64).with_style(style), 0);
    let mut count_left = |ongoing: Result<SortedMap<TopicPartition, _>>| match ongoing {
        Ok(ongoing) => {
            let left = ongoing.keys().filter(|part| awaited.contains(*part)).count();
            bar.set_position((awaited.len() - left) as u64);
            failures = 0;
            Ok(Some(left))
        }
        Err(why) if failures == FAILURES_MAX => Err(why),
        Err(_) => {
            failures += 1;
            Ok(None)
        }
    };
    poll_until!(Wait::every(POLL_INTERVAL), count_left(ongoing(admin).await)?, |it| it == Some(0));
    Ok(())
}
