//! `klamm group reset` and `delete-offsets`: change the committed offsets of a group.

use super::describe::{committed, members};
use super::{file, share};
use crate::brokers::Connected;
use crate::cli::ask::{accept, group_id};
use crate::cli::confirm::{Confirm, records};
use crate::cli::failure::fail_if_any;
use crate::cli::offsets::{self, Offsets};
use crate::cli::output::{Table, outln, printable};
use crate::cli::position::{self, Position};
use anyhow::{Result, bail};
use clap::{ArgGroup, Args};
use klamm_client::admin::reset::{self, Source};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("position").required(true), after_help = position::HELP)]
pub(super) struct Reset {
    /// Group id
    #[arg(value_parser = group_id)]
    group: String,
    /// Topics, or single partitions as TOPIC:PARTITION
    #[arg(value_name = "TOPIC", required_unless_present_any = ["all_topics", "to_group", "to_file"])]
    places: Vec<String>,
    /// All partitions for which the group has an offset
    #[arg(long, conflicts_with_all = ["places", "to_group", "to_file"])]
    all_topics: bool,
    /// New position
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = position::parse, group = "position")]
    to: Option<Position>,
    /// Copy the offsets of this group
    #[arg(long, value_name = "GROUP", value_parser = group_id, group = "position")]
    to_group: Option<String>,
    /// Restore the offsets in a file that `klamm group describe --json` or
    /// `kafka-consumer-groups --export` has printed
    #[arg(long, value_name = "FILE", group = "position")]
    to_file: Option<PathBuf>,
    /// If the group does not exist, create a share group instead of a consumer group
    #[arg(long)]
    share: bool,
    #[command(flatten)]
    confirm: Confirm,
}

/// A group before its offsets change.
pub(super) struct State {
    at: Address,
    pub(super) offsets: Offsets,
    /// `None` if there is no such group.
    pub(super) members: Option<usize>,
    is_share_group: bool,
}

impl State {
    pub(super) async fn read(admin: &mut Admin, name: &str) -> Result<Self> {
        let at = admin.coordinator(name).await?;
        if let Some(group) = share::find(admin, &at, name).await? {
            return Ok(Self {
                at,
                offsets: group.starts,
                members: Some(group.members),
                is_share_group: true,
            });
        }
        Ok(Self {
            offsets: committed(admin, &at, name).await?,
            members: members(admin, name).await?,
            at,
            is_share_group: false,
        })
    }
}

impl Reset {
    pub(super) async fn run(&self, admin: &mut Admin) -> Result<()> {
        let (name, shown) = (&self.group, printable(&self.group));
        let State { at, offsets: old, members, is_share_group } = State::read(admin, name).await?;
        match members {
            Some(_) if self.share && !is_share_group => bail!("`{shown}` is not a share group"),
            Some(count @ 1..) => bail!(
                "cannot reset `{shown}`: it has {count} member(s); stop the group's consumers first"
            ),
            Some(0) | None => {}
        }
        let source = self.source(admin, &old).await?;
        let reset::Reset { offsets: wanted, skipped } =
            reset::plan(&mut Connected(admin), members.map(|_| &old), source).await?;
        if wanted.is_empty() {
            bail!(
                "no offsets match; check the names with `klamm group list` and `klamm group \
                 describe`"
            );
        }
        if members.is_none() {
            let kind = if self.share {
                "a share group"
            } else {
                "a consumer group (`--share` creates a share group)"
            };
            eprintln!(
                "klamm: warning: there is no group `{shown}`; the reset creates it as {kind}"
            );
        }
        let loss = format!(
            "{shown}: this skips {} that the group has not consumed",
            records(Some(skipped))
        );
        match (
            self.confirm.approve((skipped > 0).then_some(loss).as_slice())?,
            is_share_group || self.share,
        ) {
            (false, _) => {}
            (true, true) => share::reset(admin, &at, name, &wanted).await?,
            (true, false) => reset::commit(&mut Connected(admin), &at, name, &wanted).await?,
        }
        let rows = wanted.iter().map(|(part, offset)| {
            [
                json!(&*part.topic),
                json!(part.partition.0),
                json!(offset.0),
                json!(old.get(part).map(|old| old.0)),
            ]
        });
        let heading = if self.confirm.dry_run { "NEW OFFSET (DRY RUN)" } else { "NEW OFFSET" };
        Table::new(["TOPIC", "PARTITION", heading, "OLD OFFSET"], rows).print();
        Ok(())
    }

    async fn source(&self, admin: &mut Admin, old: &Offsets) -> Result<Source> {
        let named = offsets::partitions_of_all(admin, &self.places).await?;
        let mut copied = match (self.to, &self.to_group, &self.to_file) {
            (Some(to), ..) => {
                let parts = if self.all_topics {
                    old.keys().cloned().collect()
                } else {
                    Vec::from_iter(named)
                };
                return Ok(Source::Position(to, parts));
            }
            (_, Some(other), _) => State::read(admin, other).await?.offsets,
            (.., Some(path)) => file::read(path, &self.group)?,
            (None, None, None) => unreachable!("one of the options is required"),
        };
        copied.retain(|part, _| self.places.is_empty() || named.contains(part));
        Ok(Source::Copy(copied))
    }
}

pub(super) async fn delete_offsets(
    admin: &mut Admin,
    group: &str,
    places: &[String],
    confirm: Confirm,
) -> Result<()> {
    let parts = Vec::from_iter(offsets::partitions_of_all(admin, places).await?);
    let State { at, offsets: old, is_share_group, .. } = State::read(admin, group).await?;
    if is_share_group && places.iter().any(|place| place.contains(':')) {
        bail!("`{group}` is a share group, whose offsets can be deleted only for whole topics");
    }
    let count = parts.iter().filter(|part| old.contains_key(part)).count();
    if !confirm.approve(&[format!(
        "{}: this deletes its offsets in {count} partition(s)",
        printable(group)
    )])? {
        return Ok(());
    }
    if is_share_group {
        return share::delete_offsets(admin, &at, group, places).await;
    }
    let topics = parts.chunk_by(|a, b| a.topic == b.topic).map(|parts| OffsetDeleteRequestTopic {
        name: parts[0].topic.to_string(),
        partitions: parts
            .iter()
            .map(|part| OffsetDeleteRequestPartition { partition_index: part.partition })
            .collect(),
    });
    let response = admin
        .call_at(
            &at,
            OffsetDeleteRequest { group_id: group.to_owned(), topics: topics.collect() },
            0,
        )
        .await?;
    accept(&format!("cannot delete offsets of `{group}`"), response.error_code, None)?;
    let mut refused = Vec::new();
    for (topic, result) in response
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_str(), it)))
    {
        let part = TopicPartition::new(topic, result.partition_index.0);
        match (
            accept(&format!("cannot delete the offset of {part}"), result.error_code, None),
            old.get(&part),
        ) {
            (Ok(()), Some(offset)) => outln!("{part}: deleted offset {offset}"),
            (Ok(()), None) => outln!("{part}: no offset was committed"),
            (Err(why), _) => refused.push(format!("{why:#}")),
        }
    }
    fail_if_any(&refused)
}
