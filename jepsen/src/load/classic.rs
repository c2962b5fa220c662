//! A classic group with a connection and a partition for each member.

use super::Client;
use super::connection::{Broker, Connection};
use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::heartbeat::HeartbeatRequest;
use klamm_protocol::wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::wire::records::consumer::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};

const TIMEOUT_MS: i32 = 300_000;
const SUBSCRIPTION_VERSION: i16 = 3;

#[derive(clap::Args)]
pub(super) struct Options {
    /// Also the name of the group.
    topic: String,
    /// Rebalance only once, and then send heartbeats.
    #[arg(long)]
    heartbeats: bool,
}

impl Options {
    pub(super) async fn group(&self, broker: &Broker) -> Result<Group> {
        let mut members = Vec::new();
        for _ in broker.topic(&self.topic).await?.partitions {
            let (connection, group) = (broker.connect().await?, self.topic.clone());
            let mut member = Member { connection, group, id: String::new(), generation: -1 };
            let join = member.join_request();
            let response = member.connection.call_allowing(join, ErrorCode::MEMBER_ID_REQUIRED);
            member.id = response.await?.member_id;
            members.push(member);
        }
        let mut group = Group { members, sends_heartbeats: false };
        group.step().await?;
        group.sends_heartbeats = self.heartbeats;
        Ok(group)
    }
}

pub(super) struct Group {
    members: Vec<Member>,
    sends_heartbeats: bool,
}

impl Client for Group {
    async fn step(&mut self) -> Result<u64> {
        let (count, members) = (self.members.len(), self.members.iter_mut());
        if self.sends_heartbeats {
            try_join_all(members.map(Member::heartbeat)).await?;
        } else {
            try_join_all(members.map(|member| member.rebalance(count))).await?;
        }
        Ok(count as u64)
    }
}

struct Member {
    connection: Connection,
    group: String,
    id: String,
    generation: i32,
}

impl Member {
    /// The subscription has the generation, so it changes, and every join starts a rebalance.
    fn join_request(&self) -> JoinGroupRequest {
        let subscription = ConsumerProtocolSubscription {
            topics: vec![self.group.clone()],
            generation_id: self.generation,
            ..Default::default()
        };
        let metadata = subscription.encode(SUBSCRIPTION_VERSION);
        JoinGroupRequest {
            group_id: self.group.clone(),
            session_timeout_ms: TIMEOUT_MS,
            rebalance_timeout_ms: TIMEOUT_MS,
            member_id: self.id.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata }],
            ..Default::default()
        }
    }

    /// The first generations of a group can lack some of its `count` members.
    async fn rebalance(&mut self, count: usize) -> Result<()> {
        while !self.join_and_sync(count).await? {}
        Ok(())
    }

    async fn join_and_sync(&mut self, count: usize) -> Result<bool> {
        let joined = self.connection.call(self.join_request()).await?;
        ensure!(joined.generation_id > self.generation, "a join started no new generation");
        self.generation = joined.generation_id;
        if joined.leader == self.id && joined.members.len() < count {
            return Ok(false);
        }
        let assign = |(member_id, index)| {
            let (topic, partitions) = (self.group.clone(), vec![PartitionIndex(index)]);
            let assigned_partitions = vec![TopicPartition { topic, partitions }];
            let assignment = ConsumerProtocolAssignment { assigned_partitions, user_data: None };
            SyncGroupRequestAssignment { member_id, assignment: assignment.encode(0) }
        };
        let members = joined.members.into_iter().map(|member| member.member_id);
        let sync = SyncGroupRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: None,
            protocol_type: joined.protocol_type,
            protocol_name: joined.protocol_name,
            assignments: members.zip(0..).map(assign).collect(),
        };
        let synced = self.connection.call_allowing(sync, ErrorCode::REBALANCE_IN_PROGRESS).await?;
        Ok(synced.error_code.is_none())
    }

    async fn heartbeat(&mut self) -> Result<()> {
        let request = HeartbeatRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: None,
        };
        self.connection.call(request).await.map(drop)
    }
}
