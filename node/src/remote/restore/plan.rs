//! Works out what a restore would do, and checks that the cluster would accept it. It changes nothing.

use super::cluster::{Cluster, Existing, Positions};
use super::store::{Store, in_parallel};
use super::verify::{self, Transactions, Verified};
use super::{Error, Options, source};
use crate::client::admin::Admin;
use crate::clock::Clock;
use crate::remote::Bucket;
use klamm_core::client::TopicPartition;
use klamm_core::collections::SortedMap;
use klamm_core::config::remote::{self, ORIGIN, Origin, Owner, RESTORED_UNTIERED, RemoteTopicId, URL};
use klamm_core::config::{Properties, topic};
use klamm_core::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_core::remote::layout::PartitionDir;
use klamm_core::remote::{Catalog, CatalogTopic, GroupOffset, Manifest, SharedTopic};
use klamm_core::time::Timestamp;
use klamm_core::wire::api::create_topics::{CreatableTopic, CreatableTopicConfig};
use std::time::Duration;

/// How far the leader epochs of a restored topic begin above those in the bucket. Clients may have seen later ones, and the source may still run.
const EPOCH_MARGIN: i32 = 1000;

/// What a restore does, or has done.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The source's folder.
    pub source: Owner,
    /// The source's cluster id.
    pub cluster: String,
    /// When the source wrote its catalog.
    pub time: Timestamp,
    /// The topics to restore.
    pub topics: Vec<Topic>,
    /// What the operator should know before it runs.
    pub warnings: Vec<String>,
    /// In what the result differs from the source.
    pub shortfalls: Vec<String>,
    /// Why committed transactions may be restored only in part.
    pub splits: Vec<String>,
    pub(super) groups: SortedMap<String, Positions>,
    pub(super) share_groups: SortedMap<String, SortedMap<TopicPartition, Offset>>,
    pub(super) timeout: Duration,
}

/// A topic in a [`Plan`].
#[derive(Clone, Debug)]
pub struct Topic {
    /// As it is created.
    pub entry: CatalogTopic,
    /// What each partition holds. It is empty if the topic is not tiered.
    pub manifests: Vec<Manifest>,
    /// Whether each partition has been restored.
    pub(super) done: Vec<bool>,
    pub(super) transactions: Vec<Transactions>,
    pub(super) exists: bool,
    /// Known once a tiered topic exists.
    pub(super) target: Option<Target>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) id: RemoteTopicId,
    pub(super) leader_epoch: LeaderEpoch,
}

impl Plan {
    /// Reads the bucket and the cluster.
    ///
    /// # Errors
    /// One of them cannot be read, the source is ambiguous, or the cluster has or refuses one of the topics.
    pub async fn new(bucket: &dyn Bucket, admin: &mut Admin, clock: &Clock, options: &Options) -> Result<Self, Error> {
        let (store, mut cluster) = (Store::new(bucket), Cluster { admin, timeout: options.timeout });
        let existing = cluster.topics(&[]).await?;
        let own = existing.values().find_map(|topic| RemoteTopicId::of(topic.hidden.as_ref().ok()?)).map(RemoteTopicId::owner);
        let (source, catalog) = source::find(&store, options.from, own).await?;
        let topics = select(&catalog, options)?;
        let (groups, share_groups, timeout) = (SortedMap::new(), SortedMap::new(), options.timeout);
        let (warnings, shortfalls, splits) = Default::default();
        let mut plan = Self {
            source,
            cluster: catalog.cluster,
            time: catalog.time,
            topics,
            warnings,
            shortfalls,
            splits,
            groups,
            share_groups,
            timeout,
        };
        plan.adopt(&existing)?;
        let effective = plan.create_topics(&mut cluster, true).await?;
        check_bucket(&store, &mut cluster, own, options).await?;
        let uploaded = source::uploads(&store, source).await?;
        if options.topics.is_empty() {
            plan.find_unlisted_topics(&store, uploaded.as_deref().unwrap_or_default()).await?;
        }
        plan.load_manifests(&store, options).await?;
        plan.find_splits(uploaded);
        let (offsets, shared) = source::groups(&store, source, &mut plan.shortfalls).await?;
        plan.add_groups(offsets);
        plan.add_share_groups(shared);
        for topic in &plan.topics {
            plan.warnings.extend(effective.get(&topic.entry.name).and_then(|configs| topic.retention_warning(configs, clock.now().wall)));
        }
        Ok(plan)
    }

    /// The number of groups whose offsets it commits.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.groups.len() + self.share_groups.len()
    }

    /// The size of the partitions that are not restored yet.
    #[must_use]
    pub fn pending_bytes(&self) -> u64 {
        self.pending().into_iter().map(|(topic, partition)| self.topics[topic].manifests[partition].bytes()).sum()
    }

    /// The partitions that are not restored yet, as indexes into `topics` and their `manifests`.
    pub(super) fn pending(&self) -> Vec<(usize, usize)> {
        let all = self.topics.iter().enumerate().flat_map(|(at, topic)| (0..topic.done.len()).map(move |partition| (at, partition)));
        all.filter(|(topic, partition)| !self.topics[*topic].done[*partition]).collect()
    }

    /// Takes over the topics that a restore from this source has created.
    pub(super) fn adopt(&mut self, existing: &SortedMap<String, Existing>) -> Result<(), Error> {
        let conflicts = self.topics.iter_mut().filter_map(|topic| topic.adopt(existing.get(&topic.entry.name)?, &mut self.warnings).err());
        Error::unless_empty(conflicts.collect())
    }

    /// Returns the effective configs of the topics that did not exist.
    pub(super) async fn create_topics(
        &self,
        cluster: &mut Cluster<'_>,
        validate_only: bool,
    ) -> Result<SortedMap<String, Properties>, Error> {
        let results = cluster.create(&self.missing_topics(), validate_only).await?;
        Error::unless_empty(results.values().filter_map(|result| result.clone().err()).collect())?;
        Ok(results.into_iter().filter_map(|(name, configs)| Some((name, configs.ok()?))).collect())
    }

    pub(super) fn missing_topics(&self) -> Vec<CreatableTopic> {
        self.topics.iter().filter(|topic| !topic.exists).map(Topic::request).collect()
    }

    async fn load_manifests(&mut self, store: &Store<'_>, options: &Options) -> Result<(), String> {
        let mut parts = Vec::new();
        for (at, topic) in self.topics.iter().enumerate() {
            let Some(source) = topic.entry.remote else { continue };
            parts.extend((0..topic.entry.partitions).map(|index| (at, source, topic.target, PartitionIndex(index))));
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
                    Some(manifest) if !options.skips_verification => Some(verify::partition(store, dir, manifest).await?),
                    found => found.map(|manifest| Verified { manifest, lost: Vec::new(), transactions: Transactions::default() }),
                };
                Ok((source, restored))
            }
        };
        for ((at, ..), (source, restored)) in parts.iter().zip(in_parallel(parts.len(), load).await?) {
            let topic = &mut self.topics[*at];
            let name = topic.partition(topic.done.len());
            self.shortfalls.extend(topic.shortfalls(source.as_ref(), restored.as_ref()).iter().map(|what| format!("{name}: {what}")));
            let rebuilt = source.as_ref().and_then(|it| it.manifest.rebuilt());
            self.warnings.extend(rebuilt.map(|why| format!("{name}: rebuilt the manifest from its segments: {why}")));
            topic.transactions.push(source.as_ref().map(|it| it.transactions).unwrap_or_default());
            topic.done.push(restored.is_some());
            topic.manifests.push(restored.or(source.map(|it| it.manifest)).unwrap_or(Manifest::empty(Offset::ZERO)));
        }
        Ok(())
    }

    /// A partition that is restored already has its offsets, or they have been deleted since.
    fn add_groups(&mut self, offsets: Vec<GroupOffset>) {
        let topics: SortedMap<RemoteTopicId, &Topic> = self.topics.iter().filter_map(|topic| Some((topic.entry.remote?, topic))).collect();
        for row in offsets {
            let Some((topic, at)) = topics.get(&row.topic).zip(usize::try_from(row.partition.0).ok()) else { continue };
            if topic.done.get(at) == Some(&false) {
                let position = (row.offset.min(topic.manifests[at].end()), row.metadata);
                self.groups.entry(row.group).or_default().insert(topic.partition(at), position);
            }
        }
    }

    /// The bucket does not have their positions. By default they would start at the end, and skip the records that were waiting.
    fn add_share_groups(&mut self, shared: Vec<SharedTopic>) {
        let topics: SortedMap<&str, &Topic> = self.topics.iter().map(|topic| (topic.entry.name.as_str(), topic)).collect();
        for row in shared {
            let Some(topic) = topics.get(row.topic.as_str()) else { continue };
            for at in (0..usize::try_from(topic.entry.partitions).unwrap_or(0)).filter(|at| topic.done.get(*at) != Some(&true)) {
                let start = topic.manifests.get(at).map_or(Offset::ZERO, Manifest::start);
                self.share_groups.entry(row.group.clone()).or_default().insert(topic.partition(at), start);
            }
        }
        for group in self.share_groups.keys() {
            self.warnings.push(format!("share group `{group}` starts at the earliest restored records, and gets the accepted ones again"));
        }
    }
}

/// The objects are copied within the store. A cluster with another bucket would get topics that serve nothing.
async fn check_bucket(store: &Store<'_>, cluster: &mut Cluster<'_>, own: Option<Owner>, options: &Options) -> Result<(), String> {
    let Some((ours, theirs)) = options.url.as_ref().zip(cluster.url_checksum().await?) else { return Ok(()) };
    let names = store.list("").await?;
    if remote::checksum(ours).to_string() == theirs || own.is_some_and(|own| names.contains(&own.to_string())) {
        return Ok(());
    }
    Err(format!(
        "the cluster has another `{URL}`; copy the source's folder there. If both name the same bucket, create any tiered topic first, \
         so that the cluster's folder shows it"
    ))
}

fn select(catalog: &Catalog, options: &Options) -> Result<Vec<Topic>, Error> {
    let unknown = options.topics.iter().filter(|name| catalog.topics.iter().all(|topic| topic.name != **name));
    Error::unless_empty(unknown.map(|name| format!("the catalog has no topic `{name}`; --dry-run without --topic lists them")).collect())?;
    let restored = |topic: &CatalogTopic| {
        let mut entry = topic.clone();
        let replaced = options.configs.iter().filter(|_| topic.remote.is_some());
        // The throttles name brokers of the source.
        let stored = catalog.defaults.iter().chain(&topic.configs).filter(|(name, value)| has_effect(name, value));
        let configs = stored.chain(replaced).filter(|it| !it.0.ends_with(".throttled.replicas"));
        entry.configs = configs.map(|(name, value)| (name.clone(), value.clone())).collect();
        entry.replication_factor = options.replication_factor.unwrap_or(topic.replication_factor);
        Topic { entry, manifests: Vec::new(), done: Vec::new(), transactions: Vec::new(), exists: false, target: None }
    };
    Ok(catalog.topics.iter().filter(|topic| options.topics.is_empty() || options.topics.contains(&topic.name)).map(restored).collect())
}

/// A cluster that was taken over from Kafka may have stored configs that klamm ignores.
fn has_effect(name: &str, value: &str) -> bool {
    topic::key(name).is_some_and(|known| known.key.parse(value).is_ok())
}

impl Topic {
    pub(super) fn partition(&self, at: usize) -> TopicPartition {
        TopicPartition::new(self.entry.name.as_str(), i32::try_from(at).expect("the catalog counts partitions in 32 bits"))
    }

    /// `restored` is the manifest of a partition that an earlier run has restored.
    fn shortfalls(&self, source: Option<&Verified>, restored: Option<&Manifest>) -> Vec<String> {
        let Some(Verified { manifest: source, lost, .. }) = source else {
            return vec!["the source has no object of it, so it is empty; it was never uploaded, or its folder is missing".to_owned()];
        };
        if let Some(why) = source.rebuilt().filter(|_| source.segments().is_empty() && lost.is_empty()) {
            return vec![format!("it has no records, and the offset at which it continues is lost: {why}")];
        }
        let Some((restored, target)) = restored.zip(self.target) else {
            let gaps = source.gaps(source.end()).map(|gap| format!("the source lacks the offsets {} to {}", gap.start, gap.end));
            return if lost.is_empty() { gaps.collect() } else { lost.clone() };
        };
        let end = restored.end_before(target.leader_epoch);
        if end < source.end() {
            let now = source.end();
            return vec![format!(
                "an earlier restore ended at offset {end}, but the source now ends at {now}; delete the topic, and restore it again"
            )];
        }
        restored.gaps(end).map(|gap| format!("an earlier restore has left out the offsets {} to {}", gap.start, gap.end)).collect()
    }

    fn adopt(&mut self, existing: &Existing, warnings: &mut Vec<String>) -> Result<(), String> {
        let (name, hidden) = (&self.entry.name, existing.hidden.as_ref()?);
        match (self.entry.remote, RemoteTopicId::of(hidden).zip(hidden.get(ORIGIN).and_then(|text| Origin::parse(text)))) {
            // Nothing marks such a topic as restored, and the restore does not write to it.
            (None, _) if usize::try_from(self.entry.partitions) == Ok(existing.partitions) => {}
            (Some(wanted), Some((id, Origin::Restored { source, partitions, leader_epoch }))) if source == wanted => {
                if partitions < self.entry.partitions {
                    warnings.push(format!("`{name}` has grown since its restore began; only {partitions} partition(s) are restored"));
                    self.entry.partitions = partitions;
                }
                self.target = Some(Target { id, leader_epoch });
            }
            _ => {
                return Err(format!(
                    "topic `{name}` already exists, and is not from this restore; delete it, or choose the other topics with --topic"
                ));
            }
        }
        self.exists = true;
        Ok(())
    }

    fn request(&self) -> CreatableTopic {
        let highest = self.manifests.iter().map(|manifest| manifest.leader_epoch().0).max().unwrap_or(0);
        let (partitions, leader_epoch) = (self.entry.partitions, LeaderEpoch(highest.saturating_add(EPOCH_MARGIN)));
        // Kafka and older releases refuse the origin of a topic that is not tiered, so it is sent only where defaults could conflict.
        let may_conflict = self.entry.configs.keys().any(|name| name.ends_with(".compaction.lag.ms") || name == "flush.messages");
        let origin = match self.entry.remote {
            Some(source) => Some(Origin::Restored { source, partitions, leader_epoch }.to_string()),
            None => may_conflict.then(|| RESTORED_UNTIERED.to_owned()),
        };
        let configs = self.entry.configs.clone().into_iter().chain(origin.map(|origin| (ORIGIN.to_owned(), origin)));
        CreatableTopic {
            name: self.entry.name.clone(),
            num_partitions: partitions,
            replication_factor: self.entry.replication_factor,
            assignments: Vec::new(),
            configs: configs.map(|(name, value)| CreatableTopicConfig { name, value: Some(value) }).collect(),
        }
    }

    fn retention_warning(&self, effective: &Properties, now: Timestamp) -> Option<String> {
        effective.get("cleanup.policy").filter(|policy| policy.contains("delete"))?;
        let limit = |name: &str| effective.get(name)?.parse::<u64>().ok();
        let (ms, bytes) = (limit("retention.ms"), limit("retention.bytes"));
        let expired = |manifest: &Manifest| {
            let mut left = manifest.bytes();
            let expired = manifest.segments().iter().take_while(|segment| {
                left -= u64::from(segment.bytes);
                let age = u64::try_from(now.0.saturating_sub(segment.max_timestamp.0)).unwrap_or(0);
                ms.is_some_and(|ms| age > ms) || bytes.is_some_and(|bytes| left >= bytes)
            });
            expired.last().map_or(0, |last| last.end.since(manifest.start()))
        };
        let count = Some(self.manifests.iter().map(expired).sum::<i64>()).filter(|count| *count > 0)?;
        Some(format!(
            "`{}`: retention will delete {count} of the restored offsets at once; to keep them, restore the topic with \
             `--config retention.ms=-1 --config retention.bytes=-1`",
            self.entry.name
        ))
    }
}
