//! A test cluster from the controller's point of view: brokers register, heartbeat, send requests
//! and time out.

use super::Fixture;
use crate::controller::image::{Partition, Registration};
use crate::controller::{Liveness, Plan, Record};
use klamm_config::Properties;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, PartitionData, TopicData,
};
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::broker_heartbeat::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse,
};
use klamm_protocol::wire::api::broker_registration::{
    BrokerRegistrationRequest, BrokerRegistrationResponse, Feature, Listener,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use std::time::Duration;

pub(super) const SESSION: Duration = Duration::from_secs(9);

/// A fixture with a new cluster's first records, and the active controller's soft state.
pub(super) struct Cluster {
    pub(super) fixture: Fixture,
    pub(super) liveness: Liveness,
    pub(super) now: Instant,
}

pub(super) fn ids(numbers: &[i32]) -> Vec<BrokerId> {
    numbers.iter().copied().map(BrokerId).collect()
}

/// The directory of a broker.
pub(super) fn dir(broker: i32) -> Uuid {
    Uuid([u8::try_from(broker).expect("small"); 16])
}

impl Cluster {
    /// Brokers 1 to `count` have registered, and are unfenced.
    pub(super) fn of(count: i32) -> Self {
        let mut cluster = Self::empty();
        for id in 1..=count {
            assert_eq!(cluster.start(id, 1, -1).error_code, ErrorCode::NONE);
            assert!(!cluster.send_heartbeat(id).is_fenced);
        }
        cluster
    }

    /// A cluster without registered brokers.
    pub(super) fn empty() -> Self {
        Self::with_first(|planner| planner.activate(&Default::default()))
    }

    /// A cluster that keeps no eligible leader replicas.
    pub(super) fn without_elr(count: i32) -> Self {
        let metadata_only = |planner: &mut crate::controller::Planner<'_>| {
            let mut records = planner.activate(&Default::default());
            records.truncate(1);
            records
        };
        let mut cluster = Self::with_first(metadata_only);
        for id in 1..=count {
            cluster.start(id, 1, -1);
            cluster.send_heartbeat(id);
        }
        cluster
    }

    pub(super) fn with_first(
        first: impl FnOnce(&mut crate::controller::Planner<'_>) -> Vec<Record>,
    ) -> Self {
        let mut fixture = Fixture::bare(Properties::new());
        let records = first(&mut fixture.planner());
        fixture.propose(records);
        fixture.commit();
        Self { fixture, liveness: Liveness::new(Instant(0), SESSION), now: Instant(0) }
    }

    pub(super) fn advance_time(&mut self, time: Duration) {
        self.now = self.now.after(time);
    }

    /// Makes a plan with the soft state, appends it and commits it. Returns the whole plan.
    pub(super) fn execute<R>(
        &mut self,
        plan: impl FnOnce(
            &mut Liveness,
            Instant,
            &mut crate::controller::Planner<'_>,
            klamm_protocol::id::Offset,
        ) -> Plan<R>,
    ) -> Plan<R>
    where
        R: Clone,
    {
        let now = self.now;
        let at = self.fixture.controller.end();
        let plan = plan(&mut self.liveness, now, &mut self.fixture.planner(), at);
        self.fixture.propose(plan.records.clone());
        self.fixture.commit();
        plan
    }

    pub(super) fn registration(
        id: i32,
        incarnation_number: u8,
        previous: i64,
    ) -> BrokerRegistrationRequest {
        let feature = |(name, min, max): &(&str, i16, i16)| Feature {
            name: (*name).to_owned(),
            min_supported_version: *min,
            max_supported_version: *max,
        };
        BrokerRegistrationRequest {
            broker_id: BrokerId(id),
            cluster_id: "cluster".to_owned(),
            incarnation_id: Uuid([
                incarnation_number,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
                1,
                u8::try_from(id).expect("small"),
            ]),
            listeners: vec![Listener {
                name: "PLAINTEXT".to_owned(),
                host: format!("b{id}"),
                port: 9092,
                security_protocol: 0,
            }],
            features: crate::controller::features::SUPPORTED.iter().map(feature).collect(),
            rack: None,
            log_dirs: vec![dir(id)],
            previous_broker_epoch: previous,
            ..Default::default()
        }
    }

    /// A process starts and registers; `previous` is the epoch that it stored.
    pub(super) fn start(
        &mut self,
        id: i32,
        incarnation_number: u8,
        previous: i64,
    ) -> BrokerRegistrationResponse {
        self.register(&Self::registration(id, incarnation_number, previous))
    }

    pub(super) fn register(
        &mut self,
        request: &BrokerRegistrationRequest,
    ) -> BrokerRegistrationResponse {
        self.execute(|liveness, now, planner, at| liveness.register(now, planner, request, at))
            .response
    }

    /// The heartbeat of a healthy broker `id`.
    pub(super) fn healthy_heartbeat(&self, id: i32) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: BrokerId(id),
            broker_epoch: self.broker(id).epoch,
            current_metadata_offset: self.fixture.controller.end().plus(-1),
            ..Default::default()
        }
    }

    pub(super) fn send_heartbeat(&mut self, id: i32) -> BrokerHeartbeatResponse {
        let request = self.healthy_heartbeat(id);
        self.heartbeat(&request)
    }

    pub(super) fn heartbeat(
        &mut self,
        request: &BrokerHeartbeatRequest,
    ) -> BrokerHeartbeatResponse {
        self.execute(|liveness, now, planner, at| liveness.heartbeat(now, planner, request, at))
            .response
    }

    /// Sends a heartbeat that requests fencing.
    pub(super) fn fence(&mut self, id: i32) {
        let request = BrokerHeartbeatRequest { want_fence: true, ..self.healthy_heartbeat(id) };
        assert!(self.heartbeat(&request).is_fenced);
    }

    pub(super) fn suspect(&mut self, id: i32) -> bool {
        self.execute(|liveness, now, planner, _| liveness.suspect(now, planner, BrokerId(id)))
            .response
    }

    pub(super) fn expire(&mut self) -> Vec<BrokerId> {
        self.execute(|liveness, now, planner, _| liveness.expire(now, planner)).response
    }

    pub(super) fn broker(&self, id: i32) -> &Registration {
        &self.fixture.controller.image().brokers()[&BrokerId(id)]
    }

    /// One partition with these replicas and settings.
    pub(super) fn topic(
        &mut self,
        name: &str,
        replicas: &[i32],
        configs: &[(&str, &str)],
    ) -> PartitionId {
        let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        };
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![CreatableReplicaAssignment {
                partition_index: PartitionIndex(0),
                broker_ids: ids(replicas),
            }],
            configs: configs.iter().map(config).collect(),
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, validate_only: false };
        let result = self.fixture.run(|p| p.create_with_defaults(&request)).topics.remove(0);
        assert_eq!(result.error_code, ErrorCode::NONE, "{:?}", result.error_message);
        PartitionId { topic: result.topic_id, index: PartitionIndex(0) }
    }

    pub(super) fn partition(&self, id: PartitionId) -> &Partition {
        self.fixture.controller.image().partition(id).expect("it was created")
    }

    /// Leader, ISR and ELR.
    pub(super) fn state(&self, id: PartitionId) -> (Option<i32>, Vec<i32>, Vec<i32>) {
        let partition = self.partition(id);
        let numbers = |all: &[BrokerId]| all.iter().map(|id| id.0).collect();
        (partition.leader.map(|id| id.0), numbers(&partition.isr), numbers(&partition.elr))
    }

    /// The leader's request for the ISR `isr`.
    pub(super) fn isr_request(&self, id: PartitionId, isr: &[i32]) -> AlterPartitionRequest {
        let partition = self.partition(id);
        let leader = partition.leader.expect("there is a leader");
        let member = |id: &i32| BrokerState {
            broker_id: BrokerId(*id),
            broker_epoch: self.broker(*id).epoch,
        };
        let requested = PartitionData {
            partition_index: id.index,
            leader_epoch: partition.leader_epoch,
            new_isr_with_epochs: isr.iter().map(member).collect(),
            partition_epoch: partition.partition_epoch,
            ..Default::default()
        };
        let topics = vec![TopicData { topic_id: id.topic, partitions: vec![requested] }];
        AlterPartitionRequest {
            broker_id: leader,
            broker_epoch: self.broker(leader.0).epoch,
            topics,
        }
    }

    pub(super) fn alter(&mut self, request: &AlterPartitionRequest) -> AlterPartitionResponse {
        self.fixture.run(|p| p.alter_partition(request, &Default::default()))
    }

    /// Requests the ISR `isr` as the leader, and returns the error code.
    pub(super) fn isr(&mut self, id: PartitionId, isr: &[i32]) -> ErrorCode {
        let request = self.isr_request(id, isr);
        let response = self.alter(&request);
        assert_eq!(response.error_code, ErrorCode::NONE);
        response.topics[0].partitions[0].error_code
    }

    /// Reassigns the first partition of topic `name`. `None` cancels the reassignment.
    pub(super) fn reassign(
        &mut self,
        name: &str,
        replicas: Option<&[i32]>,
    ) -> (ErrorCode, Option<String>) {
        let partitions = vec![ReassignablePartition {
            partition_index: PartitionIndex(0),
            replicas: replicas.map(ids),
        }];
        let topics = vec![ReassignableTopic { name: name.to_owned(), partitions }];
        let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        let mut response = self.fixture.run(|p| p.alter_partition_reassignments(&request));
        let result = response.responses.remove(0).partitions.remove(0);
        (result.error_code, result.error_message)
    }

    pub(super) fn elect(&mut self, name: &str, election_type: i8) -> ErrorCode {
        let topic_partitions = Some(vec![TopicPartitions {
            topic: name.to_owned(),
            partitions: vec![PartitionIndex(0)],
        }]);
        let request = ElectLeadersRequest { election_type, topic_partitions, ..Default::default() };
        self.fixture
            .run(|p| p.elect_leaders(&request, &Default::default()))
            .replica_election_results[0]
            .partition_result[0]
            .error_code
    }

    pub(super) fn epoch(&self, id: PartitionId) -> (LeaderEpoch, i32) {
        let partition = self.partition(id);
        (partition.leader_epoch, partition.partition_epoch)
    }
}
