//! The types that the broker's [inputs](super::Input) and [effects](super::Effect) are made of.

use klamm_protocol::wire::batch::{BadBatch, Batch};

pub use klamm_protocol::address::{Lane, Peer, Unreachable};

/// The batches of a `Fetch` response, per partition in response order. A corrupt batch fails only
/// its own partition.
pub type Fetched = Vec<Result<Vec<Batch>, BadBatch>>;

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// A normal state change.
    Info,
    /// A condition that may need attention.
    Warn,
    /// Data is lost, or a resource is offline.
    Error,
}

/// Why a broker stops itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Halt {
    /// A requested shutdown is complete and all data is on disk. The store may write the clean
    /// shutdown marker.
    Stopped,
    /// Registration timed out. All data is on disk, as with `Stopped`.
    Unregistered {
        /// The cause, and what the operator can do.
        why: String,
    },
    /// The node must not serve this cluster with its configuration. All data is on disk, as with
    /// `Stopped`.
    Misconfigured {
        /// The cause, and what the operator can do.
        why: String,
    },
    /// The directory of the metadata log, or the last log directory, is offline.
    DirsOffline {
        /// The cause.
        why: String,
    },
    /// The metadata log cannot be read.
    Metadata {
        /// The cause.
        why: String,
    },
    /// This node has committed metadata that the controller lacks. Its disk is not at fault.
    MetadataConflict {
        /// The cause, and what the operator can do.
        why: String,
    },
}
