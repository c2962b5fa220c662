//! Checks what a broker reports about itself to the controller. The controller has to trust it, and
//! a false report causes harm only after further faults.

use crate::check::rule::{Node, Rule};
use klamm_core::broker::{Effect, View};
use klamm_explore::show;
use klamm_metadata::controller::directory;
use klamm_metadata::controller::image::Partition as PartitionState;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Request;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::assign_replicas_to_dirs::AssignReplicasToDirsRequest;
use klamm_spec::reads::with_topics;

#[derive(Debug, Default)]
pub(crate) struct BrokerReports {
    /// The last registration under which it crashed, in page-cache mode.
    crashed_epoch: Option<i64>,
}

impl BrokerReports {
    pub(crate) fn on_crash(&mut self, broker_epoch: Option<i64>) {
        self.crashed_epoch = self.crashed_epoch.max(broker_epoch);
    }
}

impl Rule for BrokerReports {
    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        if let Effect::Call { body: Request::BrokerRegistration(request), .. } = effect {
            check_registration(request.previous_broker_epoch, self.crashed_epoch)?;
        } else if let Effect::Call { body: Request::AssignReplicasToDirs(request), .. } = effect {
            check_assignment(node.view, request)?;
        }
        Ok(())
    }
}

/// A broker registers with the claim that it has lost nothing since `claimed_epoch`.
/// In page-cache mode, no process may claim that for a registration under which it crashed
/// (`crashed_epoch`), or for any earlier one (KIP-966).
pub(super) fn check_registration(claimed_epoch: i64, crashed_epoch: Option<i64>) -> Verdict {
    match crashed_epoch.filter(|crashed_epoch| (0..=*crashed_epoch).contains(&claimed_epoch)) {
        Some(crashed_epoch) => Err(format!(
            "the broker claims a clean shutdown in broker epoch {claimed_epoch}, but crashed in \
             epoch {crashed_epoch}"
        )),
        None => Ok(()),
    }
}

/// A broker reports the directories of its replicas, and which replicas it gives up.
fn check_assignment(view: View<'_>, request: &AssignReplicasToDirsRequest) -> Verdict {
    let lost = request.directories.iter().filter(|dir| dir.id == directory::LOST);
    for (topic, data) in lost.flat_map(|dir| with_topics(&dir.topics, |it| &it.partitions)) {
        let id = PartitionId { topic: topic.topic_id, index: data.partition_index };
        let follows = view.partition(id).filter(|partition| partition.follower().is_some());
        if let Some((partition, state)) = follows.zip(view.image().partition(id)) {
            let min = partition.config.min_insync_replicas as usize;
            check_discarded_replica(view.id(), state, min)
                .map_err(|what| format!("{}: {what}", partition.folder()))?;
        }
    }
    Ok(())
}

/// A follower gives up a log that still accepts records. That must not stop all acknowledgements
/// while another replica has yet to come back.
pub(super) fn check_discarded_replica(
    follower: BrokerId,
    state: &PartitionState,
    min: usize,
) -> Verdict {
    let left = state.isr.iter().filter(|member| **member != follower).count();
    if left < min
        && min <= state.isr.len()
        && state.replicas.iter().any(|replica| !state.isr.contains(replica))
    {
        return Err(format!(
            "a follower discarded a replica that min.insync.replicas requires {}",
            show::partition(state)
        ));
    }
    Ok(())
}
