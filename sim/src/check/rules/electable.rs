//! The controller never unassigns the last replicas that it may elect, unless the topic allows
//! unclean elections.

use crate::check::Facts;
use crate::check::facts::is_unclean;
use crate::check::rule::{PartitionChange, Rule};
use klamm_metadata::invariant::Verdict;

#[derive(Debug, Default)]
pub(crate) struct Electable;

impl Rule for Electable {
    fn on_partition(&mut self, facts: &Facts, change: &PartitionChange<'_>) -> Verdict {
        let PartitionChange { topic, id, former: Some(former), state, .. } = *change else {
            return Ok(());
        };
        let electable = || former.isr.iter().chain(&former.elr);
        let is_dropped = electable().next().is_some()
            && electable().all(|replica| !state.replicas.contains(replica));
        // A reassignment completes in the record that adds its last replica to the ISR.
        let is_replaced = !state.isr.is_empty() || !state.elr.is_empty();
        if is_dropped && !is_replaced && !is_unclean(&facts.image, topic) {
            let index = id.index;
            return Err(format!(
                "the controller removed the last electable replicas [{topic}-{index}]"
            ));
        }
        Ok(())
    }
}
