//! A scenario: a user's cluster, clients and incident (docs/testing/scenarios.md). A seed decides
//! everything that the file leaves open.

mod config;
pub(crate) mod convert;
mod parse;
mod words;

use crate::plan::{Plan, TopicKnobs};
use klamm_client::consumer::Protocol;
use klamm_client::producer::Acks;
use klamm_config::{Durability, keys};
use std::collections::BTreeMap;
use std::time::Duration;

/// Values by the names of known keys.
type Configs = BTreeMap<&'static str, String>;

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) nodes: u32,
    /// The first nodes are dedicated controllers. If 0, every node has both roles.
    pub(crate) controllers: u32,
    properties: Configs,
    /// What the config files set that has no effect here.
    pub(crate) warnings: Vec<String>,
    /// The longest usual delay of a message.
    latency: Duration,
    /// How long the producers send.
    pub(crate) lasts: Duration,
    pub(crate) topics: Vec<Topic>,
    pub(crate) producers: Vec<Producer>,
    pub(crate) groups: Vec<Group>,
    /// Sorted by time.
    pub(crate) events: Vec<Event>,
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) partitions: u32,
    /// `None` is the cluster's default.
    pub(crate) replicas: Option<i16>,
    pub(crate) configs: Configs,
}

#[derive(Clone, Debug)]
pub(crate) struct Producer {
    /// Its position in `Scenario::topics`.
    pub(crate) topic: usize,
    /// Records per second.
    pub(crate) rate: u32,
    pub(crate) bytes: usize,
    pub(crate) acks: Acks,
    pub(crate) is_idempotent: bool,
    pub(crate) linger: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) delivery_timeout: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) name: String,
    /// Their positions in `Scenario::topics`.
    pub(crate) topics: Vec<usize>,
    pub(crate) members: u32,
    pub(crate) protocol: Protocol,
    pub(crate) session_timeout: Duration,
}

/// A fault, at a time after the producers have started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    /// Its line in the file.
    pub(crate) line: usize,
    pub(crate) at: Duration,
    pub(crate) action: Action,
    pub(crate) target: Target,
    pub(crate) lasts: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Kill,
    PowerOff,
    Restart,
    Wipe,
    Pause,
    Isolate,
    /// From these, in both directions.
    Cut(Target),
    /// Traffic to these.
    Block(Target),
    SlowNetwork,
    SlowDisk,
    StallDisk,
    FillDisk,
    /// By this many ms.
    ShiftClock(i64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Node(u32),
    /// Of this partition of the topic with this name.
    Leader(String, u32),
    Controller,
    AnyNode,
    AllNodes,
    /// Only for `Cut` and `Block`.
    Clients,
}

impl Scenario {
    /// The plan of its cluster, which has no clients and no faults.
    pub(crate) fn plan(&self, seed: u64) -> Plan {
        let latency = self.latency.as_nanos() as u64;
        let durability = self.properties.get(keys::LOG_DURABILITY.name);
        let is_cached = durability.is_some_and(|value| value == "page-cache");
        Plan {
            nodes: self.nodes,
            controllers: self.controllers,
            replication: 1,
            keys: 1,
            topics: vec![TopicKnobs::default()],
            durability: if is_cached { Durability::PageCache } else { Durability::Fsync },
            delay: (latency / 10, latency),
            properties: Some(self.properties.clone().into_iter().collect()),
            ..Plan::plain(seed, 1)
        }
    }
}
