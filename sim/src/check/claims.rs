//! What a broker may tell the controller of itself. The controller has to believe it, and the harm
//! of a wrong word comes only with further faults.

use klamm_core::broker::View;
use klamm_explore::show;
use klamm_metadata::controller::directory;
use klamm_metadata::controller::image::Partition as Decided;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::assign_replicas_to_dirs::AssignReplicasToDirsRequest;

/// A broker registers as one that has lost nothing since the registration `presented`. In
/// page-cache mode no process can say so of one that has `died`, nor of any before that (KIP-966).
pub(super) fn registers(presented: i64, died: Option<i64>) -> Verdict {
    match died.filter(|died| (0..=*died).contains(&presented)) {
        Some(died) => Err(format!(
            "the broker claims a clean shutdown in broker epoch {presented}, but crashed in epoch \
             {died}"
        )),
        None => Ok(()),
    }
}

/// A broker tells where its replicas lie, and which it gives up.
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

/// A follower whose log still takes records gives it up: that must not end all acknowledgements
/// while another replica is yet to come back.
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
