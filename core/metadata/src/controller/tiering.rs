//! Decides whether a topic may be tiered, issues its folder in the bucket, and keeps brokers that
//! could not serve it out of the cluster (docs/internals/adr/0024).

use super::features::{TIERED_START, TIERED_STORAGE};
use super::image::{Image, Resource, ResourceKind};
use super::plan::{ApiError, Planner};
use super::record::Record;
use klamm_config::remote::{self, GENERATIONS, ID, ORIGIN, Origin, Owner, RemoteTopicId};
use klamm_config::{Layers, Properties, topic};
use klamm_log::remote::generation::Generations;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::broker_heartbeat::{KlammStartRequest, KlammTieredStart};
use klamm_protocol::wire::records::metadata::{ConfigRecord, PartitionChangeRecord};
use rand::RngExt as _;

/// Announced in the registration of a broker that has a bucket, followed by a checksum of its URL.
/// It is never finalized.
const BUCKET_FEATURE: &str = "klamm.bucket.";

/// The feature that a broker with this bucket announces.
pub fn bucket_feature(url: &str) -> String {
    format!("{BUCKET_FEATURE}{:08x}", remote::checksum(url))
}

fn bucket_of<'a>(mut features: impl Iterator<Item = &'a String>) -> Option<&'a String> {
    features.find(|name| name.starts_with(BUCKET_FEATURE))
}

fn record(resource: Resource, name: &str, value: Option<String>) -> Record {
    Record::Config(ConfigRecord {
        resource_type: resource.kind.wire(),
        resource_name: resource.name,
        name: name.to_owned(),
        value,
    })
}

fn generations_record(generations: &Generations) -> Record {
    record(Resource::all_brokers(), GENERATIONS, Some(generations.to_string()))
}

impl Image {
    /// The bucket's generations, as recorded in the cluster's configs.
    pub fn generations(&self) -> Generations {
        self.properties(&Resource::all_brokers())
            .get(GENERATIONS)
            .and_then(|text| Generations::parse(text))
            .unwrap_or_default()
    }

    /// The number of the generation that a broker writes next.
    #[must_use]
    pub fn next_generation(&self) -> u64 {
        self.generations().next.number
    }

    /// The folder of a topic in the bucket, if it is tiered.
    #[must_use]
    pub fn remote_id(&self, topic: &str) -> Option<RemoteTopicId> {
        RemoteTopicId::of(self.properties(&Resource::topic(topic)))
    }

    /// The names and folders of all tiered topics.
    pub fn tiered_topics(&self) -> impl Iterator<Item = (&str, RemoteTopicId)> {
        let topics = self
            .last_remote_id()
            .into_iter()
            .flat_map(|_| self.configured())
            .filter(|it| it.kind == ResourceKind::Topic);
        topics.filter_map(|topic| {
            Some((topic.name.as_str(), RemoteTopicId::of(self.properties(topic))?))
        })
    }

    /// The folder that was issued last.
    pub fn last_remote_id(&self) -> Option<RemoteTopicId> {
        RemoteTopicId::of(self.properties(&Resource::all_brokers()))
    }

    /// Whether this metadata log has issued the folder. Any other may belong to a topic that a
    /// repair has dropped, so its objects must stay.
    pub fn has_issued(&self, id: RemoteTopicId) -> bool {
        let newest =
            self.last_remote_id().filter(|last| last.series == id.series).map(|last| last.number);
        newest.or_else(|| self.closed_at(id)).is_some_and(|last| id.number <= last)
    }

    /// The last number of the series of `id`, if that is closed.
    fn closed_at(&self, id: RemoteTopicId) -> Option<u64> {
        self.properties(&Resource::all_brokers()).get(&id.closing_key())?.parse().ok()
    }

    /// What a new controller writes before it issues a folder. Its log may lack numbers that the
    /// last series has used.
    pub fn close_remote_series(&self) -> Option<Record> {
        let last = self.last_remote_id().filter(|last| self.closed_at(*last).is_none())?;
        Some(record(Resource::all_brokers(), &last.closing_key(), Some(last.number.to_string())))
    }

    /// The log start offset of a tiered partition, if one is recorded for its current folder.
    #[must_use]
    pub fn tiered_start(&self, id: PartitionId) -> Option<&KlammTieredStart> {
        let folder = self.remote_id(&self.topic_by_id(id.topic)?.name)?.number.cast_signed();
        Some(&self.partition(id)?.tiered_start).filter(|start| start.folder == folder)
    }

    /// Whether a registered broker, or the active `controller`, takes the start of a tiered log
    /// from the manifest alone.
    pub fn lacks_tiered_starts(&self, controller: Option<BrokerId>) -> bool {
        let controller = controller.and_then(|id| self.controllers().get(&id));
        let mut features =
            self.brokers().values().map(|it| &it.features).chain(controller.map(|it| &it.features));
        features.any(|it| !it.contains_key(TIERED_START.0))
    }

    /// The record for a log start offset that `broker` requests, unless the request is stale. Only
    /// a later leader may lower the offset (docs/internals/adr/0035).
    pub fn record_tiered_start(
        &self,
        broker: BrokerId,
        request: &KlammStartRequest,
    ) -> Option<Record> {
        let KlammStartRequest { topic_id, partition_index, mut start } = request.clone();
        let state = self.partition(PartitionId { topic: topic_id, index: partition_index })?;
        let folder = self.remote_id(&self.topic_by_id(topic_id)?.name)?.number.cast_signed();
        let before = &state.tiered_start;
        let is_current = (Some(broker), start.leader_epoch, start.folder)
            == (state.leader, state.leader_epoch, folder);
        // The leader may not have read its previous request yet.
        start.has_manifest |= before.has_manifest && before.folder == folder;
        let is_newer = (start.folder, start.leader_epoch, start.offset, start.has_manifest)
            > (before.folder, before.leader_epoch, before.offset, before.has_manifest);
        let change = PartitionChangeRecord {
            partition_id: partition_index,
            topic_id,
            klamm_tiered_start: start,
            ..Default::default()
        };
        (is_current && is_newer && change.klamm_tiered_start.offset.0 >= 0)
            .then_some(Record::PartitionChange(change))
    }

    /// Whether a broker with these features could serve the tiered topics. A cluster can change its
    /// bucket's URL only while all brokers are down.
    pub(super) fn admits_bucket<'a>(
        &self,
        id: BrokerId,
        features: impl Iterator<Item = &'a String>,
    ) -> bool {
        let bucket = bucket_of(features);
        let mut others =
            self.brokers().iter().filter(|(other, broker)| **other != id && !broker.is_fenced);
        self.tiered_topics().next().is_none()
            || (bucket.is_some()
                && others.all(|(_, broker)| bucket_of(broker.features.keys()) == bucket))
    }

    /// The origin of an existing topic that is tiered now.
    pub(super) fn altered_origin(&self) -> Origin {
        let feature = self.brokers().values().find_map(|broker| bucket_of(broker.features.keys()));
        Origin::Altered {
            bucket: feature
                .and_then(|name| u32::from_str_radix(&name[BUCKET_FEATURE.len()..], 16).ok())
                .unwrap_or_default(),
        }
    }

    fn check_buckets(&self) -> Result<(), String> {
        let buckets =
            || self.brokers().iter().map(|(id, broker)| (*id, bucket_of(broker.features.keys())));
        let Some((first, bucket)) = buckets().find(|(_, bucket)| bucket.is_some()) else {
            return Err(remote::DISABLED.to_owned());
        };
        if self.has_kafka_node() {
            return Err("A topic cannot be tiered while a node runs Apache Kafka.".to_owned());
        }
        // An older controller would drop a topic's folder on `AlterConfigs`, and the brokers would
        // then delete the objects.
        if let Some((id, _)) = self
            .controllers()
            .iter()
            .find(|(_, controller)| !controller.features.contains_key(TIERED_STORAGE.0))
        {
            return Err(format!(
                "A topic cannot be tiered: controller {id} runs a version of klamm without tiered \
                 storage."
            ));
        }
        match buckets().find(|(_, other)| *other != bucket) {
            Some((id, _)) => Err(format!(
                "A topic cannot be tiered: broker {id} does not have the same {} as broker \
                 {first}.",
                remote::URL
            )),
            None => Ok(()),
        }
    }
}

impl Planner<'_> {
    /// Checks the configs that a topic would have, without the hidden ones. `stored` are those that
    /// it has been tiered with.
    pub(super) fn check_tiering(
        &self,
        topic: &str,
        stored: Option<&Properties>,
        after: &Properties,
    ) -> Result<(), ApiError> {
        let layers = self.image.layers(self.config);
        let was_tiered = self.image.remote_id(topic).is_some();
        let enabling = match remote::is_enabled(after, layers) && !was_tiered {
            true if name::is_internal(topic) => {
                Err("An internal topic cannot be tiered.".to_owned())
            }
            true => self.image.check_buckets(),
            false => Ok(()),
        };
        enabling
            .and_then(|()| remote::validate(was_tiered, stored, after, layers))
            .map_err(|why| ApiError::new(ErrorCode::INVALID_CONFIG, why))
    }

    /// Checks that no tiered topic would inherit compaction from these defaults.
    pub(super) fn check_tiered_defaults(&self, after: Layers<'_>) -> Result<(), String> {
        let is_compacted = |name: &str, layers| {
            topic::has_policy("compact", self.image.properties(&Resource::topic(name)), layers)
        };
        let before = self.image.layers(self.config);
        match self
            .image
            .tiered_topics()
            .find(|(name, _)| is_compacted(name, after) && !is_compacted(name, before))
        {
            Some((name, _)) => Err(format!(
                "The tiered topic {name} cannot be compacted. Set its own cleanup.policy first."
            )),
            None => Ok(()),
        }
    }

    /// The records that give a topic its folder, or take it away. `earlier` are the request's
    /// records so far.
    pub(super) fn tiering_records(
        &mut self,
        topic: &str,
        after: &Properties,
        origin: Origin,
        earlier: &[Record],
    ) -> Vec<Record> {
        match (
            self.image.remote_id(topic).is_some(),
            remote::is_enabled(after, self.image.layers(self.config)),
        ) {
            (false, true) => {
                let id = self.next_remote_id(earlier);
                let first = (id.number == 1)
                    .then(|| generations_record(&Generations::first(self.new_token(), true)));
                // The counter comes last: a number that it has reached must never seem unused.
                let issued = [
                    record(Resource::topic(topic), ORIGIN, Some(origin.to_string())),
                    record(Resource::topic(topic), ID, Some(id.to_string())),
                    record(Resource::all_brokers(), ID, Some(id.to_string())),
                ];
                first.into_iter().chain(issued).collect()
            }
            (true, false) => {
                [ID, ORIGIN].map(|name| record(Resource::topic(topic), name, None)).into()
            }
            (false, false) | (true, true) => Vec::new(),
        }
    }

    /// Bumps the leader epochs of an existing topic that becomes tiered. A follower that had not
    /// read this metadata yet would mistake its leader's local start for the log start offset, and
    /// report the uploaded records to consumers as deleted.
    pub(super) fn fence_followers(&self, name: &str, after: &Properties) -> Vec<Record> {
        let is_enabled_now = self.image.remote_id(name).is_none()
            && remote::is_enabled(after, self.image.layers(self.config));
        if !is_enabled_now {
            return Vec::new();
        }
        let Some(topic) = self.image.topic(name) else {
            return Vec::new();
        };
        let leaders = topic
            .partitions
            .iter()
            .filter_map(|(index, partition)| Some((*index, partition.leader?)));
        let bump = |(partition_id, leader)| PartitionChangeRecord {
            partition_id,
            topic_id: topic.id,
            leader,
            ..Default::default()
        };
        leaders.map(bump).map(Record::PartitionChange).collect()
    }

    /// Announces the next generation if a heartbeat has the token of the current one, or if an
    /// earlier release has left none (docs/internals/adr/0033).
    pub fn advance_generation(&mut self, written_token: u64) -> Option<Record> {
        let current = self.image.last_remote_id().map(|_| self.image.generations())?;
        if current.next.number == 0 {
            return Some(generations_record(&Generations::first(self.new_token(), false)));
        }
        (written_token == current.next.token)
            .then(|| generations_record(&current.advanced(self.new_token())))
    }

    /// Lets the brokers claim the bucket that they reach, whatever it holds.
    pub(super) fn take_over_bucket(&mut self) -> Result<Vec<Record>, ApiError> {
        if self.image.last_remote_id().is_none() {
            return Err(ApiError::new(
                ErrorCode::INVALID_CONFIG,
                "No topic of this cluster has been tiered.".to_owned(),
            ));
        }
        Ok(vec![generations_record(&self.image.generations().taken_over(self.new_token()))])
    }

    /// A heartbeat without a token has 0.
    fn new_token(&mut self) -> u64 {
        self.rng.random::<u64>().max(1)
    }

    fn next_remote_id(&mut self, earlier: &[Record]) -> RemoteTopicId {
        let configs = earlier.iter().rev().filter_map(|record| {
            if let Record::Config(config) = record { Some(config) } else { None }
        });
        let issued = configs
            .filter(|config| config.name == ID)
            .find_map(|config| RemoteTopicId::parse(config.value.as_ref()?));
        let last = issued.or_else(|| self.image.last_remote_id());
        let mut id = last.unwrap_or_else(|| RemoteTopicId {
            owner: Owner(self.rng.random()),
            number: 0,
            series: self.rng.random(),
        });
        while self.image.closed_at(id).is_some() {
            id.series = self.rng.random();
        }
        RemoteTopicId { number: id.number + 1, ..id }
    }
}

/// Removes the origin from the configs of a new topic.
pub(super) fn take_origin(own: &mut Properties) -> Result<Origin, ApiError> {
    let Some(text) = own.remove(ORIGIN) else { return Ok(Origin::Created) };
    let is_tiered =
        own.get(remote::ENABLE).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    if !is_tiered && text == remote::RESTORED_UNTIERED {
        return Ok(Origin::Created);
    }
    let restored = Origin::parse(&text)
        .filter(|origin| is_tiered && matches!(origin, Origin::Restored { .. }));
    restored.ok_or_else(|| {
        ApiError::new(ErrorCode::INVALID_CONFIG, format!("{ORIGIN} is only for `klamm restore`."))
    })
}

/// Lets a restored partition begin as after an unclean election, so that its leader waits for the
/// bucket.
pub(super) fn prepare_for_restore(record: &mut Record, origin: Origin) {
    if let (Record::Partition(partition), Origin::Restored { partitions, leader_epoch, .. }) =
        (record, origin)
        && partition.partition_id.0 < partitions
    {
        partition.isr = vec![partition.leader];
        partition.leader_epoch = leader_epoch;
        partition.leader_recovery_state = 1;
    }
}
