//! The controller may accept an ISR change whose response was lost. So the leader waits for its
//! members until the partition's state changes, even if it has sent the change again in vain.

use crate::check::Facts;
use crate::check::rule::{Node, Rule};
use klamm_core::broker::{Effect, Input};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{CallId, PartitionId};
use klamm_protocol::wire::api::alter_partition::{
    AlterPartitionRequest, BrokerState, PartitionData,
};
use klamm_protocol::{Request, Response};
use klamm_spec::reads::with_topics;

#[derive(Debug, Default)]
pub(crate) struct UnknownProposals {
    sent: SortedMap<CallId, AlterPartitionRequest>,
    unknown: SortedMap<PartitionId, PartitionData>,
}

impl Rule for UnknownProposals {
    fn on_effect(&mut self, _: Node<'_>, effect: &Effect) -> Verdict {
        if let Effect::Call { call, body: Request::AlterPartition(request), .. } = effect {
            self.sent.insert(*call, request.clone());
        }
        Ok(())
    }

    fn on_input(&mut self, _: &Facts, _: u32, input: &Input) {
        let Input::Answer { call, outcome, .. } = input else { return };
        let Some(request) = self.sent.remove(call) else { return };
        if let Ok(Response::AlterPartition(response)) = outcome {
            let results = with_topics(&response.topics, |it| &it.partitions);
            for (topic, it) in results.filter(|(_, it)| it.error_code.is_none()) {
                let id = PartitionId { topic: topic.topic_id, index: it.partition_index };
                self.unknown.remove(&id);
            }
            return;
        }
        for (topic, it) in with_topics(&request.topics, |it| &it.partitions) {
            let id = PartitionId { topic: topic.topic_id, index: it.partition_index };
            self.unknown.insert(id, it.clone());
        }
    }

    fn after_event(&mut self, Node { view, .. }: Node<'_>) -> Verdict {
        // No controller accepts a proposal with an earlier registration of a broker.
        let is_current = |member: &BrokerState| {
            let broker = view.image().brokers().get(&member.broker_id);
            broker.is_some_and(|it| !(0..it.epoch).contains(&member.broker_epoch))
        };
        let mut verdict = Ok(());
        self.unknown.retain(|id, proposal| {
            let Some(partition) = view.partition(*id) else { return false };
            let members = &proposal.new_isr_with_epochs;
            let leader = partition.leader().filter(|it| it.epoch == proposal.leader_epoch);
            let isr = leader.and_then(|it| it.isr()).filter(|it| {
                it.partition_epoch() == proposal.partition_epoch && members.iter().all(is_current)
            });
            let Some(isr) = isr else { return false };
            let mut ids = members.iter().map(|it| it.broker_id);
            if let Some(id) = ids.find(|id| !isr.maximal_members().any(|it| it == id)) {
                verdict = Err(format!(
                    "{}: does not wait for a replica that the controller may have added to the \
                     ISR [broker {id}]",
                    partition.folder()
                ));
            }
            true
        });
        verdict
    }
}
