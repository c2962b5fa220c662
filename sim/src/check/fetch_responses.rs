//! Checks fetch responses: the preferred read replica (KIP-392), and the high watermark that a
//! follower reports.

use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::wire::Chunk;
use klamm_protocol::wire::api::fetch::{FetchResponse, PartitionData};

/// Checks each partition of a response that was built in this event. A response that waited for the
/// store was built earlier, possibly in a different state.
pub(super) fn fetched<'a>(
    view: View<'a>,
    response: &'a FetchResponse,
) -> impl Iterator<Item = Verdict> + use<'a> {
    let has_waited =
        response.responses.iter().flat_map(|topic| &topic.partitions).any(is_from_store);
    // During a wait for a stalled directory, a topic may have been deleted and created again under
    // the same name.
    let is_stalled = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
        .any(|it| it.error_code == ErrorCode::REPLICA_NOT_AVAILABLE);
    let topics = response
        .responses
        .iter()
        .filter(move |topic| !(has_waited || (is_stalled && topic.topic_id == Uuid::ZERO)));
    topics.flat_map(move |topic| {
        let named = || view.image().topic(&topic.topic).map(|found| found.id);
        let id = if topic.topic_id == Uuid::ZERO { named() } else { Some(topic.topic_id) };
        topic.partitions.iter().filter_map(move |answer| {
            let id = PartitionId { topic: id?, index: answer.partition_index };
            let partition = view.partition(id)?;
            Some(
                judge(view, partition, answer)
                    .map_err(|what| format!("{}: {what}", partition.folder())),
            )
        })
    })
}

fn is_from_store(answer: &PartitionData) -> bool {
    let pieces = answer.records.iter().flat_map(|records| &records.0);
    answer.error_code == ErrorCode::KAFKA_STORAGE_ERROR
        || pieces.into_iter().any(|piece| matches!(piece, Chunk::Region(_)))
}

fn judge(view: View<'_>, partition: &Partition, answer: &PartitionData) -> Verdict {
    let high = partition.high();
    if partition.follower().is_some()
        && answer.error_code == ErrorCode::NONE
        && answer.high_watermark > high
    {
        return Err(format!(
            "a follower returned high watermark {} to a client, but its own is {high}",
            answer.high_watermark
        ));
    }
    let is_outdated = |start| (Offset::ZERO..=start).contains(&answer.high_watermark);
    if partition.id == View::METADATA
        && partition.leader().is_some_and(|it| {
            it.epoch == answer.current_leader.leader_epoch && is_outdated(it.epoch_start)
        })
    {
        return Err(format!(
            "returned high watermark {} before a record of its own epoch was committed",
            answer.high_watermark
        ));
    }
    let nearer = answer.preferred_read_replica;
    if nearer.0 < 0 {
        return Ok(());
    }
    let Some(isr) = partition.leader().and_then(|leader| leader.isr()) else {
        return Err(format!(
            "preferred read replica {nearer} was returned by a replica that is not the leader"
        ));
    };
    let broker = view.image().brokers().get(&nearer);
    if nearer == view.id()
        || !isr.confirmed().contains(&nearer)
        || broker.is_none_or(|broker| broker.is_fenced)
    {
        return Err(format!(
            "preferred read replica {nearer} is the leader itself, fenced, unregistered or not in \
             the ISR {}",
            show::list(isr.confirmed())
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{broker, following, leading, says};
    use super::*;
    use klamm_log::partition::isr::Isr;
    use klamm_log::partition::leader::Commit;
    use klamm_protocol::id::BrokerId;
    use klamm_protocol::time::Instant;

    fn tells(partition: &Partition, high: i64, nearer: i32) -> Verdict {
        let answer = PartitionData {
            high_watermark: Offset(high),
            preferred_read_replica: BrokerId(nearer),
            ..Default::default()
        };
        judge(broker(5, 5).view(), partition, &answer)
    }

    #[test]
    fn a_follower_tells_of_no_more_than_it_knows_and_sends_nobody_on() {
        tells(&following(2, 5), 2, -1).unwrap();
        says(
            "a follower returned high watermark 3 to a client, but its own is 2",
            tells(&following(2, 5), 3, -1),
        );
        says(
            "preferred read replica 2 was returned by a replica that is not the leader",
            tells(&following(2, 5), 2, 2),
        );
    }

    #[test]
    fn a_client_is_sent_only_to_another_replica_that_is_in_sync_and_not_fenced() {
        let isr = Isr::new(
            BrokerId(1),
            &[1, 2, 3, 4, 5].map(BrokerId),
            &[1, 2, 4, 5].map(BrokerId),
            0,
            Instant(0),
        );
        let leader = leading(5, Commit::Isr(isr));
        tells(&leader, 5, 2).unwrap();
        // The node itself, a lagging replica, a fenced one, and an unregistered one.
        for nearer in [1, 3, 4, 5] {
            says(
                &format!("preferred read replica {nearer} is the leader itself, fenced"),
                tells(&leader, 5, nearer),
            );
        }
    }
}
