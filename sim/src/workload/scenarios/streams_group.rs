//! A streams group waits for its source topic, gets its internal topics, spreads its tasks, keeps
//! those of a static member that restarts, and stops when the source grows.

use super::Cluster;
use crate::workload::script::{Outcome, require};
use crate::workload::streams::{StreamsMember, Task};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::streams_group_heartbeat::{Subtopology, TopicInfo, Topology};

const GROUP: &str = "word-count";
const SOURCE: &str = "lines";
const REPARTITION: &str = "word-count-repartition";
const CHANGELOG: &str = "word-count-changelog";

/// Kafka's status codes.
const MISSING_SOURCE_TOPICS: i8 = 1;
const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let coordinator = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    let is_static = cluster.plan.has_static_streams_members;
    let member = |(name, process): (&str, _)| {
        StreamsMember::new(cluster.fork(), GROUP, (name.to_owned(), process), topology(cluster))
            .with_instance((is_static && process == "b").then_some("b-1"))
    };
    let mut members = [("a1", "a"), ("b1", "b"), ("a2", "a")].map(member);
    require(
        "the source topic is reported missing",
        members[0].heartbeat(coordinator, true).await?.contains(&MISSING_SOURCE_TOPICS),
        true,
    )?;
    cluster.create_topic(SOURCE, 2, &[]).await?;
    settle(cluster, coordinator, &mut members[..1], 0).await?;
    for topic in [REPARTITION, CHANGELOG] {
        require(
            "the partitions of an internal topic",
            cluster.describe_topic(coordinator, topic).await?.partitions.len(),
            2,
        )?;
    }

    let first_epoch = members[0].epoch();
    settle(cluster, coordinator, &mut members[..2], 2).await?;
    // The first member is slow to stop the standby of a task that moves to the third, which is in
    // its process.
    for at in [2, 0, 1, 1, 2] {
        members[at].heartbeat(coordinator, at != 0).await?;
    }
    settle(cluster, coordinator, &mut members, 2).await?;
    commit_with_old_epoch(coordinator, &members, first_epoch).await?;
    if is_static {
        let rival = member(("b2", "b")).heartbeat(coordinator, true).await;
        require("a join with an instance id in use succeeds", rival.is_ok(), false)?;
        restart_static_member(coordinator, &mut members).await?;
    }
    members[2].leave(coordinator).await?;
    settle(cluster, coordinator, &mut members[..2], 2).await?;

    cluster.grow_topic(SOURCE, 3).await?;
    let statuses = async || members[0].heartbeat(coordinator, true).await;
    cluster.await_value("the statuses", vec![INCORRECTLY_PARTITIONED_TOPICS], statuses).await?;

    for member in &mut members[..2] {
        member.leave(coordinator).await?;
    }
    cluster.delete_group(coordinator, GROUP).await?;
    for topic in [SOURCE, REPARTITION, CHANGELOG] {
        cluster.delete_topic(topic).await?;
    }
    Ok(())
}

/// While the second member is away and after its return, no member's epoch or tasks change.
async fn restart_static_member(coordinator: u32, members: &mut [StreamsMember]) -> Outcome {
    let state = |members: &[StreamsMember]| -> Vec<_> {
        members.iter().map(|member| (member.epoch(), member.tasks().clone())).collect()
    };
    let before = state(members);
    members[1].restart(coordinator).await?;
    for at in [0, 2, 1, 0, 2] {
        members[at].heartbeat(coordinator, true).await?;
    }
    require("the epochs and tasks after a static member's restart", state(members), before)
}

/// Each member commits with the epoch in which the first member was alone.
async fn commit_with_old_epoch(
    coordinator: u32,
    members: &[StreamsMember],
    first_epoch: i32,
) -> Outcome {
    for (topic, subtopology) in [(SOURCE, "0"), (REPARTITION, "1")] {
        let task = Task { subtopology: subtopology.to_owned(), partition: 0, is_active: true };
        for (at, member) in members.iter().enumerate() {
            // Only the first member can have had the task since that epoch.
            let expected = if at == 0 && member.tasks().contains(&task) {
                ErrorCode::NONE
            } else {
                ErrorCode::STALE_MEMBER_EPOCH
            };
            require(
                "a commit with an old epoch",
                member.commit(coordinator, topic, first_epoch).await?,
                expected,
            )?;
        }
    }
    Ok(())
}

/// Subtopology 0 writes to the repartition topic, which the stateful subtopology 1 reads.
fn topology(cluster: &Cluster) -> Topology {
    let internal = |name: &str| {
        vec![TopicInfo {
            name: name.to_owned(),
            replication_factor: cluster.plan.replication,
            ..Default::default()
        }]
    };
    let writing = Subtopology {
        subtopology_id: "0".to_owned(),
        source_topics: vec![SOURCE.to_owned()],
        repartition_sink_topics: vec![REPARTITION.to_owned()],
        ..Default::default()
    };
    let stateful = Subtopology {
        subtopology_id: "1".to_owned(),
        repartition_source_topics: internal(REPARTITION),
        state_changelog_topics: internal(CHANGELOG),
        ..Default::default()
    };
    Topology { epoch: 0, subtopologies: vec![writing, stateful] }
}

/// Sends heartbeats until the four active tasks are spread evenly, there are `standbys` standby
/// tasks, and all members are in one epoch.
async fn settle(
    cluster: &Cluster,
    coordinator: u32,
    members: &mut [StreamsMember],
    standbys: usize,
) -> Outcome {
    let is_settled = async || {
        let mut statuses = Vec::new();
        for member in members.iter_mut() {
            statuses.extend(member.heartbeat(coordinator, true).await?);
        }
        let count = |member: &StreamsMember, is_active| {
            member.tasks().iter().filter(|task| task.is_active == is_active).count()
        };
        let total =
            |is_active| members.iter().map(|member| count(member, is_active)).sum::<usize>();
        let is_even = members
            .iter()
            .all(|it| count(it, true) >= 4 / members.len() && it.epoch() == members[0].epoch());
        require(
            "the statuses, active tasks, standby tasks and balance",
            (statuses, total(true), total(false), is_even),
            (vec![], 4, standbys, true),
        )
    };
    cluster.eventually(is_settled).await
}
