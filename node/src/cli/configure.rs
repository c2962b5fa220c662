//! Changes the configs of a topic or of brokers, after it has counted the records that the change
//! lets them delete.

use super::ask::{address, briefly};
use super::configs::{self, BROKER, Described, TOPIC};
use super::confirm::{Confirm, records};
use super::output::outln;
use super::position::Position;
use super::{offsets, time};
use crate::brokers::Connected;
use anyhow::{Context as _, Result, bail};
use klamm_client::admin::log_dirs::LogDirs;
use klamm_config::{Key, Layers, Properties, Source, topic_keys};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::incremental_alter_configs::AlterableConfig;
use std::collections::BTreeMap;

/// The topic configs that decide which records are deleted.
const KEYS: [&Key; 7] = [
    topic_keys::CLEANUP_POLICY.key,
    topic_keys::DELETE_RETENTION_MS.key,
    topic_keys::MIN_COMPACTION_LAG_MS.key,
    topic_keys::REMOTE_STORAGE_ENABLE.key,
    topic_keys::RETENTION_BYTES.key,
    topic_keys::RETENTION_MS.key,
    topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE.key,
];

const DELETE_ON_DISABLE: &str = topic_keys::REMOTE_LOG_DELETE_ON_DISABLE.name;

/// Whose configs change: a topic, one broker at its address, or with an empty name all brokers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub(super) kind: i8,
    pub(super) name: &'a str,
    pub(super) at: Option<&'a Address>,
}

impl Target<'_> {
    pub(super) async fn configure(
        self,
        admin: &mut Admin,
        changes: &[AlterableConfig],
        confirm: Confirm,
    ) -> Result<()> {
        let name = configs::resource_name(self.kind, self.name);
        configs::validate(admin, self.at, self.kind, self.name, changes).await?;
        let unknown = |why| {
            (vec![format!("{name}: cannot tell whether this deletes records: {why:#}")], false)
        };
        let (losses, deletes_only_copy) = self.losses(admin, changes).await.unwrap_or_else(unknown);
        // The broker also accepts a value that was stored long ago, or that a restore has brought
        // along.
        if deletes_only_copy
            && confirm.is_unattended()
            && changes.iter().all(|change| change.name != DELETE_ON_DISABLE)
        {
            bail!(
                "{}\nnothing was changed; to confirm, add `--set {DELETE_ON_DISABLE}=true` or \
                 `--yes`",
                losses.join("\n")
            );
        }
        if confirm.approve(&losses)? {
            configs::alter(admin, self.at, self.kind, &[self.name.to_owned()], changes).await?;
            outln!("configured {}", name.trim_matches('`'));
        }
        Ok(())
    }

    /// Also returns whether they may include records that only the bucket has, because tiering is
    /// disabled.
    async fn losses(
        self,
        admin: &mut Admin,
        changes: &[AlterableConfig],
    ) -> Result<(Vec<String>, bool)> {
        if !changes.iter().any(|change| decides_deletion(&change.name)) {
            return Ok((Vec::new(), false));
        }
        let (topics, source) = if self.kind == TOPIC {
            (vec![self.name.to_owned()], Source::Topic)
        } else {
            let all = admin.metadata(None).await?.topics.into_iter().filter_map(|topic| topic.name);
            (all.collect(), if self.name.is_empty() { Source::Cluster } else { Source::Broker })
        };
        // A topic's description omits defaults that are given in hours or minutes. Its owner may
        // not be allowed to read the broker's.
        let defaults = self.describe_broker(admin).await.unwrap_or_default();
        let (mut losses, mut deletes_only_copy) = (Vec::new(), false);
        for (topic, described) in
            configs::describe_topics(admin, &topics, &KEYS.map(|key| key.name)).await?
        {
            let mut before = Settings::default();
            before.add(&described?);
            if !defaults.is_empty() {
                // A topic shows the value that the nodes agree on as a config of its broker.
                let agreed = before.0.remove(&Source::Broker);
                before.0.retain(|layer, _| *layer == Source::Topic);
                before.add(&defaults);
                before.0.entry(Source::Broker).or_default().extend(agreed.into_iter().flatten());
            }
            let mut after = before.changed(source, changes);
            // The other brokers may not have this one's overrides.
            after.0.retain(|layer, _| source != Source::Cluster || *layer != Source::Broker);
            for risk in risks(&before, &after) {
                let count = risk.count(admin, &topic, &after).await.ok();
                deletes_only_copy |= risk == Risk::Untiering && count != Some(0);
                losses.push(format!(
                    "{topic}: {}: {}",
                    differences(&before, &after),
                    risk.describe(count)
                ));
            }
        }
        Ok((losses, deletes_only_copy))
    }

    async fn describe_broker(self, admin: &mut Admin) -> Result<Described> {
        if self.at.is_some() {
            return configs::describe(admin, self.at, BROKER, self.name).await;
        }
        let broker = admin
            .metadata(Some(&[]))
            .await?
            .brokers
            .into_iter()
            .next()
            .context("the cluster has no broker")?;
        configs::describe(admin, Some(&address(&broker)), BROKER, &broker.node_id.to_string()).await
    }
}

/// Whether `name` is one of [`KEYS`], or a broker's default for one.
fn decides_deletion(name: &str) -> bool {
    let defaults = KEYS.into_iter().flat_map(|key| key.inherits);
    KEYS.iter().chain(defaults).any(|key| key.name == name)
}

/// What is set for a topic, at each level.
#[derive(Clone, Debug, Default)]
struct Settings(BTreeMap<Source, Properties>);

impl Settings {
    fn add(&mut self, described: &Described) {
        for synonym in described
            .iter()
            .flat_map(|config| &config.synonyms)
            .filter(|synonym| decides_deletion(&synonym.name))
        {
            let source = [Source::Topic, Source::Broker, Source::Cluster, Source::Static]
                .into_iter()
                .find(|it| it.wire() == synonym.source);
            if let Some((source, value)) = source.zip(synonym.value.clone()) {
                self.0.entry(source).or_default().insert(synonym.name.clone(), value);
            }
        }
    }

    fn changed(&self, source: Source, changes: &[AlterableConfig]) -> Self {
        let mut changed = self.clone();
        let layer = changed.0.entry(source).or_default();
        for change in changes {
            match &change.value {
                Some(value) => layer.insert(change.name.clone(), value.clone()),
                None => layer.remove(&change.name),
            };
        }
        changed
    }

    /// The effective value of one of [`KEYS`].
    fn get(&self, key: &Key) -> String {
        let empty = Properties::new();
        let layer = |source| self.0.get(&source).unwrap_or(&empty);
        let layers = Layers {
            detected_memory: None,
            broker: layer(Source::Broker),
            cluster: layer(Source::Cluster),
            fixed: layer(Source::Static),
        };
        let (value, _) = key.effective(layer(Source::Topic), layers);
        value.map(|value| value.to_string()).unwrap_or_default()
    }

    /// The limit in `key`, if it is not negative and the cleanup policy includes `policy`.
    fn limit(&self, policy: &str, key: &Key) -> Option<i64> {
        self.get(key).parse().ok().filter(|limit| {
            *limit >= 0 && self.get(topic_keys::CLEANUP_POLICY.key).contains(policy)
        })
    }
}

fn differences(before: &Settings, after: &Settings) -> String {
    let changed = KEYS.into_iter().filter(|key| before.get(key) != after.get(key));
    changed
        .map(|key| format!("{} changes from {} to {}", key.name, before.get(key), after.get(key)))
        .collect::<Vec<_>>()
        .join(", ")
}

/// A way in which a change deletes records that were kept before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Risk {
    Age { ms: i64 },
    Size { bytes: i64 },
    Compaction,
    Untiering,
    UncleanElection,
}

fn risks(before: &Settings, after: &Settings) -> Vec<Risk> {
    let lowered = |policy, key| {
        after
            .limit(policy, key)
            .filter(|new| before.limit(policy, key).is_none_or(|old| *new < old))
    };
    let turns = |key, value: &str| before.get(key) != value && after.get(key) == value;
    let compacts_more = lowered("compact", topic_keys::MIN_COMPACTION_LAG_MS.key)
        .or(lowered("compact", topic_keys::DELETE_RETENTION_MS.key));
    let risks = [
        lowered("delete", topic_keys::RETENTION_MS.key).map(|ms| Risk::Age { ms }),
        lowered("delete", topic_keys::RETENTION_BYTES.key).map(|bytes| Risk::Size { bytes }),
        compacts_more.map(|_| Risk::Compaction),
        turns(topic_keys::REMOTE_STORAGE_ENABLE.key, "false").then_some(Risk::Untiering),
        turns(topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE.key, "true")
            .then_some(Risk::UncleanElection),
    ];
    risks.into_iter().flatten().collect()
}

impl Risk {
    fn describe(self, count: Option<i64>) -> String {
        let count = records(count);
        match self {
            Self::Age { ms } => format!(
                "this deletes {count} now, and all others once they are {:?} old",
                millis(ms)
            ),
            Self::Size { bytes } => format!(
                "this deletes the oldest records of partitions with more than {bytes} bytes: \
                 {count} now"
            ),
            Self::Compaction => format!(
                "compaction deletes tombstones and all but the last record of each key, among \
                 {count}"
            ),
            Self::Untiering => format!(
                "this deletes the records that are only in the bucket: {count}; to keep them and \
                 only stop uploads, set remote.log.copy.disable=true instead"
            ),
            Self::UncleanElection => {
                format!("a replica that is not in sync may become the leader, and lose {count}")
            }
        }
    }

    async fn count(self, admin: &mut Admin, topic: &str, after: &Settings) -> Result<i64> {
        let parts = offsets::partitions(admin, topic).await?;
        let bounds = offsets::bounds(admin, &parts).await?;
        let mut kept_from = bounds.1.clone();
        if let Self::Age { ms } = self {
            let oldest = Position::Time(Timestamp(time::now().0.saturating_sub(ms).max(0)));
            kept_from = offsets::resolve(admin, &bounds, oldest).await?;
        }
        if self == Self::Untiering {
            kept_from.extend(local_starts(admin, topic).await?);
        }
        // Brokers report only the local size of a tiered partition.
        if let Self::Size { bytes } = self
            && after.get(topic_keys::REMOTE_STORAGE_ENABLE.key) != "true"
        {
            let (metadata, mut dirs) =
                (admin.metadata(Some(&[topic.to_owned()])).await?, LogDirs::default());
            for broker in &metadata.brokers {
                dirs.add(&mut Connected(admin), &metadata, broker).await?;
            }
            kept_from.retain(|part, _| {
                dirs.sizes.get(part).is_none_or(|size| *size > bytes.unsigned_abs())
            });
        }
        Ok(offsets::distance(&bounds.0, &kept_from))
    }
}

/// From where every replica has the records of a tiered partition, since any of them may become the
/// leader. It omits a partition if one does not say.
async fn local_starts(admin: &mut Admin, topic: &str) -> Result<offsets::Offsets> {
    let (metadata, mut dirs) =
        (admin.metadata(Some(&[topic.to_owned()])).await?, LogDirs::default());
    for broker in &metadata.brokers {
        drop(briefly(dirs.add(&mut Connected(admin), &metadata, broker)).await);
    }
    let starts =
        metadata.topics.iter().flat_map(|topic| &topic.partitions).filter_map(|partition| {
            let part = TopicPartition::new(topic, partition.partition_index.0);
            let starts = partition
                .replica_nodes
                .iter()
                .map(|id| Some(dirs.tiers.get(&(part.clone(), *id))?.local_start));
            let highest = starts.collect::<Option<Vec<_>>>()?.into_iter().max()?;
            Some((part, highest))
        });
    Ok(starts.collect())
}

/// Its debug format is the one for people, as in `1h 30m`.
fn millis(ms: i64) -> jiff::SignedDuration {
    jiff::SignedDuration::from_millis(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(settings: &Settings, source: Source, pairs: &str) -> Settings {
        let (set, unset): (Vec<String>, Vec<String>) =
            pairs.split_whitespace().map(str::to_owned).partition(|pair| pair.contains('='));
        settings.changed(source, &configs::changes(&set, &unset).unwrap())
    }

    #[test]
    fn a_change_is_a_risk_if_it_deletes_what_was_kept() {
        let defaults = set(&Settings::default(), Source::Static, "log.retention.hours=2");
        let (age, topic, cluster) = (|ms| Risk::Age { ms }, Source::Topic, Source::Cluster);
        for (own, source, change, expected) in [
            ("", topic, "retention.ms=7", vec![age(7)]),
            ("", topic, "retention.ms=7200001 retention.bytes=-1", vec![]),
            ("retention.ms=-1", topic, "retention.ms", vec![age(7_200_000)]),
            ("retention.ms=5", topic, "retention.ms=-1", vec![]),
            ("cleanup.policy=compact", topic, "cleanup.policy", vec![age(7_200_000)]),
            ("cleanup.policy=compact", topic, "retention.ms=7", vec![]),
            ("cleanup.policy=compact", topic, "delete.retention.ms=7", vec![Risk::Compaction]),
            (
                "",
                topic,
                "cleanup.policy=compact,delete retention.bytes=9",
                vec![Risk::Size { bytes: 9 }, Risk::Compaction],
            ),
            (
                "remote.storage.enable=true",
                topic,
                "remote.storage.enable=FALSE",
                vec![Risk::Untiering],
            ),
            (
                "",
                cluster,
                "log.retention.ms=7 unclean.leader.election.enable=true",
                vec![age(7), Risk::UncleanElection],
            ),
            ("retention.ms=9", cluster, "log.retention.ms=7", vec![]),
        ] {
            let before = set(&defaults, topic, own);
            assert_eq!(risks(&before, &set(&before, source, change)), expected, "{own}: {change}");
        }
    }
}
