//! The consumer group protocol (KIP-848): subscriptions by name and by expression, a member that
//! keeps its partitions, and both timeouts.

use super::Cluster;
use crate::random::Random as _;
use crate::workload::script::{ConsumerMember, Outcome, require, require_ok};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::rng;
use klamm_protocol::wire::api::consumer_group_describe::{
    ConsumerGroupDescribeRequest, DescribedGroup,
};

const GROUP: &str = "scenario-consumer";
const TOPIC: &str = "scenario-subscribed";

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let (session, slack) = (cluster.plan.consumer_session_or_default(), cluster.bounds.slack);
    // Members here take turns, so each waits for the other's requests.
    if session < 3 * slack {
        return Ok(());
    }
    cluster.create_topic(TOPIC, 2, &[]).await?;
    let node = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    let rebalance = 4 * slack;
    let mut first = ConsumerMember::new(GROUP, "first", TOPIC, rebalance);
    first.request.subscribed_topic_names = Some(Vec::new());
    first.request.subscribed_topic_regex = Some("scenario-subs.*".to_owned());
    let is_uniform = rng::stream(cluster.plan.seed, "server assignor").random_bool(0.5);
    first.request.server_assignor = Some(if is_uniform { "uniform" } else { "range" }.to_owned());
    await_partitions(cluster, node, &mut first, 2).await?;

    cluster.grow_topic(TOPIC, 4).await?;
    await_partitions(cluster, node, &mut first, 4).await?;
    reject_invalid_members(cluster, node, &first).await?;

    let mut second = ConsumerMember::new(GROUP, "second", TOPIC, rebalance);
    require_ok("a join", second.heartbeat(cluster, node).await?)?;
    first.ignores_revocations = true;
    let since = cluster.now();
    require_ok("a heartbeat", first.heartbeat(cluster, node).await?)?;
    require(
        "the partitions that each member keeps during a revocation",
        (first.assigned.len(), second.assigned.len()),
        (2, 0),
    )?;
    let is_fenced = async || {
        require_ok("a heartbeat", second.heartbeat(cluster, node).await?)?;
        let is_fenced = first.heartbeat(cluster, node).await? == E::UNKNOWN_MEMBER_ID;
        require("a partition has two owners", !is_fenced && !second.assigned.is_empty(), false)
            .map(|()| is_fenced)
    };
    cluster.expires("the rebalance timeout", since, rebalance, is_fenced).await?;
    await_partitions(cluster, node, &mut second, 4).await?;

    let since = cluster.now();
    require_ok("a heartbeat", second.heartbeat(cluster, node).await?)?;
    let group = describe(cluster, node).await?;
    let members: Vec<_> = group
        .members
        .iter()
        .map(|it| (&*it.member_id, it.member_epoch, it.assignment == it.target_assignment))
        .collect();
    require(
        "ConsumerGroupDescribe",
        (&*group.group_state, members),
        ("Stable", vec![("second", group.group_epoch, true)]),
    )?;
    cluster
        .expires("the session timeout", since, session, async || {
            Ok(describe(cluster, node).await?.members.is_empty())
        })
        .await
}

/// Ends with a heartbeat that confirms the partitions.
async fn await_partitions(
    cluster: &Cluster,
    node: u32,
    member: &mut ConsumerMember,
    count: usize,
) -> Outcome {
    let has_them = async || {
        require_ok("a heartbeat", member.heartbeat(cluster, node).await?)?;
        require("the number of assigned partitions", member.assigned.len(), count)
    };
    cluster.eventually(has_them).await?;
    require_ok("a heartbeat", member.heartbeat(cluster, node).await?)
}

async fn reject_invalid_members(cluster: &Cluster, node: u32, member: &ConsumerMember) -> Outcome {
    let (mut ahead, mut unknown) = (member.clone(), member.clone());
    ahead.request.member_epoch += 1;
    unknown.request.member_id = "unknown".to_owned();
    let mut invalid = ConsumerMember::new(GROUP, "invalid", TOPIC, cluster.bounds.slack);
    invalid.request.subscribed_topic_regex = Some("(".to_owned());
    for (mut invalid_member, code) in [
        (ahead, E::FENCED_MEMBER_EPOCH),
        (unknown, E::UNKNOWN_MEMBER_ID),
        (invalid, E::INVALID_REGULAR_EXPRESSION),
    ] {
        require("a heartbeat of a stranger", invalid_member.heartbeat(cluster, node).await?, code)?;
        require_ok("a heartbeat", member.clone().heartbeat(cluster, node).await?)?;
    }
    Ok(())
}

async fn describe(cluster: &Cluster, node: u32) -> Outcome<DescribedGroup> {
    let request =
        ConsumerGroupDescribeRequest { group_ids: vec![GROUP.to_owned()], ..Default::default() };
    Ok(cluster.call(node, request).await?.groups.pop().unwrap_or_default())
}
