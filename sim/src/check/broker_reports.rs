//! Checks what a broker reports about itself to the controller. The controller has to trust it, and
//! a false report causes harm only after further faults.

use klamm_core::broker::View;
use klamm_explore::show;
use klamm_metadata::controller::directory;
use klamm_metadata::controller::image::Partition as Decided;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::assign_replicas_to_dirs::AssignReplicasToDirsRequest;

/// A broker registers with the claim that it has lost nothing since the registration `presented`.
/// In page-cache mode, no process may claim that for a registration under which it `died`, or for
/// any earlier one (KIP-966).
pub(super) fn registers(presented: i64, died: Option<i64>) -> Verdict {
    match died.filter(|died| (0..=*died).contains(&presented)) {
        Some(died) => Err(format!(
            "the broker claims a clean shutdown in broker epoch {presented}, but crashed in epoch \
             {died}"
        )),
        None => Ok(()),
    }
}

/// A broker reports the directories of its replicas, and which replicas it gives up.
pub(super) fn assigns(view: View<'_>, told: &AssignReplicasToDirsRequest) -> Verdict {
    for topic in
        told.directories.iter().filter(|dir| dir.id == directory::LOST).flat_map(|dir| &dir.topics)
    {
        for id in topic
            .partitions
            .iter()
            .map(|data| PartitionId { topic: topic.topic_id, index: data.partition_index })
        {
            let follows = view
                .partitions()
                .find(|partition| partition.id == id && partition.follower().is_some());
            let Some((partition, decided)) = follows.zip(view.image().partition(id)) else {
                continue;
            };
            let min = partition.config.min_insync_replicas as usize;
            gives_up(view.id(), decided, min)
                .map_err(|what| format!("{}: {what}", partition.folder()))?;
        }
    }
    Ok(())
}

/// A follower gives up a log that still accepts records. That must not stop all acknowledgements
/// while another replica has yet to come back.
pub(super) fn gives_up(follower: BrokerId, decided: &Decided, min: usize) -> Verdict {
    let left = decided.isr.iter().filter(|member| **member != follower).count();
    if left < min
        && min <= decided.isr.len()
        && decided.replicas.iter().any(|replica| !decided.isr.contains(replica))
    {
        return Err(format!(
            "a follower discarded a replica that min.insync.replicas requires {}",
            show::partition(decided)
        ));
    }
    Ok(())
}
