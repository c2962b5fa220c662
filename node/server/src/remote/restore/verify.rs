//! Reads every segment of a partition of the source.

use super::store::{Store, in_parallel};
use anyhow::{Result, anyhow};
use klamm_log::remote::Manifest;
use klamm_log::remote::layout::PartitionDir;
use klamm_log::restore::{Inspections, Verified};

/// How often a partition's manifest is read again because a running source has deleted segments.
pub(super) const RELOADS_MAX: usize = 10;
pub(super) const TOO_FAST: &str =
    "the source deletes segments faster than they are read; stop it, or raise its retention";

pub(super) async fn partition(
    store: &Store<'_>,
    dir: PartitionDir,
    mut manifest: Manifest,
) -> Result<Verified> {
    let mut found = Inspections::default();
    for _ in 0..=RELOADS_MAX {
        let unread = found.unread(&manifest);
        found
            .extend(&unread, in_parallel(unread.len(), |at| store.inspect(dir, unread[at])).await?);
        let newer =
            if found.has_damage(&manifest) { store.source_manifest(dir).await? } else { None };
        match newer.filter(|newer| found.is_outdated(&manifest, newer)) {
            Some(newer) => manifest = newer,
            None => return Ok(found.finish(dir, manifest)),
        }
    }
    Err(anyhow!(TOO_FAST))
}
