//! The types of a history: what clients invoked and observed, in the form of Jepsen's kafka
//! workload. `rules` validates a history, `record` builds one during a test, and `json` and
//! `crate::edn` convert it to and from text.

mod acknowledgement;
mod json;
mod record;
mod rules;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use acknowledgement::{Acknowledged, Disposition};
pub use json::{JsonLines, Malformed, write_json_line};
pub use record::{Completion, Recorder};
pub use rules::Broken;
use rules::Rules;

/// A partition under test, numbered by the test. See [`Key::topic_partition`].
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Key(pub u32);

/// What a record holds: a number never sent twice to one key.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Value(pub i64);

/// A record's offset in its partition, from 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Offset(pub i64);

/// One logical, single-threaded client, or the nemesis. A client process that got an unknown
/// outcome is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Process {
    /// A client process by its number.
    Client(u32),
    /// The fault injector. The checks ignore its operations.
    Nemesis,
}

/// The invocation or outcome of an operation: Jepsen's `:type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// It was invoked.
    Invoke,
    /// It certainly took effect. A send is `Ok` only where the system promised to keep the record,
    /// so an acks=0 or acks=1 send whose loss would be no fault ends as `Info`.
    Ok,
    /// It certainly had no effect.
    Fail,
    /// Its outcome is unknown, and it may still take effect.
    Info,
}

/// One record as a poll delivered it: a pair of offset and value. A foreign history may lack the
/// offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "(Option<Offset>, Value)", into = "(Option<Offset>, Value)")]
pub struct Record {
    /// Its offset, if known.
    pub offset: Option<Offset>,
    /// Its value.
    pub value: Value,
}

/// What a poll delivered, per key in the order of delivery.
pub type Polled = BTreeMap<Key, Vec<Record>>;

/// One step inside a send, poll or transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mop {
    /// Appends `value` to `key`.
    Send {
        /// The partition.
        key: Key,
        /// The record's offset, if the response had one.
        offset: Option<Offset>,
        /// The record.
        value: Value,
    },
    /// One call of the consumer's poll. `None` where nothing is known of its outcome, as in every
    /// invocation.
    Poll(Option<Polled>),
}

/// The kind of an operation that consists of micro-operations: Jepsen's `:f`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Micro {
    /// Only sends.
    Send,
    /// Only polls.
    Poll,
    /// A mix of both, or whatever ran in a transaction.
    Txn,
}

/// The request of an operation, and in its completion the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sends and polls, several of them only in a transaction.
    Micro {
        /// Its kind.
        f: Micro,
        /// Its steps in order.
        mops: Vec<Mop>,
    },
    /// The consumer manually assigns exactly these keys.
    Assign {
        /// The partitions.
        keys: Vec<Key>,
        /// Whether it then goes to the log start of each of them.
        seek_to_beginning: bool,
    },
    /// The consumer joins a group for the topics of these keys.
    Subscribe {
        /// The partitions whose topics it subscribes to.
        keys: Vec<Key>,
    },
    /// The client is torn down; always ends as `Info`.
    Crash,
    /// A request for the state of these partitions, for debugging.
    DebugTopicPartitions {
        /// The partitions.
        keys: Vec<Key>,
    },
    /// Any other operation, such as a fault or an operation of another tool, kept as text.
    Other {
        /// Its name.
        f: String,
        /// Its value as text.
        value: String,
    },
}

/// One entry of a history: an operation begins or ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// Its index in the history, from 0.
    pub index: u64,
    /// Nanoseconds since the test began.
    pub time: u64,
    /// The process that ran it.
    pub process: Process,
    /// Whether it is the invocation, or else the outcome.
    pub stage: Stage,
    /// The request or its result.
    pub action: Action,
    /// Why it failed or has an unknown outcome.
    pub error: Option<String>,
    /// The keys of each assignment change during a poll or transaction.
    pub rebalances: Vec<Vec<Key>>,
    /// Extension: the high watermarks from responses of the latest leader. Only reads of these keys
    /// must be fresh.
    pub ends: BTreeMap<Key, Offset>,
    /// Extension: a group member's assignment, after each change of it or of the generation during
    /// this operation.
    pub holds: Vec<Holding>,
    /// Extension: the offset commits that were acknowledged to a member since its last poll. A
    /// member commits only what it has polled, and all subscribed clients of such a history form
    /// one group. A transaction lists its offsets even if its outcome is unknown.
    pub commits: BTreeMap<Key, Offset>,
}

/// What one member of a consumer group holds in one generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The group's id.
    pub group: String,
    /// The instance id of a static member, which outlives its processes, or else the member id.
    pub member: String,
    /// The generation, or member epoch.
    pub generation: i32,
    /// All its partitions.
    pub keys: Vec<Key>,
}

/// A list of operations that violates none of the rules in [`Broken`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    ops: Vec<Op>,
}

impl History {
    /// Takes a list of operations in file order.
    ///
    /// # Errors
    /// The first rule that is violated.
    pub fn new(ops: Vec<Op>) -> Result<Self, Broken> {
        let mut rules = Rules::default();
        for op in &ops {
            rules.admit(op)?;
        }
        Ok(Self { ops })
    }

    /// The operations in index order.
    #[must_use]
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }
}

impl Key {
    /// The topic number and the partition this key stands for, when each topic has `partitions` of
    /// them.
    #[must_use]
    pub fn topic_partition(self, partitions: u32) -> (u32, u32) {
        (self.0 / partitions, self.0 % partitions)
    }
}

/// Whether the checker ignores the contents of an operation, so that a reader must accept any value
/// in it.
pub(crate) fn is_ignored(process: Process, f: &str) -> bool {
    process == Process::Nemesis || !matches!(f, "send" | "poll" | "txn" | "assign" | "subscribe")
}

impl Action {
    /// An ignored operation whose value, given as text, does not have the shape that our own
    /// histories give it.
    pub(crate) fn ignored(f: String, value: String) -> Self {
        match f.as_str() {
            "debug-topic-partitions" => Self::DebugTopicPartitions { keys: Vec::new() },
            "crash" => Self::Crash,
            _ => Self::Other { f, value },
        }
    }

    /// A single send.
    #[must_use]
    pub fn send(key: Key, value: Value) -> Self {
        Self::Micro { f: Micro::Send, mops: vec![Mop::Send { key, offset: None, value }] }
    }

    /// A single send with the offset from its response.
    #[must_use]
    pub fn sent(key: Key, offset: Offset, value: Value) -> Self {
        Self::Micro { f: Micro::Send, mops: vec![Mop::Send { key, offset: Some(offset), value }] }
    }

    /// A single poll.
    #[must_use]
    pub fn poll() -> Self {
        Self::Micro { f: Micro::Poll, mops: vec![Mop::Poll(None)] }
    }

    /// A single poll with its result. Keys without records are omitted, as by a real consumer.
    #[must_use]
    pub fn polled(mut seen: Polled) -> Self {
        seen.retain(|_, records| !records.is_empty());
        Self::Micro { f: Micro::Poll, mops: vec![Mop::Poll(Some(seen))] }
    }

    /// Several steps, as a send, a poll or a transaction according to their kinds.
    #[must_use]
    pub fn micro(mops: Vec<Mop>) -> Self {
        let sends = mops.iter().filter(|mop| matches!(mop, Mop::Send { .. })).count();
        let f = if sends == mops.len() {
            Micro::Send
        } else if sends == 0 {
            Micro::Poll
        } else {
            Micro::Txn
        };
        Self::Micro { f, mops }
    }

    /// Jepsen's `:f`.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Micro { f: Micro::Send, .. } => "send",
            Self::Micro { f: Micro::Poll, .. } => "poll",
            Self::Micro { f: Micro::Txn, .. } => "txn",
            Self::Assign { .. } => "assign",
            Self::Subscribe { .. } => "subscribe",
            Self::Crash => "crash",
            Self::DebugTopicPartitions { .. } => "debug-topic-partitions",
            Self::Other { f, .. } => f,
        }
    }

    /// Its sends and polls; empty for every other action.
    #[must_use]
    pub fn mops(&self) -> &[Mop] {
        match self {
            Self::Micro { mops, .. } => mops,
            Self::Assign { .. }
            | Self::Subscribe { .. }
            | Self::Crash
            | Self::DebugTopicPartitions { .. }
            | Self::Other { .. } => &[],
        }
    }
}

impl Op {
    /// The keys for which the assignment changed while this ran.
    pub fn rebalanced(&self) -> impl Iterator<Item = Key> + '_ {
        self.rebalances.iter().flatten().copied()
    }
}

impl Record {
    /// A record of known offset.
    #[must_use]
    pub fn at(offset: Offset, value: Value) -> Self {
        Self { offset: Some(offset), value }
    }
}

impl Stage {
    /// Its name in Jepsen.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Invoke => "invoke",
            Self::Ok => "ok",
            Self::Fail => "fail",
            Self::Info => "info",
        }
    }
}

impl From<(Option<Offset>, Value)> for Record {
    fn from((offset, value): (Option<Offset>, Value)) -> Self {
        Self { offset, value }
    }
}

impl From<Record> for (Option<Offset>, Value) {
    fn from(record: Record) -> Self {
        (record.offset, record.value)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(number) => write!(f, "process {number}"),
            Self::Nemesis => write!(f, "the nemesis"),
        }
    }
}
