//! A broker's static configuration: its id, advertised listeners, log directories and properties.
//!
//! The table of properties is in `keys.rs`.

use super::{
    BrokerKey, ConsumerGroups, Layers, Properties, TopicConfig, ValueType, keys, known, topic,
    topic_keys,
};
use klamm_protocol::id::{BrokerId, DirId, ListenerId, Uuid};
use std::collections::BTreeSet;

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
    /// Reads the value of `log.durability`.
    #[must_use]
    pub fn named(word: &str) -> Self {
        if word == "page-cache" { Self::PageCache } else { Self::Fsync }
    }
}

/// A broker's configuration at startup. Dynamic configs are in the controller's image, and override
/// it.
///
/// [`Self::get`] reads any key. A key has a field only if it needs a conversion, or if each fetch
/// reads it.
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
    /// `default.replication.factor`
    pub replication_factor: i16,
    /// `group.consumer.…`
    pub consumer_groups: ConsumerGroups,
    /// `fetch.max.bytes`
    pub fetch_max_bytes: i32,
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
        let layers = Layers::of_static(&fixed);
        let config = Self {
            id,
            cluster: cluster.to_owned(),
            rack: fixed.get(keys::BROKER_RACK.name).cloned(),
            unadvertised: BTreeSet::new(),
            controllers: Vec::new(),
            inter_broker: endpoints
                .first()
                .map_or_else(|| "PLAINTEXT".to_owned(), |endpoint| endpoint.name.clone()),
            endpoints,
            dirs,
            durability: Durability::named(&layers.get(keys::LOG_DURABILITY)),
            has_separate_metadata_dir: false,
            detected_memory: None,
            hidden: BTreeSet::new(),
            overrides: None,
            replication_factor: replication_factor(layers)?,
            consumer_groups: ConsumerGroups::new(&fixed)?,
            fetch_max_bytes: layers.get(keys::FETCH_MAX_BYTES),
            replica_lag_max_ms: layers.get(keys::REPLICA_LAG_TIME_MAX_MS),
            replica_fetch_max_bytes: layers.get(keys::REPLICA_FETCH_MAX_BYTES),
            replica_fetch_min_bytes: layers.get(keys::REPLICA_FETCH_MIN_BYTES),
            replica_fetch_response_max_bytes: layers.get(keys::REPLICA_FETCH_RESPONSE_MAX_BYTES),
            replica_fetch_wait_max_ms: layers.get(keys::REPLICA_FETCH_WAIT_MAX_MS),
            is_rack_aware: layers.get(keys::REPLICA_SELECTOR_CLASS).as_deref() == Some(RACK_AWARE),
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
        let retention = self.static_layers().of_topic(topic_keys::RETENTION_MS, &none);
        topic::validate_retention(Some(&retention.to_string()))
    }

    /// The value of a key in the static properties, or its default.
    #[must_use]
    pub fn get<T: ValueType>(&self, key: BrokerKey<T>) -> T {
        self.static_layers().get(key)
    }

    /// Whether the static properties set this key.
    #[must_use]
    pub fn is_set<T: ValueType>(&self, key: BrokerKey<T>) -> bool {
        self.fixed.contains_key(key.name)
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
            self.get(keys::LOG_JOURNAL_BYTES).unsigned_abs()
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
        if let Some(key) = known::key(name) {
            key.parse(text)?;
        }
    }
    Ok(())
}

/// `default.replication.factor` has 32 bits, but must fit 16.
fn replication_factor(layers: Layers<'_>) -> Result<i16, String> {
    let key = keys::DEFAULT_REPLICATION_FACTOR;
    let value = layers.get(key);
    i16::try_from(value).map_err(|_| {
        format!("Invalid value {value} for configuration {key}: Value must be no more than 32767")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(fixed: &[(&str, &str)]) -> Result<BrokerConfig, String> {
        let fixed =
            fixed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        BrokerConfig::new(BrokerId(1), "c", vec![], vec![], fixed)
    }

    #[test]
    fn properties_become_typed_values() {
        let config = config(&[
            ("num.partitions", "3"),
            ("offsets.retention.minutes", "2"),
            ("log.durability", "page-cache"),
        ])
        .expect("valid");
        assert_eq!(
            (
                config.get(keys::NUM_PARTITIONS),
                config.get(keys::OFFSETS_RETENTION_MINUTES),
                config.durability
            ),
            (3, 2, Durability::PageCache)
        );
        assert_eq!(config.get(keys::OFFSETS_TOPIC_NUM_PARTITIONS), 50);
        assert_eq!(config.topic_defaults().max_message_bytes, 1_048_588);
        assert_eq!(config.get(keys::BROKER_SESSION_TIMEOUT_MS), 9000);
        assert_eq!(config.get(keys::LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS), 300);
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
