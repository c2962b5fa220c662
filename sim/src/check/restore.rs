//! What a cluster must serve that is restored from the bucket as it was at one moment of the load.

use super::Oracle;
use super::replica::Content;
use super::rules::bucket::published_offsets;
use crate::world::bucket::Objects;
use klamm_log::remote::layout::PartitionDir;
use klamm_log::remote::{Catalog, LoadStep, Manifest, Rebuilder};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::batch::BatchHeader;
use klamm_spec::reads::transaction_end;
use std::ops::Range;

/// One restored partition.
#[derive(Clone, Debug)]
pub(crate) struct Expected {
    pub(crate) topic: String,
    pub(crate) index: PartitionIndex,
    pub(crate) offsets: Range<Offset>,
    /// The batches that `read_committed` shows. `None` if an unclean election may have replaced
    /// some.
    pub(crate) visible: Option<Vec<BatchHeader>>,
    pub(crate) groups: Vec<(String, Offset)>,
}

fn rebuild_manifest(objects: &mut Objects, dir: PartitionDir) -> Result<Option<Manifest>, String> {
    let (mut rebuilder, mut op) = Rebuilder::start(dir, Offset::ZERO);
    loop {
        match rebuilder.advance(objects.perform(op))? {
            LoadStep::Next(next, request) => (rebuilder, op) = (next, request),
            LoadStep::Done(manifest) => return Ok(manifest),
        }
    }
}

/// The batches with these offsets that `read_committed` shows.
fn visible(log: &Content, offsets: &Range<Offset>) -> Vec<BatchHeader> {
    let is_committed = |it: &BatchHeader| {
        transaction_end(it.producer_id, log.batches(it.base_offset..)).is_some_and(|end| end.1)
    };
    log.batches(..offsets.end)
        .map(|batch| *batch.header())
        .filter(|it| it.next_offset() > offsets.start && !offsets.is_empty())
        .filter(|it| !it.is_control() && (!it.is_transactional() || is_committed(it)))
        .collect()
}

impl Oracle {
    /// The bucket at that moment, and its partitions. `None` if the run restores nothing, or the
    /// bucket had no catalog yet.
    pub(crate) fn take_lost_bucket(&mut self) -> Result<Option<(Objects, Vec<Expected>)>, String> {
        let Some(mut objects) = self.rules.bucket.as_mut().and_then(|it| it.take_copy()) else {
            return Ok(None);
        };
        let Some(catalog) = objects
            .keys()
            .filter(|key| key.contains("/catalog/"))
            .max()
            .and_then(|key| objects.get(key))
        else {
            return Ok(None);
        };
        let catalog = Catalog::decode(catalog)?;
        let groups = published_offsets(&objects)?;
        let mut all = Vec::new();
        for (topic, remote) in
            catalog.topics.iter().filter_map(|topic| Some((topic, topic.remote?)))
        {
            for index in (0..topic.partitions).map(PartitionIndex) {
                let manifest = rebuild_manifest(&mut objects, PartitionDir::new(remote, index))?;
                let offsets =
                    manifest.map_or(Offset::ZERO..Offset::ZERO, |it| it.start()..it.end());
                let groups =
                    groups.iter().filter(|row| (row.topic, row.partition) == (remote, index));
                let groups =
                    groups.map(|row| (row.group.clone(), row.offset.min(offsets.end))).collect();
                let id = self.rules.bucket.as_ref().and_then(|it| it.partition((remote, index)));
                let log =
                    id.filter(|id| !self.may_lose(*id)).and_then(|id| self.committed_logs.get(&id));
                let visible = log.map(|log| visible(&log.content, &offsets));
                all.push(Expected { topic: topic.name.clone(), index, offsets, visible, groups });
            }
        }
        Ok(Some((objects, all)))
    }
}
