//! What the segments of a partition of the source have shown: those that are lost, and transactions
//! that the bucket may have only in part.

use crate::remote::layout::{PartitionDir, SegmentName};
use crate::remote::{Inspection, Manifest, RemoteSegment};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::time::Timestamp;

/// What a partition's segments say about transactions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transactions {
    pub(super) last_commit: Option<Timestamp>,
    /// It has committed records whose marker it lacks.
    pub(super) is_incomplete: bool,
}

/// A partition of the source.
#[derive(Debug)]
pub struct Verified {
    /// Without the lost segments.
    pub(super) manifest: Manifest,
    pub(super) lost: Vec<String>,
    pub(super) transactions: Transactions,
}

impl Verified {
    /// A partition whose segments are not read.
    #[must_use]
    pub fn assumed(manifest: Manifest) -> Self {
        Self { manifest, lost: Vec::new(), transactions: Transactions::default() }
    }
}

/// The segments that have been read, each with its content or its defect.
#[derive(Debug, Default)]
pub struct Inspections(SortedMap<SegmentName, Result<Inspection, String>>);

impl Inspections {
    /// The segments of `manifest` that have yet to be read.
    #[must_use]
    pub fn unread(&self, manifest: &Manifest) -> Vec<RemoteSegment> {
        manifest.segments().iter().filter(|it| !self.0.contains_key(&it.name)).copied().collect()
    }

    /// Adds what was found in each of the segments.
    pub fn extend(&mut self, segments: &[RemoteSegment], found: Vec<Result<Inspection, String>>) {
        self.0.extend(segments.iter().map(|it| it.name).zip(found));
    }

    fn damaged(&self, manifest: &Manifest) -> Vec<(RemoteSegment, &String)> {
        manifest
            .segments()
            .iter()
            .filter_map(|it| Some((*it, self.0.get(&it.name)?.as_ref().err()?)))
            .collect()
    }

    /// Whether a segment of `manifest` is missing or corrupt.
    #[must_use]
    pub fn has_damage(&self, manifest: &Manifest) -> bool {
        !self.damaged(manifest).is_empty()
    }

    /// Whether a running source has deleted a damaged segment of `manifest`, or has uploaded its
    /// records again.
    #[must_use]
    pub fn is_outdated(&self, manifest: &Manifest, newer: &Manifest) -> bool {
        let is_replaced =
            |lost: &RemoteSegment| !newer.lists(lost.name) && newer.rebuilt().is_none();
        self.damaged(manifest).iter().any(|(it, _)| it.end <= newer.start() || is_replaced(it))
    }

    /// The result, once no segment is unread.
    #[must_use]
    pub fn finish(self, dir: PartitionDir, mut manifest: Manifest) -> Verified {
        let damaged = self.damaged(&manifest);
        let mut open = SortedSet::new();
        let mut last_commit = None;
        for inspection in manifest.segments().iter().flat_map(|it| &self.0[&it.name]) {
            open.retain(|producer| inspection.ended.binary_search(producer).is_err());
            open.extend(inspection.open.iter().copied());
            last_commit = last_commit.max(inspection.last_commit);
        }
        damaged.iter().for_each(|(segment, _)| manifest.forget(segment.name));
        let lost = damaged.iter().map(|(segment, why)| describe_loss(dir, segment, why)).collect();
        Verified {
            manifest,
            lost,
            transactions: Transactions { last_commit, is_incomplete: !open.is_empty() },
        }
    }
}

/// The line of the report for a segment that is left out.
#[must_use]
pub fn describe_loss(dir: PartitionDir, segment: &RemoteSegment, why: &str) -> String {
    format!(
        "the offsets {} to {} are not restored: cannot read {}: {why}",
        segment.base,
        segment.end,
        dir.segment(segment.name)
    )
}
