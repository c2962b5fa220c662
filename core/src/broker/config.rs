//! What a broker is started with: its configuration, and what the store recovered from disk.

use bytes::Bytes;
use klamm_config::{BrokerConfig, QuorumConfig};
use klamm_log::log::FoundDir;
use klamm_metadata::quorum::startup;
use klamm_metadata::security::sasl;
use klamm_protocol::id::ListenerId;
use klamm_protocol::id::{DirId, LogId, Offset};
use klamm_protocol::time::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// Default for [`Config::tail_bytes_max`].
pub const TAIL_BYTES_DEFAULT: u64 = 16 << 20;
/// Default for [`Config::reserve_bytes`].
pub const RESERVE_BYTES_DEFAULT: u64 = 64 << 20;

/// The static configuration of a broker.
#[derive(Clone, Debug)]
pub struct Config {
    /// Kafka's properties, and the node's identity.
    pub broker: BrokerConfig,
    /// The node's part in the metadata quorum.
    pub quorum: QuorumConfig,
    /// Bytes of recent batches cached in memory, for all logs together.
    pub tail_bytes_max: u64,
    /// A log directory with fewer free bytes rejects produce requests.
    pub reserve_bytes: u64,
    /// The SASL settings. By default, a SASL listener accepts nobody.
    pub sasl: SaslConfig,
    /// Whether the driver performs [`Effect::Remote`](super::Effect::Remote) on the bucket that
    /// `remote.log.storage.url` names. If not, the cluster can have no tiered topics.
    pub has_bucket: bool,
    /// Whether the driver validates and applies this node's dynamic TLS configs. If not, requests
    /// to change them are refused.
    pub has_dynamic_security: bool,
}

impl Config {
    /// Builds the configuration from the properties and the recovered directories. A new metadata
    /// log is created in `dir`.
    ///
    /// # Errors
    /// A quorum property is invalid, or the newest metadata snapshot is corrupt.
    pub fn of(broker: BrokerConfig, dir: DirId, found: &[FoundDir]) -> Result<Self, String> {
        let quorum = startup::configure(&broker, dir, found)?;
        Ok(Self { quorum, ..Self::new(broker) })
    }

    /// Builds the configuration of a node whose directories are empty.
    ///
    /// # Panics
    /// If a quorum property is invalid.
    #[must_use]
    pub fn new(broker: BrokerConfig) -> Self {
        Self {
            quorum: startup::configure(&broker, DirId(0), &[])
                .expect("the quorum properties were validated"),
            broker,
            tail_bytes_max: TAIL_BYTES_DEFAULT,
            reserve_bytes: RESERVE_BYTES_DEFAULT,
            sasl: SaslConfig::default(),
            has_bucket: false,
            has_dynamic_security: false,
        }
    }
}

/// What the store recovered at startup.
#[derive(Clone, Debug, Default)]
pub struct RecoveredNode {
    /// The log directories that were opened.
    pub dirs: Vec<FoundDir>,
    /// The directories that could not be opened, with the reason. The directory of the metadata log
    /// is never among them.
    pub offline: Vec<(DirId, String)>,
    /// The modification times of the segments, by log and base offset. A segment without one is
    /// retained as if it had been written at the first retention check.
    pub write_times: Vec<(LogId, Offset, Timestamp)>,
}

/// The small files of the metadata log's directory, by name.
pub(crate) type SmallFiles = BTreeMap<String, Bytes>;

/// Converts a property in milliseconds. Negative values become zero.
pub(crate) fn ms(ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}

/// Converts the interval of a periodic task. It is at least 1 ms, because a timer that is reset to
/// the current instant would fire forever.
pub(crate) fn period(every: i64) -> Duration {
    ms(every.max(1))
}

/// The SASL settings of a node. `Debug` hides their secrets.
#[derive(Clone, Debug)]
pub struct SaslConfig {
    pub(super) listeners: BTreeMap<ListenerId, sasl::Listener>,
    pub(super) failure_delay: Duration,
    pub(super) random: fn(&mut [u8]),
    pub(super) node_users: Vec<String>,
}

impl SaslConfig {
    /// `failure_delay` is `connection.failed.authentication.delay.ms`. `random` fills nonces: in
    /// production it must ask the operating system.
    #[must_use]
    pub fn new(
        listeners: BTreeMap<ListenerId, sasl::Listener>,
        failure_delay: Duration,
        random: fn(&mut [u8]),
    ) -> Self {
        Self { listeners, failure_delay, random, node_users: Vec::new() }
    }

    /// Names the SCRAM users that this node logs in with at other nodes.
    #[must_use]
    pub fn with_node_users(self, node_users: Vec<String>) -> Self {
        Self { node_users, ..self }
    }
}

/// Without mechanisms, a SASL listener accepts nobody.
impl Default for SaslConfig {
    fn default() -> Self {
        Self::new(BTreeMap::new(), Duration::ZERO, |_| {
            unreachable!("no exchange starts without a mechanism")
        })
    }
}
