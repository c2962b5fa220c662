//! The decisions of a restore: which cluster and topics it takes, what it creates, and in what the
//! result differs from the source. The driver reads the bucket and the cluster, and carries the
//! plan out.

mod plan;
mod source;
mod topic;
mod verified;

pub use plan::{Plan, Positions};
pub use source::{check_source, choose_source};
pub use topic::{Existing, Target, Topic};
pub use verified::{Inspections, Verified, describe_loss};

use klamm_config::Properties;
use klamm_config::remote::Owner;
use klamm_protocol::time::Timestamp;
use std::time::Duration;

/// Writes a time for the operator. The core has no calendar.
pub type FormatTime = fn(Timestamp) -> String;

/// What to restore, and how.
#[derive(Clone, Debug)]
pub struct Options {
    /// The source's folder. It is needed only if the bucket holds several other clusters.
    pub from: Option<Owner>,
    /// The topics to restore. Empty means all.
    pub topics: Vec<String>,
    /// Replaces the replication factor of every topic.
    pub replication_factor: Option<i16>,
    /// Replaces configs of the tiered topics.
    pub configs: Properties,
    /// The bucket's URL, to compare with the cluster's.
    pub url: Option<String>,
    /// Reads no segment, and so finds neither corrupt ones nor split transactions.
    pub skips_verification: bool,
    /// How long to wait for the cluster at each step.
    pub timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            from: None,
            topics: Vec::new(),
            replication_factor: None,
            configs: Properties::new(),
            url: None,
            skips_verification: false,
            timeout: Duration::from_secs(60),
        }
    }
}

/// Why a restore has stopped. The text may quote the bucket, including control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// One or more lines.
    pub lines: Vec<String>,
}

impl Error {
    /// # Errors
    /// There are lines.
    pub fn unless_empty(lines: Vec<String>) -> Result<(), Self> {
        if lines.is_empty() { Ok(()) } else { Err(Self { lines }) }
    }
}

impl From<String> for Error {
    fn from(line: String) -> Self {
        Self { lines: vec![line] }
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.lines.join("\n"))
    }
}

impl std::error::Error for Error {}
