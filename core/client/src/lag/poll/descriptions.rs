//! Asks a coordinator for the owners of partitions, with the API of each group's type, and for the
//! start offsets of share groups.

use super::{Offsets, committed};
use crate::admin::{Brokers, call};
use crate::lag::{Owner, owners};
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_protocol::wire::api::describe_groups::DescribeGroupsRequest;
use klamm_protocol::wire::api::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use klamm_protocol::wire::api::share_group_describe::ShareGroupDescribeRequest;
use klamm_protocol::wire::api::streams_group_describe::StreamsGroupDescribeRequest;
use klamm_protocol::{Request, Response};
use std::collections::BTreeMap;

/// The owners in groups of the type `kind`, in lower case.
#[expect(clippy::wildcard_enum_match_arm, reason = "other responses are unexpected")]
pub(super) async fn owners<B: Brokers>(
    brokers: &mut B,
    at: &Address,
    kind: &str,
    group_ids: Vec<String>,
) -> Result<Vec<(String, BTreeMap<TopicPartition, Owner>)>, B::Error> {
    let (request, version): (Request, _) = match kind {
        "consumer" => (
            ConsumerGroupDescribeRequest { group_ids, include_authorized_operations: false }.into(),
            1,
        ),
        "share" => (
            ShareGroupDescribeRequest { group_ids, include_authorized_operations: false }.into(),
            1,
        ),
        "streams" => (StreamsGroupDescribeRequest { group_ids, ..Default::default() }.into(), 0),
        _ => (
            DescribeGroupsRequest { groups: group_ids, include_authorized_operations: false }
                .into(),
            6,
        ),
    };
    macro_rules! each {
        ($response:ident, $owners:path) => {{
            let described = $response.groups.iter().filter(|group| group.error_code.is_none());
            let owner = |host: &str, client_id: &str| Owner {
                host: host.to_owned(),
                client_id: client_id.to_owned(),
            };
            described
                .map(|group| {
                    (
                        group.group_id.clone(),
                        $owners(group, |member| owner(&member.client_host, &member.client_id)),
                    )
                })
                .collect()
        }};
    }
    Ok(match brokers.send(Some(at), request, version).await? {
        Response::DescribeGroups(response) => each!(response, owners::classic),
        Response::ConsumerGroupDescribe(response) => each!(response, owners::consumer),
        Response::ShareGroupDescribe(response) => each!(response, owners::share),
        Response::StreamsGroupDescribe(response) => each!(response, owners::streams),
        _ => unreachable!("a response is decoded as the API of its request"),
    })
}

/// A share group's start offset takes the place of a committed offset: the delivery of every record
/// below it is complete.
pub(super) async fn start_offsets<B: Brokers>(
    brokers: &mut B,
    at: &Address,
    groups: &[String],
) -> Result<Vec<(String, Offsets)>, B::Error> {
    let groups = groups
        .iter()
        .map(|group| DescribeShareGroupOffsetsRequestGroup {
            group_id: group.clone(),
            topics: None,
        })
        .collect();
    let response = call(
        brokers,
        Some(at),
        DescribeShareGroupOffsetsRequest { groups, ..Default::default() },
        0,
    )
    .await?;
    let found = response.groups.iter().filter_map(|group| {
        let partitions = group
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_name.as_str(), it)));
        let offsets = partitions
            .map(|(topic, it)| (topic, it.partition_index, it.start_offset, it.error_code));
        Some((group.group_id.clone(), committed(group.error_code, offsets)?))
    });
    Ok(found.collect())
}
