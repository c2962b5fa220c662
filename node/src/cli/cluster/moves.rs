//! Partition reassignments (KIP-455): starts, lists, awaits and cancels them.

use super::throttle::Throttle;
use crate::brokers::Connected;
use crate::cli::offsets;
use crate::cli::output::{Output, Table, ids, outln};
use anyhow::Result;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
pub(super) use klamm_client::admin::reassign::POLL_INTERVAL;
use klamm_client::admin::reassign::{self, Ongoing};
use klamm_net::client::admin::Admin;
use klamm_protocol::topic::TopicPartition;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use serde_json::json;
use std::collections::BTreeSet;

/// Polls that may fail in a row, as during a controller failover.
const FAILURES_MAX: u32 = 60;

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
        let targets = Vec::from_iter(moving.keys().map(|part| (part, None)));
        reassign::submit(&mut Connected(admin), &targets, true).await?;
        outln!("cancelled {} move(s)", moving.len());
        if Throttle::default().remove(admin).await? {
            outln!("removed the replication throttles");
        }
        Ok(())
    }
}

pub(super) async fn ongoing(admin: &mut Admin) -> Result<Ongoing> {
    reassign::ongoing(&mut Connected(admin)).await
}

pub(super) async fn wait_for(admin: &mut Admin, awaited: &BTreeSet<TopicPartition>) -> Result<()> {
    // It draws on a terminal only.
    let style =
        ProgressStyle::with_template("{bar:40} {human_pos}/{human_len} partitions {elapsed}")
            .expect("a valid template");
    let (bar, mut failures) = (ProgressBar::new(awaited.len() as u64).with_style(style), 0);
    let mut count_left = |ongoing: Result<Ongoing>| match ongoing {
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
