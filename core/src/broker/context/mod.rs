//! What every component needs: configuration, time, randomness, the status of this process, and the
//! outbox.
//!
//! `Context` holds no partitions, no metadata and no component. Each component keeps its own
//! [`Timers`], [`Operations`], [`Calls`] and [`StateFile`]s.

mod alerts;
mod bucket;
mod calls;
mod cluster_time;
mod disks;
mod operations;
mod security;
mod state_file;
mod status;
mod timers;

pub use alerts::Alert;
pub(crate) use calls::{CONTROL_TIMEOUT, CallOutcome, Calls, LOCAL, broker_peer};
pub(crate) use cluster_time::{ClusterTime, Jump};
pub(crate) use disks::{Disks, Verdict, Write};
pub(crate) use operations::{Operations, StoreOutcome};
pub use security::SecurityCounts;
pub(crate) use state_file::{StateFile, Version};
pub(crate) use status::{Phase, Status};
pub(crate) use timers::{Deadline, TimerKind, Timers, earliest};

use super::config::Config;
use super::io::{Halt, Level};
use crate::broker::{Effect, SaslConfig};
use klamm_config::{BrokerConfig, BrokerKey, LogDir, Properties, QuorumConfig, ValueType};
use klamm_metadata::controller::{Image, Planner};
use klamm_metadata::security::Authorizer;
use klamm_protocol::Response;
use klamm_protocol::id::{BrokerId, ConnId, DirId, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now, Timestamp};
use rand::RngExt as _;
use std::collections::VecDeque;

/// The end of a request, on its way to the connection.
#[derive(Clone, Debug)]
pub(crate) enum Completion {
    Response(Token, Response),
    /// The request needs no response (acks=0).
    Silent(Token),
    Close(ConnId, &'static str),
}

#[derive(Clone, Debug)]
pub(crate) struct Context {
    config: Config,
    now: Now,
    cluster_time: ClusterTime,
    rng: Rng,
    status: Status,
    effects: VecDeque<Effect>,
    completions: VecDeque<Completion>,
    tickets: operations::Tickets,
    alerts: alerts::Alerts,
    bucket: bucket::Bucket,
    disks: Disks,
    network: calls::Network,
    authorizer: Authorizer,
    security: security::Counters,
}

impl Context {
    pub(crate) fn new(config: Config, seed: u64) -> Self {
        let mut rng = rng::stream(seed, "broker");
        Self {
            authorizer: Authorizer::new(&config.broker.fixed),
            security: security::Counters::default(),
            disks: Disks::new(config.broker.dirs.len()),
            config,
            now: Now::default(),
            cluster_time: ClusterTime::default(),
            status: Status::new(Uuid(rng.random())),
            rng,
            effects: VecDeque::new(),
            completions: VecDeque::new(),
            tickets: operations::Tickets::default(),
            alerts: alerts::Alerts::default(),
            bucket: bucket::Bucket::default(),
            network: calls::Network::default(),
        }
    }

    /// This node's id.
    pub(crate) fn me(&self) -> BrokerId {
        self.config.broker.id
    }

    pub(crate) fn config(&self) -> &BrokerConfig {
        &self.config.broker
    }

    /// Only the metadata component calls this, when the settings of the registered nodes change.
    pub(crate) fn apply_cluster_settings(
        &mut self,
        overrides: Option<Properties>,
        authorizer: Authorizer,
    ) {
        self.config.broker.overrides = overrides;
        self.authorizer = authorizer;
    }

    pub(crate) fn quorum_config(&self) -> &QuorumConfig {
        &self.config.quorum
    }

    /// See [`Config::reserve_bytes`].
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.config.reserve_bytes
    }

    pub(crate) fn sasl_config(&self) -> &SaslConfig {
        &self.config.sasl
    }

    /// See [`Config::has_dynamic_security`].
    pub(crate) fn has_dynamic_security(&self) -> bool {
        self.config.has_dynamic_security
    }

    /// The configured path and id of a log directory.
    pub(crate) fn dir(&self, dir: DirId) -> &LogDir {
        &self.config.broker.dirs[usize::from(dir.0)]
    }

    /// The name of the listener that controllers use.
    pub(crate) fn controller_listener(&self) -> &str {
        self.config.quorum.listeners.first().map_or("CONTROLLER", String::as_str)
    }

    /// The current value of a broker property: dynamic, static or default.
    pub(crate) fn property<T: ValueType>(&self, image: &Image, key: BrokerKey<T>) -> T {
        image.layers(self.config()).get(key)
    }

    pub(crate) fn set_clock(&mut self, now: Now) {
        self.now = now;
        self.cluster_time.advance(now);
    }

    /// Monotonic time, and [`Self::wall`].
    pub(crate) fn clock(&self) -> Now {
        Now { at: self.now.at, wall: self.wall() }
    }

    /// This node's own clocks. Its wall clock may be wrong by years, so nothing is stamped or
    /// expires by it.
    pub(crate) fn own_clock(&self) -> Now {
        self.now
    }

    /// Monotonic time.
    pub(crate) fn now(&self) -> Instant {
        self.now.at
    }

    /// The cluster's time, for timestamps. Expiry must use [`ClusterTime::earliest`].
    pub(crate) fn wall(&self) -> Timestamp {
        self.cluster_time.latest()
    }

    pub(crate) fn time(&self) -> &ClusterTime {
        &self.cluster_time
    }

    /// Only the metadata component changes the time.
    pub(crate) fn time_mut(&mut self) -> &mut ClusterTime {
        &mut self.cluster_time
    }

    pub(crate) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// A planner of metadata records on top of `image`.
    pub(crate) fn planner<'a>(&'a mut self, image: &'a Image) -> Planner<'a> {
        Planner { image, config: &self.config.broker, rng: &mut self.rng }
    }

    pub(crate) fn status(&self) -> &Status {
        &self.status
    }

    /// Only the lifecycle component changes the status.
    pub(crate) fn status_mut(&mut self) -> &mut Status {
        &mut self.status
    }

    pub(crate) fn disks(&self) -> &Disks {
        &self.disks
    }

    /// In another directory of a stalled disk, the metadata log begins to wait only with the
    /// records of the demotion. It gets no timeout of its own.
    pub(crate) fn is_metadata_stalled(&self) -> bool {
        let own = self.disks.verdict(self.config.quorum.dir);
        own.is_stalled || (own.is_waiting && self.disks.stalled_dir().is_some())
    }

    pub(crate) fn disks_mut(&mut self) -> &mut Disks {
        &mut self.disks
    }

    pub(crate) fn phase(&self) -> Phase {
        self.status.phase()
    }

    pub(crate) fn reply(&mut self, token: Token, body: impl Into<Response>) {
        self.completions.push_back(Completion::Response(token, body.into()));
    }

    /// Completes a request without a response.
    pub(crate) fn reply_silently(&mut self, token: Token) {
        self.completions.push_back(Completion::Silent(token));
    }

    pub(crate) fn close(&mut self, conn: ConnId, why: &'static str) {
        self.completions.push_back(Completion::Close(conn, why));
    }

    pub(crate) fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    pub(crate) fn log(&mut self, level: Level, text: impl Into<String>) {
        self.emit(Effect::Note { level, text: text.into() });
    }

    pub(crate) fn info(&mut self, text: impl Into<String>) {
        self.log(Level::Info, text);
    }

    pub(crate) fn warn(&mut self, text: impl Into<String>) {
        self.log(Level::Warn, text);
    }

    pub(crate) fn error(&mut self, text: impl Into<String>) {
        self.log(Level::Error, text);
    }

    pub(crate) fn halt(&mut self, why: Halt) {
        self.emit(Effect::Halt { why });
    }

    /// Halts because the metadata log cannot be used.
    pub(crate) fn halt_on_metadata(&mut self, why: impl Into<String>) {
        self.halt(Halt::Metadata { why: why.into() });
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        let rank = effect.rank();
        if self.effects.back().is_none_or(|last| last.rank() <= rank) {
            self.effects.push_back(effect);
        } else {
            let at = self.effects.partition_point(|queued| queued.rank() <= rank);
            self.effects.insert(at, effect);
        }
    }

    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }
}

#[cfg(test)]
mod tests;
