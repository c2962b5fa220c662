//! Plans UpdateFeatures (KIP-584), and the features of a new cluster.
//!
//! Source: Kafka's `FeatureControlManager` and `ActivationRecordsGenerator`.

use super::bootstrap::{METADATA_VERSION, METADATA_VERSION_MIN};
use super::image::{ELR_FEATURE, GROUP_FEATURE, Image, Resource, SHARE_FEATURE, STREAMS_FEATURE};
use super::plan::{ApiError, Plan, Planner, outcome};
use super::record::Record;
use super::releases::InitialLevels;
use klamm_config::keys;
use klamm_config::share::dead_letter_topic;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::api_versions::TRANSACTION_FEATURE;
use klamm_protocol::wire::api::update_features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use klamm_protocol::wire::records::metadata::{ClearElrRecord, ConfigRecord, FeatureLevelRecord};
use std::ops::RangeInclusive;

/// The feature that determines the format of the metadata records.
pub const METADATA_FEATURE: &str = "metadata.version";
/// At level 1, the voters of the metadata quorum can be changed (KIP-853). It is recorded in
/// control records, not in the image.
pub const KRAFT_FEATURE: &str = "kraft.version";
/// `eligible.leader.replicas.version` 1 needs 4.0-IV1. Earlier records have no ELR fields.
pub(super) const METADATA_VERSION_OF_ELR: i16 = 23;
/// The host of a new ACL may be an address range from 4.4-IV1 (KIP-1276).
pub(super) const METADATA_VERSION_OF_ACL_RANGES: i16 = 32;
/// A controller can be unregistered from 4.4-IV2 (KIP-1312).
pub(super) const METADATA_VERSION_OF_UNREGISTER_CONTROLLER: i16 = 33;
/// The number of in-sync replicas that an acknowledgement needs.
pub(super) const MIN_ISR: &str = keys::MIN_INSYNC_REPLICAS.name;

/// The features that this build supports, with their level ranges. Each node announces them when it
/// registers.
pub const SUPPORTED: &[(&str, i16, i16)] = &[
    (ELR_FEATURE, 0, 1),
    (GROUP_FEATURE, 0, 1),
    (METADATA_FEATURE, METADATA_VERSION_MIN, METADATA_VERSION),
    (SHARE_FEATURE, 0, 2),
    (STREAMS_FEATURE, 0, 1),
    (TRANSACTION_FEATURE, 0, 2),
];

/// The features that brokers and controllers announce when they register.
pub fn announced() -> impl Iterator<Item = &'static (&'static str, i16, i16)> {
    SUPPORTED.iter().chain(&[
        (KRAFT_FEATURE, 0, 1),
        SECURITY_RECORDS,
        SECURITY_CONFIGS,
        TIERED_STORAGE,
        LOG_CONFLICTS,
        TIERED_START,
        OWN_APIS,
    ])
}

/// Announced in a broker's registration, and never finalized: as leader, the broker commits nothing
/// while the ELR is not empty, and confirms the ISR with AlterPartition (docs/internals/adr/0008).
pub const ISR_CONFIRMATION: (&str, i16, i16) = ("klamm.isr.confirmation", 0, 1);

/// Announced in a broker's registration, and never finalized: the broker reports the log ends of
/// partitions without a leader (docs/internals/adr/0019).
pub const LOG_END_REPORTS: (&str, i16, i16) = ("klamm.log.end.reports", 0, 1);

/// Announced in the registrations of brokers and controllers, and never finalized: the node can
/// read the records of ACLs, SCRAM credentials and quotas.
pub(crate) const SECURITY_RECORDS: (&str, i16, i16) = ("klamm.security.records", 0, 1);

/// Announced like `SECURITY_RECORDS`: the node validates and applies dynamic TLS configs.
pub(crate) const SECURITY_CONFIGS: (&str, i16, i16) = ("klamm.security.configs", 0, 1);

/// Announced like `SECURITY_RECORDS`: as the active controller, the node keeps the hidden configs
/// of tiered topics.
pub(crate) const TIERED_STORAGE: (&str, i16, i16) = ("klamm.tiered.storage", 0, 1);

/// Announced like `SECURITY_RECORDS`: the node records or follows the log start offsets of tiered
/// partitions in the metadata (docs/internals/adr/0035).
pub(crate) const TIERED_START: (&str, i16, i16) = ("klamm.tiered.start", 0, 1);

/// Announced like `SECURITY_RECORDS`: the node takes part in resolving conflicts between the logs
/// of replicas (docs/internals/adr/0027).
pub const LOG_CONFLICTS: (&str, i16, i16) = ("klamm.conflicts", 0, 1);

/// Announced like `SECURITY_RECORDS`: the node serves klamm's own APIs (docs/internals/adr/0038).
/// Level 2 adds `ResumeDeadLetters`.
pub const OWN_APIS: (&str, i16, i16) = ("klamm.apis", 0, 2);

/// Announced in a broker's registration, and never finalized: as leader, the broker sends a
/// partition's producer state to a follower that asks for it.
pub const PRODUCER_SNAPSHOTS: (&str, i16, i16) = ("klamm.producer.snapshots", 0, 1);

/// Announced in a broker's registration, and never finalized: as leader, the broker confirms the
/// handovers that the controller requests (docs/internals/adr/0031).
pub const HANDOVER: (&str, i16, i16) = ("klamm.handover", 0, 1);

/// Announced in a broker's registration, and never finalized. Earlier releases announce
/// `share.version` without serving share groups.
pub const SHARE_GROUPS: (&str, i16, i16) = ("klamm.share.groups", 0, 1);

/// Like `SHARE_GROUPS`, for `streams.version`.
pub const STREAMS_GROUPS: (&str, i16, i16) = ("klamm.streams.groups", 0, 1);

/// The kind of a feature update (Kafka's `FeatureUpdate.UpgradeType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Upgrade,
    SafeDowngrade,
    UnsafeDowngrade,
}

impl Direction {
    fn of(version: i16, update: &FeatureUpdateKey) -> Option<Self> {
        match update.upgrade_type {
            _ if version == 0 => {
                Some(if update.allow_downgrade { Self::SafeDowngrade } else { Self::Upgrade })
            }
            1 => Some(Self::Upgrade),
            2 => Some(Self::SafeDowngrade),
            3 => Some(Self::UnsafeDowngrade),
            _ => None,
        }
    }
}

impl Image {
    /// The finalized `metadata.version`, or 0 before the cluster has one.
    pub fn metadata_version(&self) -> i16 {
        self.features().get(METADATA_FEATURE).copied().unwrap_or(0)
    }

    /// Whether share groups may have dead-letter topics (KIP-1191).
    pub fn has_dead_letters(&self) -> bool {
        self.features().get(SHARE_FEATURE).is_some_and(|level| *level >= 2)
    }
}

impl Planner<'_> {
    /// The first records of a new cluster: its feature levels.
    pub fn activate(&mut self, levels: &InitialLevels) -> Vec<Record> {
        let enabled = levels.iter().filter(|(_, feature_level)| *feature_level > 0);
        let mut records: Vec<Record> = enabled.map(|(name, it)| level(name, it)).collect();
        if levels.get(ELR_FEATURE) > 0 {
            records.extend(self.unify_min_isr());
        }
        records
    }

    /// With ELR, every broker must use the same `min.insync.replicas`. A leader with a lower value
    /// than the controller's would acknowledge records that an ELR member lacks. So this makes the
    /// controller's value the cluster default, and removes the per-broker values.
    fn unify_min_isr(&self) -> Vec<Record> {
        let record = |resource: Resource, value: Option<String>| {
            let resource_type = resource.kind.wire();
            let resource_name = resource.name;
            Record::Config(ConfigRecord {
                resource_type,
                resource_name,
                name: MIN_ISR.to_owned(),
                value,
            })
        };
        let own = self.image.brokers().keys().map(|id| Resource::broker(*id));
        let mut records: Vec<Record> = own
            .filter(|r| self.image.properties(r).contains_key(MIN_ISR))
            .map(|r| record(r, None))
            .collect();
        if !self.image.properties(&Resource::all_brokers()).contains_key(MIN_ISR) {
            let value = self.image.layers(self.config).get(keys::MIN_INSYNC_REPLICAS);
            records.push(record(Resource::all_brokers(), Some(value.to_string())));
        }
        records
    }

    /// Plans the feature updates atomically.
    pub fn update_features(
        &mut self,
        version: i16,
        request: &UpdateFeaturesRequest,
    ) -> Plan<UpdateFeaturesResponse> {
        let mut records = Vec::new();
        for update in &request.feature_updates {
            match self.update_feature(version, update, &request.feature_updates) {
                Ok(more) => records.extend(more),
                Err(error) => return Plan { records: Vec::new(), response: error_response(error) },
            }
        }
        if request.validate_only {
            records.clear();
        }
        Plan { records, response: success_response(version, request) }
    }

    fn update_feature(
        &self,
        version: i16,
        update: &FeatureUpdateKey,
        all: &[FeatureUpdateKey],
    ) -> Result<Vec<Record>, ApiError> {
        let name = update.feature.as_str();
        let wanted = update.max_version_level;
        let reject = |why: String| {
            Err(ApiError::new(
                ErrorCode::INVALID_UPDATE_VERSION,
                format!("Invalid update version {wanted} for feature {name}. {why}"),
            ))
        };
        let Some(direction) = Direction::of(version, update) else {
            return reject("The controller does not support the given upgrade type.".to_owned());
        };
        if wanted < 0 {
            return reject("A feature version cannot be less than 0.".to_owned());
        }
        if name == KRAFT_FEATURE {
            return reject("It can only be upgraded to 1.".to_owned());
        }
        if let Some(why) = self.reason_not_supported(name, wanted) {
            return reject(why);
        }
        let current = self.image.features().get(name).copied().unwrap_or(0);
        if wanted < current && direction == Direction::Upgrade {
            let why = "Can't downgrade the version of this feature without setting the upgrade \
                       type to either safe or unsafe downgrade.";
            return reject(why.to_owned());
        }
        if wanted > current && direction != Direction::Upgrade {
            return reject("Can't downgrade to a newer version.".to_owned());
        }
        if name == METADATA_FEATURE {
            return self
                .check_metadata_version(current, wanted, direction)
                .map(|()| vec![level(name, wanted)]);
        }
        let metadata =
            all.iter().find(|u| u.feature == METADATA_FEATURE).map(|u| u.max_version_level);
        let metadata = metadata.unwrap_or(self.image.metadata_version());
        if name == ELR_FEATURE && wanted > 0 && metadata < METADATA_VERSION_OF_ELR {
            return reject(format!(
                "{name} could not be set to {wanted} because it depends on {METADATA_FEATURE} \
                 level {METADATA_VERSION_OF_ELR}"
            ));
        }
        if name == ELR_FEATURE
            && wanted == 0
            && let Some(partition) = self.partition_awaiting_elr()
        {
            return reject(format!(
                "{partition} has no leader, and this change would discard its eligible leader \
                 replicas. Start its brokers first."
            ));
        }
        if name == SHARE_FEATURE
            && wanted < current
            && self.image.has_dead_letters()
            && let Some(group) = self.group_with_dead_letters()
        {
            return reject(format!(
                "The group {group:?} would archive records without dead letters. Remove its \
                 errors.deadletterqueue.topic.name first."
            ));
        }
        Ok(self.level_change_records(name, current, wanted))
    }

    fn group_with_dead_letters(&self) -> Option<&str> {
        let has_topic = |it: &&Resource| dead_letter_topic(self.image.properties(it)).is_some();
        Some(&self.image.configured().find(has_topic)?.name)
    }

    /// A partition whose leader can only be elected from its ELR or last known ELR.
    fn partition_awaiting_elr(&self) -> Option<String> {
        self.image.topics().find_map(|topic| {
            let (index, _) = topic.partitions.iter().find(|(_, p)| {
                p.isr.is_empty() && !(p.elr.is_empty() && p.last_known_elr.is_empty())
            })?;
            Some(format!("{}-{index}", topic.name))
        })
    }

    /// The reason why some node does not support the level, if any.
    fn reason_not_supported(&self, name: &str, level: i16) -> Option<String> {
        let ours = SUPPORTED
            .iter()
            .find(|(feature, _, _)| *feature == name)
            .map(|(_, min, max)| *min..=*max);
        let of = |features: &std::collections::BTreeMap<String, (i16, i16)>| {
            features.get(name).map(|(min, max)| *min..=*max)
        };
        let local = (format!("Local controller {}", self.config.id), ours);
        let brokers =
            self.image.brokers().iter().map(|(id, b)| (format!("Broker {id}"), of(&b.features)));
        let others = self.image.controllers().iter().filter(|(id, _)| **id != self.config.id);
        let controllers = others.map(|(id, c)| (format!("Controller {id}"), of(&c.features)));
        std::iter::once(local)
            .chain(brokers)
            .chain(controllers)
            .find_map(|(node, range)| unsupported_reason(&node, range, level))
    }

    /// A downgrade is safe only between versions with the same record formats. klamm writes only
    /// one version, so it rejects all downgrades.
    fn check_metadata_version(
        &self,
        current: i16,
        wanted: i16,
        direction: Direction,
    ) -> Result<(), ApiError> {
        if wanted >= current {
            return Ok(());
        }
        let why = match direction {
            Direction::UnsafeDowngrade => {
                "Unsafe metadata downgrade is not supported in this version."
            }
            Direction::Upgrade | Direction::SafeDowngrade => {
                "Refusing to perform the requested downgrade because it might delete metadata \
                 information."
            }
        };
        Err(ApiError::new(
            ErrorCode::INVALID_UPDATE_VERSION,
            format!("Invalid metadata.version {wanted}. {why}"),
        ))
    }

    fn level_change_records(&self, name: &str, current: i16, wanted: i16) -> Vec<Record> {
        let mut records = vec![level(name, wanted)];
        match (name == ELR_FEATURE, current, wanted) {
            (true, 0, 1..) => records.extend(self.unify_min_isr()),
            // The ELR is no longer maintained, and a stale one would be trusted if the feature is
            // enabled again.
            (true, 1.., 0) => records.push(Record::ClearElr(ClearElrRecord::default())),
            _ => {}
        }
        records
    }
}

fn unsupported_reason(
    node: &str,
    range: Option<RangeInclusive<i16>>,
    level: i16,
) -> Option<String> {
    match range {
        None if level == 0 => None,
        None => Some(format!("{node} does not support this feature.")),
        Some(range) if range.contains(&level) => None,
        Some(range) => {
            Some(format!("{node} only supports versions {}-{}", range.start(), range.end()))
        }
    }
}

pub(super) fn level(name: &str, feature_level: i16) -> Record {
    Record::FeatureLevel(FeatureLevelRecord { name: name.to_owned(), feature_level })
}

/// Plans a request that may also upgrade `kraft.version` to 1. The quorum does that itself, so this
/// returns whether it must.
pub fn plan_with_kraft_upgrade(
    planner: &mut Planner<'_>,
    version: i16,
    request: &UpdateFeaturesRequest,
) -> (Plan<UpdateFeaturesResponse>, bool) {
    let mut others = request.clone();
    others.feature_updates.retain(|update| {
        !(update.feature == KRAFT_FEATURE
            && update.max_version_level == 1
            && Direction::of(version, update) == Some(Direction::Upgrade))
    });
    let plan = planner.update_features(version, &others);
    if others.feature_updates.len() == request.feature_updates.len()
        || !plan.response.error_code.is_none()
    {
        return (plan, false);
    }
    (Plan { response: success_response(version, request), ..plan }, true)
}

/// The plan for when the quorum cannot upgrade `kraft.version`: no feature changes.
pub fn kraft_upgrade_error(why: String) -> Plan<UpdateFeaturesResponse> {
    Plan {
        records: Vec::new(),
        response: error_response(ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, why)),
    }
}

fn success_response(version: i16, request: &UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
        feature: update.feature.clone(),
        error_code: ErrorCode::NONE,
        error_message: Some(ErrorCode::NONE.name().to_owned()),
    };
    let results = if version <= 1 {
        request.feature_updates.iter().map(result).collect()
    } else {
        Vec::new()
    };
    UpdateFeaturesResponse { error_message: None, results, ..Default::default() }
}

fn error_response(error: ApiError) -> UpdateFeaturesResponse {
    let (error_code, message) = outcome(Err(error));
    let why = message.unwrap_or_default();
    let error_message = Some(format!(
        "The update failed for all features since the following feature had an error: {why}"
    ));
    UpdateFeaturesResponse { error_code, error_message, ..Default::default() }
}
