//! A plan in progress: the image plus the records planned so far, so that later steps see the
//! effect of earlier ones.

use super::change::{self, Election, Rules, Target};
use super::features::{ISR_CONFIRMATION, LOG_END_REPORTS};
use super::image::{Image, Partition, Registration, Resource};
use super::plan::Planner;
use super::record::Record;
use klamm_config::{BrokerConfig, topic_keys};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::records::metadata::PartitionChangeRecord;
use std::collections::BTreeMap;

/// Reserved directory ids with special meanings (Kafka's `DirectoryId`).
pub mod directory {
    use klamm_protocol::id::Uuid;

    /// The replica's directory was never reported.
    pub(crate) const MIGRATING: Uuid = Uuid::ZERO;
    /// The broker has not yet reported which directory it chose. Until it does, nothing is
    /// committed on the replica.
    pub const UNASSIGNED: Uuid = Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    /// The replica's directory has failed.
    pub const LOST: Uuid = Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2]);
    /// Like [`LOST`], and the log is entirely unreadable, so an unclean election loses nothing
    /// more. Only klamm uses this, and only in requests.
    pub const UNOPENED: Uuid = Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 99]);

    /// The replica still has its log, although it is written off or its former directory is gone.
    /// The same request names its directory, or [`LOST`]. Only klamm uses this, and only in
    /// requests.
    pub const KEPT: Uuid = Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 98]);

    /// Whether `id` is reserved, so that no real directory may have it.
    #[must_use]
    pub fn is_reserved(id: Uuid) -> bool {
        id.0[..15] == [0; 15] && id.0[15] < 100
    }
}

/// The effective configs of one topic.
#[derive(Clone, Copy, Debug)]
struct TopicRules {
    min_isr: usize,
    is_unclean: bool,
}

/// The planned records, and their effect on the image.
pub(super) struct Draft<'a> {
    image: &'a Image,
    config: &'a BrokerConfig,
    records: Vec<Record>,
    partitions: SortedMap<PartitionId, Partition>,
    brokers: BTreeMap<BrokerId, Registration>,
    rules: SortedMap<Uuid, TopicRules>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(planner: &Planner<'a>) -> Self {
        Self {
            image: planner.image,
            config: planner.config,
            records: Vec::new(),
            partitions: SortedMap::new(),
            brokers: BTreeMap::new(),
            rules: SortedMap::new(),
        }
    }

    pub(super) fn image(&self) -> &'a Image {
        self.image
    }

    /// A partition's state after the records planned so far.
    pub(super) fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions.get(&id).or_else(|| self.image.partition(id))
    }

    /// A broker's registration after the records planned so far.
    pub(super) fn broker(&self, id: BrokerId) -> Option<&Registration> {
        self.brokers.get(&id).or_else(|| self.image.brokers().get(&id))
    }

    /// Uses `registration` for `broker` in the rest of the plan. The caller pushes the broker's
    /// record at the right position in the log.
    pub(super) fn set_broker(&mut self, broker: BrokerId, registration: Registration) {
        self.brokers.insert(broker, registration);
    }

    /// Adds a record that changes no partition.
    pub(super) fn push(&mut self, record: Record) {
        self.records.push(record);
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn finish(self) -> Vec<Record> {
        self.records
    }

    /// The kind of automatic election that the topic allows.
    pub(super) fn election(&mut self, topic: Uuid) -> Election {
        if self.rules_of(topic).is_unclean { Election::Unclean } else { Election::Online }
    }

    /// Moves a partition towards its target. Returns whether anything changed.
    ///
    /// The replicas that stay in the ISR may be down as well, and may come back corrupt. So those
    /// that leave it stay eligible, whatever `min.insync.replicas` is, until a leader confirms the
    /// new ISR.
    pub(super) fn change(&mut self, id: PartitionId, target: Target) -> bool {
        self.change_and_elect(id, target, None)
    }

    /// Like [`Self::change`]. With a `leader`, no other replica may lead afterwards.
    pub(super) fn change_and_elect(
        &mut self,
        id: PartitionId,
        target: Target,
        leader: Option<BrokerId>,
    ) -> bool {
        self.change_with(id, self.least_min_isr(&target), target, leader)
    }

    /// Like [`Self::change_and_elect`], for a target without a replica whose broker stays active.
    ///
    /// Kafka's leader would keep waiting for that replica for `replica.lag.time.max.ms`, unless it
    /// gets a new leader epoch.
    pub(super) fn demote(&mut self, id: PartitionId, target: Target, successor: Option<BrokerId>) {
        let Some(mut record) = self.record_of(id, self.least_min_isr(&target), target, successor)
        else {
            return;
        };
        let leader = self.partition(id).and_then(|partition| partition.changed(&record).leader);
        record.leader =
            leader.filter(|leader| self.image.is_kafka_broker(*leader)).unwrap_or(record.leader);
        self.push_change(id, record);
    }

    /// Makes `leader` the leader of a leaderless partition, whatever its log holds. Unless it
    /// `is_compared` with all logs that could be more complete, the other replicas truncate the
    /// committed records that it lacks.
    pub(super) fn elect_uncleanly(
        &mut self,
        id: PartitionId,
        leader: BrokerId,
        is_compared: bool,
    ) -> bool {
        let Some(partition) = self.partition(id) else { return false };
        let target = Target { election: Election::Unclean, is_compared, ..Target::of(partition) };
        self.change_and_elect(id, target, Some(leader))
    }

    /// Makes `leader` the only eligible replica, because it has committed records that the current
    /// leader and its followers lack.
    pub(super) fn replace_leader(&mut self, id: PartitionId, leader: BrokerId) {
        let none = self.image.has_elr().then(Vec::new);
        let record = PartitionChangeRecord {
            partition_id: id.index,
            topic_id: id.topic,
            leader,
            isr: Some(vec![leader]),
            eligible_leader_replicas: none.clone(),
            last_known_elr: none,
            leader_recovery_state: 0,
            ..Default::default()
        };
        self.push_change(id, record);
    }

    /// Starts a leader epoch in which the followers truncate the committed records that `leader`
    /// lacks.
    pub(super) fn force_leader(&mut self, id: PartitionId, leader: BrokerId) {
        let record = PartitionChangeRecord {
            partition_id: id.index,
            topic_id: id.topic,
            leader,
            klamm_is_forced: true,
            ..Default::default()
        };
        self.push_change(id, record);
    }

    fn least_min_isr(&self, target: &Target) -> usize {
        if self.all_support(&target.replicas, ISR_CONFIRMATION.0) { usize::MAX } else { 1 }
    }

    fn all_support(&self, brokers: &[BrokerId], feature: &str) -> bool {
        brokers
            .iter()
            .all(|id| self.broker(*id).is_none_or(|broker| broker.features.contains_key(feature)))
    }

    /// Like [`Self::change`], for an ISR that the partition's leader asked for.
    pub(super) fn change_for_leader(&mut self, id: PartitionId, target: Target) -> bool {
        self.change_with(id, 1, target, None)
    }

    fn change_with(
        &mut self,
        id: PartitionId,
        least_min_isr: usize,
        target: Target,
        only_candidate: Option<BrokerId>,
    ) -> bool {
        let Some(record) = self.record_of(id, least_min_isr, target, only_candidate) else {
            return false;
        };
        self.push_change(id, record);
        true
    }

    fn record_of(
        &mut self,
        id: PartitionId,
        least_min_isr: usize,
        target: Target,
        only_candidate: Option<BrokerId>,
    ) -> Option<PartitionChangeRecord> {
        let rules = self.rules_of(id.topic);
        let min_isr = rules.min_isr.max(least_min_isr);
        let partition = self.partition(id)?;
        let may_lead = |broker| {
            only_candidate.is_none_or(|only| only == broker)
                && self.may_lead(partition, &target, broker)
        };
        let directory = |broker| self.directory(broker);
        let reports_log_ends = self.all_support(&target.replicas, LOG_END_REPORTS.0);
        let rules = Rules {
            may_lead: &may_lead,
            directory: &directory,
            min_isr,
            has_elr: self.image.has_elr(),
            // Kafka's controller would not keep the last known ELR up to date, and later elect from
            // it.
            compares_logs: guard!(LastLeaderElected, reports_log_ends)
                && !self.image.has_kafka_controller(),
        };
        change::change(id, partition, target.clone(), &rules)
    }

    fn push_change(&mut self, id: PartitionId, record: PartitionChangeRecord) {
        let after = self.partition(id).expect("the record was planned for it").changed(&record);
        self.partitions.insert(id, after);
        self.records.push(Record::PartitionChange(record));
    }

    /// Whether `broker` is unfenced, is not shutting down, and has the replica's directory online.
    fn may_lead(&self, partition: &Partition, target: &Target, broker: BrokerId) -> bool {
        let Some(registration) = self.broker(broker) else { return false };
        let directory = match target.moved {
            Some((moved, to)) if moved == broker => Some(to),
            Some(_) | None => partition.directory(broker),
        };
        registration.may_lead(directory)
    }

    /// The directory of a new replica. A broker with one directory has no choice, and one with
    /// several reports its choice later.
    pub(super) fn directory(&self, broker: BrokerId) -> Uuid {
        new_directory(self.broker(broker))
    }

    /// `min.insync.replicas` of a topic, as configured.
    pub(super) fn min_isr(&mut self, topic: Uuid) -> usize {
        self.rules_of(topic).min_isr
    }

    fn rules_of(&mut self, topic: Uuid) -> TopicRules {
        if let Some(known) = self.rules.get(&topic) {
            return *known;
        }
        let rules = topic_rules(self.image, self.config, topic);
        self.rules.insert(topic, rules);
        rules
    }
}

/// The directory of a new replica on the broker.
pub(super) fn new_directory(broker: Option<&Registration>) -> Uuid {
    match broker.map(|b| b.directories.as_slice()) {
        Some([only]) => *only,
        Some([]) => directory::MIGRATING,
        Some(_) | None => directory::UNASSIGNED,
    }
}

fn topic_rules(image: &Image, config: &BrokerConfig, topic: Uuid) -> TopicRules {
    let none = klamm_config::Properties::new();
    let own = image
        .topic_by_id(topic)
        .map_or(&none, |topic| image.properties(&Resource::topic(&topic.name)));
    let layers = image.layers(config);
    TopicRules {
        min_isr: usize::try_from(layers.of_topic(topic_keys::MIN_INSYNC_REPLICAS, own))
            .unwrap_or(1),
        is_unclean: layers.of_topic(topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE, own),
    }
}
