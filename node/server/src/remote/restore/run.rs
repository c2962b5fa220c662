//! Carries out a plan.

use super::cluster::Cluster;
use super::plan::create_topics;
use super::store::{Store, in_parallel};
use super::verify::{RELOADS_MAX, TOO_FAST};
use super::{Error, Options, Plan, Topic};
use crate::remote::Bucket;
use anyhow::{Result, anyhow, bail};
use klamm_log::remote::layout::{self, PartitionDir, SegmentName};
use klamm_log::remote::{Manifest, RemoteFault, RemoteSegment};
use klamm_log::restore::describe_loss;
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SortedSet;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;

/// Called with the size of each segment that has been copied, or was there already.
type Progress<'a> = &'a (dyn Fn(u64) + Sync);

/// Restores the topics. Returns the plan with the manifests that were copied, which are newer if
/// the source has deleted segments meanwhile.
///
/// # Errors
/// A step has failed. A new plan continues from there.
pub async fn run(
    mut plan: Plan,
    bucket: &dyn Bucket,
    admin: &mut Admin,
    options: &Options,
    progress: Progress<'_>,
) -> Result<Plan> {
    let (store, mut cluster) = (Store::new(bucket), Cluster { admin, timeout: options.timeout });
    create_topics(&plan, &mut cluster, false).await?;
    let existing = cluster.topics(&plan.missing_topics()).await?;
    plan.adopt(&existing)?;
    await_catalog(&plan, &store, cluster.wait()).await?;
    for (group, positions) in &plan.groups {
        cluster.commit(group, positions).await?;
    }
    for (group, starts) in &plan.share_groups {
        cluster.start_share_group(group, starts).await?;
    }
    let (pending, topics, mut problems) = (plan.pending(), &plan.topics, Vec::new());
    let copied = in_parallel(pending.len(), |at| {
        copy(&store, &topics[pending[at].0], pending[at].1, progress)
    })
    .await?;
    for ((topic, at), copied) in pending.into_iter().zip(copied) {
        match copied {
            Ok((manifest, lost)) => plan.on_copied((topic, at), manifest, &lost),
            Err(why) => problems
                .push(format!("cannot restore {}: {why:#}", plan.topics[topic].partition(at))),
        }
    }
    Error::unless_empty(problems)?;
    let restored = plan
        .topics
        .iter()
        .flat_map(|topic| (0..topic.manifests.len()).map(|at| topic.partition(at)))
        .collect();
    cluster.await_leaders(restored).await?;
    Ok(plan)
}

/// The cluster's own catalog shows that it uses this bucket. Its URL may be spelled differently.
async fn await_catalog(plan: &Plan, store: &Store<'_>, wait: Wait) -> Result<()> {
    let Some(owner) = plan.topics.iter().find_map(|topic| Some(topic.target?.id.owner())) else {
        return Ok(());
    };
    let dir = layout::catalog_dir(owner);
    let has_catalog = |names: &[String]| layout::newest(names).next().is_some();
    if !poll_until!(wait, has_catalog(&store.list(&dir).await?), |is_written| is_written) {
        bail!(
            "the cluster has not written its folder {owner} to this bucket; check that its \
             `remote.log.storage.url` names the same bucket and prefix, and check the brokers' logs"
        );
    }
    Ok(())
}

/// A restored manifest, and the segments that were missing.
type Copied = (Manifest, Vec<String>);

/// Copies a partition's segments, and then its manifest. The inner error concerns this partition
/// only.
async fn copy(
    store: &Store<'_>,
    topic: &Topic,
    at: usize,
    progress: Progress<'_>,
) -> Result<Result<Copied>> {
    let Some((source, target)) = topic.entry.remote.zip(topic.target) else {
        return Ok(Err(anyhow!("its topic was deleted")));
    };
    let (index, mut manifest) = (topic.partition(at).partition, topic.manifests[at].clone());
    let (from, to) = (PartitionDir::new(source, index), PartitionDir::new(target.id, index));
    let listed: SortedSet<SegmentName> =
        store.list(&to.segments()).await?.iter().filter_map(|it| SegmentName::parse(it)).collect();
    let mut present = SortedSet::new();
    for _ in 0..=RELOADS_MAX {
        if manifest.leader_epoch() >= target.leader_epoch {
            return Ok(Err(anyhow!(
                "the source's leader epoch has passed that of the new topic; delete the topic and \
                 restore it again"
            )));
        }
        let missing: Vec<RemoteSegment> =
            manifest.segments().iter().filter(|it| !present.contains(&it.name)).copied().collect();
        let copy_one = |at: usize| {
            let (segment, is_listed) = (missing[at], listed.contains(&missing[at].name));
            async move {
                store
                    .copy(from, to, segment, is_listed)
                    .await
                    .inspect(|found| progress(if *found { segment.bytes.into() } else { 0 }))
            }
        };
        let found = in_parallel(missing.len(), copy_one).await?;
        present.extend(
            missing.iter().zip(found).filter(|(_, found)| *found).map(|(segment, _)| segment.name),
        );
        let lost: Vec<&RemoteSegment> =
            missing.iter().filter(|it| !present.contains(&it.name)).collect();
        if let Some(last) = lost.last() {
            let Some(newer) = store.source_manifest(from).await? else {
                return Ok(Err(anyhow!(
                    "the source has deleted its topic; delete the new topic too"
                )));
            };
            if !newer.lists(last.name) {
                manifest = newer;
                continue;
            }
        }
        lost.iter().for_each(|segment| manifest.forget(segment.name));
        let lost = lost
            .iter()
            .map(|segment| describe_loss(from, segment, &RemoteFault::NotFound.to_string()))
            .collect();
        return store.publish(&manifest, to).await.map(|()| Ok((manifest, lost)));
    }
    Ok(Err(anyhow!(TOO_FAST)))
}
