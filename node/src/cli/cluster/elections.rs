//! Leader elections on request.

use super::lost;
use crate::cli::ask::{accept, refusal};
use crate::cli::confirm::Confirm;
use crate::cli::offsets;
use crate::cli::output::{ids, outln};
use anyhow::{Result, anyhow};
use clap::Args;
use klamm_net::client::admin::Admin;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use std::collections::BTreeSet;

/// Partitions in one request.
const BATCH: usize = 1000;
const TIMEOUT_MS: i32 = 25_000;

#[derive(Debug, Args)]
pub(super) struct Elect {
    /// Topics, or single partitions as TOPIC:PARTITION [default: all]
    #[arg(value_name = "TOPIC")]
    places: Vec<String>,
    /// Give partitions without a leader to a live replica outside the ISR. This loses the records
    /// that it lacks
    #[arg(long, requires = "places")]
    unclean: bool,
    /// Move tiered partitions whose replicas are all offline to live brokers, and continue them
    /// from the bucket. This loses the records that were not uploaded
    #[arg(long, requires = "places", conflicts_with = "unclean")]
    from_bucket: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Elect {
    pub(super) async fn run(self, admin: &mut Admin) -> Result<()> {
        let mut parts = offsets::partitions_of_all(admin, &self.places).await?;
        if self.from_bucket {
            return lost::continue_from_bucket(admin, &parts, self.confirm).await;
        }
        let metadata = admin.metadata(None).await?;
        let all = super::state::partitions(&metadata)
            .map(|(topic, it)| (TopicPartition::new(topic, it.partition_index.0), it));
        if self.places.is_empty() {
            parts.extend(all.clone().map(|(part, _)| part));
        }
        let mut losses = Vec::new();
        for (part, partition) in all.filter(|(part, _)| parts.contains(part)) {
            let is_online = |id: &BrokerId| {
                metadata.brokers.iter().any(|broker| broker.node_id == *id)
                    && !partition.offline_replicas.contains(id)
            };
            let (online, offline): (Vec<_>, Vec<_>) =
                partition.replica_nodes.iter().copied().partition(is_online);
            if self.unclean && online.is_empty() {
                losses.push(format!(
                    "{part}: none of the brokers {} is online, so this elects one only if it \
                     returns now",
                    ids(&offline)
                ));
            } else if self.unclean && partition.leader_id.0 < 0 {
                let (online, offline) = (ids(&online), ids(&offline));
                losses.push(format!(
                    "{part}: this elects one of the brokers {online}, and deletes the records \
                     that only {offline} have"
                ));
            } else if self.unclean {
                let leader = partition.leader_id;
                losses.push(format!(
                    "{part}: if followers have records that leader {leader} lacks, this deletes \
                     those"
                ));
            } else if self.confirm.dry_run
                && partition.replica_nodes.first() != Some(&partition.leader_id)
            {
                outln!("{part}: its preferred replica is not the leader");
            }
        }
        if !losses.is_empty() {
            losses.push(format!(
                "{} partition(s) may lose acknowledged records; only the replicas that have them \
                 know how many",
                losses.len()
            ));
        }
        let advice = if self.unclean {
            lost::advice(admin, &metadata, |part| parts.contains(part)).await
        } else {
            None
        };
        if !self.confirm.approve(&losses)? {
            advice.iter().for_each(|advice| eprintln!("{advice}"));
            return Ok(());
        }
        let (elected, refused) = elect(admin, parts.iter().collect(), self.unclean).await?;
        outln!(
            "elected {elected} leader(s); {} partition(s) needed no election",
            parts.len() - elected - refused.len()
        );
        if refused.is_empty() {
            Ok(())
        } else {
            Err(anyhow!(Vec::from_iter(refused.into_iter().chain(advice)).join("\n")))
        }
    }
}

/// Returns the number of new leaders, and a line for each partition that needs one and has not got
/// it.
pub(super) async fn elect(
    admin: &mut Admin,
    parts: BTreeSet<&TopicPartition>,
    is_unclean: bool,
) -> Result<(usize, Vec<String>)> {
    let (mut elected, mut refused) = (0, Vec::new());
    for batch in Vec::from_iter(parts).chunks(BATCH) {
        let topics = batch.chunk_by(|a, b| a.topic == b.topic).map(|parts| TopicPartitions {
            topic: parts[0].topic.to_string(),
            partitions: parts.iter().map(|part| part.partition).collect(),
        });
        let request = ElectLeadersRequest {
            election_type: is_unclean.into(),
            topic_partitions: Some(topics.collect()),
            timeout_ms: TIMEOUT_MS,
        };
        let response = admin.call(request, 2).await?;
        accept("cannot elect leaders", response.error_code, None)?;
        for (topic, result) in response
            .replica_election_results
            .iter()
            .flat_map(|topic| topic.partition_result.iter().map(|it| (&topic.topic, it)))
        {
            match result.error_code {
                ErrorCode::NONE => elected += 1,
                ErrorCode::ELECTION_NOT_NEEDED => {}
                code => refused.push(
                    refusal(
                        &format!("{topic}-{}", result.partition_id),
                        code,
                        result.error_message.as_deref(),
                    )
                    .to_string(),
                ),
            }
        }
    }
    Ok((elected, refused))
}
