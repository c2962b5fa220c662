//! A scripted controller. It registers brokers, decides the leader and the ISR, and writes that to
//! a metadata log, which each broker reads when it is chosen to.

use klamm_metadata::controller::Record;
use klamm_metadata::controller::record::batch;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, PartitionData, PartitionResult, TopicResult,
};
use klamm_protocol::wire::api::broker_registration::BrokerRegistrationRequest;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::metadata::{
    BrokerEndpoint, PartitionChangeRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
};
use std::collections::BTreeSet;

pub(super) const TOPIC: Uuid = Uuid([9; 16]);
pub(super) const NAME: &str = "t";
pub(super) const WALL: Timestamp = Timestamp(1_000_000);
/// The controller's epoch: there is one controller.
pub(super) const CONTROLLER_EPOCH: LeaderEpoch = LeaderEpoch(1);

#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) log: Vec<Batch>,
    end: Offset,
    pub(super) leader: BrokerId,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) isr: BTreeSet<BrokerId>,
    partition_epoch: i32,
    brokers: SortedMap<BrokerId, i64>,
}

impl Script {
    pub(super) fn new() -> Self {
        Self {
            log: Vec::new(),
            end: Offset::ZERO,
            leader: BrokerId(1),
            leader_epoch: LeaderEpoch(0),
            isr: BTreeSet::new(),
            partition_epoch: 0,
            brokers: SortedMap::new(),
        }
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    /// What the metadata log holds at `from`.
    pub(super) fn at(&self, from: Offset) -> Option<&Batch> {
        self.log.iter().find(|batch| batch.header().base_offset == from)
    }

    fn append(&mut self, records: &[Record]) {
        let batch = batch(records, WALL).stamp(self.end, CONTROLLER_EPOCH);
        self.end = batch.header().next_offset();
        self.log.push(batch);
    }

    /// A topic of one partition on all brokers, led by the first.
    pub(super) fn create(&mut self, directories: Vec<Uuid>) {
        let replicas: Vec<BrokerId> = self.brokers.keys().copied().collect();
        self.isr = replicas.iter().copied().collect();
        let partition = PartitionRecord {
            partition_id: PartitionIndex(0),
            topic_id: TOPIC,
            isr: replicas.clone(),
            replicas,
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: 0,
            directories,
            ..Default::default()
        };
        self.append(&[
            Record::Topic(TopicRecord { name: NAME.to_owned(), topic_id: TOPIC }),
            Record::Partition(partition),
        ]);
    }

    /// The record for a decision: a new leader epoch, or only a new ISR.
    fn change(&self, leader: Option<BrokerId>) -> Record {
        Record::PartitionChange(PartitionChangeRecord {
            partition_id: PartitionIndex(0),
            topic_id: TOPIC,
            isr: Some(self.isr.iter().copied().collect()),
            leader: leader.unwrap_or(BrokerId(-2)),
            ..Default::default()
        })
    }

    /// Registers a process and returns its broker epoch. The broker leaves the ISR unless it is the
    /// last member. If it was the leader, the first ISR member leads in a new epoch.
    pub(super) fn register(&mut self, request: &BrokerRegistrationRequest) -> i64 {
        let (id, epoch) = (request.broker_id, self.end.0);
        self.brokers.insert(id, epoch);
        let listener =
            |it: &klamm_protocol::wire::api::broker_registration::Listener| BrokerEndpoint {
                name: it.name.clone(),
                host: it.host.clone(),
                port: it.port,
                security_protocol: it.security_protocol,
            };
        let registered = Record::RegisterBroker(RegisterBrokerRecord {
            broker_id: id,
            incarnation_id: request.incarnation_id,
            broker_epoch: epoch,
            end_points: request.listeners.iter().map(listener).collect(),
            fenced: false,
            log_dirs: request.log_dirs.clone(),
            ..Default::default()
        });
        let was_in = self.isr.contains(&id);
        if was_in && self.isr.len() > 1 {
            self.isr.remove(&id);
        }
        let led = self.leader == id && was_in;
        if !was_in {
            self.append(&[registered]);
            return epoch;
        }
        let leader = led.then(|| *self.isr.first().expect("the ISR is not empty"));
        self.bump_epochs(leader);
        let change = self.change(leader);
        self.append(&[registered, change]);
        epoch
    }

    fn bump_epochs(&mut self, leader: Option<BrokerId>) {
        self.partition_epoch += 1;
        if let Some(leader) = leader {
            self.leader = leader;
            self.leader_epoch = LeaderEpoch(self.leader_epoch.0 + 1);
        }
    }

    /// Elects another ISR member. `keeps_former_leader` is whether the former leader stays in the
    /// ISR.
    pub(super) fn elect(&mut self, leader: BrokerId, keeps_former_leader: bool) {
        if !keeps_former_leader {
            self.isr.remove(&self.leader);
        }
        self.bump_epochs(Some(leader));
        let change = self.change(Some(leader));
        self.append(&[change]);
    }

    /// Removes a follower from the ISR.
    pub(super) fn shrink(&mut self, follower: BrokerId) {
        self.isr.remove(&follower);
        self.bump_epochs(None);
        let change = self.change(None);
        self.append(&[change]);
    }

    /// Handles a leader's request to change the ISR (KIP-497).
    pub(super) fn alter(&mut self, request: &AlterPartitionRequest) -> AlterPartitionResponse {
        let results = request.topics.iter().map(|topic| TopicResult {
            topic_id: topic.topic_id,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| self.alter_one(request, partition))
                .collect(),
        });
        let topics = results.collect();
        AlterPartitionResponse { topics, ..Default::default() }
    }

    fn alter_one(
        &mut self,
        request: &AlterPartitionRequest,
        partition: &PartitionData,
    ) -> PartitionResult {
        let code = self.validate(request, partition);
        if code.is_none() {
            self.isr =
                partition.new_isr_with_epochs.iter().map(|member| member.broker_id).collect();
            self.bump_epochs(None);
            let change = self.change(None);
            self.append(&[change]);
        }
        PartitionResult {
            partition_index: partition.partition_index,
            error_code: code,
            leader_id: self.leader,
            leader_epoch: self.leader_epoch,
            isr: self.isr.iter().copied().collect(),
            partition_epoch: self.partition_epoch,
            ..Default::default()
        }
    }

    fn validate(&self, request: &AlterPartitionRequest, partition: &PartitionData) -> ErrorCode {
        let is_registered = |id: BrokerId, epoch: i64| self.brokers.get(&id) == Some(&epoch);
        if !is_registered(request.broker_id, request.broker_epoch)
            || request.broker_id != self.leader
        {
            return ErrorCode::INVALID_REQUEST;
        }
        if partition.leader_epoch != self.leader_epoch {
            return ErrorCode::FENCED_LEADER_EPOCH;
        }
        if partition.partition_epoch != self.partition_epoch {
            return ErrorCode::INVALID_UPDATE_VERSION;
        }
        if partition
            .new_isr_with_epochs
            .iter()
            .all(|member| is_registered(member.broker_id, member.broker_epoch))
        {
            ErrorCode::NONE
        } else {
            ErrorCode::INELIGIBLE_REPLICA
        }
    }
}
