//! Gives a running cluster the topics, records and group offsets that another cluster left in the same bucket (docs/adr/0024).
//!
//! ```text
//!   plan, verify ──► create the topics ──► commit the groups' offsets ──► copy each partition's segments, then its manifest ──► wait for the leaders
//! ```
//!
//! A restored partition serves nothing until its manifest exists. Every step skips what is done, so a failed or interrupted restore is resumed by
//! making a new [`Plan`]. The source's folder is only read.

mod cluster;
mod plan;
mod run;
mod source;
mod store;
mod verify;

pub use plan::{Plan, Topic};

use klamm_core::config::Properties;
use klamm_core::config::remote::Owner;
use std::time::Duration;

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
    fn unless_empty(lines: Vec<String>) -> Result<(), Self> {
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
