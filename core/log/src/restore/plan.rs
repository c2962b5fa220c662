//! What a restore does. It is built from the catalog, then from the cluster's topics, the source's
//! partitions, and its groups.

use super::topic::{self, Existing, Topic};
use super::{Error, FormatTime, Options, Verified};
use crate::remote::{Catalog, GroupOffset, Manifest, SharedTopic, Uploaded};
use klamm_config::Properties;
use klamm_config::remote::{Owner, RemoteTopicId};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::create_topics::CreatableTopic;

/// The offsets and metadata of one group.
pub type Positions = SortedMap<TopicPartition, (Offset, String)>;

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
    /// The offsets to commit.
    pub groups: SortedMap<String, Positions>,
    /// Where the share groups start.
    pub share_groups: SortedMap<String, SortedMap<TopicPartition, Offset>>,
}

impl Plan {
    /// Selects the topics. Their partitions are added later.
    ///
    /// # Errors
    /// The catalog lacks a topic that is asked for.
    pub fn new(source: Owner, catalog: Catalog, options: &Options) -> Result<Self, Error> {
        let topics = topic::select(&catalog, options)?;
        Ok(Self {
            source,
            cluster: catalog.cluster,
            time: catalog.time,
            topics,
            warnings: Vec::new(),
            shortfalls: Vec::new(),
            splits: Vec::new(),
            groups: SortedMap::new(),
            share_groups: SortedMap::new(),
        })
    }

    /// The number of groups whose offsets it commits.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.groups.len() + self.share_groups.len()
    }

    /// The size of the partitions that are not restored yet.
    #[must_use]
    pub fn pending_bytes(&self) -> u64 {
        self.pending()
            .into_iter()
            .map(|(topic, partition)| self.topics[topic].manifests[partition].bytes())
            .sum()
    }

    /// The partitions that are not restored yet, as indexes into `topics` and their `manifests`.
    #[must_use]
    pub fn pending(&self) -> Vec<(usize, usize)> {
        let all =
            self.topics.iter().enumerate().flat_map(|(at, topic)| {
                (0..topic.done.len()).map(move |partition| (at, partition))
            });
        all.filter(|(topic, partition)| !self.topics[*topic].done[*partition]).collect()
    }

    /// Takes over the topics that a restore from this source has created.
    ///
    /// # Errors
    /// Another topic has one of their names.
    pub fn adopt(&mut self, existing: &SortedMap<String, Existing>) -> Result<(), Error> {
        let conflicts = self.topics.iter_mut().filter_map(|topic| {
            topic.adopt(existing.get(&topic.entry.name)?, &mut self.warnings).err()
        });
        Error::unless_empty(conflicts.collect())
    }

    /// The topics that have yet to be created.
    #[must_use]
    pub fn missing_topics(&self) -> Vec<CreatableTopic> {
        self.topics.iter().filter(|topic| !topic.exists).map(Topic::request).collect()
    }

    /// Adds the next partition of the topic `at`, with what the source has of it, and what an
    /// earlier run has restored.
    pub fn add_partition(
        &mut self,
        at: usize,
        source: Option<Verified>,
        restored: Option<Manifest>,
    ) {
        let topic = &mut self.topics[at];
        let name = topic.partition(topic.done.len());
        self.shortfalls.extend(
            topic
                .shortfalls(source.as_ref(), restored.as_ref())
                .iter()
                .map(|what| format!("{name}: {what}")),
        );
        let rebuilt = source.as_ref().and_then(|it| it.manifest.rebuilt());
        self.warnings.extend(
            rebuilt.map(|why| format!("{name}: rebuilt the manifest from its segments: {why}")),
        );
        topic.transactions.push(source.as_ref().map(|it| it.transactions).unwrap_or_default());
        topic.done.push(restored.is_some());
        topic.manifests.push(
            restored.or(source.map(|it| it.manifest)).unwrap_or(Manifest::empty(Offset::ZERO)),
        );
    }

    /// A partition of [`Self::pending`] has been copied with this manifest, and without the
    /// segments that were `lost` meanwhile.
    pub fn on_copied(&mut self, (topic, at): (usize, usize), manifest: Manifest, lost: &[String]) {
        let topic = &mut self.topics[topic];
        topic.manifests[at] = manifest;
        topic.done[at] = true;
        self.shortfalls.extend(lost.iter().map(|what| format!("{}: {what}", topic.partition(at))));
    }

    /// Warns of the records that the new topics would delete at once, given their `effective`
    /// configs.
    pub fn check_retention(&mut self, effective: &SortedMap<String, Properties>, now: Timestamp) {
        let warning =
            |topic: &Topic| topic.retention_warning(effective.get(&topic.entry.name)?, now);
        self.warnings.extend(self.topics.iter().filter_map(warning));
    }

    /// One partition of each topic that has been uploaded after the catalog, which lacks it.
    #[must_use]
    pub fn unlisted_topics(
        &self,
        uploaded: &[Uploaded],
    ) -> SortedMap<RemoteTopicId, PartitionIndex> {
        let listed: SortedMap<_, _> = self
            .topics
            .iter()
            .filter_map(|it| Some((it.entry.remote?, it.entry.partitions)))
            .collect();
        let is_unlisted = |it: &&Uploaded| {
            it.by > self.time && listed.get(&it.topic).is_none_or(|count| it.partition.0 >= *count)
        };
        uploaded.iter().filter(is_unlisted).map(|it| (it.topic, it.partition)).collect()
    }

    /// A transaction is whole if all partitions were uploaded up to the time of its commit.
    /// `uploaded` must have been read before the manifests.
    pub fn find_splits(&mut self, uploaded: Option<Vec<Uploaded>>, time: FormatTime) {
        let all = || {
            self.topics.iter().flat_map(|topic| {
                topic.transactions.iter().enumerate().map(move |(at, it)| (topic, at, it))
            })
        };
        let cut =
            all().filter(|(.., it)| it.is_incomplete).map(|(topic, at, _)| topic.partition(at));
        self.splits =
            cut.map(|name| format!("{name}: it ends inside a committed transaction")).collect();
        if all().count() <= 1 {
            return;
        }
        let Some(last_commit) = all().filter_map(|(.., it)| it.last_commit).max() else { return };
        let Some(uploaded) = uploaded else {
            return self.warnings.push(
                "the source's release has not recorded its uploads, so transactions may be \
                 restored in part"
                    .to_owned(),
            );
        };
        let complete: SortedSet<_> = uploaded
            .iter()
            .filter(|it| it.by >= last_commit)
            .map(|it| (it.topic, it.partition))
            .collect();
        let is_complete = |topic: &Topic, index: PartitionIndex| {
            topic.entry.remote.is_some_and(|id| complete.contains(&(id, index)))
        };
        let mut behind = all()
            .map(|(topic, at, _)| (topic, topic.partition(at)))
            .filter(|(topic, it)| !is_complete(topic, it.partition));
        if let Some((_, first)) = behind.next() {
            let (count, time) = (1 + behind.count(), time(last_commit));
            self.splits.push(format!(
                "{count} partition(s), such as {first}, may lack records of the transactions \
                 committed by {time}"
            ));
        }
    }

    /// A partition that is restored already has its offsets, or they have been deleted since.
    pub fn add_groups(&mut self, offsets: Vec<GroupOffset>) {
        let topics: SortedMap<RemoteTopicId, &Topic> =
            self.topics.iter().filter_map(|topic| Some((topic.entry.remote?, topic))).collect();
        for row in offsets {
            let Some((topic, at)) =
                topics.get(&row.topic).zip(usize::try_from(row.partition.0).ok())
            else {
                continue;
            };
            if topic.done.get(at) == Some(&false) {
                let position = (row.offset.min(topic.manifests[at].end()), row.metadata);
                self.groups.entry(row.group).or_default().insert(topic.partition(at), position);
            }
        }
    }

    /// The bucket does not have their positions. By default they would start at the end, and skip
    /// the records that were waiting.
    pub fn add_share_groups(&mut self, shared: Vec<SharedTopic>) {
        let topics: SortedMap<&str, &Topic> =
            self.topics.iter().map(|topic| (topic.entry.name.as_str(), topic)).collect();
        for row in shared {
            let Some(topic) = topics.get(row.topic.as_str()) else { continue };
            for at in (0..usize::try_from(topic.entry.partitions).unwrap_or(0))
                .filter(|at| topic.done.get(*at) != Some(&true))
            {
                let start = topic.manifests.get(at).map_or(Offset::ZERO, Manifest::start);
                self.share_groups
                    .entry(row.group.clone())
                    .or_default()
                    .insert(topic.partition(at), start);
            }
        }
        for group in self.share_groups.keys() {
            self.warnings.push(format!(
                "share group `{group}` starts at the earliest restored records, and gets the \
                 accepted ones again"
            ));
        }
    }
}
