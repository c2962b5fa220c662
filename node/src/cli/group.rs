//! `klamm group`: list, describe with lag, reset offsets, configure, redrive, delete.

mod config;
mod describe;
mod file;
mod lag;
mod redrive;
mod reset;
mod share;

use super::ask::{Bootstrap, accept, address, briefly, run};
use super::confirm::Confirm;
use super::output::{Output, Table, outln, printable};
use crate::cli::failure::fail_if_any;
use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::list_groups::{ListGroupsRequest, ListedGroup};
use serde_json::json;

/// List, describe, configure and delete groups, and reset their offsets
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm group list
  klamm group describe billing
  klamm group reset billing words --to earliest
  klamm group reset billing words:3 --to 1200 --dry-run
  klamm group reset billing words --to 2026-11-23T08:00:00Z
  klamm group reset billing --all-topics --to -1h30m
  klamm group reset billing words:3 --to +1
  klamm group reset billing-v2 --to-group billing
  klamm group delete-offsets billing words
  klamm group delete billing
  klamm group config workers --set share.auto.offset.reset=earliest
  klamm group redrive workers

A group can be reset or deleted only while it has no members.")]
pub(super) struct Group {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List groups with their lag
    List {
        /// Leave out the lag, which takes several requests for each group
        #[arg(long)]
        no_lag: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show a group's members, offsets and lag
    Describe {
        /// Group id
        #[arg(value_parser = super::ask::group_id)]
        group: String,
        #[command(flatten)]
        output: Output,
    },
    /// Delete groups and their committed offsets
    Delete {
        /// Group ids
        #[arg(required = true, value_name = "GROUP", value_parser = super::ask::group_id)]
        groups: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Reset a group's committed offsets
    Reset(reset::Reset),
    /// Show or change a group's configs
    Config(config::Config),
    /// Send a share group's dead letters back to their source partitions
    Redrive(redrive::Redrive),
    /// Delete some of a group's committed offsets
    DeleteOffsets {
        /// Group id
        #[arg(value_parser = super::ask::group_id)]
        group: String,
        /// Topics, or single partitions as TOPIC:PARTITION
        #[arg(required = true, value_name = "TOPIC")]
        places: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Group {
    pub(super) fn run(self) -> Result<()> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::List { no_lag, output } => list(&mut admin, !no_lag, output).await,
                Action::Describe { group, output } => {
                    describe::describe(&mut admin, &group, output).await
                }
                Action::Delete { groups, confirm } => delete(&mut admin, &groups, confirm).await,
                Action::Reset(reset) => reset.run(&mut admin).await,
                Action::Config(config) => config.run(&mut admin).await,
                Action::Redrive(redrive) => redrive.run(&mut admin).await,
                Action::DeleteOffsets { group, places, confirm } => {
                    reset::delete_offsets(&mut admin, &group, &places, confirm).await
                }
            }
        })
    }
}

async fn list(admin: &mut Admin, has_lag: bool, output: Output) -> Result<()> {
    let (mut groups, mut problems) = (Vec::new(), Vec::new());
    for at in admin.metadata(Some(&[])).await?.brokers.iter().map(address) {
        match groups_at(admin, &at).await {
            Ok(listed) => {
                for group in listed {
                    let progress = if has_lag {
                        briefly(describe::progress(admin, &at, &group.group_id)).await.ok()
                    } else {
                        None
                    };
                    groups.push((group, progress));
                }
            }
            Err(why) => problems.push(format!("cannot list the groups at {at}: {why:#}")),
        }
    }
    groups.shared_sort_by(|a, b| a.0.group_id.cmp(&b.0.group_id));
    let bounds = lag::bounds(admin, groups.iter().filter_map(|(_, progress)| progress.as_ref()))
        .await
        .unwrap_or_default();
    let rows = groups.iter().map(|(group, progress)| {
        let lags = progress
            .as_ref()
            .map(|progress| progress.lags(&bounds))
            .filter(|lags| !lags.is_empty());
        let lag: Option<i64> = lags.and_then(|lags| lags.into_values().sum());
        let kind =
            if group.group_type.is_empty() { &group.protocol_type } else { &group.group_type };
        [json!(group.group_id), json!(group.group_state), json!(kind), json!(lag)]
    });
    let table = Table::new(["GROUP", "STATE", "TYPE", "LAG"], rows);
    if problems.is_empty() || !table.is_empty() {
        output.list(&table, "no groups yet; `klamm consume TOPIC --group NAME` creates one");
    }
    fail_if_any(&problems)
}

/// A long list may take its time, once the broker has responded at all.
async fn groups_at(admin: &mut Admin, at: &Address) -> Result<Vec<ListedGroup>> {
    briefly(super::program::Program::at(admin, at)).await?;
    let response = admin.call_at(at, ListGroupsRequest::default(), 5).await?;
    accept("refused", response.error_code, None).map(|()| response.groups)
}

async fn delete(admin: &mut Admin, groups: &[String], confirm: Confirm) -> Result<()> {
    let mut losses = Vec::new();
    for group in groups {
        let name = printable(group);
        match reset::State::read(admin, group).await {
            Ok(state) if confirm.dry_run && state.members.is_none() => {
                bail!("there is no group `{name}`")
            }
            Ok(state) if confirm.dry_run && state.members > Some(0) => {
                bail!("cannot delete `{name}`: it has members")
            }
            Ok(state) => losses.push(format!(
                "{name}: this deletes the group, and its offsets in {} partition(s)",
                state.offsets.len()
            )),
            Err(why) => losses.push(format!("{name}: cannot count its offsets: {why:#}")),
        }
    }
    if !confirm.approve(&losses)? {
        return Ok(());
    }
    let mut refused = Vec::new();
    for group in groups {
        let at = admin.coordinator(group).await?;
        let response = admin
            .call_at(&at, DeleteGroupsRequest { groups_names: vec![group.clone()] }, 2)
            .await?;
        match response.results.iter().try_for_each(|result| {
            accept(&format!("cannot delete `{group}`"), result.error_code, None)
        }) {
            Ok(()) => outln!("deleted {}", printable(group)),
            Err(why) => refused.push(format!("{why:#}")),
        }
    }
    fail_if_any(&refused)
}
