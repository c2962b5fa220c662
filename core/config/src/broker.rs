//! A broker's static configuration: its id, advertised listeners, log directories and properties.
//!
//! The table of properties is in `broker_keys.rs`.

use super::{ConsumerGroups, Layers, Properties, TopicConfig, topic};
use klamm_protocol::id::{BrokerId, DirId, ListenerId, Uuid};
use std::collections::BTreeSet;

pub use super::broker_keys::{key, keys, number, text};
pub use super::endpoint::Endpoint;

/// The selector that sends clients to replicas in their rack (KIP-392).
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// One of the folders of `log.dirs`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogDir {
    /// The path as configured.
    pub path: String,
    /// The directory id in its `meta.properties`.
    pub id: Uuid,
}

/// What an acknowledgement guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// On the disk of every in-sync replica.
    #[default]
    Fsync,
    /// In the page cache of every in-sync replica.
    PageCache,
}

impl Durability {
    fn of(fixed: &Properties) -> Self {
        if text(fixed, "log.durability") == "page-cache" { Self::PageCache } else { Self::Fsync }
    }
}

/// A broker's configuration at startup. Dynamic configs are in the controller's image, and override
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BrokerConfig {
    /// `node.id`
    pub id: BrokerId,
    /// The cluster id that its directories were formatted with.
    pub cluster: String,
    /// `broker.rack`
    pub rack: Option<String>,
    /// The listeners for clients and brokers, indexed by `ListenerId`. Empty if the node is not a
    /// broker.
    pub endpoints: Vec<Endpoint>,
    /// The names in `endpoints` that `advertised.listeners` omits.
    pub unadvertised: BTreeSet<String>,
    /// The listeners for the metadata quorum. Their `ListenerId`s follow those of `endpoints`.
    /// Empty if the node is not a controller, or is the only one.
    pub controllers: Vec<Endpoint>,
    /// The listener that brokers use among themselves, by its name in `endpoints`
    /// (`inter.broker.listener.name`).
    pub inter_broker: String,
    /// Indexed by `DirId`.
    pub dirs: Vec<LogDir>,
    /// Whether the last of `dirs` holds only the metadata log.
    pub has_separate_metadata_dir: bool,
    /// `log.durability`
    pub durability: Durability,
    /// The properties that were set in the file, on the command line or in the environment, with
    /// Kafka's names; defaults are not in it.
    pub fixed: Properties,
    /// The bytes of memory available to the process, if the node could detect them.
    pub detected_memory: Option<u64>,
    /// The names in `fixed` whose values DescribeConfigs must hide.
    pub hidden: BTreeSet<String>,
    /// While other nodes have more protective settings: this node's dynamic configs, with those
    /// settings on top.
    pub overrides: Option<Properties>,
    /// `num.partitions`
    pub num_partitions: i32,
    /// `default.replication.factor`
    pub replication_factor: i16,
    /// `auto.create.topics.enable`
    pub auto_create_topics: bool,
    /// `log.retention.check.interval.ms`
    pub retention_check_ms: i64,
    /// `offsets.topic.num.partitions`
    pub offsets_partitions: i32,
    /// `offsets.topic.replication.factor`
    pub offsets_replication_factor: i16,
    /// `offsets.topic.segment.bytes`
    pub offsets_segment_bytes: i32,
    /// `offsets.retention.minutes`, in ms
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`
    pub offsets_retention_check_ms: i64,
    /// `offset.metadata.max.bytes`
    pub offset_metadata_max_bytes: i32,
    /// `group.min.session.timeout.ms`
    pub group_min_session_ms: i32,
    /// `group.max.session.timeout.ms`
    pub group_max_session_ms: i32,
    /// `group.max.size`
    pub group_max_size: i32,
    /// `group.initial.rebalance.delay.ms`
    pub group_initial_rebalance_delay_ms: i32,
    /// `group.consumer.…`
    pub consumer_groups: ConsumerGroups,
    /// `fetch.max.bytes`
    pub fetch_max_bytes: i32,
    /// `max.incremental.fetch.session.cache.slots`
    pub fetch_sessions_max: i32,
    /// `max.request.partition.size.limit`
    pub describe_partitions_max: i32,
    /// `auto.leader.rebalance.enable`
    pub auto_leader_rebalance: bool,
    /// `broker.heartbeat.interval.ms`
    pub heartbeat_interval_ms: i32,
    /// `broker.session.timeout.ms`
    pub session_timeout_ms: i32,
    /// `controlled.shutdown.enable`
    pub controlled_shutdown: bool,
    /// `initial.broker.registration.timeout.ms`
    pub registration_timeout_ms: i32,
    /// `leader.imbalance.check.interval.seconds`, in ms
    pub leader_imbalance_check_ms: i64,
    /// `unclean.leader.election.interval.ms`
    pub unclean_election_interval_ms: i64,
    /// `replica.lag.time.max.ms`
    pub replica_lag_max_ms: i64,
    /// `replica.fetch.max.bytes`
    pub replica_fetch_max_bytes: i32,
    /// `replica.fetch.min.bytes`
    pub replica_fetch_min_bytes: i32,
    /// `replica.fetch.response.max.bytes`
    pub replica_fetch_response_max_bytes: i32,
    /// `replica.fetch.wait.max.ms`
    pub replica_fetch_wait_max_ms: i32,
    /// Whether `replica.selector.class` sends clients to replicas in their rack.
    pub is_rack_aware: bool,
    /// `log.scrub.max.bytes.per.second`
    pub scrub_bytes_per_second: i64,
    /// `replica.high.watermark.checkpoint.interval.ms`
    pub high_watermark_checkpoint_ms: i64,
}

impl BrokerConfig {
    /// The configuration of broker `id` in `cluster`, with the static properties `fixed`.
    ///
    /// # Errors
    /// A property is invalid. The message is Kafka's, and names the key and the value.
    pub fn new(
        id: BrokerId,
        cluster: &str,
        endpoints: Vec<Endpoint>,
        dirs: Vec<LogDir>,
        fixed: Properties,
    ) -> Result<Self, String> {
        validate_values(&fixed)?;
        let long = |name: &str| number(&fixed, name);
        let int = |name: &str| i32::try_from(long(name)).expect("the table makes it an INT");
        let short = |name: &str| short_number(&fixed, name);
        let config = Self {
            id,
            cluster: cluster.to_owned(),
            rack: fixed.get("broker.rack").cloned(),
            unadvertised: BTreeSet::new(),
            controllers: Vec::new(),
            inter_broker: endpoints
                .first()
                .map_or_else(|| "PLAINTEXT".to_owned(), |endpoint| endpoint.name.clone()),
            endpoints,
            dirs,
            durability: Durability::of(&fixed),
            has_separate_metadata_dir: false,
            detected_memory: None,
            hidden: BTreeSet::new(),
            overrides: None,
            num_partitions: int("num.partitions"),
            replication_factor: short("default.replication.factor")?,
            auto_create_topics: text(&fixed, "auto.create.topics.enable") == "true",
            retention_check_ms: long("log.retention.check.interval.ms"),
            offsets_partitions: int("offsets.topic.num.partitions"),
            offsets_replication_factor: short("offsets.topic.replication.factor")?,
            offsets_segment_bytes: int("offsets.topic.segment.bytes"),
            offsets_retention_ms: long("offsets.retention.minutes") * 60_000,
            offsets_retention_check_ms: long("offsets.retention.check.interval.ms"),
            offset_metadata_max_bytes: int("offset.metadata.max.bytes"),
            group_min_session_ms: int("group.min.session.timeout.ms"),
            group_max_session_ms: int("group.max.session.timeout.ms"),
            group_max_size: int("group.max.size"),
            group_initial_rebalance_delay_ms: int("group.initial.rebalance.delay.ms"),
            consumer_groups: ConsumerGroups::new(&fixed)?,
            fetch_max_bytes: int("fetch.max.bytes"),
            fetch_sessions_max: int("max.incremental.fetch.session.cache.slots"),
            describe_partitions_max: int("max.request.partition.size.limit"),
            auto_leader_rebalance: text(&fixed, "auto.leader.rebalance.enable") == "true",
            heartbeat_interval_ms: int("broker.heartbeat.interval.ms"),
            session_timeout_ms: int("broker.session.timeout.ms"),
            controlled_shutdown: text(&fixed, "controlled.shutdown.enable") == "true",
            registration_timeout_ms: int("initial.broker.registration.timeout.ms"),
            leader_imbalance_check_ms: long("leader.imbalance.check.interval.seconds")
                .saturating_mul(1000),
            unclean_election_interval_ms: long("unclean.leader.election.interval.ms"),
            replica_lag_max_ms: long("replica.lag.time.max.ms"),
            replica_fetch_max_bytes: int("replica.fetch.max.bytes"),
            replica_fetch_min_bytes: int("replica.fetch.min.bytes"),
            replica_fetch_response_max_bytes: int("replica.fetch.response.max.bytes"),
            replica_fetch_wait_max_ms: int("replica.fetch.wait.max.ms"),
            is_rack_aware: fixed
                .get("replica.selector.class")
                .is_some_and(|class| class.trim() == RACK_AWARE),
            scrub_bytes_per_second: long("log.scrub.max.bytes.per.second"),
            high_watermark_checkpoint_ms: long("replica.high.watermark.checkpoint.interval.ms"),
            fixed,
        };
        config.validate()?;
        Ok(config)
    }

    /// Checks the rules that involve several properties.
    fn validate(&self) -> Result<(), String> {
        if i64::from(self.replica_fetch_wait_max_ms) > self.replica_lag_max_ms {
            let message = "replica.fetch.wait.max.ms should always be <= replica.lag.time.max.ms \
                           to prevent frequent changes in ISR";
            return Err(message.to_owned());
        }
        let none = Properties::new();
        topic::validate(&none, self.static_layers())?;
        let key = topic::key("retention.ms").expect("the key is in the table");
        let (retention, _) = key.effective(&none, self.static_layers());
        topic::validate_retention(retention.map(|ms| ms.to_string()).as_deref())
    }

    /// The name of a listener. It is empty for a controller listener that `controllers` leaves out.
    pub fn listener_name(&self, listener: ListenerId) -> &str {
        self.endpoints
            .iter()
            .chain(&self.controllers)
            .nth(usize::from(listener.0))
            .map_or("", |endpoint| &endpoint.name)
    }

    /// `log.journal.bytes`, or 0 if partitions are not synced.
    #[must_use]
    pub fn journal_bytes(&self) -> u64 {
        if self.durability == Durability::Fsync {
            u64::try_from(number(&self.fixed, "log.journal.bytes")).unwrap_or(0)
        } else {
            0
        }
    }

    /// The endpoint that is advertised to the clients of `listener`.
    #[must_use]
    pub fn endpoint(&self, listener: ListenerId) -> &Endpoint {
        let mut all = self.endpoints.iter().chain(&self.controllers);
        all.nth(usize::from(listener.0)).expect("the listener is configured")
    }

    /// The endpoints that are advertised to clients and brokers.
    pub fn advertised(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|endpoint| !self.unadvertised.contains(&endpoint.name))
    }

    /// Whether `listener` serves the metadata quorum rather than clients.
    #[must_use]
    pub fn is_controller(&self, listener: ListenerId) -> bool {
        usize::from(listener.0) >= self.endpoints.len()
    }

    /// The log directories and their numbers.
    pub fn dirs(&self) -> impl Iterator<Item = (DirId, &LogDir)> {
        self.dirs
            .iter()
            .enumerate()
            .map(|(at, dir)| (DirId(u16::try_from(at).expect("fewer than 2^16 folders")), dir))
    }

    /// The directories that hold partitions: all but a `metadata.log.dir` that is not one of
    /// `log.dirs`, which comes last.
    pub fn data_dirs(&self) -> impl Iterator<Item = (DirId, &LogDir)> {
        self.dirs().take(self.dirs.len().saturating_sub(self.has_separate_metadata_dir.into()))
    }

    /// The layers that apply before any dynamic config is known.
    pub fn static_layers(&self) -> Layers<'_> {
        Layers { detected_memory: self.detected_memory, ..Layers::of_static(&self.fixed) }
    }

    /// The config of a topic without overrides, before any dynamic change.
    #[must_use]
    pub fn topic_defaults(&self) -> TopicConfig {
        TopicConfig::new(&Properties::new(), self.static_layers())
    }
}

/// Validates each known property on its own.
fn validate_values(fixed: &Properties) -> Result<(), String> {
    for (name, text) in fixed {
        if let Some(key) = key(name) {
            key.parse(text)?;
        }
    }
    Ok(())
}

/// The value of a property that must fit 16 bits.
fn short_number(fixed: &Properties, name: &str) -> Result<i16, String> {
    let value = number(fixed, name);
    i16::try_from(value).map_err(|_| {
        format!("Invalid value {value} for configuration {name}: Value must be no more than 32767")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker_keys::KEYS;
    use crate::known::{Class, class};

    fn config(fixed: &[(&str, &str)]) -> Result<BrokerConfig, String> {
        let fixed =
            fixed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        BrokerConfig::new(BrokerId(1), "c", vec![], vec![], fixed)
    }

    #[test]
    fn the_table_is_in_order_valid_and_known() {
        assert!(KEYS.is_sorted_by(|a, b| a.name < b.name));
        for key in KEYS {
            assert_eq!(class(key.name), Some(Class::Used), "{}", key.name);
            if let Some(default) = key.default {
                assert!(key.parse(default).is_ok(), "{}", key.name);
            }
        }
    }

    #[test]
    fn properties_become_fields() {
        let config = config(&[
            ("num.partitions", "3"),
            ("offsets.retention.minutes", "2"),
            ("log.durability", "page-cache"),
        ])
        .expect("valid");
        assert_eq!(
            (config.num_partitions, config.offsets_retention_ms, config.durability),
            (3, 120_000, Durability::PageCache)
        );
        assert_eq!(config.offsets_partitions, 50);
        assert_eq!(config.topic_defaults().max_message_bytes, 1_048_588);
        assert_eq!((config.session_timeout_ms, config.leader_imbalance_check_ms), (9000, 300_000));
    }

    #[test]
    fn the_listeners_of_the_quorum_follow_those_of_clients() {
        let endpoint = |name: &str| Endpoint {
            name: name.to_owned(),
            host: "h".to_owned(),
            port: 1,
            security: 0,
        };
        let config = BrokerConfig {
            endpoints: vec![endpoint("A"), endpoint("B")],
            controllers: vec![endpoint("C")],
            ..config(&[]).expect("valid")
        };
        let told = [0, 1, 2]
            .map(ListenerId)
            .map(|id| (config.endpoint(id).name.as_str(), config.is_controller(id)));
        assert_eq!(told, [("A", false), ("B", false), ("C", true)]);
    }

    #[test]
    fn a_bad_property_is_named() {
        assert_eq!(
            config(&[("num.partitions", "0")]).expect_err("too few"),
            "Invalid value 0 for configuration num.partitions: Value must be at least 1"
        );
        assert_eq!(
            config(&[("log.durability", "maybe")]).expect_err("no such word"),
            "Invalid value maybe for configuration log.durability: String must be one of: fsync, \
             page-cache"
        );
        let lagging =
            config(&[("replica.lag.time.max.ms", "400")]).expect_err("a fetch waits for longer");
        assert!(lagging.starts_with("replica.fetch.wait.max.ms should always be <="), "{lagging}");
        assert!(
            config(&[
                ("log.cleaner.min.compaction.lag.ms", "9"),
                ("log.cleaner.max.compaction.lag.ms", "5")
            ])
            .is_err()
        );
    }
}
