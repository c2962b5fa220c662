//! `klamm group`: list, describe with lag, reset offsets, delete.

use super::Failure;
use super::ask::{Bootstrap, accept, address, run};
use super::offsets;
use super::output::{Output, Table, outln, printable};
use crate::client::admin::{Admin, unexpected_response};
use crate::lag::owners;
use clap::{Args, Subcommand};
use klamm_core::client::TopicPartition;
use klamm_core::client::io::Address;
use klamm_core::collections::{SharedSort as _, SortedMap, SortedSet};
use klamm_core::error::ErrorCode;
use klamm_core::id::{Offset, PartitionIndex};
use klamm_core::protocol::{Request, Response};
use klamm_core::wire::api::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_core::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_core::wire::api::describe_groups::DescribeGroupsRequest;
use klamm_core::wire::api::list_groups::ListGroupsRequest;
use klamm_core::wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use klamm_core::wire::api::offset_fetch::OffsetFetchRequest;
use serde_json::json;
use std::collections::BTreeMap;

/// List, describe and delete consumer groups, and reset their offsets
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm group list
  klamm group describe billing
  klamm group reset billing words --to earliest
  klamm group reset billing words:3 --to 1200 --dry-run
  klamm group reset billing words --to 2026-11-23T08:00:00Z
  klamm group delete billing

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
    Reset {
        /// Group id
        #[arg(value_parser = super::ask::group_id)]
        group: String,
        /// Topic, or a single partition as TOPIC:PARTITION
        #[arg(value_name = "TOPIC")]
        place: String,
        /// New position: earliest, latest, an offset, -N for N offsets before the end, or a time such as 2026-11-23T08:00:00Z
        #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
        to: String,
        /// Show the new offsets without committing them
        #[arg(long)]
        dry_run: bool,
    },
}

impl Group {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::List { output } => list(&mut admin, output).await,
                Action::Describe { group, output } => describe(&mut admin, &group, output).await,
                Action::Delete { groups } => delete(&mut admin, &groups).await,
                Action::Reset { group, place, to, dry_run } => reset(&mut admin, &group, &place, &to, dry_run).await,
            }
        })
    }
}

async fn list(admin: &mut Admin, output: Output) -> Result<(), String> {
    let mut rows = Vec::new();
    for at in admin.metadata(Some(&[])).await?.brokers.iter().map(address) {
        let response = admin.send_to(&at, Request::ListGroups(ListGroupsRequest::default()), 5).await?;
        let Response::ListGroups(response) = response else { return Err(unexpected_response(&response)) };
        accept(&format!("{at}: cannot list groups"), response.error_code, None)?;
        rows.extend(
            response
                .groups
                .into_iter()
                .map(|g| [g.group_id, g.group_state, if g.group_type.is_empty() { g.protocol_type } else { g.group_type }]),
        );
    }
    rows.shared_sort();
    let table = Table::new(["GROUP", "STATE", "TYPE"], rows.into_iter().map(|row| row.map(Into::into)));
    output.list(&table, "no groups yet; `klamm consume TOPIC --group NAME` creates one");
    Ok(())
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

/// A group's committed offsets.
async fn committed(admin: &mut Admin, at: &Address, group: &str) -> Result<BTreeMap<TopicPartition, Offset>, String> {
    let request = OffsetFetchRequest { group_id: group.to_owned(), topics: None, ..OffsetFetchRequest::default() };
    let response = admin.send_to(at, Request::OffsetFetch(request), 7).await?;
    let Response::OffsetFetch(response) = response else { return Err(unexpected_response(&response)) };
    accept(&format!("cannot fetch the offsets of `{group}`"), response.error_code, None)?;
    let all = response.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |p| (&topic.name, p)));
    Ok(all
        .filter(|(_, p)| p.committed_offset.0 >= 0)
        .map(|(name, p)| (TopicPartition::new(name.as_str(), p.partition_index.0), p.committed_offset))
        .collect())
}

/// A group, whichever protocol it has.
struct Described {
    state: String,
    members: usize,
    assignor: String,
    owners: BTreeMap<TopicPartition, String>,
}

async fn group(admin: &mut Admin, at: &Address, name: &str) -> Result<Described, String> {
    let request = ConsumerGroupDescribeRequest { group_ids: vec![name.to_owned()], include_authorized_operations: false };
    // An older broker has no such groups, and a newer one says which are none.
    if let Ok(Response::ConsumerGroupDescribe(response)) = admin.send_to(at, Request::ConsumerGroupDescribe(request), 1).await
        && let Some(group) = response.groups.into_iter().find(|group| group.error_code.is_none())
    {
        let owners = owners::consumer(&group, |member| format!("{} {}", member.member_id, member.client_host));
        return Ok(Described { state: group.group_state, members: group.members.len(), assignor: group.assignor_name, owners });
    }
    let request = DescribeGroupsRequest { groups: vec![name.to_owned()], include_authorized_operations: false };
    let response = admin.send_to(at, Request::DescribeGroups(request), 6).await?;
    let Response::DescribeGroups(response) = response else { return Err(unexpected_response(&response)) };
    let group = response.groups.into_iter().next().ok_or_else(|| format!("the broker's response does not include `{name}`"))?;
    accept(&format!("`{name}`"), group.error_code, group.error_message.as_deref())?;
    let owners = owners::classic(&group, |member| format!("{} {}", member.member_id, member.client_host));
    Ok(Described { state: group.group_state, members: group.members.len(), assignor: group.protocol_data, owners })
}

async fn describe(admin: &mut Admin, name: &str, output: Output) -> Result<(), String> {
    let at = admin.coordinator(name).await?;
    let group = group(admin, &at, name).await?;
    let committed = committed(admin, &at, name).await?;
    let parts = committed.keys().chain(group.owners.keys()).cloned().collect::<SortedSet<_>>().into_iter().collect::<Vec<_>>();
    let (starts, ends) = offsets::bounds(admin, &parts).await?;
    let (mut rows, mut total, mut deleted) = (Vec::new(), 0, Vec::new());
    for part in &parts {
        let end = ends.get(part).copied().unwrap_or(Offset::UNKNOWN);
        let start = starts.get(part).copied().unwrap_or(Offset::ZERO);
        let at = committed.get(part);
        let lag = at.map(|at| end.since(start.max(*at)).max(0));
        deleted.extend(at.filter(|at| **at < start).map(|at| (part, start.since(*at), start)));
        total += lag.unwrap_or(0);
        rows.push([
            json!(&*part.topic),
            json!(part.partition.0),
            json!(at.map(|at| at.0)),
            json!(end.0),
            json!(lag),
            json!(group.owners.get(part)),
        ]);
    }
    let table = Table::new(["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER"], rows);
    let Described { state, members, assignor, .. } = group;
    if output.json {
        let object = json!({
            "group": name, "state": state, "members": members, "assignor": assignor, "coordinator": at.to_string(),
            "partitions": table.to_json(), "total_lag": total, "deleted_unread": deleted.iter().map(|(_, count, _)| count).sum::<i64>(),
        });
        outln!("{object}");
        return Ok(());
    }
    let assignor = if assignor.is_empty() { "-".to_owned() } else { printable(&assignor) };
    outln!("{}: {state}, {members} member(s), assignor {assignor}, coordinator {at}", printable(name));
    table.print();
    outln!("total lag: {total}");
    for (part, count, start) in deleted {
        outln!("{part}: {count} records were deleted before the group consumed them; the log start offset is {start}");
    }
    Ok(())
}

async fn reset(admin: &mut Admin, name: &str, place: &str, to: &str, dry_run: bool) -> Result<(), String> {
    let at = admin.coordinator(name).await?;
    let parts = offsets::partitions(admin, place).await?;
    let bounds = offsets::bounds(admin, &parts).await?;
    let wanted = offsets::read_positions(admin, &bounds, "--to", to).await?;
    let old = committed(admin, &at, name).await?;
    if !dry_run {
        commit(admin, &at, name, &wanted).await?;
    }
    let rows = wanted
        .iter()
        .map(|(part, offset)| [json!(&*part.topic), json!(part.partition.0), json!(offset.0), json!(old.get(part).map(|old| old.0))]);
    Table::new(["TOPIC", "PARTITION", if dry_run { "NEW OFFSET (DRY RUN)" } else { "NEW OFFSET" }, "OLD OFFSET"], rows).print();
    Ok(())
}

/// Commits as administrators do: without being a member, which only an empty group allows.
async fn commit(admin: &mut Admin, at: &Address, group: &str, offsets: &BTreeMap<TopicPartition, Offset>) -> Result<(), String> {
    let mut topics = SortedMap::<String, Vec<(PartitionIndex, Offset)>>::new();
    for (part, offset) in offsets {
        topics.entry(part.topic.to_string()).or_default().push((part.partition, *offset));
    }
    let partition = |(partition_index, committed_offset)| OffsetCommitRequestPartition {
        partition_index,
        committed_offset,
        ..OffsetCommitRequestPartition::default()
    };
    let topics = topics.into_iter().map(|(name, parts)| OffsetCommitRequestTopic {
        name,
        partitions: parts.into_iter().map(partition).collect(),
        ..OffsetCommitRequestTopic::default()
    });
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: -1,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    };
    let response = admin.send_to(at, Request::OffsetCommit(request), 8).await?;
    let Response::OffsetCommit(response) = response else { return Err(unexpected_response(&response)) };
    for answer in response.topics.iter().flat_map(|topic| &topic.partitions).filter(|answer| answer.error_code != ErrorCode::NONE) {
        accept(&format!("cannot reset `{group}`"), answer.error_code, None)?;
    }
    Ok(())
}
