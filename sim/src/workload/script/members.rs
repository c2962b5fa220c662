//! Members of groups and transactional producers, as sequences of raw requests.

use super::{Outcome, Script, batch, produce_request, require_ok};
use bytes::Bytes;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId, Sequence, Uuid};
use klamm_protocol::wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use klamm_protocol::wire::api::end_txn::EndTxnRequest;
use klamm_protocol::wire::api::heartbeat::HeartbeatRequest;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::join_group::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
};
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::wire::record::Identity;
use std::time::Duration;

fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).expect("a few seconds")
}

/// A member of a classic group. Its protocol type is not `consumer`, so that its metadata may be
/// any bytes.
#[derive(Clone, Debug)]
pub(crate) struct ClassicMember {
    pub(crate) request: JoinGroupRequest,
    pub(crate) generation: i32,
}

impl ClassicMember {
    pub(crate) fn new(
        group: &str,
        protocols: &[&'static str],
        session: Duration,
        rebalance: Duration,
    ) -> Self {
        let protocol = |name: &&'static str| JoinGroupRequestProtocol {
            name: (*name).to_owned(),
            metadata: Bytes::from_static(name.as_bytes()),
        };
        let request = JoinGroupRequest {
            group_id: group.to_owned(),
            session_timeout_ms: millis(session),
            rebalance_timeout_ms: millis(rebalance),
            protocol_type: "script".to_owned(),
            protocols: protocols.iter().map(protocol).collect(),
            ..Default::default()
        };
        Self { request, generation: -1 }
    }

    pub(crate) fn id(&self) -> &str {
        &self.request.member_id
    }

    /// Asks for a member id first, if it has none.
    pub(crate) async fn join(&mut self, script: &Script, node: u32) -> Outcome<JoinGroupResponse> {
        let mut response = script.call(node, self.request.clone()).await?;
        if response.error_code == ErrorCode::MEMBER_ID_REQUIRED {
            self.request.member_id = response.member_id;
            response = script.call(node, self.request.clone()).await?;
        }
        if response.error_code.is_none() {
            self.request.member_id = response.member_id.clone();
            self.generation = response.generation_id;
        }
        Ok(response)
    }

    /// The leader assigns each member its own id. Returns this member's assignment.
    pub(crate) async fn sync(
        &self,
        script: &Script,
        node: u32,
        joined: &JoinGroupResponse,
    ) -> Outcome<Bytes> {
        require_ok("JoinGroup", joined.error_code)?;
        let assignment = |id: &String| SyncGroupRequestAssignment {
            member_id: id.clone(),
            assignment: id.clone().into(),
        };
        let request = SyncGroupRequest {
            group_id: self.request.group_id.clone(),
            generation_id: self.generation,
            member_id: self.id().to_owned(),
            protocol_type: joined.protocol_type.clone(),
            protocol_name: joined.protocol_name.clone(),
            assignments: joined
                .members
                .iter()
                .map(|member| assignment(&member.member_id))
                .collect(),
            ..Default::default()
        };
        let response = script.call(node, request).await?;
        require_ok("SyncGroup", response.error_code).map(|()| response.assignment)
    }

    pub(crate) async fn heartbeat(&self, script: &Script, node: u32) -> Outcome<ErrorCode> {
        let group_id = self.request.group_id.clone();
        let member_id = self.id().to_owned();
        Ok(script
            .call(
                node,
                HeartbeatRequest {
                    group_id,
                    generation_id: self.generation,
                    member_id,
                    group_instance_id: None,
                },
            )
            .await?
            .error_code)
    }
}

/// A member of a consumer group (KIP-848).
#[derive(Clone, Debug)]
pub(crate) struct ConsumerMember {
    /// The heartbeat template, with the current member epoch.
    pub(crate) request: ConsumerGroupHeartbeatRequest,
    pub(crate) assigned: Vec<(Uuid, i32)>,
    /// The partitions that it reports as owned. They follow `assigned` unless it
    /// `ignores_revocations`.
    owned: Vec<(Uuid, i32)>,
    pub(crate) ignores_revocations: bool,
}

impl ConsumerMember {
    pub(crate) fn new(group: &str, id: &str, topic: &str, rebalance: Duration) -> Self {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: group.to_owned(),
            member_id: id.to_owned(),
            rebalance_timeout_ms: millis(rebalance),
            subscribed_topic_names: Some(vec![topic.to_owned()]),
            ..Default::default()
        };
        Self { request, assigned: Vec::new(), owned: Vec::new(), ignores_revocations: false }
    }

    pub(crate) async fn heartbeat(&mut self, script: &Script, node: u32) -> Outcome<ErrorCode> {
        let owned = self.owned.chunk_by(|a, b| a.0 == b.0).map(|topic| TopicPartitions {
            topic_id: topic[0].0,
            partitions: topic.iter().map(|(_, index)| PartitionIndex(*index)).collect(),
        });
        let response = script
            .call(
                node,
                ConsumerGroupHeartbeatRequest {
                    topic_partitions: Some(owned.collect()),
                    ..self.request.clone()
                },
            )
            .await?;
        if !response.error_code.is_none() {
            return Ok(response.error_code);
        }
        self.request.member_epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.iter();
            self.assigned = topics
                .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, index.0)))
                .collect();
            self.assigned.shared_sort();
        }
        if !self.ignores_revocations {
            self.owned.clone_from(&self.assigned);
        }
        Ok(ErrorCode::NONE)
    }
}

/// A producer of the original transaction protocol, which writes to partition 0 of one topic.
#[derive(Clone, Debug)]
pub(crate) struct Transactor {
    pub(crate) id: String,
    pub(crate) producer: ProducerId,
    pub(crate) epoch: ProducerEpoch,
    sequence: i32,
}

impl Transactor {
    pub(crate) async fn init(
        script: &Script,
        node: u32,
        id: &str,
        timeout: Duration,
    ) -> Outcome<Result<Self, ErrorCode>> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.to_owned()),
            transaction_timeout_ms: millis(timeout),
            ..Default::default()
        };
        let response = script.call(node, request).await?;
        let started = Self {
            id: id.to_owned(),
            producer: response.producer_id,
            epoch: response.producer_epoch,
            sequence: 0,
        };
        Ok(if response.error_code.is_none() { Ok(started) } else { Err(response.error_code) })
    }

    /// Repeats the request while the previous transaction completes, as clients do. A coordinator
    /// that is cut off never completes it.
    pub(crate) async fn add(&self, script: &Script, node: u32, topic: &str) -> Outcome<ErrorCode> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: self.producer,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: topic.to_owned(),
                partitions: vec![PartitionIndex(0)],
            }],
            ..Default::default()
        };
        let deadline = script.now().after(script.timeout);
        loop {
            let topics = script.call(node, request.clone()).await?.results_by_topic_v3_and_below;
            match topics
                .iter()
                .flat_map(|topic| &topic.results_by_partition)
                .next()
                .map(|result| result.partition_error_code)
            {
                Some(ErrorCode::CONCURRENT_TRANSACTIONS) if script.now() < deadline => {
                    script.sleep(Duration::from_millis(20)).await
                }
                code => {
                    return code
                        .ok_or_else(|| "the AddPartitionsToTxn response is empty".to_owned());
                }
            }
        }
    }

    pub(crate) async fn produce(
        &mut self,
        script: &Script,
        leader: u32,
        topic: &str,
    ) -> Outcome<ErrorCode> {
        let batch = batch(script.wall(), 8).finish_transactional(Identity {
            id: self.producer,
            epoch: self.epoch,
            sequence: Sequence(self.sequence),
        });
        let mut request = produce_request((topic, 0), -1, &batch);
        request.transactional_id = Some(self.id.clone());
        let code = script.try_produce(leader, request).await?.error_code;
        self.sequence += i32::from(code.is_none());
        Ok(code)
    }

    pub(crate) async fn end(
        &self,
        script: &Script,
        node: u32,
        committed: bool,
    ) -> Outcome<ErrorCode> {
        let request = EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer,
            producer_epoch: self.epoch,
            committed,
        };
        Ok(script.call(node, request).await?.error_code)
    }
}
