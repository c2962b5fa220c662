//! The group coordinator: groups and their offsets, rebuilt from the records of
//! `__consumer_offsets`, with one shard per partition.
//!
//! It runs on `crate::runtime`. A response about a group is held until the group's latest append is
//! committed. A classic heartbeat reports no new state, so it never waits.

mod admin;
mod capacity;
mod cleanup;
pub mod consumer;
mod consumers;
mod dump;
mod entry;
pub mod group;
mod held;
mod lifecycle;
mod members;
mod migration;
mod offset_requests;
pub mod offsets;
mod pending;
pub mod records;
mod shard;
mod share;
mod streams;
#[cfg(test)]
mod tests;
mod topic_index;
mod transactional;

pub use lifecycle::Rebuilt;
pub use share::ShareTask;

use crate::runtime::Runtime;
use consumer::Assignor;
use entry::{AnyGroup, GroupEntry};
use group::{Context, Outcome};
use klamm_config::Layers;
use klamm_config::Properties;
use klamm_config::consumer_groups::{Migration, Timeouts};
use klamm_config::limits::Limits;
use klamm_config::share::ShareConfig;
use klamm_config::streams::StreamsConfig;
use klamm_config::{BrokerConfig, keys};
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Now, Throttle};
use lifecycle::Timer;
use records::Event;
use shard::Shard;
use std::time::Duration;

/// The identity of a client, as admin tools display it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Client {
    /// Its `client.id`.
    pub id: String,
    /// Its address in Kafka's format: a slash followed by the address.
    pub host: String,
}

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Caller {
    /// Returned with the response, to route it.
    pub token: Token,
    /// The version of the request.
    pub version: i16,
    /// The sender's client id and host.
    pub client: Client,
}

/// The limits of groups and offsets, by Kafka's property names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// `offsets.topic.num.partitions`, or the actual partition count of `__consumer_offsets`.
    pub partitions: i32,
    /// `group.initial.rebalance.delay.ms`
    pub initial_delay: Duration,
    /// `group.max.size`
    pub max_size: usize,
    /// `group.min.session.timeout.ms`
    pub session_min_ms: i32,
    /// `group.max.session.timeout.ms`
    pub session_max_ms: i32,
    /// `group.consumer.session.timeout.ms`
    pub consumer_session: Duration,
    /// `group.consumer.heartbeat.interval.ms`
    pub consumer_heartbeat_ms: i32,
    /// `group.consumer.min.…`: lower bounds for a group's own session timeout and heartbeat
    /// interval.
    pub consumer_min: Timeouts,
    /// `group.consumer.max.…`: the corresponding upper bounds.
    pub consumer_max: Timeouts,
    /// `group.consumer.migration.policy`
    pub migration: Migration,
    /// `group.consumer.max.size`
    pub consumer_max_size: usize,
    /// `group.consumer.assignors`. The first is used if no member has a preference.
    pub assignors: Vec<Assignor>,
    /// `offset.metadata.max.bytes`, counted in UTF-16 code units as in Kafka.
    pub metadata_max: usize,
    /// `offsets.retention.minutes`
    pub retention: Duration,
    /// `offsets.retention.check.interval.ms`
    pub retention_check: Duration,
    /// `offsets.commit.timeout.ms`: how long a response waits for its records to be committed.
    pub commit_timeout: Duration,
}

impl GroupConfig {
    /// The group settings of a broker's configuration.
    #[must_use]
    pub fn of(config: &BrokerConfig) -> Self {
        let ms = |ms: i64| Duration::from_millis(ms.max(0).unsigned_abs());
        let size = |size: i32| usize::try_from(size).unwrap_or(0);
        Self {
            partitions: config.get(keys::OFFSETS_TOPIC_NUM_PARTITIONS),
            initial_delay: ms(config.get(keys::GROUP_INITIAL_REBALANCE_DELAY_MS).into()),
            max_size: size(config.get(keys::GROUP_MAX_SIZE)),
            consumer_session: ms(config.consumer_groups.timeouts.session_ms.into()),
            consumer_heartbeat_ms: config.consumer_groups.timeouts.heartbeat_ms,
            consumer_min: config.consumer_groups.min,
            consumer_max: config.consumer_groups.max,
            migration: config.consumer_groups.migration,
            consumer_max_size: size(config.consumer_groups.max_size),
            assignors: config
                .consumer_groups
                .assignors
                .iter()
                .filter_map(|name| Assignor::named(name))
                .collect(),
            session_min_ms: config.get(keys::GROUP_MIN_SESSION_TIMEOUT_MS),
            session_max_ms: config.get(keys::GROUP_MAX_SESSION_TIMEOUT_MS),
            metadata_max: size(config.get(keys::OFFSET_METADATA_MAX_BYTES)),
            retention: ms(i64::from(config.get(keys::OFFSETS_RETENTION_MINUTES)) * 60_000),
            retention_check: ms(config.get(keys::OFFSETS_RETENTION_CHECK_INTERVAL_MS)),
            ..Self::default()
        }
    }
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            partitions: 50,
            initial_delay: Duration::from_secs(3),
            max_size: usize::try_from(i32::MAX).expect("32 bits fit"),
            session_min_ms: 6_000,
            session_max_ms: 1_800_000,
            consumer_session: Duration::from_secs(45),
            consumer_heartbeat_ms: 5_000,
            consumer_min: Timeouts { session_ms: 45_000, heartbeat_ms: 5_000 },
            consumer_max: Timeouts { session_ms: 60_000, heartbeat_ms: 15_000 },
            migration: Migration::BOTH,
            consumer_max_size: usize::try_from(i32::MAX).expect("32 bits fit"),
            assignors: Assignor::ALL.to_vec(),
            metadata_max: 4096,
            retention: Duration::from_secs(7 * 24 * 3600),
            retention_check: Duration::from_secs(600),
            commit_timeout: Duration::from_secs(5),
        }
    }
}

/// The coordinator of all groups whose partitions this broker leads.
#[derive(Clone, Debug)]
pub struct Coordinator {
    config: GroupConfig,
    limits: Limits,
    share: ShareConfig,
    share_operations: share::Operations,
    streams: StreamsConfig,
    /// Throttles the warnings about limits.
    warnings: Throttle,
    rng: Rng,
    /// Incremented whenever topics change.
    topics_version: u64,
    runtime: Runtime<Self>,
}

impl Coordinator {
    /// Creates a coordinator without shards.
    #[must_use]
    pub fn new(config: GroupConfig, seed: u64) -> Self {
        Self {
            config,
            limits: Limits::new(Layers::of_static(&Properties::new())),
            share: ShareConfig::new(&Properties::new()),
            share_operations: share::Operations::default(),
            streams: StreamsConfig::new(&Properties::new()),
            warnings: Throttle::default(),
            rng: rng::stream(seed, "groups"),
            topics_version: 0,
            runtime: Runtime::default(),
        }
    }

    /// Replaces the default limits on groups, and the settings of share and streams groups, with
    /// those of a broker's properties.
    pub fn with_limits(self, layers: Layers<'_>) -> Self {
        Self {
            limits: Limits::new(layers),
            share: ShareConfig::new(layers.fixed),
            streams: StreamsConfig::new(layers.fixed),
            ..self
        }
    }

    /// Sets the partition count of `__consumer_offsets`. Ignored while this broker leads any of its
    /// partitions, because groups would map to different shards.
    pub fn set_partitions(&mut self, partitions: i32) {
        if self.runtime.partitions().next().is_none() {
            self.config.partitions = partitions;
        }
    }

    /// The partition of `__consumer_offsets` that stores the group: the absolute value of its Java
    /// hash code, modulo the partition count.
    #[must_use]
    pub fn partition_of(&self, group: &str) -> PartitionIndex {
        partition_for(group, self.config.partitions)
    }

    /// The group's partition, if its shard is loaded.
    fn active_partition(&self, group: &str) -> Result<PartitionIndex, ErrorCode> {
        let at = self.partition_of(group);
        let found = self.runtime.active(at).map(|_| at);
        if found == Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) {
            probe!("a group request arrived while its shard was loading");
        }
        found
    }

    fn shard(&self, at: PartitionIndex) -> &Shard {
        self.runtime.shard(at)
    }

    fn shard_mut(&mut self, at: PartitionIndex) -> &mut Shard {
        self.runtime.shard_mut(at)
    }

    fn group_entry(&self, at: PartitionIndex, group: &str) -> Option<&GroupEntry> {
        self.shard(at).groups.get(group)
    }

    /// Runs `call` on an existing classic group, writes the group's record if requested, and sends
    /// or holds the resulting responses.
    fn on_group<T>(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        call: impl FnOnce(&mut group::Group, &mut Context<'_>) -> T,
    ) -> T {
        let mut out = Outcome::default();
        let shard = self.runtime.shard_mut(at);
        let entry = shard.groups.get_mut(group).expect("the caller found it");
        let AnyGroup::Classic(called) = &mut entry.group else {
            unreachable!("the caller found a classic group")
        };
        let mut ctx = Context { now, config: &self.config, rng: &mut self.rng, out: &mut out };
        let before = called.bytes();
        let result = call(called, &mut ctx);
        called.check();
        let after = called.bytes();
        let value = out.store.then(|| called.snapshot());
        shard.resized(before, after);
        if value.is_some() {
            self.write(now, at, &[Event::Group { group: group.to_owned(), value }]);
        }
        self.schedule(at, group);
        let last_append = self.shard(at).last_append(group);
        for (token, response) in out.responses {
            self.respond_to_member(now, token, response, (at, last_append));
        }
        result
    }

    /// Replays planned events and queues their append.
    fn write(&mut self, now: Now, at: PartitionIndex, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        let mark = self.runtime.append(now, at, events.iter().map(records::encode));
        self.shard_mut(at).replay_planned(events, mark);
    }

    /// Updates the group's timer to its current deadline.
    fn schedule(&mut self, at: PartitionIndex, group: &str) {
        let Some(entry) = self.shard_mut(at).groups.get_mut(group) else { return };
        let due = entry.group.deadline();
        if due == entry.due {
            return;
        }
        let before = std::mem::replace(&mut entry.due, due);
        if let Some(before) = before {
            self.runtime.cancel_timer(before, at, Timer::Group(group.to_owned()));
        }
        if let Some(due) = due {
            self.runtime.set_timer(due, at, Timer::Group(group.to_owned()));
        }
    }

    fn reply(&mut self, token: Token, body: Response) {
        self.runtime.reply(token, body);
    }
}

/// The partition of an internal topic that holds a group or a transactional id.
pub fn partition_for(key: &str, partitions: i32) -> PartitionIndex {
    let hash = java_hash(key);
    // Kafka's `Utils.abs`: `i32::MIN`, which has no positive counterpart, maps to 0.
    let positive = if hash == i32::MIN { 0 } else { hash.abs() };
    PartitionIndex(positive % partitions.max(1))
}

/// Java's `String.hashCode`.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16()
        .fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}
