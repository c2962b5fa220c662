//! A node of the metadata quorum: the production `Quorum`, driven as a broker drives it
//! (`core/src/broker/metadata`), with a minimal log, disk and fetch protocol.
//!
//! A [`Node`] has no network and does not advance its clock. Its caller delivers its [`Output`]s,
//! completes its disk operations, and passes its [`Fact`]s to the cluster's [`History`]. The random
//! tests do so by chance, and the exhaustive model in every order.

mod disk;
mod fetch;
mod history;
mod node;

pub use disk::{Disk, Entry, Value, format_log, offset, position};
pub use fetch::{Fetch, Fetched, Outcome};
pub use history::{Fact, History};
pub use node::{Node, Output};

use klamm_metadata::quorum::io::Action;
use klamm_metadata::quorum::{Config, Quorum, Replica, Voter, Voters};
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::time::Instant;
use std::collections::VecDeque;
use std::hash::Hash;
use std::ops::Deref;
use std::time::Duration;

/// Holds a `Quorum` and takes its steps. The exhaustive model looks up those that it has taken
/// before.
pub trait Process: Deref<Target = Quorum> {
    /// Holds a new quorum.
    fn new(quorum: Quorum, now: Instant) -> Self;

    /// Replaces the quorum.
    fn restart(&mut self, quorum: Quorum, now: Instant);

    /// Calls `function`, which depends only on its arguments, and queues the quorum's actions.
    fn step<A: Hash, T: Copy + 'static>(
        &mut self,
        now: Instant,
        input: &A,
        function: fn(&mut Quorum, Instant, &A) -> T,
        actions: &mut VecDeque<Action>,
    ) -> T;
}

impl Process for Box<Quorum> {
    fn new(quorum: Quorum, _: Instant) -> Self {
        Box::new(quorum)
    }

    fn restart(&mut self, quorum: Quorum, _: Instant) {
        **self = quorum;
    }

    fn step<A: Hash, T: Copy + 'static>(
        &mut self,
        now: Instant,
        input: &A,
        function: fn(&mut Quorum, Instant, &A) -> T,
        actions: &mut VecDeque<Action>,
    ) -> T {
        let result = function(self, now, input);
        actions.extend(std::iter::from_fn(|| self.poll_action()));
        result
    }
}

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Those of its quorum.
    pub config: Config,
    /// The voters that it was formatted with.
    pub voters: Voters,
    /// Whether it fetches from other nodes to find a leader. Otherwise it waits for the leader's
    /// announcement, which only voters get.
    pub discovers_leader: bool,
    /// The most records in one of its fetch responses.
    pub fetch_records_max: usize,
}

impl Setup {
    /// The settings of `replica` in a cluster whose first `voters` nodes vote.
    #[must_use]
    pub fn new((me, directory): Replica, voters: usize) -> Self {
        let config = Config {
            me,
            directory,
            cluster: "cluster".into(),
            address: address(me),
            listener: "CONTROLLER".into(),
            may_vote: true,
            bootstrap: Vec::new(),
            election_timeout: Duration::from_millis(100),
            fetch_timeout: Duration::from_millis(200),
            request_timeout: Duration::from_millis(200),
            backoff_max: Duration::from_millis(100),
        };
        let voter = |(id, directory)| Voter { id, directory, address: address(id) };
        let voters = (0..voters).map(replica).map(voter).collect();
        Self { config, voters, discovers_leader: true, fetch_records_max: usize::MAX }
    }
}

/// The id and first directory of the node with this index.
#[must_use]
pub fn replica(index: usize) -> Replica {
    let id = u8::try_from(index + 1).expect("the cluster is small");
    (BrokerId(i32::from(id)), Uuid([id; 16]))
}

/// The index of the node with this id.
#[must_use]
pub fn index(id: BrokerId) -> usize {
    usize::try_from(id.0 - 1).expect("ids count from 1")
}

/// The address of a node. Its port is its id.
#[must_use]
pub fn address(id: BrokerId) -> Address {
    Address { host: "node".into(), port: u16::try_from(id.0).expect("the cluster is small") }
}
