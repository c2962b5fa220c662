//! Members of groups and transactional producers, as sequences of raw requests.

use super::{Outcome, Script, batch, produce_request, requests, require_ok};
use bytes::Bytes;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId, Sequence, Uuid};
use klamm_protocol::time::Timestamp;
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
use klamm_protocol::wire::api::produce::ProduceRequest;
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
        let request = HeartbeatRequest {
            group_id: self.request.group_id.clone(),
            generation_id: self.generation,
            member_id: self.id().to_owned(),
            group_instance_id: None,
        };
        script.call_for_error(node, request).await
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
        let topic_partitions = Some(owned.collect());
        let request = ConsumerGroupHeartbeatRequest { topic_partitions, ..self.request.clone() };
        let response = script.call(node, request).await?;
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

/// A producer of the original transaction protocol.
#[derive(Clone, Debug)]
pub(crate) struct Transactor {
    pub(crate) id: String,
    pub(crate) identity: Identity,
}

impl Transactor {
    pub(crate) async fn init(
        script: &Script,
        node: u32,
        id: &str,
        timeout: Duration,
    ) -> Outcome<Self> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.to_owned()),
            transaction_timeout_ms: millis(timeout),
            ..Default::default()
        };
        let response = script.call_ok(node, request).await?;
        Ok(Self::new(id, (response.producer_id, response.producer_epoch)))
    }

    pub(crate) fn new(id: &str, (producer, epoch): (ProducerId, ProducerEpoch)) -> Self {
        Self {
            id: id.to_owned(),
            identity: Identity { id: producer, epoch, sequence: Sequence(0) },
        }
    }

    pub(crate) fn add_request<'a>(
        &self,
        partitions: impl IntoIterator<Item = (&'a str, i32)>,
    ) -> AddPartitionsToTxnRequest {
        let partitions = partitions.into_iter().map(|(name, at)| (name.into(), PartitionIndex(at)));
        let topic = |(name, partitions)| AddPartitionsToTxnTopic { name, partitions };
        AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: self.identity.id,
            v3_and_below_producer_epoch: self.identity.epoch,
            v3_and_below_topics: requests::by_topic(partitions).map(topic).collect(),
            ..Default::default()
        }
    }

    /// Adds partition 0. Repeats the request while the previous transaction completes, as clients
    /// do. A coordinator that is cut off never completes it.
    pub(crate) async fn add(&self, script: &Script, node: u32, topic: &str) -> Outcome<ErrorCode> {
        let deadline = script.now().after(script.timeout);
        loop {
            let code = script.call_for_error(node, self.add_request([(topic, 0)])).await?;
            if code != ErrorCode::CONCURRENT_TRANSACTIONS || script.now() >= deadline {
                return Ok(code);
            }
            script.sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) fn produce_request(
        &self,
        time: Timestamp,
        partition: (&str, i32),
    ) -> ProduceRequest {
        let batch = batch(time, 8).finish_transactional(self.identity);
        let transactional_id = Some(self.id.clone());
        ProduceRequest { transactional_id, ..produce_request(partition, -1, &batch) }
    }

    /// Writes to partition 0.
    pub(crate) async fn produce(
        &mut self,
        script: &Script,
        leader: u32,
        topic: &str,
    ) -> Outcome<ErrorCode> {
        let request = self.produce_request(script.wall(), (topic, 0));
        let code = script.try_produce(leader, request).await?.error_code;
        self.identity.sequence.0 += i32::from(code.is_none());
        Ok(code)
    }

    pub(crate) fn end_request(&self, committed: bool) -> EndTxnRequest {
        let Identity { id: producer_id, epoch: producer_epoch, .. } = self.identity;
        EndTxnRequest { transactional_id: self.id.clone(), producer_id, producer_epoch, committed }
    }
}
