//! The replication throttles of a rebalance or a decommission (KIP-73).
//!
//! A command may be interrupted, and others may throttle too. So each setting records in the
//! cluster how to undo it, and nothing else is removed:
//! - In a topic's list of throttled replicas, the entries of these commands follow [`MARKER`].
//! - Beside its rate, a broker gets the config `klamm.throttle.SIDE.RATE.FORMER_RATE`. The name
//!   holds the data, because brokers hide the values of unknown keys.

use super::moves;
use crate::cli::ask::address;
use crate::cli::configs::{self, BROKER, Described, TOPIC};
use anyhow::Result;
use klamm_client::admin::reassign::Copies;
use klamm_config::Source;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::incremental_alter_configs::AlterableConfig;
use std::collections::{BTreeMap, BTreeSet};

const SIDES: [&str; 2] = ["leader", "follower"];
const LISTS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
/// A replica of a partition that no topic has.
const MARKER: &str = "2147483647:0";
/// A config has at most 32,767 bytes.
const LIST_BYTES_MAX: usize = 32_000;

/// What only the running command can undo.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The rates of other commands that it has lowered, by broker and side.
    lowered: BTreeMap<(String, &'static str), i64>,
    /// The lists that were too long, and became `*`: the topic, and the change that restores the
    /// list.
    wildcards: Vec<(String, AlterableConfig)>,
}

impl Throttle {
    /// A broker has one rate for all moves. While other partitions are moving, it is never raised.
    pub(super) async fn set(admin: &mut Admin, copies: &Copies, rate: i64) -> Result<Self> {
        let has_others = moves::ongoing(admin).await?.keys().any(|part| !copies.contains_key(part));
        let mut throttle = Self::default();
        for broker in brokers(admin).await? {
            let mut changes = Vec::new();
            for side in SIDES {
                let current = broker.rate(side).filter(|_| has_others);
                if let Some(lower) = current.filter(|current| *current < rate) {
                    eprintln!(
                        "klamm: warning: broker {} keeps its {side} throttle of {lower}, which \
                         other moves use",
                        broker.name
                    );
                    continue;
                }
                throttle
                    .lowered
                    .extend(current.map(|current| ((broker.name.clone(), side), current)));
                changes.extend(broker.set(side, rate));
            }
            broker.alter(admin, &changes).await?;
        }
        let topics: BTreeSet<String> = copies.keys().map(|part| part.topic.to_string()).collect();
        for (topic, described) in
            configs::describe_topics(admin, &Vec::from_iter(topics), &LISTS).await?
        {
            let changes = throttle.extend_lists(&topic, &described?, copies);
            configs::alter(admin, None, TOPIC, &[topic], &changes).await?;
        }
        Ok(throttle)
    }

    fn extend_lists(
        &mut self,
        topic: &str,
        described: &Described,
        copies: &Copies,
    ) -> Vec<AlterableConfig> {
        let mut changes = Vec::new();
        for (side, key) in LISTS.into_iter().enumerate() {
            let current = configs::value(described, key).unwrap_or_default();
            let of_topic =
                copies.range(TopicPartition::new(topic, 0)..=TopicPartition::new(topic, i32::MAX));
            let added = of_topic.flat_map(|(part, brokers)| {
                brokers[side].iter().map(move |id| format!("{}:{id}", part.partition))
            });
            let mut list = extended(current, added);
            if list.len() > LIST_BYTES_MAX {
                list = "*".to_owned();
                self.wildcards.push((
                    topic.to_owned(),
                    configs::change(key.to_owned(), foreign_part(current)),
                ));
            }
            changes.push(configs::change(key.to_owned(), Some(list)));
        }
        changes
    }

    /// Undoes what these commands have set, unless a move still needs it. Returns whether it has
    /// removed their rates.
    pub(super) async fn remove(self, admin: &mut Admin) -> Result<bool> {
        for (topic, change) in self.wildcards {
            configs::alter(admin, None, TOPIC, &[topic], &[change]).await?;
        }
        let brokers = brokers(admin).await?;
        let has_rates =
            brokers.iter().any(|broker| SIDES.iter().any(|side| broker.undo(side).is_some()));
        let is_needed = restore_lists(admin).await?;
        for broker in brokers {
            let changes = SIDES.map(|side| match self.lowered.get(&(broker.name.clone(), side)) {
                Some(rate) if is_needed => broker.set(side, *rate),
                None if is_needed => Vec::new(),
                Some(_) | None => broker.restore(side),
            });
            broker.alter(admin, &changes.concat()).await?;
        }
        Ok(has_rates && !is_needed)
    }
}

/// Whether a broker has a rate of its own that none of these commands has set. `false` if that
/// cannot be read.
pub(super) async fn has_foreign_rate(admin: &mut Admin) -> bool {
    let brokers = brokers(admin).await.unwrap_or_default();
    brokers.iter().any(|broker| {
        SIDES.iter().any(|side| broker.own_rate(side).is_some() && broker.undo(side).is_none())
    })
}

/// Restores the lists of all topics that are not moving. Returns whether one that is moving remains
/// throttled.
async fn restore_lists(admin: &mut Admin) -> Result<bool> {
    let topics: Vec<String> =
        admin.metadata(None).await?.topics.into_iter().filter_map(|topic| topic.name).collect();
    let described = configs::describe_topics(admin, &topics, &LISTS).await?;
    let moving: BTreeSet<String> =
        moves::ongoing(admin).await?.keys().map(|part| part.topic.to_string()).collect();
    let mut is_needed = false;
    // A topic may have been deleted meanwhile.
    for (topic, described) in
        described.into_iter().filter_map(|(topic, described)| Some((topic, described.ok()?)))
    {
        let lists = LISTS.map(|key| (key, configs::value(&described, key).unwrap_or_default()));
        if moving.contains(&topic) {
            is_needed |= lists.iter().any(|(_, list)| !list.is_empty());
            continue;
        }
        let marked = lists.into_iter().filter(|(_, list)| list.contains(MARKER));
        let changes: Vec<_> =
            marked.map(|(key, list)| configs::change(key.to_owned(), foreign_part(list))).collect();
        if !changes.is_empty() {
            configs::alter(admin, None, TOPIC, &[topic], &changes).await?;
        }
    }
    Ok(is_needed)
}

fn extended(list: &str, added: impl Iterator<Item = String>) -> String {
    if list == "*" {
        return list.to_owned();
    }
    let all = list
        .split(',')
        .map(|entry| entry.trim().to_owned())
        .chain([MARKER.to_owned()])
        .chain(added);
    let mut seen = BTreeSet::from([String::new()]);
    all.filter(|entry| seen.insert(entry.clone())).collect::<Vec<_>>().join(",")
}

/// The entries that others have put into a list.
fn foreign_part(list: &str) -> Option<String> {
    let before = list.split_once(MARKER).map_or(list, |(before, _)| before).trim_end_matches(',');
    Some(before.to_owned()).filter(|before| !before.is_empty())
}

struct Broker {
    name: String,
    at: Address,
    configs: Described,
}

/// A `klamm.throttle.*` config.
struct Undo<'a> {
    key: &'a str,
    /// The broker's rate without these commands: the one before them, or one that was set since.
    rate: Option<i64>,
}

async fn brokers(admin: &mut Admin) -> Result<Vec<Broker>> {
    let mut brokers = Vec::new();
    for broker in admin.metadata(Some(&[])).await?.brokers {
        let (name, at) = (broker.node_id.to_string(), address(&broker));
        brokers.push(Broker {
            configs: configs::describe(admin, Some(&at), BROKER, &name).await?,
            name,
            at,
        });
    }
    Ok(brokers)
}

fn rate_key(side: &str) -> String {
    format!("{side}.replication.throttled.rate")
}

impl Broker {
    fn rate(&self, side: &str) -> Option<i64> {
        configs::value(&self.configs, &rate_key(side))?.parse().ok().filter(|rate| *rate < i64::MAX)
    }

    /// The rate that is set for this broker alone.
    fn own_rate(&self, side: &str) -> Option<i64> {
        let key = rate_key(side);
        self.configs
            .iter()
            .find(|it| it.name == key && it.config_source == Source::Broker.wire())?
            .value
            .as_ref()?
            .parse()
            .ok()
    }

    fn undo(&self, side: &str) -> Option<Undo<'_>> {
        let (prefix, own) = (format!("klamm.throttle.{side}."), self.own_rate(side));
        self.configs.iter().find_map(|config| {
            let (set, former) = config.name.strip_prefix(&prefix)?.split_once('.')?;
            Some(Undo {
                key: &config.name,
                rate: if set.parse().ok() == own { former.parse().ok() } else { own },
            })
        })
    }

    fn set(&self, side: &str, rate: i64) -> Vec<AlterableConfig> {
        let undo = self.undo(side);
        let former = undo.as_ref().map_or(self.own_rate(side), |undo| undo.rate);
        let key = format!(
            "klamm.throttle.{side}.{rate}.{}",
            former.map_or_else(|| "none".to_owned(), |former| former.to_string())
        );
        let stale = undo
            .filter(|undo| undo.key != key)
            .map(|undo| configs::change(undo.key.to_owned(), None));
        let changes = [
            configs::change(rate_key(side), Some(rate.to_string())),
            configs::change(key, Some("true".to_owned())),
        ];
        changes.into_iter().chain(stale).collect()
    }

    fn restore(&self, side: &str) -> Vec<AlterableConfig> {
        let Some(Undo { key, rate }) = self.undo(side) else { return Vec::new() };
        vec![
            configs::change(rate_key(side), rate.map(|rate| rate.to_string())),
            configs::change(key.to_owned(), None),
        ]
    }

    async fn alter(&self, admin: &mut Admin, changes: &[AlterableConfig]) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        configs::alter(admin, Some(&self.at), BROKER, std::slice::from_ref(&self.name), changes)
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_gets_its_former_entries_back() {
        for former in [None, Some("*"), Some("0:1,5:2")] {
            let once =
                extended(former.unwrap_or_default(), ["0:1", "0:3"].map(str::to_owned).into_iter());
            let twice = extended(&once, ["1:3".to_owned()].into_iter());
            assert!(
                twice == "*" || ["0:1", "0:3", "1:3"].iter().all(|entry| twice.contains(entry)),
                "{twice}"
            );
            assert_eq!(foreign_part(&twice).as_deref(), former);
        }
    }
}
