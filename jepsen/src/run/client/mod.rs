//! Who does what the workload says: klamm's own client, or librdkafka behind a program of its own.
//! Decides what an outcome means for a history, after Jepsen: a clear no is a failure, everything
//! else that is no yes is unknown.

mod foreign;
mod own;

use anyhow::Result;
use clap::ValueEnum;
use foreign::Foreign;
use klamm_checker::history::{Action, Completion, Key, Process};
use klamm_client::consumer::{Isolation, Protocol};
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use klamm_sys::clock::Clock;
use own::{Own, Share};
use std::path::PathBuf;

pub(super) use foreign::python;

/// How many partitions each topic has, so that clients have both: several in one topic, and several
/// topics.
pub(super) const PARTITIONS: u32 = 2;
/// The group of consumers that subscribe.
const GROUP: &str = "jepsen";

/// Whose client it is.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Make {
    /// klamm's own client
    Klamm,
    /// librdkafka, through confluent-kafka for Python
    Librdkafka,
}

/// What all clients of a run have in common.
pub(super) struct Clients {
    pub(super) bootstrap: Vec<Address>,
    pub(super) clock: Clock,
    pub(super) seed: u64,
    /// Whether a record counts as written when one node has it, which is the mistake that an unsafe
    /// run makes.
    pub(super) acks_of_one: bool,
    /// How members of a group come to terms, if consumers may become such.
    pub(super) group: Option<Protocol>,
    /// Whether consumers are members of a share group.
    pub(super) shares: bool,
    /// The Python that runs librdkafka; without it the clients are klamm's own.
    pub(super) python: Option<PathBuf>,
    /// Set if every send and poll runs in a transaction.
    pub(super) transactions: Option<Transactions>,
}

/// The settings of the transactional workload.
pub(super) struct Transactions {
    /// The number of workload threads. Each has one transactional id.
    pub(super) threads: u32,
    pub(super) isolation: Isolation,
    /// Whether producers use transaction version 2 (KIP-890).
    pub(super) allows_v2: bool,
}

/// One client: a producer and a consumer.
pub(super) enum Client {
    Own(Box<Own>),
    Share(Box<Share>),
    Foreign(Foreign),
}

impl Clients {
    /// A fresh client for this process.
    pub(super) fn client(&self, process: Process) -> Result<Client> {
        match &self.python {
            Some(python) => Foreign::start(python, self, process).map(Client::Foreign),
            None if self.shares => Ok(Client::Share(Box::new(Share::new(self, process)))),
            None => Ok(Client::Own(Box::new(Own::new(self, process)))),
        }
    }
}

impl Client {
    /// Does one thing, to its end.
    pub(super) async fn act(&mut self, action: &Action) -> Completion {
        match self {
            Self::Own(client) => client.act(action).await,
            Self::Share(client) => client.act(action).await,
            Self::Foreign(client) => client.act(action).await,
        }
    }

    /// Leaves its group, and ends.
    pub(super) async fn close(self) {
        match self {
            Self::Own(mut client) => client.close().await,
            Self::Share(mut client) => client.close().await,
            Self::Foreign(mut client) => client.close().await,
        }
    }

    /// Runs the client's background work between operations. Never ends; may be dropped at any
    /// time.
    pub(super) async fn idle(&mut self) {
        match self {
            Self::Own(client) => client.idle().await,
            Self::Share(client) => client.idle().await,
            // Its process goes on by itself.
            Self::Foreign(_) => std::future::pending().await,
        }
    }
}

/// The topic of a key.
pub(super) fn topic(key: Key) -> String {
    format!("t{}", key.topic_partition(PARTITIONS).0)
}

fn part(key: Key) -> TopicPartition {
    let partition =
        i32::try_from(key.topic_partition(PARTITIONS).1).expect("a partition's number is small");
    TopicPartition::new(topic(key), partition)
}

/// The key of a partition; `None` for a partition that the workload does not know.
fn key(part: &TopicPartition) -> Option<Key> {
    let topic: u32 = part.topic.strip_prefix('t')?.parse().ok()?;
    let partition =
        u32::try_from(part.partition.0).ok().filter(|partition| *partition < PARTITIONS)?;
    Some(Key(topic * PARTITIONS + partition))
}
