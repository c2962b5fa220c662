//! The requests of `klamm group` for share groups, which have start offsets in place of committed
//! ones.

use crate::cli::ask::{accept, address, briefly};
use crate::cli::failure::fail_if_any;
use crate::cli::offsets::Offsets;
use crate::cli::output::{outln, printable};
use anyhow::Result;
use klamm_net::client::admin::Admin;
use klamm_protocol::ApiKey;
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::wire::api::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use klamm_protocol::wire::api::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use klamm_protocol::wire::api::share_group_describe::ShareGroupDescribeRequest;
use std::collections::BTreeMap;

pub(super) struct ShareGroup {
    pub(super) state: String,
    pub(super) members: usize,
    pub(super) assignor: String,
    /// The members to which each partition is assigned.
    pub(super) owners: BTreeMap<TopicPartition, String>,
    pub(super) starts: Offsets,
    /// The records from the start offset on whose delivery is not complete, where the broker knows
    /// that.
    pub(super) lags: BTreeMap<TopicPartition, i64>,
    /// Whether a partition is missing from `starts` because of an error.
    pub(super) is_incomplete: bool,
}

/// `None` unless the coordinator describes a share group of this name.
pub(super) async fn find(
    admin: &mut Admin,
    at: &Address,
    name: &str,
) -> Result<Option<ShareGroup>> {
    if admin.negotiate(at, ApiKey::ShareGroupDescribe, 1).await.is_err() {
        return Ok(None);
    }
    let request = ShareGroupDescribeRequest {
        group_ids: vec![name.to_owned()],
        include_authorized_operations: false,
    };
    let response = admin.call_at(at, request, 1).await?;
    let Some(group) = response.groups.into_iter().find(|group| group.error_code.is_none()) else {
        return Ok(None);
    };
    let mut owners = BTreeMap::<TopicPartition, String>::new();
    for member in &group.members {
        for (topic, index) in member
            .assignment
            .topic_partitions
            .iter()
            .flat_map(|it| it.partitions.iter().map(move |index| (it, index)))
        {
            let names =
                owners.entry(TopicPartition::new(topic.topic_name.as_str(), index.0)).or_default();
            *names = format!(
                "{names}{}{} {}",
                if names.is_empty() { "" } else { ", " },
                member.member_id,
                member.client_host
            );
        }
    }

    let (starts, lags, is_incomplete) = start_offsets(admin, at, name).await?;
    Ok(Some(ShareGroup {
        state: group.group_state,
        members: group.members.len(),
        assignor: group.assignor_name,
        owners,
        starts,
        lags,
        is_incomplete,
    }))
}

/// The start offset and, where the broker knows it, the lag of each partition of a share group,
/// and whether a partition has an error.
async fn start_offsets(
    admin: &mut Admin,
    at: &Address,
    name: &str,
) -> Result<(Offsets, BTreeMap<TopicPartition, i64>, bool)> {
    let groups =
        vec![DescribeShareGroupOffsetsRequestGroup { group_id: name.to_owned(), topics: None }];
    let response = admin
        .call_at(at, DescribeShareGroupOffsetsRequest { groups, ..Default::default() }, 1)
        .await?;
    let mut starts = Offsets::new();
    let mut lags = BTreeMap::new();
    let mut has_error = false;
    let what = format!("cannot fetch the offsets of `{name}`");
    for result in response.groups {
        accept(&what, result.error_code, result.error_message.as_deref())?;
        for (topic, it) in result
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
        {
            let part = TopicPartition::new(topic.topic_name.as_str(), it.partition_index.0);
            if let Err(why) =
                accept(&format!("{what} in {part}"), it.error_code, it.error_message.as_deref())
            {
                eprintln!("klamm: warning: {}", printable(&format!("{why:#}")));
                has_error = true;
            } else if it.start_offset.0 >= 0 {
                lags.extend((it.lag >= 0).then(|| (part.clone(), it.lag)));
                starts.insert(part, it.start_offset);
            }
        }
    }
    Ok((starts, lags, has_error))
}

/// The group's records by outcome, summed over the brokers that count them.
pub(super) async fn counts(admin: &mut Admin, name: &str) -> Result<BTreeMap<String, i64>> {
    let group = DescribeShareGroupOffsetsRequestGroup {
        group_id: name.to_owned(),
        topics: Some(Vec::new()),
    };
    let request =
        DescribeShareGroupOffsetsRequest { groups: vec![group], klamm_wants_counts: true };
    let mut sums = BTreeMap::new();
    for at in admin.metadata(Some(&[])).await?.brokers.iter().map(address) {
        match briefly(admin.call_at(&at, request.clone(), 1)).await {
            Ok(response) => {
                for count in response.groups.into_iter().flat_map(|group| group.klamm_counts) {
                    *sums.entry(count.outcome).or_default() += count.records;
                }
            }
            Err(why) => eprintln!("klamm: warning: the counts lack the records at {at}: {why:#}"),
        }
    }
    Ok(sums)
}

pub(super) async fn reset(
    admin: &mut Admin,
    at: &Address,
    name: &str,
    offsets: &Offsets,
) -> Result<()> {
    let offsets = Vec::from_iter(offsets);
    let topics = offsets.chunk_by(|a, b| a.0.topic == b.0.topic).map(|same| {
        AlterShareGroupOffsetsRequestTopic {
            topic_name: same[0].0.topic.to_string(),
            partitions: same
                .iter()
                .map(|(part, offset)| AlterShareGroupOffsetsRequestPartition {
                    partition_index: part.partition,
                    start_offset: **offset,
                })
                .collect(),
        }
    });
    let response = admin
        .call_at(
            at,
            AlterShareGroupOffsetsRequest { group_id: name.to_owned(), topics: topics.collect() },
            0,
        )
        .await?;
    let what = format!("cannot reset `{name}`");
    accept(&what, response.error_code, response.error_message.as_deref())?;
    response
        .responses
        .iter()
        .flat_map(|it| &it.partitions)
        .try_for_each(|it| accept(&what, it.error_code, it.error_message.as_deref()))
}

pub(super) async fn delete_offsets(
    admin: &mut Admin,
    at: &Address,
    name: &str,
    topics: &[String],
) -> Result<()> {
    let topics = topics
        .iter()
        .map(|topic| DeleteShareGroupOffsetsRequestTopic { topic_name: topic.clone() })
        .collect();
    let response = admin
        .call_at(at, DeleteShareGroupOffsetsRequest { group_id: name.to_owned(), topics }, 0)
        .await?;
    accept(
        &format!("cannot delete offsets of `{name}`"),
        response.error_code,
        response.error_message.as_deref(),
    )?;
    let mut refused = Vec::new();
    for it in response.responses {
        match accept(
            &format!("cannot delete the offsets of {}", it.topic_name),
            it.error_code,
            it.error_message.as_deref(),
        ) {
            Ok(()) => outln!("{}: deleted the start offsets", printable(&it.topic_name)),
            Err(why) => refused.push(format!("{why:#}")),
        }
    }
    fail_if_any(&refused)
}
