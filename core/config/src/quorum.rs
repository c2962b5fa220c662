//! The static configuration of the metadata quorum: roles, initial voters, bootstrap servers and
//! timeouts.
//!
//! The voter set in the metadata log takes precedence. Source: Kafka's `QuorumConfig` and
//! `KRaftConfigs`.

use super::{Endpoint, Layers, Properties, keys};
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, DirId, Uuid};
use klamm_protocol::wire::records::control::QuorumOf;
use klamm_protocol::wire::records::raft::{self, KRaftVersionFeature, VotersRecordVoter};
use std::time::Duration;

/// The folder of the metadata log.
pub const METADATA_FOLDER: &str = "__cluster_metadata-0";
/// A hidden cluster default: the offsets of the metadata log that repairs have skipped.
pub const SKIPPED_OFFSETS: &str = "klamm.metadata.skipped.offsets";
/// The `kraft.version` levels that klamm supports: static voters, and dynamic voters (KIP-853).
pub const KRAFT_VERSIONS: KRaftVersionFeature =
    KRaftVersionFeature { min_supported_version: 0, max_supported_version: 1 };

/// `process.roles`
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Roles {
    /// Holds topics and serves clients.
    pub broker: bool,
    /// May vote in the metadata quorum, and lead it.
    pub controller: bool,
}

impl Roles {
    /// Parses the property. If it is not set, the node has both roles.
    #[must_use]
    pub fn of(fixed: &Properties) -> Self {
        let Some(roles) =
            fixed.get(keys::PROCESS_ROLES.name).filter(|roles| !roles.trim().is_empty())
        else {
            return Self { broker: true, controller: true };
        };
        let has = |role| roles.split(',').any(|part| part.trim() == role);
        Self { broker: has("broker"), controller: has("controller") }
    }
}

/// A node's configuration of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct QuorumConfig {
    /// `process.roles`
    pub roles: Roles,
    /// The log directory that has, or gets, the metadata log.
    pub dir: DirId,
    /// Its `directory.id`, which identifies a voter together with the node id.
    pub directory: Uuid,
    /// The voters as of the newest snapshot, or the initial voters. If there are none, this node
    /// does not know them and asks `bootstrap`.
    pub initial: QuorumOf,
    /// The nodes to ask for the leader: `controller.quorum.bootstrap.servers`, or the addresses in
    /// `controller.quorum.voters`.
    pub bootstrap: Vec<Address>,
    /// `controller.listener.names`. Connections to a voter use its endpoint with the first of these
    /// names.
    pub listeners: Vec<String>,
    /// `controller.quorum.election.timeout.ms`
    pub election_timeout: Duration,
    /// `controller.quorum.election.backoff.max.ms`
    pub election_backoff_max: Duration,
    /// `controller.quorum.fetch.timeout.ms`
    pub fetch_timeout: Duration,
    /// `controller.quorum.request.timeout.ms`
    pub request_timeout: Duration,
    /// `controller.quorum.fetch.max.bytes`
    pub fetch_max_bytes: i32,
    /// `controller.quorum.fetch.snapshot.max.bytes`
    pub fetch_snapshot_max_bytes: i32,
    /// The settings of the metadata log.
    pub log: MetadataLog,
}

/// The snapshot and retention settings of the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MetadataLog {
    /// `metadata.log.max.record.bytes.between.snapshots`
    pub snapshot_bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`; `None` is never.
    pub snapshot_interval: Option<Duration>,
    /// `metadata.max.retention.bytes`; `None` is unlimited.
    pub retention_bytes: Option<u64>,
    /// `metadata.max.retention.ms`; `None` is unlimited.
    pub retention_ms: Option<i64>,
    /// `metadata.log.segment.bytes`; Kafka's `internal.metadata.log.segment.bytes`, for tests,
    /// takes its place and may be smaller.
    pub segment_bytes: u32,
    /// `metadata.log.segment.ms`
    pub segment_ms: i64,
}

impl MetadataLog {
    /// Reads the settings from the static properties.
    pub fn new(fixed: &Properties) -> Self {
        let for_tests = fixed
            .get(keys::INTERNAL_METADATA_LOG_SEGMENT_BYTES.name)
            .and_then(|text| text.trim().parse().ok());
        let layers = Layers::of_static(fixed);
        let usual = layers.get(keys::METADATA_LOG_SEGMENT_BYTES).unsigned_abs();
        let interval = layers.get(keys::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS).unsigned_abs();
        Self {
            snapshot_bytes: layers
                .get(keys::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS)
                .unsigned_abs(),
            snapshot_interval: (interval > 0).then(|| Duration::from_millis(interval)),
            retention_bytes: u64::try_from(layers.get(keys::METADATA_MAX_RETENTION_BYTES)).ok(),
            retention_ms: Some(layers.get(keys::METADATA_MAX_RETENTION_MS)).filter(|ms| *ms >= 0),
            segment_bytes: for_tests.unwrap_or(usual),
            segment_ms: layers.get(keys::METADATA_LOG_SEGMENT_MS),
        }
    }
}

/// A voter as a `VotersRecord` names it.
#[must_use]
pub fn voter(id: BrokerId, directory: Uuid, endpoints: &[Endpoint]) -> VotersRecordVoter {
    let endpoint =
        |e: &Endpoint| raft::Endpoint { name: e.name.clone(), host: e.host.clone(), port: e.port };
    VotersRecordVoter {
        voter_id: id,
        voter_directory_id: directory,
        endpoints: endpoints.iter().map(endpoint).collect(),
        k_raft_version_feature: KRAFT_VERSIONS,
    }
}

/// `controller.listener.names`, in upper case like all listener names. Defaults to `CONTROLLER`.
#[must_use]
pub fn listener_names(fixed: &Properties) -> Vec<String> {
    let names =
        fixed.get(keys::CONTROLLER_LISTENER_NAMES.name).map_or("CONTROLLER", String::as_str);
    names
        .split(',')
        .map(|name| name.trim().to_ascii_uppercase())
        .filter(|name| !name.is_empty())
        .collect()
}

/// Reads `controller.quorum.voters`: `id@host:port,...`
///
/// # Errors
/// One line, which names the part that is wrong.
pub fn voters(list: &str) -> Result<Vec<(BrokerId, Address)>, String> {
    let mut voters = Vec::<(BrokerId, Address)>::new();
    for part in parts(list) {
        let read = || {
            let (id, rest) = part.split_once('@')?;
            Some((BrokerId(id.parse().ok().filter(|id| *id >= 0)?), address(rest)?))
        };
        let (id, address) = read()
            .ok_or_else(|| format!("`{part}` is not ID@HOST:PORT, such as `1@localhost:9093`"))?;
        if voters.iter().any(|(other, _)| *other == id) {
            return Err(format!("`{part}`: node {id} is listed twice"));
        }
        voters.push((id, address));
    }
    Ok(voters)
}

/// Reads `controller.quorum.bootstrap.servers`: `host:port,...`
///
/// # Errors
/// One line, which names the part that is wrong.
pub fn addresses(list: &str) -> Result<Vec<Address>, String> {
    parts(list)
        .map(|part| {
            address(part)
                .ok_or_else(|| format!("`{part}` is not HOST:PORT, such as `localhost:9093`"))
        })
        .collect()
}

fn parts(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// Reads `host:port`, with an IPv6 address in brackets.
#[must_use]
pub fn address(text: &str) -> Option<Address> {
    let Address { host, port } = text.parse().ok()?;
    if port == 0 || host.is_empty() || host.contains(['/', ' ', '[', ']', '@']) {
        return None;
    }
    Some(Address { host, port })
}
