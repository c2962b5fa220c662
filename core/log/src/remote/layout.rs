//! The names of a bucket's objects. Numbers are padded, so that names sort as their numbers do.

use super::RemoteOp;
use klamm_config::remote::{Owner, RemoteTopicId};
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Timestamp;
use std::fmt;

/// The folder of a cluster's catalogs.
#[must_use]
pub fn catalog_dir(owner: Owner) -> String {
    format!("{owner}/catalog")
}

/// The folder that has a folder of group offsets for each partition of `__consumer_offsets`.
#[must_use]
pub fn groups_dir(owner: Owner) -> String {
    format!("{owner}/groups")
}

/// The folder that has an object for each broker, with how far its uploads have come.
#[must_use]
pub fn uploads_dir(owner: Owner) -> String {
    format!("{owner}/uploads")
}

/// The folder that has a folder for each tiered topic.
#[must_use]
pub fn topics_dir(owner: Owner) -> String {
    format!("{owner}/topics")
}

/// Ends the name of the second copy of a catalog or group file.
pub const COPY: &str = "-2";

/// The copies of the newest catalog or group file in a listing.
pub fn newest(names: &[String]) -> impl Iterator<Item = &String> {
    let newest = names.iter().filter(|name| is_version(name)).map(|name| version(name)).max();
    names.iter().filter(move |name| Some(version(name)) == newest)
}

/// What the copies of a file have in common.
#[must_use]
pub fn version(name: &str) -> &str {
    name.strip_suffix(COPY).unwrap_or(name)
}

/// Whether a catalog or a group file can have this name.
pub fn is_version(name: &str) -> bool {
    name.len() >= 20 && name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-')
}

/// The folder of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionDir {
    topic: RemoteTopicId,
    index: PartitionIndex,
}

impl PartitionDir {
    /// The folder of one partition of a tiered topic.
    #[must_use]
    pub fn new(topic: RemoteTopicId, index: PartitionIndex) -> Self {
        Self { topic, index }
    }

    /// The folder of its manifests.
    #[must_use]
    pub fn manifests(self) -> String {
        format!("{}/{}/manifests", self.topic, self.index)
    }

    /// The key of a manifest.
    #[must_use]
    pub fn manifest(self, sequence: u64) -> String {
        format!("{}/{sequence:020}", self.manifests())
    }

    /// The folder of its segments.
    #[must_use]
    pub fn segments(self) -> String {
        format!("{}/{}/segments", self.topic, self.index)
    }

    /// The key of a segment.
    #[must_use]
    pub fn segment(self, name: SegmentName) -> String {
        format!("{}/{name}", self.segments())
    }

    /// The operation that reads and verifies a segment.
    #[must_use]
    pub fn inspect(self, name: SegmentName) -> RemoteOp {
        RemoteOp::Inspect { key: self.segment(name), name }
    }
}

/// The sequence numbers in a listing of manifests.
pub fn sequences(names: &[String]) -> impl Iterator<Item = u64> {
    names.iter().filter(|name| name.len() == 20).filter_map(|name| name.parse().ok())
}

/// The name of a segment. Those in a manifest rise with their offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentName {
    /// The sequence number of the manifest with which its writer claimed the partition.
    pub term: u64,
    /// Rises within a term, and is at least the second since 1970 in which its last record was
    /// appended. Older releases count from 0.
    pub number: u32,
}

impl SegmentName {
    /// The first name from number `next` on for a segment whose records were all appended by
    /// `written`.
    pub fn new(term: u64, next: u32, written: Timestamp) -> Self {
        let second = u32::try_from(written.0.saturating_add(999) / 1000)
            .ok()
            .filter(|second| *second < u32::MAX);
        Self { term, number: second.unwrap_or(0).max(next) }
    }

    /// A time by which all its records had been appended. It is in 1970 if an older release has
    /// named the segment.
    pub fn written(self) -> Timestamp {
        Timestamp(i64::from(self.number) * 1000)
    }

    /// Reads what `Display` wrote.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (term, number) = text.split_once('-')?;
        Some(Self { term: term.parse().ok()?, number: number.parse().ok()? })
            .filter(|name| name.to_string() == text)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:010}", self.term, self.number)
    }
}
