//! What canaries report about their operations, for the `progress` check.

use super::Locked;
use klamm_protocol::collections::SortedMap;

/// What an operation needs besides the leaders of its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Leader,
    /// Enough replicas to commit.
    Replication,
    /// That, and connections between the leaders.
    Coordination,
    Controller,
}

/// One operation, with all its attempts. Times are in ns.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) needs: Needs,
    pub(crate) partitions: Vec<(&'static str, i32)>,
    /// How many requests one attempt takes.
    pub(crate) requests: u32,
    pub(crate) started: u64,
    /// Why the first attempt failed.
    pub(crate) failure: Option<String>,
    /// When it succeeded, and which node served it.
    pub(crate) finished: Option<(u64, u32)>,
}

/// By the canary's name, the operations that the check has not finished with. Only the last one can
/// be in progress.
pub(crate) type Operations = Locked<SortedMap<&'static str, Vec<Operation>>>;
