//! Carries out a plan.

use super::cluster::{Cluster, POLL_INTERVAL};
use super::store::{Store, in_parallel};
use super::{Error, Plan, Topic};
use crate::client::admin::Admin;
use crate::remote::Bucket;
use klamm_core::collections::SortedSet;
use klamm_core::remote::layout::{self, PartitionDir, SegmentName};
use klamm_core::remote::{Manifest, RemoteSegment};
use tokio::time::Instant;

/// How often a partition's manifest is read again because a running source has deleted segments.
const RELOADS_MAX: usize = 10;

/// Called with the size of each segment that has been copied, or was there already.
type Progress<'a> = &'a (dyn Fn(u64) + Sync);

impl Plan {
    /// Restores the topics. Returns the plan with the manifests that were copied, which are newer if the source has deleted segments meanwhile.
    ///
    /// # Errors
    /// A step has failed. A new plan continues from there.
    pub async fn run(mut self, bucket: &dyn Bucket, admin: &mut Admin, progress: Progress<'_>) -> Result<Self, Error> {
        let (store, mut cluster) = (Store::new(bucket), Cluster { admin, timeout: self.timeout });
        self.create_topics(&mut cluster, false).await?;
        let existing = cluster.topics(&self.missing_topics()).await?;
        self.adopt(&existing)?;
        self.await_catalog(&store, cluster.deadline()).await?;
        for (group, positions) in &self.groups {
            cluster.commit(group, positions).await?;
        }
        for (group, starts) in &self.share_groups {
            cluster.start_share_group(group, starts).await?;
        }
        let (pending, topics, mut problems) = (self.pending(), &self.topics, Vec::new());
        let copied = in_parallel(pending.len(), |at| copy(&store, &topics[pending[at].0], pending[at].1, progress)).await?;
        for ((topic, at), copied) in pending.into_iter().zip(copied) {
            let topic = &mut self.topics[topic];
            match copied {
                Ok(manifest) => (topic.manifests[at], topic.done[at]) = (manifest, true),
                Err(why) => problems.push(format!("cannot restore {}: {why}", topic.partition(at))),
            }
        }
        Error::unless_empty(problems)?;
        let restored = self.topics.iter().flat_map(|topic| (0..topic.done.len()).map(|at| topic.partition(at))).collect();
        cluster.await_leaders(restored).await?;
        Ok(self)
    }

    /// The cluster's own catalog shows that it uses this bucket. Its URL may be spelled differently.
    async fn await_catalog(&self, store: &Store<'_>, deadline: Instant) -> Result<(), String> {
        let Some(owner) = self.topics.iter().find_map(|topic| Some(topic.target?.id.owner())) else { return Ok(()) };
        while layout::newest(&store.list(&layout::catalog_dir(owner)).await?).is_none() {
            if Instant::now() >= deadline {
                return Err(format!(
                    "the cluster has not written its folder {owner} to this bucket; check that its `remote.log.storage.url` names the \
                     same bucket and prefix, and check the brokers' logs"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Copies a partition's segments, and then its manifest. The inner error concerns this partition only.
async fn copy(store: &Store<'_>, topic: &Topic, at: usize, progress: Progress<'_>) -> Result<Result<Manifest, String>, String> {
    let Some((source, target)) = topic.entry.remote.zip(topic.target) else { return Ok(Err("its topic was deleted".to_owned())) };
    let (index, mut manifest) = (topic.partition(at).partition, topic.manifests[at].clone());
    let (from, to) = (PartitionDir::new(source, index), PartitionDir::new(target.id, index));
    let mut present: SortedSet<SegmentName> = store.list(&to.segments()).await?.iter().filter_map(|it| SegmentName::parse(it)).collect();
    progress(manifest.segments().iter().filter(|it| present.contains(&it.name)).map(|it| u64::from(it.bytes)).sum());
    for _ in 0..=RELOADS_MAX {
        if manifest.leader_epoch() >= target.leader_epoch {
            return Ok(Err("the source's leader epoch has passed that of the new topic; delete the topic and restore it again".to_owned()));
        }
        let missing: Vec<RemoteSegment> = manifest.segments().iter().filter(|it| !present.contains(&it.name)).copied().collect();
        let copy_one = |at: usize| {
            let RemoteSegment { name, bytes, .. } = missing[at];
            async move {
                store.copy(&from.segment(name), &to.segment(name)).await.inspect(|found| progress(if *found { bytes.into() } else { 0 }))
            }
        };
        let found = in_parallel(missing.len(), copy_one).await?;
        present.extend(missing.iter().zip(found).filter(|(_, found)| *found).map(|(segment, _)| segment.name));
        let Some(lost) = missing.iter().rfind(|it| !present.contains(&it.name)) else {
            return store.publish(&manifest, to).await.map(|()| Ok(manifest));
        };
        match store.manifest(from).await? {
            Some(newer) if !newer.lists(lost.name) => manifest = newer,
            Some(_) => {
                return Ok(Err(format!("{}, with the offsets {} to {}, does not exist", from.segment(lost.name), lost.base, lost.end)));
            }
            None => return Ok(Err("the source has deleted its topic; delete the new topic too".to_owned())),
        }
    }
    Ok(Err("the source deletes segments faster than they are copied; stop it, or raise its retention".to_owned()))
}
