//! The controller never unassigns the last replicas that it may elect, unless the topic allows
//! unclean elections.

use super::Rule;
use super::facts::Facts;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::PartitionId;

#[derive(Debug)]
pub(super) struct Electable;

impl Rule for Electable {
    fn on_metadata(&mut self, facts: Facts<'_>, before: &Image) -> Verdict {
        for topic in facts.image.changed_topics(before) {
            let configs = facts.image.properties(&Resource::topic(&topic.name));
            if configs.get("unclean.leader.election.enable").is_some_and(|it| it == "true") {
                continue;
            }
            for (index, now) in &topic.partitions {
                let id = PartitionId { topic: topic.id, index: *index };
                let Some(was) = before.partition(id) else { continue };
                let electable = || was.isr.iter().chain(&was.elr);
                let is_dropped = electable().next().is_some()
                    && electable().all(|replica| !now.replicas.contains(replica));
                // A reassignment completes in the record that adds its last replica to the ISR.
                let is_replaced = !now.isr.is_empty() || !now.elr.is_empty();
                if is_dropped && !is_replaced {
                    return Err(format!(
                        "the controller removed the last electable replicas [{}-{index}]",
                        topic.name
                    ));
                }
            }
        }
        Ok(())
    }
}
