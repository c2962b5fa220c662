//! The classic group protocol with members that are stale, slow or uncooperative, and its session
//! and rebalance timeouts.

use super::Cluster;
use crate::workload::canary::TOPIC;
use crate::workload::script::{ClassicMember, Outcome, both, require, require_ok};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::describe_groups::{DescribeGroupsRequest, DescribedGroup};
use klamm_protocol::wire::api::leave_group::LeaveGroupRequest;
use std::time::Duration;

const GROUP: &str = "scenario-classic";

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let node = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    let timeout = 8 * cluster.bounds.slack;
    let mut leader = ClassicMember::new(GROUP, &["own", "common"], timeout, timeout / 2);
    let mut follower = ClassicMember::new(GROUP, &["other", "common"], timeout, timeout / 2);
    let joined = leader.join(cluster, node).await?;
    require(
        "the first member's protocol and members",
        (joined.protocol_name.as_deref(), joined.members.len()),
        (Some("own"), 1),
    )?;
    leader.sync(cluster, node, &joined).await?;
    rebalance(cluster, node, &mut leader, &mut follower).await?;
    reject_invalid_members(cluster, node, &leader).await?;

    let generation = follower.generation;
    let again = follower.join(cluster, node).await?;
    require(
        "the generation after an unchanged follower has joined again",
        (again.error_code, again.generation_id),
        (E::NONE, generation),
    )?;
    require_ok(
        "a heartbeat after an unchanged follower has joined again",
        leader.heartbeat(cluster, node).await?,
    )?;

    // The follower keeps sending heartbeats, but does not join the leader's rebalance.
    let (since, other) = (cluster.now(), cluster.fork());
    let ignores = cluster.expires("the rebalance timeout", since, timeout / 2, async || {
        Ok(follower.heartbeat(&other, node).await? == E::UNKNOWN_MEMBER_ID)
    });
    let (joined, ()) = both(leader.join(cluster, node), ignores).await?;
    require(
        "the generation and members after the rebalance timeout",
        (joined.generation_id, joined.members.len()),
        (generation + 1, 1),
    )?;
    leader.sync(cluster, node, &joined).await?;

    let since = cluster.now();
    require_ok(
        "OffsetCommit",
        cluster.commit(node, GROUP, (leader.id(), leader.generation), TOPIC, 7).await?,
    )?;
    cluster
        .expires("the session timeout", since, timeout, async || {
            Ok(describe(cluster, node).await?.members.is_empty())
        })
        .await?;
    require("the offset of the empty group", cluster.committed(node, GROUP, TOPIC).await?, Ok(7))?;
    fill_and_leave(cluster, node).await
}

async fn rebalance(
    cluster: &Cluster,
    node: u32,
    leader: &mut ClassicMember,
    follower: &mut ClassicMember,
) -> Outcome {
    let other = cluster.fork();
    let generation = leader.generation + 1;
    let rejoins = async {
        let heartbeat = async || leader.heartbeat(cluster, node).await;
        cluster
            .await_value("a heartbeat during a rebalance", E::REBALANCE_IN_PROGRESS, heartbeat)
            .await?;
        leader.join(cluster, node).await
    };
    let (of_follower, of_leader) = both(follower.join(&other, node), rejoins).await?;
    for (joined, members) in [(&of_leader, 2), (&of_follower, 0)] {
        let actual = (
            joined.generation_id,
            joined.protocol_name.as_deref(),
            joined.leader == leader.id(),
            joined.members.len(),
        );
        require("a JoinGroup response", actual, (generation, Some("common"), true, members))?;
    }
    require(
        "a commit before SyncGroup",
        cluster.commit(node, GROUP, (leader.id(), generation), TOPIC, 1).await?,
        E::REBALANCE_IN_PROGRESS,
    )?;
    let slow_leader = async {
        cluster.sleep(cluster.bounds.request).await;
        leader.sync(cluster, node, &of_leader).await
    };
    let assignments = both(follower.sync(&other, node, &of_follower), slow_leader).await?;
    require(
        "each member has its own assignment",
        assignments.0 == follower.id() && assignments.1 == leader.id(),
        true,
    )?;
    let group = describe(cluster, node).await?;
    let is_right = group.members.iter().all(|member| {
        member.member_assignment == member.member_id && member.member_metadata == "common"
    });
    require(
        "DescribeGroups",
        (&*group.group_state, &*group.protocol_data, group.members.len(), is_right),
        ("Stable", "common", 2, true),
    )
}

/// None of these requests may disturb the stable group.
async fn reject_invalid_members(cluster: &Cluster, node: u32, member: &ClassicMember) -> Outcome {
    for generation in [member.generation - 1, member.generation + 1] {
        require(
            "a heartbeat of another generation",
            ClassicMember { generation, ..member.clone() }.heartbeat(cluster, node).await?,
            E::ILLEGAL_GENERATION,
        )?;
        require(
            "a commit of another generation",
            cluster.commit(node, GROUP, (member.id(), generation), TOPIC, 1).await?,
            E::ILLEGAL_GENERATION,
        )?;
    }
    for invalid_member in [("stranger", member.generation), ("", -1)] {
        require(
            "a commit of a stranger",
            cluster.commit(node, GROUP, invalid_member, TOPIC, 1).await?,
            E::UNKNOWN_MEMBER_ID,
        )?;
    }
    let second = Duration::from_secs(1);
    for (protocol, session, code) in [
        ("unknown", second, E::INCONSISTENT_GROUP_PROTOCOL),
        ("common", Duration::from_millis(499), E::INVALID_SESSION_TIMEOUT),
        ("common", Duration::from_millis(1_800_001), E::INVALID_SESSION_TIMEOUT),
    ] {
        let mut invalid = ClassicMember::new(GROUP, &[protocol], session, second);
        require("an invalid JoinGroup", invalid.join(cluster, node).await?.error_code, code)?;
    }
    let delete = DeleteGroupsRequest { groups_names: vec![GROUP.to_owned()] };
    let code = cluster.call_for_error(node, delete).await?;
    require("DeleteGroups of a group with members", code, E::NON_EMPTY_GROUP)?;
    for other in cluster.plan.brokers().filter(|other| *other != node).take(2) {
        require(
            "a heartbeat to another broker",
            member.heartbeat(cluster, other).await?,
            E::NOT_COORDINATOR,
        )?;
    }
    require_ok("a heartbeat after rejected requests", member.heartbeat(cluster, node).await?)
}

/// `group.max.bytes` has room for one large member, and again after it has left.
async fn fill_and_leave(cluster: &Cluster, node: u32) -> Outcome {
    let large = || {
        let mut member =
            ClassicMember::new(GROUP, &["large"], 20 * cluster.bounds.slack, cluster.bounds.slack);
        member.request.protocols[0].metadata =
            vec![0; crate::plan::GROUP_BYTES_MAX * 6 / 10].into();
        member
    };
    for _ in 0..2 {
        let mut member = large();
        require_ok("JoinGroup of a large member", member.join(cluster, node).await?.error_code)?;
        require(
            "JoinGroup above group.max.bytes",
            large().join(cluster, node).await?.error_code,
            E::GROUP_MAX_SIZE_REACHED,
        )?;
        let leave = LeaveGroupRequest {
            group_id: GROUP.to_owned(),
            member_id: member.id().to_owned(),
            members: Vec::new(),
        };
        cluster.call_ok(node, leave).await?;
        require(
            "a heartbeat after LeaveGroup",
            member.heartbeat(cluster, node).await?,
            E::UNKNOWN_MEMBER_ID,
        )?;
    }
    Ok(())
}

async fn describe(cluster: &Cluster, node: u32) -> Outcome<DescribedGroup> {
    let request = DescribeGroupsRequest { groups: vec![GROUP.to_owned()], ..Default::default() };
    Ok(cluster.call(node, request).await?.groups.pop().unwrap_or_default())
}
