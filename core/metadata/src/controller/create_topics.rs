//! Plans CreateTopics. Names, counts, assignments and configs are validated in Kafka's order, with
//! Kafka's messages.
//!
//! Source: Kafka's `ReplicationControlManager.createTopics` and `ControllerApis.createTopics`;
//! messages confirmed on 4.3.1.

use super::draft::new_directory;
use super::image::{Image, Resource};
use super::plan::{ApiError, Plan, Planner};
use super::record::Record;
use super::{internal_topics, placement, tiering};
use klamm_config::limits::{Limit, Limits};
use klamm_config::remote::Origin;
use klamm_config::{Key, Properties, Source, keys, topic, topic_keys};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex, Uuid};
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};
use klamm_protocol::wire::records::metadata::{ConfigRecord, PartitionRecord, TopicRecord};
use rand::RngExt as _;
use std::collections::BTreeMap;

/// The maximum number of new partitions per request (Kafka's `MAX_PARTITIONS_PER_BATCH`).
pub(super) const PARTITIONS_MAX: i64 = 10_000;

/// How many more partitions the cluster may have (KIP-578).
pub(super) struct PartitionBudget {
    left: usize,
    limit: usize,
}

impl PartitionBudget {
    pub(super) fn of(planner: &Planner<'_>) -> Self {
        let limit = Limits::new(planner.image.layers(planner.config)).get(Limit::Partitions);
        Self { left: limit.saturating_sub(planner.image.partition_count()), limit }
    }

    pub(super) fn check(&self, partitions: usize) -> Result<(), ApiError> {
        if partitions <= self.left {
            return Ok(());
        }
        let message = format!(
            "Unable to create {partitions} partition(s): the cluster would exceed max.partitions \
             ({}).",
            self.limit
        );
        Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message))
    }

    pub(super) fn take(&mut self, partitions: usize) -> Result<(), ApiError> {
        self.check(partitions)?;
        self.left -= partitions;
        Ok(())
    }
}

impl Planner<'_> {
    /// Plans the valid topics, and rejects the others individually. The defaults are those for a
    /// cluster of `brokers` brokers, which need not all have registered yet.
    pub fn create_topics(
        &mut self,
        request: &CreateTopicsRequest,
        brokers: usize,
    ) -> Plan<CreateTopicsResponse> {
        let mut records = Vec::new();
        let mut topics = Vec::new();
        let too_many =
            wanted_partitions(request, self.config.get(keys::NUM_PARTITIONS)) > PARTITIONS_MAX;
        let (unique, duplicates) = split_duplicates(request);
        // The names that this request creates, by their `collision_key`.
        let mut taken = BTreeMap::new();
        let mut budget = PartitionBudget::of(self);
        for requested in unique {
            let result = if too_many {
                Err(ApiError::new(
                    ErrorCode::POLICY_VIOLATION,
                    "Excessively large number of partitions per request.",
                ))
            } else {
                self.create_topic(requested, brokers, &mut taken, &mut budget, &mut records)
            };
            topics.push(result.unwrap_or_else(|error| error_result(&requested.name, error)));
        }
        for name in duplicates {
            topics.push(error_result(
                name,
                ApiError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name."),
            ));
        }
        if request.validate_only {
            records.clear();
        }
        Plan { records, response: CreateTopicsResponse { topics, ..Default::default() } }
    }

    fn create_topic(
        &mut self,
        requested: &CreatableTopic,
        brokers: usize,
        taken: &mut BTreeMap<String, String>,
        budget: &mut PartitionBudget,
        records: &mut Vec<Record>,
    ) -> Result<CreatableTopicResult, ApiError> {
        self.validate_name(&requested.name, taken)?;
        let (mut own, origin) = self.validate_new_configs(requested)?;
        let replicas = if requested.assignments.is_empty() {
            self.place_new(requested, brokers)?
        } else {
            self.validate_assignments(requested)?
        };
        self.add_default_min_isr(&mut own, replicas[0].len());
        // Groups and transactions must work in a cluster that is at its limit.
        if !name::is_internal(&requested.name) {
            budget.take(replicas.len())?;
        }
        let id = fresh_id(self.image, self.rng);
        taken.insert(name::collision_key(&requested.name), requested.name.clone());
        records.push(Record::Topic(TopicRecord { name: requested.name.clone(), topic_id: id }));
        // A snapshot written by Kafka can hold the configs of a deleted topic.
        records.extend(self.unset_configs(&requested.name));
        records.extend(own.iter().map(|(key, value)| config_record(&requested.name, key, value)));
        let tiering = self.tiering_records(&requested.name, &own, origin, records);
        records.extend(tiering);
        for (index, assigned) in replicas.iter().enumerate() {
            let mut record = partition_record(self.image, id, index, assigned);
            tiering::prepare_for_restore(&mut record, origin);
            records.push(record);
        }
        Ok(CreatableTopicResult {
            name: requested.name.clone(),
            topic_id: id,
            error_code: ErrorCode::NONE,
            error_message: None,
            topic_config_error_code: ErrorCode::NONE,
            num_partitions: i32::try_from(replicas.len()).expect("bounded by the request"),
            replication_factor: i16::try_from(replicas[0].len()).expect("bounded by the brokers"),
            configs: Some(self.effective_settings(&own)),
        })
    }

    fn validate_name(&self, name: &str, taken: &BTreeMap<String, String>) -> Result<(), ApiError> {
        if name == name::CLUSTER_METADATA {
            let message = format!("Creation of internal topic {name} is prohibited.");
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        }
        name::validate(name)
            .map_err(|why| ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, why))?;
        if self.image.topic(name).is_some() {
            return Err(ApiError::new(
                ErrorCode::TOPIC_ALREADY_EXISTS,
                format!("Topic '{name}' already exists."),
            ));
        }
        let key = name::collision_key(name);
        match taken.get(&key).map(String::as_str).or_else(|| self.image.colliding_topic(&key)) {
            Some(other) => {
                let message = format!("Topic '{name}' collides with existing topic: {other}");
                Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message))
            }
            None => Ok(()),
        }
    }

    fn validate_new_configs(
        &self,
        requested: &CreatableTopic,
    ) -> Result<(Properties, Origin), ApiError> {
        let null: Vec<&str> = requested
            .configs
            .iter()
            .filter(|c| c.value.is_none())
            .map(|c| c.name.as_str())
            .collect();
        if !null.is_empty() {
            let message = format!("Null value not supported for topic configs: {}", null.join(","));
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        let mut own: Properties = requested
            .configs
            .iter()
            .filter_map(|c| Some((c.name.clone(), c.value.clone()?)))
            .collect();
        // A restored topic's configs were in use in the lost cluster, so they are accepted even if
        // they conflict with each other or with the defaults.
        let is_restored = own.contains_key(klamm_config::remote::ORIGIN);
        let origin = tiering::take_origin(&mut own)?;
        for (key, value) in internal_topics::required_configs(&requested.name) {
            own.entry((*key).to_owned()).or_insert((*value).to_owned());
        }
        let invalid = |why| ApiError::new(ErrorCode::INVALID_CONFIG, why);
        topic::validate_keys(&own).map_err(invalid)?;
        if !is_restored {
            topic::validate_lags(&own, self.image.layers(self.config)).map_err(invalid)?;
            self.check_flush_interval(&Properties::new(), &own).map_err(invalid)?;
        }
        self.check_tiering(&requested.name, is_restored.then_some(&own), &own)?;
        self.check_internal_configs(&requested.name, &own)?;
        Ok((own, origin))
    }

    fn place_new(
        &mut self,
        requested: &CreatableTopic,
        brokers: usize,
    ) -> Result<Vec<Vec<BrokerId>>, ApiError> {
        if requested.replication_factor < -1 || requested.replication_factor == 0 {
            let message =
                "Replication factor must be larger than 0, or -1 to use the default value.";
            return Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
        }
        if requested.num_partitions < -1 || requested.num_partitions == 0 {
            return Err(ApiError::new(
                ErrorCode::INVALID_PARTITIONS,
                "Number of partitions was set to an invalid non-positive value.",
            ));
        }
        let partitions = if requested.num_partitions == -1 {
            self.config.get(keys::NUM_PARTITIONS)
        } else {
            requested.num_partitions
        };
        let factor = if requested.replication_factor == -1 {
            self.default_replication_factor(brokers)
        } else {
            requested.replication_factor
        };
        let partitions = usize::try_from(partitions).expect("positive");
        placement::place(self.image, partitions, factor, self.rng).map_err(|why| {
            let mut message = format!("Unable to replicate the partition {factor} time(s): {why}");
            if requested.replication_factor == -1 && factor > 1 {
                message.push_str(
                    " Start the other brokers, or set a lower default.replication.factor on the \
                     controllers.",
                );
            }
            ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
        })
    }

    fn validate_assignments(
        &self,
        requested: &CreatableTopic,
    ) -> Result<Vec<Vec<BrokerId>>, ApiError> {
        let reject = |what: &str| {
            let message = format!(
                "A manual partition assignment was specified, but {what} was not set to -1."
            );
            Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
        };
        if requested.replication_factor != -1 {
            return reject("replication factor");
        }
        if requested.num_partitions != -1 {
            return reject("numPartitions");
        }
        let mut assigned: SortedMap<PartitionIndex, Vec<BrokerId>> = SortedMap::new();
        let mut factor = None;
        for assignment in &requested.assignments {
            let index = assignment.partition_index;
            if assigned.contains_key(&index) {
                let message =
                    format!("Found multiple manual partition assignments for partition {index}");
                return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
            }
            placement::validate_assignment(self.image, &assignment.broker_ids, factor)?;
            check_any_active(self.image, index, &assignment.broker_ids)?;
            factor = Some(assignment.broker_ids.len());
            assigned.insert(index, assignment.broker_ids.clone());
        }
        if assigned.keys().enumerate().any(|(at, index)| i32::try_from(at) != Ok(index.0)) {
            let message = "partitions should be a consecutive 0-based integer sequence";
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
        Ok(assigned.into_values().collect())
    }

    /// The effective configs of a topic whose overrides are `own`, for the CreateTopics response.
    fn effective_settings(&self, own: &Properties) -> Vec<CreatableTopicConfigs> {
        let layers = self.image.layers(self.config);
        let entry = |topic_key: &Key| {
            let (value, source) = topic_key.effective(own, layers);
            let shown = match source {
                // Kafka returns a requested value verbatim.
                Source::Topic => own.get(topic_key.name).cloned(),
                Source::Group
                | Source::Broker
                | Source::Cluster
                | Source::Static
                | Source::Default => value.map(|v| v.to_string()),
            };
            CreatableTopicConfigs {
                name: topic_key.name.to_owned(),
                value: shown,
                read_only: false,
                config_source: source.wire(),
                is_sensitive: topic_key.is_sensitive(),
            }
        };
        topic_keys::ALL.iter().copied().filter(|k| !k.is_internal).map(entry).collect()
    }
}

/// Rejects an assignment without an active broker, since it could have no leader.
pub(super) fn check_any_active(
    image: &Image,
    index: PartitionIndex,
    replicas: &[BrokerId],
) -> Result<(), ApiError> {
    if replicas.iter().any(|id| image.is_active(*id)) {
        return Ok(());
    }
    let message = format!(
        "All brokers specified in the manual partition assignment for partition {index} are \
         fenced or in controlled shutdown."
    );
    Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message))
}

/// The record of a new partition. Its ISR is the active replicas, and the first of them is the
/// leader.
pub(super) fn partition_record(
    image: &Image,
    topic: Uuid,
    index: usize,
    replicas: &[BrokerId],
) -> Record {
    let isr: Vec<BrokerId> = replicas.iter().copied().filter(|id| image.is_active(*id)).collect();
    let directory = |id: &BrokerId| new_directory(image.brokers().get(id));
    Record::Partition(PartitionRecord {
        partition_id: PartitionIndex(i32::try_from(index).expect("bounded by the request")),
        topic_id: topic,
        replicas: replicas.to_vec(),
        leader: *isr.first().expect("the assignment has an active replica"),
        isr,
        leader_epoch: LeaderEpoch(0),
        partition_epoch: 0,
        directories: replicas.iter().map(directory).collect(),
        ..Default::default()
    })
}

fn config_record(topic: &str, key: &str, value: &str) -> Record {
    let resource = Resource::topic(topic);
    Record::Config(ConfigRecord {
        resource_type: resource.kind.wire(),
        resource_name: resource.name,
        name: key.to_owned(),
        value: Some(value.to_owned()),
    })
}

fn error_result(name: &str, error: ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.to_owned(),
        error_code: error.code,
        error_message: error.message,
        configs: Some(Vec::new()),
        ..Default::default()
    }
}

/// The topics that the request names once, and the names that it repeats.
fn split_duplicates(request: &CreateTopicsRequest) -> (Vec<&CreatableTopic>, SortedSet<&str>) {
    let mut seen = SortedSet::new();
    let duplicates: SortedSet<&str> =
        request.topics.iter().map(|t| t.name.as_str()).filter(|name| !seen.insert(*name)).collect();
    let unique = request.topics.iter().filter(|t| !duplicates.contains(t.name.as_str())).collect();
    (unique, duplicates)
}

fn wanted_partitions(request: &CreateTopicsRequest, default: i32) -> i64 {
    let wanted = |t: &CreatableTopic| match (t.assignments.len(), t.num_partitions) {
        (0, -1) => i64::from(default),
        (0, count) => i64::from(count.max(0)),
        (assigned, _) => i64::try_from(assigned).unwrap_or(i64::MAX),
    };
    request.topics.iter().map(wanted).fold(0, i64::saturating_add)
}

/// An unused topic id. Kafka reserves the first hundred ids, and avoids those whose text starts
/// with a dash.
fn fresh_id(image: &Image, rng: &mut klamm_protocol::rng::Rng) -> Uuid {
    loop {
        let id = Uuid(rng.random());
        let reserved = id.0[..15] == [0; 15] && id.0[15] < 100;
        if !reserved && !id.to_string().starts_with('-') && image.topic_by_id(id).is_none() {
            return id;
        }
    }
}
