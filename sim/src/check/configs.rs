//! The dynamic configs that a broker uses are those of its metadata, whether a record or a snapshot
//! changed them.

use super::{IMAGES_COMPARED_UP_TO, Oracle};
use crate::world::trace::Trace;
use klamm_config::{Layers, Properties, TopicConfig};
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Uuid;
use std::hash::{Hash, Hasher as _};

/// What one node's configs were last compared with. Deriving a config is expensive, so each is kept
/// with the hash of its sources.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// The hash of all overrides and the number of replicas.
    all: Option<u64>,
    /// The hash of the process and its broker configs.
    broker: Option<u64>,
    topics: SortedMap<Uuid, (u64, TopicConfig)>,
}

impl Oracle {
    /// A node has applied metadata.
    pub(super) fn check_configs(&mut self, node: u32, view: View<'_>) -> Verdict {
        if view.image().counts().0.pow(2) > IMAGES_COMPARED_UP_TO || !view.is_serving() {
            return Ok(());
        }
        let outdated =
            self.nodes.entry(node).or_default().configs.outdated(view, self.correct_file.as_ref());
        outdated.map_or(Ok(()), |what| {
            Err(format!("a config in use differs from the metadata [{what}]"))
        })
    }

    /// The config that a replica would have if the file of every node were correct. Plans set no
    /// retention for single brokers.
    pub(super) fn intended_config(&self, view: View<'_>, partition: &Partition) -> TopicConfig {
        let (Some(fixed), Some(_)) =
            (&self.correct_file, view.image().topic_by_id(partition.id.topic))
        else {
            return (*partition.config).clone();
        };
        let layers = Layers { broker: &Properties::new(), fixed, ..view.layers() };
        TopicConfig::new(view.image().properties(&Resource::topic(&partition.topic)), layers)
    }
}

impl Expected {
    fn outdated(&mut self, view: View<'_>, correct_file: Option<&Properties>) -> Option<String> {
        let (image, layers) = (view.image(), view.layers());
        let overrides: Vec<(&Resource, &Properties)> =
            image.configured().map(|it| (it, image.properties(it))).collect();
        let all = hash(&(overrides, layers.broker, view.incarnation(), view.partitions().count()));
        if self.all.replace(all) == Some(all) {
            return None;
        }
        let broker = hash(&(view.incarnation(), layers.broker, layers.cluster));
        if self.broker.replace(broker) != Some(broker) {
            self.topics.clear();
        }
        for partition in
            view.partitions().filter(|partition| image.topic_by_id(partition.id.topic).is_some())
        {
            let own = image.properties(&Resource::topic(&partition.topic));
            let topic = partition.id.topic;
            let sources = hash(own);
            if self.topics.get(&topic).is_none_or(|(known, _)| *known != sources) {
                let config = TopicConfig::new(own, layers);
                if correct_file
                    .is_some_and(|fixed| !deletes_as_intended(&config, own, layers, fixed))
                {
                    return Some(format!(
                        "{} would be deleted by the settings of one wrong file",
                        partition.folder()
                    ));
                }
                self.topics.insert(topic, (sources, config));
            }
            if !view.uses_config(partition, &self.topics[&topic].1) {
                return Some(partition.folder());
            }
        }
        view.outdated_broker_config().map(str::to_owned)
    }
}

/// A restarted broker seldom leads before its file is corrected, so the rule about log start
/// offsets alone would rarely see a wrong retention.
fn deletes_as_intended(
    config: &TopicConfig,
    own: &Properties,
    layers: Layers<'_>,
    correct_file: &Properties,
) -> bool {
    let none = Properties::new();
    let intended = TopicConfig::new(own, Layers { broker: &none, fixed: correct_file, ..layers });
    (config.retention_ms, config.retention_bytes, config.unclean_election)
        == (intended.retention_ms, intended.retention_bytes, intended.unclean_election)
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = Trace::default();
    value.hash(&mut hasher);
    hasher.finish()
}
