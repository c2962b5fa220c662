//! The metadata image: the state that results from replaying the metadata log. The same records
//! always give the same image.
//!
//! A record that is inconsistent with the current state is an error. Source: Kafka's
//! `MetadataImage` and its delta (KIP-631, KIP-966).

use super::index::Index;
use super::preserved::Preserved;
use super::record::Record;
use crate::security::Security;
use klamm_config::{BrokerConfig, Layers, Properties, TopicConfig, remote};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, PartitionIndex, ProducerId, Uuid};
use klamm_protocol::wire::api::broker_heartbeat::KlammHandover;
use klamm_protocol::wire::records::metadata::{
    BrokerRegistrationChangeRecord, ConfigRecord, PartitionChangeRecord, PartitionRecord,
    RegisterBrokerRecord, RegisterControllerRecord, TopicRecord, UnregisterBrokerRecord,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use super::partition::Partition;
pub use super::registration::{ControllerRegistration, Registration};
pub use super::resource::{Resource, ResourceKind};

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Topic {
    /// The topic id.
    pub id: Uuid,
    /// The topic name.
    pub name: Arc<str>,
    /// Its partitions, numbered consecutively from 0.
    pub partitions: BTreeMap<PartitionIndex, Partition>,
}

impl Topic {
    /// The number of partitions.
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).expect("partition indexes have 32 bits")
    }
}

/// At level 1, the cluster keeps eligible leader replicas (KIP-966).
pub(crate) const ELR_FEATURE: &str = "eligible.leader.replicas.version";

/// At level 1, the cluster has consumer groups (KIP-848).
pub(crate) const GROUP_FEATURE: &str = "group.version";
/// At level 1, the cluster has share groups (KIP-932).
pub(crate) const SHARE_FEATURE: &str = "share.version";
/// At level 1, the cluster has streams groups (KIP-1071).
pub(crate) const STREAMS_FEATURE: &str = "streams.version";

/// All metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Image {
    /// Copies of an image share the topics that neither has changed.
    topics: SortedMap<Uuid, Arc<Topic>>,
    names: SortedMap<Arc<str>, Uuid>,
    configs: SortedMap<Resource, Properties>,
    brokers: BTreeMap<BrokerId, Registration>,
    controllers: BTreeMap<BrokerId, ControllerRegistration>,
    features: BTreeMap<String, i16>,
    next_producer_id: i64,
    security: Security,
    preserved: Preserved,
    index: Index,
}

/// The effect of a record, for the components that react to metadata changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// A topic was created. Its partitions follow.
    TopicCreated {
        /// The topic id.
        topic: Uuid,
    },
    /// A topic was deleted, with its partitions and configs.
    TopicDeleted {
        /// The topic id.
        topic: Uuid,
        /// The topic name.
        name: Arc<str>,
    },
    /// A partition was created.
    PartitionCreated {
        /// The topic id.
        topic: Uuid,
        /// The partition index.
        index: PartitionIndex,
    },
    /// A partition's leader, ISR or replicas changed.
    PartitionChanged {
        /// The topic id.
        topic: Uuid,
        /// The partition index.
        index: PartitionIndex,
    },
    /// The ELRs of these partitions were cleared, and their partition epochs bumped.
    ElrCleared {
        /// The topic id and index of each partition.
        partitions: Vec<(Uuid, PartitionIndex)>,
    },
    /// A config changed.
    Configured {
        /// The resource whose config changed.
        resource: Resource,
    },
    /// The controller is about to replace these leaders, and waits for their handovers.
    HandoversRequested {
        /// Each partition and its leader epoch.
        leaderships: Vec<KlammHandover>,
    },
    /// Any other change: brokers, features, producer ids.
    Other,
}

/// A record that is inconsistent with the preceding ones. A controller never writes such a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayError(pub String);

impl Image {
    /// The topic called `name`.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topic_by_id(*self.names.get(name)?)
    }

    /// The topic `id`.
    #[must_use]
    pub fn topic_by_id(&self, id: Uuid) -> Option<&Topic> {
        self.topics.get(&id).map(Arc::as_ref)
    }

    /// The name of a topic that has this `collision_key`.
    pub(super) fn colliding_topic(&self, key: &str) -> Option<&str> {
        self.topic(key).map(|topic| &*topic.name).or_else(|| self.index.dotted_name(key))
    }

    /// The number of partitions of all topics.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.index.partition_count()
    }

    /// Every topic, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.names.values().map(|id| self.topic_by_id(*id).expect("each name has its topic"))
    }

    /// Every topic from `name` on, by name.
    pub fn topics_from(&self, name: &str) -> impl Iterator<Item = &Topic> {
        let from = (std::ops::Bound::Included(name), std::ops::Bound::Unbounded);
        self.names
            .range::<str, _>(from)
            .map(|(_, id)| self.topic_by_id(*id).expect("each name has its topic"))
    }

    /// The topics that are new or different since `before`, by id. It is fast if both images are
    /// copies of one.
    pub fn changed_topics<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Topic> {
        let mut earlier = before.topics.iter().peekable();
        self.topics.iter().filter_map(move |(id, topic)| {
            while earlier.next_if(|(other, _)| *other < id).is_some() {}
            let is_same = earlier
                .peek()
                .is_some_and(|(_, other)| Arc::ptr_eq(other, topic) || *other == topic);
            (!is_same).then_some(&**topic)
        })
    }

    /// Frees its own copy of each topic that is equal in `other`. The image stays the same.
    pub(crate) fn share_topics(&mut self, other: &Self) {
        let mut others = other.topics.iter().peekable();
        for (id, topic) in &mut self.topics {
            while others.next_if(|(other, _)| *other < id).is_some() {}
            if let Some((_, equal)) =
                others.peek().filter(|(_, other)| !Arc::ptr_eq(other, topic) && **other == *topic)
            {
                *topic = Arc::clone(equal);
            }
        }
    }

    /// The numbers of topics, configured resources and brokers, and the next producer id. A cheap
    /// test of whether two images may be equal.
    #[must_use]
    pub fn counts(&self) -> (usize, usize, usize, i64) {
        (self.topics.len(), self.configs.len(), self.brokers.len(), self.next_producer_id)
    }

    /// The configs set for `resource`.
    #[must_use]
    pub fn properties(&self, resource: &Resource) -> &Properties {
        static NONE: Properties = Properties::new();
        self.configs.get(resource).unwrap_or(&NONE)
    }

    /// All resources that have configs.
    pub fn configured(&self) -> impl Iterator<Item = &Resource> {
        self.configs.keys()
    }

    /// The client metrics subscriptions, by name.
    pub fn subscriptions(&self) -> impl Iterator<Item = (&String, &Properties)> {
        let first = Resource { kind: ResourceKind::ClientMetrics, name: String::new() };
        let configs = self
            .configs
            .range(first..)
            .take_while(|(resource, _)| resource.kind == ResourceKind::ClientMetrics);
        configs.map(|(resource, configs)| (&resource.name, configs))
    }

    /// All registered brokers.
    #[must_use]
    pub fn brokers(&self) -> &BTreeMap<BrokerId, Registration> {
        &self.brokers
    }

    /// Whether `broker` may lead and be given replicas.
    #[must_use]
    pub fn is_active(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(Registration::is_active)
    }

    /// Every controller that registered.
    #[must_use]
    pub fn controllers(&self) -> &BTreeMap<BrokerId, ControllerRegistration> {
        &self.controllers
    }

    /// The partition `id`.
    #[must_use]
    pub fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.topics.get(&id.topic).and_then(|topic| topic.partitions.get(&id.index))
    }

    /// Every partition that has a replica on `broker`.
    pub fn assigned(&self, broker: BrokerId) -> impl Iterator<Item = PartitionId> + '_ {
        self.index.assigned(broker)
    }

    /// Whether `broker` leads any partition.
    #[must_use]
    pub fn leads(&self, broker: BrokerId) -> bool {
        self.index.leads(broker)
    }

    /// The partitions without a leader.
    #[must_use]
    pub fn leaderless(&self) -> &BTreeSet<PartitionId> {
        self.index.leaderless()
    }

    /// The partitions whose preferred replica is not the leader.
    #[must_use]
    pub fn imbalanced(&self) -> &BTreeSet<PartitionId> {
        self.index.imbalanced()
    }

    /// Whether the cluster keeps eligible leader replicas (KIP-966).
    #[must_use]
    pub fn has_elr(&self) -> bool {
        self.features.get(ELR_FEATURE).is_some_and(|level| *level >= 1)
    }

    /// Whether the cluster has consumer groups (KIP-848).
    #[must_use]
    pub fn has_consumer_groups(&self) -> bool {
        self.features.get(GROUP_FEATURE).is_some_and(|level| *level >= 1)
    }

    /// Checks the invariants of the whole image. Only for tests, since it reads everything.
    #[cfg(test)]
    pub(crate) fn check_all(&self) {
        assert!(self.index == Index::recount(self.topics()), "the index and the partitions differ");
    }

    /// The finalized features and their levels.
    #[must_use]
    pub fn features(&self) -> &BTreeMap<String, i16> {
        &self.features
    }

    /// The ACLs, SCRAM credentials and quotas.
    #[must_use]
    pub fn security(&self) -> &Security {
        &self.security
    }

    /// Whether the cluster has any ACL.
    #[must_use]
    pub fn has_acls(&self) -> bool {
        self.security.acls().iter().len() > 0
    }

    /// The metadata of features that klamm does not serve.
    #[must_use]
    pub fn preserved(&self) -> &Preserved {
        &self.preserved
    }

    /// The first producer id that has not been allocated.
    #[must_use]
    pub fn next_producer_id(&self) -> ProducerId {
        ProducerId(self.next_producer_id)
    }

    /// The config layers that a topic inherits from on the broker that `config` describes.
    #[must_use]
    pub fn layers<'a>(&'a self, config: &'a BrokerConfig) -> Layers<'a> {
        Layers {
            broker: config
                .overrides
                .as_ref()
                .unwrap_or_else(|| self.properties(&Resource::broker(config.id))),
            cluster: self.properties(&Resource::all_brokers()),
            ..config.static_layers()
        }
    }

    /// The effective config of the topic `name` on the broker that `config` describes.
    #[must_use]
    pub fn topic_config(&self, name: &str, config: &BrokerConfig) -> TopicConfig {
        TopicConfig::new(self.properties(&Resource::topic(name)), self.layers(config))
    }

    /// Applies one record.
    ///
    /// # Errors
    /// The record contradicts the image, which is left unchanged.
    pub fn replay(&mut self, record: &Record) -> Result<Change, ReplayError> {
        let other =
            |result: Result<(), String>| result.map(|()| Change::Other).map_err(ReplayError);
        match record {
            Record::RegisterBroker(record) => Ok(self.register(record)),
            Record::UnregisterBroker(record) => self.unregister(record),
            Record::BrokerRegistrationChange(record) => self.change_registration(record),
            Record::Topic(record) => self.create_topic(record),
            Record::RemoveTopic(record) => self.remove_topic(record.topic_id),
            Record::Partition(record) => self.create_partition(record),
            Record::PartitionChange(record) => self.change_partition(record),
            Record::Config(record) => self.configure(record),
            Record::ProducerIds(record) => self.advance_producer_ids(record.next_producer_id),
            Record::FeatureLevel(record) => {
                match record.feature_level {
                    0 => self.features.remove(&record.name),
                    level => self.features.insert(record.name.clone(), level),
                };
                Ok(Change::Other)
            }
            Record::FenceBroker(record) => self.fence(record.id, record.epoch, true),
            Record::UnfenceBroker(record) => self.fence(record.id, record.epoch, false),
            Record::ClearElr(record) => Ok(self.clear_elr(&record.topic_name)),
            Record::RegisterController(record) => Ok(self.register_controller(record)),
            Record::UnregisterController(record) => {
                self.unregister_controller(record.controller_id)
            }
            Record::NoOp(record) if !record.klamm_handovers.is_empty() => {
                Ok(Change::HandoversRequested { leaderships: record.klamm_handovers.clone() })
            }
            Record::AccessControlEntry(record) => other(self.security.add_acl(record)),
            Record::RemoveAccessControlEntry(record) => other(self.security.remove_acl(record.id)),
            Record::UserScramCredential(record) => other(self.security.set_credential(record)),
            Record::RemoveUserScramCredential(record) => {
                self.security.remove_credential(record);
                Ok(Change::Other)
            }
            Record::ClientQuota(record) => {
                self.security.set_quota(record);
                Ok(Change::Other)
            }
            Record::DelegationToken(record) => {
                self.preserved.set_token(record);
                Ok(Change::Other)
            }
            Record::RemoveDelegationToken(record) => {
                self.preserved.remove_token(&record.token_id);
                Ok(Change::Other)
            }
            Record::ZkMigrationState(record) => {
                self.preserved.set_zk_migration(record);
                Ok(Change::Other)
            }
            // `Controller::commit` holds back the records of a transaction until it has ended.
            Record::NoOp(_)
            | Record::BeginTransaction(_)
            | Record::EndTransaction(_)
            | Record::AbortTransaction(_) => Ok(Change::Other),
        }
    }

    fn register(&mut self, record: &RegisterBrokerRecord) -> Change {
        let endpoints = record
            .end_points
            .iter()
            .map(|e| (e.name.clone(), e.host.clone(), e.port, e.security_protocol))
            .collect();
        let former =
            self.brokers.get(&record.broker_id).and_then(|former| former.last_unfenced_epoch);
        let registration = Registration {
            incarnation: record.incarnation_id,
            epoch: record.broker_epoch,
            last_unfenced_epoch: if record.fenced { former } else { Some(record.broker_epoch) },
            is_fenced: record.fenced,
            is_stopping: record.in_controlled_shutdown,
            rack: record.rack.clone(),
            endpoints,
            directories: record.log_dirs.clone(),
            features: record
                .features
                .iter()
                .map(|f| (f.name.clone(), (f.min_supported_version, f.max_supported_version)))
                .collect(),
        };
        self.brokers.insert(record.broker_id, registration);
        Change::Other
    }

    fn unregister(&mut self, record: &UnregisterBrokerRecord) -> Result<Change, ReplayError> {
        let id = record.broker_id;
        match self.brokers.get(&id).map(|b| b.epoch) {
            None => replay_error(format!("cannot unregister broker {id}: it is not registered")),
            Some(epoch) if epoch != record.broker_epoch => replay_error(format!(
                "cannot unregister broker {id}: the record has epoch {}, expected {epoch}",
                record.broker_epoch
            )),
            Some(_) => {
                self.brokers.remove(&id);
                Ok(Change::Other)
            }
        }
    }

    fn register_controller(&mut self, record: &RegisterControllerRecord) -> Change {
        let registration = ControllerRegistration {
            incarnation: record.incarnation_id,
            endpoints: record
                .end_points
                .iter()
                .map(|e| (e.name.clone(), e.host.clone(), e.port, e.security_protocol))
                .collect(),
            features: record
                .features
                .iter()
                .map(|f| (f.name.clone(), (f.min_supported_version, f.max_supported_version)))
                .collect(),
        };
        self.controllers.insert(record.controller_id, registration);
        Change::Other
    }

    fn unregister_controller(&mut self, id: BrokerId) -> Result<Change, ReplayError> {
        match self.controllers.remove(&id) {
            Some(_) => Ok(Change::Other),
            None => {
                replay_error(format!("cannot unregister controller {id}: it is not registered"))
            }
        }
    }

    fn change_registration(
        &mut self,
        record: &BrokerRegistrationChangeRecord,
    ) -> Result<Change, ReplayError> {
        let Some(broker) = self.brokers.get_mut(&record.broker_id) else {
            return replay_error(format!(
                "cannot change broker {}: it is not registered",
                record.broker_id
            ));
        };
        if broker.epoch != record.broker_epoch {
            return replay_error(format!(
                "cannot change broker {}: the record has epoch {}, expected {}",
                record.broker_id, record.broker_epoch, broker.epoch
            ));
        }
        match record.fenced {
            -1 => {
                broker.is_fenced = false;
                broker.last_unfenced_epoch = Some(broker.epoch);
            }
            1 => broker.is_fenced = true,
            _ => {}
        }
        broker.is_stopping |= record.in_controlled_shutdown == 1;
        if !record.log_dirs.is_empty() {
            broker.directories = record.log_dirs.clone();
        }
        Ok(Change::Other)
    }

    fn fence(&mut self, id: BrokerId, epoch: i64, fenced: bool) -> Result<Change, ReplayError> {
        let fenced = if fenced { 1 } else { -1 };
        self.change_registration(&BrokerRegistrationChangeRecord {
            broker_id: id,
            broker_epoch: epoch,
            fenced,
            ..Default::default()
        })
    }

    /// A record that klamm and Kafka would replay differently comes from Kafka or from an earlier
    /// release (`clear_elr.rs`).
    fn clear_elr(&mut self, name: &str) -> Change {
        let mut partitions = Vec::new();
        let has_kafka_controller = self.has_kafka_controller();
        for (id, _) in self
            .with_eligible(name)
            .into_iter()
            .filter(|(_, is_exempt)| has_kafka_controller || !is_exempt)
        {
            let partition = self
                .topics
                .get_mut(&id.topic)
                .and_then(|topic| Arc::make_mut(topic).partitions.get_mut(&id.index));
            let partition = partition.expect("it was just listed");
            partition.elr.clear();
            partition.last_known_elr.clear();
            // As if each partition had its own change record, so that a leader's earlier request is
            // stale.
            partition.partition_epoch += 1;
            partitions.push((id.topic, id.index));
        }
        Change::ElrCleared { partitions }
    }

    fn create_topic(&mut self, record: &TopicRecord) -> Result<Change, ReplayError> {
        if self.names.contains_key(record.name.as_str())
            || self.topics.contains_key(&record.topic_id)
        {
            return replay_error(format!(
                "cannot create topic {} ({}): it already exists",
                record.name, record.topic_id
            ));
        }
        let name: Arc<str> = record.name.as_str().into();
        self.names.insert(name.clone(), record.topic_id);
        self.index.add_topic(&name);
        self.topics.insert(
            record.topic_id,
            Arc::new(Topic { id: record.topic_id, name, partitions: BTreeMap::new() }),
        );
        Ok(Change::TopicCreated { topic: record.topic_id })
    }

    fn remove_topic(&mut self, id: Uuid) -> Result<Change, ReplayError> {
        let Some(topic) = self.topics.remove(&id) else {
            return replay_error(format!("cannot remove topic {id}: it does not exist"));
        };
        for (index, partition) in &topic.partitions {
            self.index.update(PartitionId { topic: id, index: *index }, Some(partition), None);
        }
        self.names.remove(&topic.name);
        self.index.remove_topic(&topic.name);
        guard!(SettingsOutlive, self.configs.remove(&Resource::topic(&topic.name)));
        Ok(Change::TopicDeleted { topic: id, name: topic.name.clone() })
    }

    fn create_partition(&mut self, record: &PartitionRecord) -> Result<Change, ReplayError> {
        let id = record.topic_id;
        let index = record.partition_id;
        let Some(topic) = self.topics.get_mut(&id).map(Arc::make_mut) else {
            return replay_error(format!(
                "cannot add partition {index}: topic {id} does not exist"
            ));
        };
        let partition = Partition::of(record);
        partition.check(&topic.name, index)?;
        self.index.update(
            PartitionId { topic: id, index },
            topic.partitions.get(&index),
            Some(&partition),
        );
        topic.partitions.insert(index, partition);
        Ok(Change::PartitionCreated { topic: id, index })
    }

    fn change_partition(&mut self, record: &PartitionChangeRecord) -> Result<Change, ReplayError> {
        let id = record.topic_id;
        let index = record.partition_id;
        let known =
            self.topics.get_mut(&id).map(Arc::make_mut).and_then(|topic| {
                topic.partitions.get_mut(&index).map(|p| (topic.name.clone(), p))
            });
        let Some((name, partition)) = known else {
            return replay_error(format!(
                "cannot change partition {index} of topic {id}: it does not exist"
            ));
        };
        let changed = partition.changed(record);
        changed.check(&name, index)?;
        self.index.update(PartitionId { topic: id, index }, Some(partition), Some(&changed));
        *partition = changed;
        Ok(Change::PartitionChanged { topic: id, index })
    }

    fn configure(&mut self, record: &ConfigRecord) -> Result<Change, ReplayError> {
        let Some(kind) = ResourceKind::of(record.resource_type) else {
            return replay_error(format!(
                "config record for unknown resource type {}",
                record.resource_type
            ));
        };
        let resource = Resource { kind, name: record.resource_name.clone() };
        let properties = self.configs.entry(resource.clone()).or_default();
        let before = match &record.value {
            Some(value) => properties.insert(record.name.clone(), value.clone()),
            None => properties.remove(&record.name),
        };
        if properties.is_empty() {
            self.configs.remove(&resource);
        }
        // The counters of tiered storage are not topic defaults, so they need not reconfigure every
        // topic.
        let is_counter =
            kind == ResourceKind::Broker && before.is_some() && remote::is_hidden(&record.name);
        Ok(if is_counter { Change::Other } else { Change::Configured { resource } })
    }

    fn advance_producer_ids(&mut self, next: ProducerId) -> Result<Change, ReplayError> {
        if next.0 < self.next_producer_id {
            return replay_error(format!(
                "the next producer id {next} is below the current one, {}",
                self.next_producer_id
            ));
        }
        self.next_producer_id = next.0;
        Ok(Change::Other)
    }
}

pub(super) fn replay_error<T>(why: String) -> Result<T, ReplayError> {
    Err(ReplayError(why))
}
