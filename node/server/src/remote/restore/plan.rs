//! Reads what a plan needs, and checks that the cluster would accept it. It changes nothing.

use super::cluster::Cluster;
use super::store::{Store, in_parallel};
use super::{Error, Options, Plan, source, verify};
use crate::remote::Bucket;
use anyhow::{Result, anyhow};
use klamm_config::Properties;
use klamm_config::remote::{self, Owner, RemoteTopicId, URL};
use klamm_log::remote::layout::PartitionDir;
use klamm_log::restore::Verified;
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionIndex;
use klamm_sys::clock::Clock;

/// Reads the bucket and the cluster.
///
/// # Errors
/// One of them cannot be read, the source is ambiguous, or the cluster has or refuses one of the
/// topics.
pub async fn plan(
    bucket: &dyn Bucket,
    admin: &mut Admin,
    clock: &Clock,
    options: &Options,
) -> Result<Plan> {
    let (store, mut cluster) = (Store::new(bucket), Cluster { admin, timeout: options.timeout });
    let existing = cluster.topics(&[]).await?;
    let own = existing
        .values()
        .find_map(|topic| RemoteTopicId::of(topic.hidden.as_ref().ok()?))
        .map(RemoteTopicId::owner);
    let (source, catalog) = source::find(&store, options.from, own).await?;
    let mut plan = Plan::new(source, catalog, options)?;
    plan.adopt(&existing)?;
    let effective = create_topics(&plan, &mut cluster, true).await?;
    check_bucket(&store, &mut cluster, own, options).await?;
    let uploaded = source::uploads(&store, source).await?;
    for (id, index) in plan.unlisted_topics(
        uploaded.as_deref().filter(|_| options.topics.is_empty()).unwrap_or_default(),
    ) {
        if !store.list(&PartitionDir::new(id, index).manifests()).await?.is_empty() {
            plan.shortfalls.push(format!(
                "partitions in {id} are not restored: they are newer than the catalog of topics"
            ));
        }
    }
    load_manifests(&mut plan, &store, options).await?;
    plan.find_splits(uploaded, source::time);
    let (offsets, shared) = source::groups(&store, source, &mut plan.shortfalls).await?;
    plan.add_groups(offsets);
    plan.add_share_groups(shared);
    plan.check_retention(&effective, clock.now().wall);
    Ok(plan)
}

/// Returns the effective configs of the topics that did not exist.
pub(super) async fn create_topics(
    plan: &Plan,
    cluster: &mut Cluster<'_>,
    validate_only: bool,
) -> Result<SortedMap<String, Properties>> {
    let results = cluster.create(&plan.missing_topics(), validate_only).await?;
    let refusals = results.values().filter_map(|result| result.as_ref().err());
    Error::unless_empty(refusals.map(|why| format!("{why:#}")).collect())?;
    Ok(results.into_iter().filter_map(|(name, configs)| Some((name, configs.ok()?))).collect())
}

async fn load_manifests(plan: &mut Plan, store: &Store<'_>, options: &Options) -> Result<()> {
    let mut parts = Vec::new();
    for (at, topic) in plan.topics.iter().enumerate() {
        let Some(source) = topic.entry.remote else { continue };
        parts.extend(
            (0..topic.entry.partitions)
                .map(|index| (at, source, topic.target, PartitionIndex(index))),
        );
    }
    let load = |at: usize| {
        let (_, source, target, index) = parts[at];
        async move {
            let restored = match target {
                Some(target) => store.manifest(PartitionDir::new(target.id, index)).await?,
                None => None,
            };
            let dir = PartitionDir::new(source, index);
            let source = match store.source_manifest(dir).await? {
                Some(manifest) if !options.skips_verification => {
                    Some(verify::partition(store, dir, manifest).await?)
                }
                found => found.map(Verified::assumed),
            };
            Ok((source, restored))
        }
    };
    for ((at, ..), (source, restored)) in parts.iter().zip(in_parallel(parts.len(), load).await?) {
        plan.add_partition(*at, source, restored);
    }
    Ok(())
}

/// The objects are copied within the store. A cluster with another bucket would get topics that
/// serve nothing.
async fn check_bucket(
    store: &Store<'_>,
    cluster: &mut Cluster<'_>,
    own: Option<Owner>,
    options: &Options,
) -> Result<()> {
    let Some((ours, theirs)) = options.url.as_ref().zip(cluster.url_checksum().await?) else {
        return Ok(());
    };
    let names = store.list("").await?;
    if remote::checksum(ours).to_string() == theirs
        || own.is_some_and(|own| names.contains(&own.to_string()))
    {
        return Ok(());
    }
    Err(anyhow!(
        "the cluster has another `{URL}`; copy the source's folder there. If both name the same \
         bucket, create any tiered topic first, so that the cluster's folder shows it"
    ))
}
