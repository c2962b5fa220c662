//! Checks fetch responses: the preferred read replica (KIP-392), and the high watermark that a
//! follower reports.

use crate::check::rule::{Node, Rule};
use klamm_core::broker::{Effect, View};
use klamm_explore::show;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::wire::Chunk;
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_spec::reads::with_topics;

#[derive(Debug, Default)]
pub(crate) struct FetchResponses;

impl Rule for FetchResponses {
    fn on_effect(&mut self, Node { view, .. }: Node<'_>, effect: &Effect) -> Verdict {
        let Effect::Reply { body: Response::Fetch(response), .. } = effect else { return Ok(()) };
        let results = || with_topics(&response.responses, |it| &it.partitions);
        // A response that waited for the store was built earlier, possibly in a different state.
        if results().any(|(_, result)| is_from_store(result)) {
            return Ok(());
        }
        // During a wait for a stalled directory, a topic may have been deleted and created again
        // under the same name.
        let is_stalled = results().any(|(_, it)| it.error_code == ErrorCode::REPLICA_NOT_AVAILABLE);
        for (topic, result) in results() {
            let named = || view.image().topic(&topic.topic).filter(|_| !is_stalled).map(|it| it.id);
            let topic = if topic.topic_id == Uuid::ZERO { named() } else { Some(topic.topic_id) };
            let id = topic.map(|topic| PartitionId { topic, index: result.partition_index });
            if let Some(partition) = id.and_then(|id| view.partition(id)) {
                check_partition(view, partition, result)
                    .map_err(|what| format!("{}: {what}", partition.folder()))?;
            }
        }
        Ok(())
    }
}

fn is_from_store(result: &PartitionData) -> bool {
    let pieces = result.records.iter().flat_map(|records| &records.0);
    result.error_code == ErrorCode::KAFKA_STORAGE_ERROR
        || pieces.into_iter().any(|piece| matches!(piece, Chunk::Region(_)))
}

fn check_partition(view: View<'_>, partition: &Partition, result: &PartitionData) -> Verdict {
    let high = partition.high_watermark();
    if partition.follower().is_some()
        && result.error_code == ErrorCode::NONE
        && result.high_watermark > high
    {
        return Err(format!(
            "a follower returned high watermark {} to a client, but its own is {high}",
            result.high_watermark
        ));
    }
    let is_outdated = |start| (Offset::ZERO..=start).contains(&result.high_watermark);
    if partition.id == View::METADATA
        && partition.leader().is_some_and(|it| {
            it.epoch == result.current_leader.leader_epoch && is_outdated(it.epoch_start)
        })
    {
        return Err(format!(
            "returned high watermark {} before a record of its own epoch was committed",
            result.high_watermark
        ));
    }
    let preferred = result.preferred_read_replica;
    if preferred.0 < 0 {
        return Ok(());
    }
    let Some(isr) = partition.leader().and_then(|leader| leader.isr()) else {
        return Err(format!(
            "preferred read replica {preferred} was returned by a replica that is not the leader"
        ));
    };
    let broker = view.image().brokers().get(&preferred);
    if preferred == view.id()
        || !isr.confirmed().contains(&preferred)
        || broker.is_none_or(|broker| broker.is_fenced)
    {
        return Err(format!(
            "preferred read replica {preferred} is the leader itself, fenced, unregistered or not \
             in the ISR {}",
            show::list(isr.confirmed())
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{assert_violation, broker, following, leading};
    use klamm_log::partition::isr::Isr;
    use klamm_log::partition::leader::Commit;
    use klamm_protocol::id::BrokerId;
    use klamm_protocol::time::Instant;

    fn check_response(partition: &Partition, high: i64, preferred: i32) -> Verdict {
        let result = PartitionData {
            high_watermark: Offset(high),
            preferred_read_replica: BrokerId(preferred),
            ..Default::default()
        };
        check_partition(broker(5, 5).view(), partition, &result)
    }

    #[test]
    fn a_follower_returns_no_higher_watermark_and_no_preferred_replica() {
        check_response(&following(2, 5), 2, -1).unwrap();
        assert_violation(
            "a follower returned high watermark 3 to a client, but its own is 2",
            check_response(&following(2, 5), 3, -1),
        );
        assert_violation(
            "preferred read replica 2 was returned by a replica that is not the leader",
            check_response(&following(2, 5), 2, 2),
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
        check_response(&leader, 5, 2).unwrap();
        // The node itself, a lagging replica, a fenced one, and an unregistered one.
        for preferred in [1, 3, 4, 5] {
            assert_violation(
                &format!("preferred read replica {preferred} is the leader itself, fenced"),
                check_response(&leader, 5, preferred),
            );
        }
    }
}
