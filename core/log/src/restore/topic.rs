//! One topic of a restore: how it is created, whether an existing one is from an earlier run, and
//! what it lacks.

use super::verified::{Transactions, Verified};
use super::{Error, Options};
use crate::remote::{Catalog, CatalogTopic, Manifest};
use klamm_config::remote::{ORIGIN, Origin, RESTORED_UNTIERED, RemoteTopicId};
use klamm_config::{Properties, topic, topic_keys};
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreatableTopicConfig};

/// How far the leader epochs of a restored topic begin above those in the bucket. Clients may have
/// seen later ones, and the source may still run.
const EPOCH_MARGIN: i32 = 1000;

/// A topic in a [`Plan`](super::Plan).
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
    pub target: Option<Target>,
}

/// A tiered topic that a restore has created.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Its folder.
    pub id: RemoteTopicId,
    /// The first epoch of its partitions.
    pub leader_epoch: LeaderEpoch,
}

/// A topic of the running cluster.
#[derive(Debug)]
pub struct Existing {
    /// The number of its partitions.
    pub partitions: usize,
    /// Its hidden configs, or why they cannot be read.
    pub hidden: Result<Properties, String>,
}

pub(super) fn select(catalog: &Catalog, options: &Options) -> Result<Vec<Topic>, Error> {
    let unknown = options
        .topics
        .iter()
        .filter(|name| catalog.topics.iter().all(|topic| topic.name != **name));
    Error::unless_empty(
        unknown
            .map(|name| {
                format!("the catalog has no topic `{name}`; --dry-run without --topic lists them")
            })
            .collect(),
    )?;
    let restored = |topic: &CatalogTopic| {
        let mut entry = topic.clone();
        let replaced = options.configs.iter().filter(|_| topic.remote.is_some());
        // The throttles name brokers of the source.
        let stored = catalog
            .defaults
            .iter()
            .chain(&topic.configs)
            .filter(|(name, value)| has_effect(name, value));
        let configs = stored.chain(replaced).filter(|it| !it.0.ends_with(".throttled.replicas"));
        entry.configs = configs.map(|(name, value)| (name.clone(), value.clone())).collect();
        entry.replication_factor = options.replication_factor.unwrap_or(topic.replication_factor);
        Topic {
            entry,
            manifests: Vec::new(),
            done: Vec::new(),
            transactions: Vec::new(),
            exists: false,
            target: None,
        }
    };
    Ok(catalog
        .topics
        .iter()
        .filter(|topic| options.topics.is_empty() || options.topics.contains(&topic.name))
        .map(restored)
        .collect())
}

/// A cluster that was taken over from Kafka may have stored configs that klamm ignores.
fn has_effect(name: &str, value: &str) -> bool {
    topic::key(name).is_some_and(|known| known.parse(value).is_ok())
}

impl Topic {
    /// The name of a partition.
    #[must_use]
    pub fn partition(&self, at: usize) -> TopicPartition {
        TopicPartition::new(
            self.entry.name.as_str(),
            i32::try_from(at).expect("the catalog counts partitions in 32 bits"),
        )
    }

    /// `restored` is the manifest of a partition that an earlier run has restored.
    pub(super) fn shortfalls(
        &self,
        source: Option<&Verified>,
        restored: Option<&Manifest>,
    ) -> Vec<String> {
        let Some(Verified { manifest: source, lost, .. }) = source else {
            return vec![
                "the source has no object of it, so it is empty; it was never uploaded, or its \
                 folder is missing"
                    .to_owned(),
            ];
        };
        if let Some(why) = source.rebuilt()
            && source.segments().is_empty()
            && lost.is_empty()
        {
            return vec![format!(
                "it has no records, and the offset at which it continues is lost: {why}"
            )];
        }
        let Some((restored, target)) = restored.zip(self.target) else {
            let gaps = source
                .gaps(source.end())
                .map(|gap| format!("the source lacks the offsets {} to {}", gap.start, gap.end));
            return if lost.is_empty() { gaps.collect() } else { lost.clone() };
        };
        let end = restored.end_before(target.leader_epoch);
        if end < source.end() {
            let now = source.end();
            return vec![format!(
                "an earlier restore ended at offset {end}, but the source now ends at {now}; \
                 delete the topic, and restore it again"
            )];
        }
        restored
            .gaps(end)
            .map(|gap| {
                format!("an earlier restore has left out the offsets {} to {}", gap.start, gap.end)
            })
            .collect()
    }

    pub(super) fn adopt(
        &mut self,
        existing: &Existing,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        let (name, hidden) = (&self.entry.name, existing.hidden.as_ref()?);
        match (
            self.entry.remote,
            RemoteTopicId::of(hidden).zip(hidden.get(ORIGIN).and_then(|text| Origin::parse(text))),
        ) {
            // Nothing marks such a topic as restored, and the restore does not write to it.
            (None, _) if usize::try_from(self.entry.partitions) == Ok(existing.partitions) => {}
            (Some(wanted), Some((id, Origin::Restored { source, partitions, leader_epoch })))
                if source == wanted =>
            {
                if partitions < self.entry.partitions {
                    warnings.push(format!(
                        "`{name}` has grown since its restore began; only {partitions} \
                         partition(s) are restored"
                    ));
                    self.entry.partitions = partitions;
                }
                self.target = Some(Target { id, leader_epoch });
            }
            _ => {
                return Err(format!(
                    "topic `{name}` already exists, and is not from this restore; delete it, or \
                     choose the other topics with --topic"
                ));
            }
        }
        self.exists = true;
        Ok(())
    }

    pub(super) fn request(&self) -> CreatableTopic {
        let highest =
            self.manifests.iter().map(|manifest| manifest.leader_epoch().0).max().unwrap_or(0);
        let partitions = self.entry.partitions;
        let leader_epoch = LeaderEpoch(highest.saturating_add(EPOCH_MARGIN));
        // Kafka and older releases refuse the origin of a topic that is not tiered, so it is sent
        // only where defaults could conflict.
        let may_conflict = self.entry.configs.keys().any(|name| {
            name.ends_with(".compaction.lag.ms") || name == topic_keys::FLUSH_MESSAGES.name
        });
        let origin = match self.entry.remote {
            Some(source) => Some(Origin::Restored { source, partitions, leader_epoch }.to_string()),
            None => may_conflict.then(|| RESTORED_UNTIERED.to_owned()),
        };
        let configs = self
            .entry
            .configs
            .clone()
            .into_iter()
            .chain(origin.map(|origin| (ORIGIN.to_owned(), origin)));
        CreatableTopic {
            name: self.entry.name.clone(),
            num_partitions: partitions,
            replication_factor: self.entry.replication_factor,
            assignments: Vec::new(),
            configs: configs
                .map(|(name, value)| CreatableTopicConfig { name, value: Some(value) })
                .collect(),
        }
    }

    pub(super) fn retention_warning(
        &self,
        effective: &Properties,
        now: Timestamp,
    ) -> Option<String> {
        if !effective.get(topic_keys::CLEANUP_POLICY.name)?.contains("delete") {
            return None;
        }
        let limit = |name: &str| effective.get(name)?.parse::<u64>().ok();
        let (ms, bytes) =
            (limit(topic_keys::RETENTION_MS.name), limit(topic_keys::RETENTION_BYTES.name));
        let expired = |manifest: &Manifest| {
            let mut left = manifest.bytes();
            let expired = manifest.segments().iter().take_while(|segment| {
                left -= u64::from(segment.bytes);
                let age = u64::try_from(now.0.saturating_sub(segment.max_timestamp.0)).unwrap_or(0);
                ms.is_some_and(|ms| age > ms) || bytes.is_some_and(|bytes| left >= bytes)
            });
            expired.last().map_or(0, |last| last.end.since(manifest.start()))
        };
        let count =
            Some(self.manifests.iter().map(expired).sum::<i64>()).filter(|count| *count > 0)?;
        Some(format!(
            "`{}`: retention will delete {count} of the restored offsets at once; to keep them, \
             restore the topic with `--config retention.ms=-1 --config retention.bytes=-1`",
            self.entry.name
        ))
    }
}
