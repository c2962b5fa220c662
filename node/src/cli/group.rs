//! `klamm group`: list, describe with lag, reset offsets, configure, delete.

mod config;
mod describe;
mod reset;
mod share;

use super::Failure;
use super::ask::{Bootstrap, accept, address, briefly, run};
use super::output::{Output, Table, outln, printable};
use crate::client::admin::{Admin, unexpected_response};
use clap::{Args, Subcommand};
use klamm_core::client::io::Address;
use klamm_core::collections::SharedSort as _;
use klamm_core::protocol::{Request, Response};
use klamm_core::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_core::wire::api::list_groups::{ListGroupsRequest, ListedGroup};

/// List, describe, configure and delete groups, and reset their offsets
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm group list
  klamm group describe billing
  klamm group reset billing words --to earliest
  klamm group reset billing words:3 --to 1200 --dry-run
  klamm group reset billing words --to 2026-11-23T08:00:00Z
  klamm group reset billing --all-topics --to -1h
  klamm group reset billing-v2 --to-group billing
  klamm group delete-offsets billing words
  klamm group delete billing
  klamm group config workers --set share.auto.offset.reset=earliest

A group can be reset or deleted only while it has no members.")]
pub(super) struct Group {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List groups
    List {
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
    },
    /// Reset a group's committed offsets
    Reset(reset::Reset),
    /// Show or change a group's configs
    Config(config::Config),
    /// Delete some of a group's committed offsets
    DeleteOffsets {
        /// Group id
        #[arg(value_parser = super::ask::group_id)]
        group: String,
        /// Topics, or single partitions as TOPIC:PARTITION
        #[arg(required = true, value_name = "TOPIC")]
        places: Vec<String>,
    },
}

impl Group {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::List { output } => list(&mut admin, output).await,
                Action::Describe { group, output } => describe::describe(&mut admin, &group, output).await,
                Action::Delete { groups } => delete(&mut admin, &groups).await,
                Action::Reset(reset) => reset.run(&mut admin).await,
                Action::Config(config) => config.run(&mut admin).await,
                Action::DeleteOffsets { group, places } => reset::delete_offsets(&mut admin, &group, &places).await,
            }
        })
    }
}

async fn list(admin: &mut Admin, output: Output) -> Result<(), String> {
    let (mut rows, mut problems) = (Vec::new(), Vec::new());
    for at in admin.metadata(Some(&[])).await?.brokers.iter().map(address) {
        let row = |g: ListedGroup| [g.group_id, g.group_state, if g.group_type.is_empty() { g.protocol_type } else { g.group_type }];
        match groups_at(admin, &at).await {
            Ok(groups) => rows.extend(groups.into_iter().map(row)),
            Err(why) => problems.push(format!("cannot list the groups at {at}: {why}")),
        }
    }
    rows.shared_sort();
    let table = Table::new(["GROUP", "STATE", "TYPE"], rows.into_iter().map(|row| row.map(Into::into)));
    if problems.is_empty() || !table.is_empty() {
        output.list(&table, "no groups yet; `klamm consume TOPIC --group NAME` creates one");
    }
    if problems.is_empty() { Ok(()) } else { Err(problems.join("\n")) }
}

/// A long list may take its time, once the broker has responded at all.
async fn groups_at(admin: &mut Admin, at: &Address) -> Result<Vec<ListedGroup>, String> {
    briefly(super::program::Program::at(admin, at)).await?;
    let response = admin.send_to(at, Request::ListGroups(ListGroupsRequest::default()), 5).await?;
    let Response::ListGroups(response) = response else { return Err(unexpected_response(&response)) };
    accept("refused", response.error_code, None).map(|()| response.groups)
}

async fn delete(admin: &mut Admin, groups: &[String]) -> Result<(), String> {
    let mut refused = Vec::new();
    for group in groups {
        let at = admin.coordinator(group).await?;
        let response = admin.send_to(&at, Request::DeleteGroups(DeleteGroupsRequest { groups_names: vec![group.clone()] }), 2).await?;
        let Response::DeleteGroups(response) = response else { return Err(unexpected_response(&response)) };
        match response.results.iter().try_for_each(|result| accept(&format!("cannot delete `{group}`"), result.error_code, None)) {
            Ok(()) => outln!("deleted {}", printable(group)),
            Err(why) => refused.push(why),
        }
    }
    if refused.is_empty() { Ok(()) } else { Err(refused.join("\n")) }
}
