//! The dynamic configs that a broker uses are those of its metadata, whether a record or a snapshot
//! changed them.

use crate::check::facts::{IMAGES_COMPARED_UP_TO, hash};
use crate::check::rule::{Node, Rule};
use klamm_config::{Layers, Properties, TopicConfig};
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;

/// What one node's configs were last compared with. Deriving a config is expensive, so each is kept
/// with the hash of its sources.
#[derive(Debug, Default)]
pub(crate) struct Configs {
    /// The hash of all overrides and the number of replicas.
    all: Option<u64>,
    /// The hash of the broker configs.
    broker: Option<u64>,
    /// By the hash of a topic's overrides.
    topics: SortedMap<u64, TopicConfig>,
}

impl Rule for Configs {
    fn on_applied(&mut self, Node { view, facts, .. }: Node<'_>) -> Verdict {
        if view.image().counts().0.pow(2) > IMAGES_COMPARED_UP_TO || !view.is_serving() {
            return Ok(());
        }
        match self.outdated(view, facts.run.as_ref().map(|run| &run.correct_file)) {
            Some(what) => Err(format!("a config in use differs from the metadata [{what}]")),
            None => Ok(()),
        }
    }
}

impl Configs {
    fn outdated(&mut self, view: View<'_>, correct_file: Option<&Properties>) -> Option<String> {
        let (image, layers) = (view.image(), view.layers());
        let overrides: Vec<(&Resource, &Properties)> =
            image.configured().map(|it| (it, image.properties(it))).collect();
        let all = hash(&(overrides, layers.broker, view.partitions().count()));
        if self.all.replace(all) == Some(all) {
            return None;
        }
        let broker = hash(&(layers.broker, layers.cluster));
        if self.broker.replace(broker) != Some(broker) {
            self.topics.clear();
        }
        for partition in
            view.partitions().filter(|partition| image.topic_by_id(partition.id.topic).is_some())
        {
            let own = image.properties(&Resource::topic(&partition.topic));
            let sources = hash(own);
            if !self.topics.contains_key(&sources) {
                let config = TopicConfig::new(own, layers);
                // A restarted broker seldom leads before its file is corrected, so the rule about
                // log start offsets alone would rarely see a wrong retention.
                let intended = correct_file.map(|file| intended_config(view, partition, file));
                if intended.is_some_and(|intended| deletion(&intended) != deletion(&config)) {
                    return Some(format!(
                        "{} would be deleted by the settings of one wrong file",
                        partition.folder()
                    ));
                }
                self.topics.insert(sources, config);
            }
            if !view.uses_config(partition, &self.topics[&sources]) {
                return Some(partition.folder());
            }
        }
        view.outdated_broker_config().map(str::to_owned)
    }
}

/// The config that a replica would have if the file of every node were correct. Plans set no
/// retention for single brokers.
pub(super) fn intended_config(
    view: View<'_>,
    partition: &Partition,
    fixed: &Properties,
) -> TopicConfig {
    let layers = Layers { broker: &Properties::new(), fixed, ..view.layers() };
    TopicConfig::new(view.image().properties(&Resource::topic(&partition.topic)), layers)
}

/// The settings by which records can be lost.
fn deletion(config: &TopicConfig) -> impl PartialEq {
    (config.retention_ms, config.retention_bytes, config.unclean_election)
}
