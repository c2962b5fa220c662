//! What a follower that restarts its log at the leader's log start offset knows of the deleted
//! records.

use super::{deletion, with_records};
use crate::answer;
use crate::cluster::reassigned;
use crate::trio::{Trio, flip};
use klamm_log::store::StoreOp;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Uuid};
use klamm_protocol::passes;
use klamm_protocol::wire::api::fetch_snapshot::{
    FetchSnapshotRequest, PartitionSnapshot, SnapshotId, TopicSnapshot,
};
use klamm_protocol::wire::api::klamm::{
    FetchProducerStateRequest, ProducerState, ProducerStateQuery,
};
use klamm_protocol::wire::record::Identity;
use klamm_protocol::{ApiKey, Response};
use std::time::Duration;

/// Takes a follower down, writes with `write`, and deletes the records below `start`. Returns the
/// follower.
fn overtaken(start: i64, write: impl FnOnce(&mut Trio)) -> (Trio, i32) {
    let mut trio = with_records(&[("log.dir.probation.ms", "0")], 4);
    let late = trio.followers("t")[0];
    trio.kill(late);
    trio.advance(Duration::from_secs(40));
    write(&mut trio);
    let deleted = answer!(DeleteRecords, trio.ask(trio.leader("t"), 2, deletion(start, 10_000)));
    assert_eq!(deleted.topics[0].partitions[0].error_code, E::NONE);
    (trio, late)
}

#[test]
fn the_deleted_part_of_a_straddling_batch_is_hidden_before_the_next_fetch_response() {
    let (mut trio, late) =
        overtaken(6, |trio| assert_eq!(trio.produce_many("t", 1, 4, -1), E::NONE));
    // Only responses with records, or with an error of their own, get through.
    trio.tamper(
        late,
        Some(|response| {
            let Response::Fetch(fetch) = response else { return };
            let all = fetch.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
            all.filter(|it| {
                it.log_start_offset.0 == 6
                    && it.records.as_ref().is_none_or(|records| records.is_empty())
            })
            .for_each(|it| it.error_code = E::UNKNOWN_LEADER_EPOCH);
        }),
    );
    trio.start(late);
    trio.advance(Duration::from_secs(20));
    assert!(trio.isr("t").contains(&late));
    assert_eq!((trio.bases(late, "t"), trio.ends(late, "t")), (vec![4], [6, 8, 8, 8]));
}

const WAIT: Duration = Duration::from_secs(10);

/// Sends a producer's first batch, of four records. Returns its offset.
fn write(trio: &mut Trio, producer: i64) -> i64 {
    let identity =
        Identity { id: ProducerId(producer), epoch: ProducerEpoch(0), sequence: Sequence(0) };
    let sent = trio.begin_produce_as(trio.leader("t"), "t", 4, -1, identity);
    trio.advance(Duration::from_secs(1));
    let response = answer!(Produce, trio.answer(sent).expect("in time"))
        .responses
        .remove(0)
        .partition_responses
        .remove(0);
    assert_eq!(response.error_code, E::NONE);
    response.base_offset.0
}

/// As `overtaken`, with batches of producers 1 and 2 at offsets 4 and 8.
fn with_producers(start: i64) -> (Trio, i32) {
    overtaken(start, |trio| assert_eq!([write(trio, 1), write(trio, 2)], [4, 8]))
}

/// Makes the follower leader, and returns the offsets at which it acknowledges the retries of both
/// producers.
fn retry_at(trio: &mut Trio, late: i32) -> [i64; 2] {
    trio.advance(WAIT);
    let leader = trio.leader("t");
    let other = trio.followers("t").into_iter().find(|node| *node != late).expect("there are two");
    trio.ask(other, 0, reassigned(&[late, other, leader]));
    trio.stop(leader);
    trio.advance(WAIT);
    assert_eq!(trio.leader("t"), late);
    [write(trio, 1), write(trio, 2)]
}

fn is_snapshot(op: &StoreOp, at: i64) -> bool {
    matches!(op, StoreOp::Save { name, .. } if *name == format!("t-0/{at:020}.snapshot"))
}

fn snapshots(response: &mut Response) -> impl Iterator<Item = &mut ProducerState> {
    let states = if let Response::FetchProducerState(response) = response {
        &mut response.partitions[..]
    } else {
        &mut []
    };
    states.iter_mut()
}

#[test]
fn a_restarted_replica_recognizes_the_retry_of_a_deleted_batch() {
    passes!("a follower copies the producers of deleted records");
    // At a batch, within one, and at the log end offset.
    for start in [8, 10, 12] {
        let (mut trio, late) = with_producers(start);
        trio.start(late);
        trio.advance(WAIT);
        trio.kill(late);
        trio.drop_requests(late, ApiKey::FetchProducerState);
        trio.start(late);
        assert_eq!(retry_at(&mut trio, late), [4, 8], "log start offset {start}");
    }
}

#[test]
fn a_follower_that_crashes_before_its_producers_are_durable_copies_them_again() {
    for (start, snapshot) in [(12, 12), (10, 10), (10, 8)] {
        let (mut trio, late) = with_producers(start);
        trio.hold(late, move |op| is_snapshot(op, snapshot));
        trio.start(late);
        trio.advance(WAIT);
        assert!(!trio.isr("t").contains(&late) && trio.bases(late, "t").is_empty());
        trio.kill(late);
        trio.stop_holding(late);
        trio.start(late);
        assert_eq!(retry_at(&mut trio, late), [4, 8], "log start offset {start}");
    }
}

#[test]
fn a_follower_that_shuts_down_without_its_producers_copies_them_later() {
    let (mut trio, late) = with_producers(12);
    trio.drop_requests(late, ApiKey::FetchProducerState);
    trio.start(late);
    trio.advance(WAIT);
    assert_eq!((trio.ends(late, "t"), trio.isr("t").contains(&late)), ([12; 4], false));
    trio.stop(late);
    trio.advance(WAIT);
    trio.stop_dropping();
    trio.start(late);
    assert_eq!(retry_at(&mut trio, late), [4, 8]);
}

#[test]
fn a_follower_stays_out_of_the_isr_until_its_disk_has_room_for_the_producers() {
    for snapshot in [10, 8] {
        let (mut trio, late) = with_producers(10);
        trio.hold(late, move |op| is_snapshot(op, snapshot));
        trio.start(late);
        trio.advance(WAIT);
        trio.fill_disk(late);
        trio.stop_holding(late);
        trio.advance(WAIT);
        assert!(!trio.isr("t").contains(&late));
        trio.free_space(late);
        assert_eq!(retry_at(&mut trio, late), [4, 8]);
    }
}

#[test]
fn a_corrupt_producer_snapshot_is_fetched_again() {
    passes!("a fetched producer snapshot is corrupt");
    let (mut trio, late) = with_producers(12);
    trio.tamper(late, Some(|response| snapshots(response).for_each(|it| flip(&mut it.snapshot))));
    trio.start(late);
    trio.advance(WAIT);
    assert!(!trio.isr("t").contains(&late));
    trio.tamper(late, None);
    assert_eq!(retry_at(&mut trio, late), [4, 8]);
}

#[test]
fn a_follower_warns_and_continues_if_the_producer_state_is_too_large() {
    let (mut trio, late) = with_producers(8);
    trio.tamper(
        late,
        Some(|response| snapshots(response).for_each(|it| it.error_code = E::MESSAGE_TOO_LARGE)),
    );
    trio.start(late);
    assert_eq!(retry_at(&mut trio, late), [12, 8]);
    assert!(trio.notes.iter().any(|(node, text)| *node == late
        && text.starts_with("t-0: replicating without the producer state")));
}

#[test]
fn only_the_current_leader_serves_its_producer_state_in_either_encoding() {
    let (mut trio, late) = with_producers(8);
    let leader = trio.leader("t");
    let follower =
        trio.followers("t").into_iter().find(|node| *node != late).expect("there are two");
    let mut ask = |node, name: &str, epoch, max_bytes| {
        let (current_leader_epoch, log_start_offset) = (LeaderEpoch(epoch), Offset(8));
        let (_, image) = trio.broker(node).committed_metadata();
        let topic_id = image.topic(name).map_or(Uuid([7; 16]), |topic| topic.id);
        let query = ProducerStateQuery {
            topic_id,
            current_leader_epoch,
            log_start_offset,
            ..Default::default()
        };
        let request = FetchProducerStateRequest { max_bytes, partitions: vec![query] };
        let state = answer!(FetchProducerState, trio.ask(node, 0, request)).partitions.remove(0);

        let snapshot_id = SnapshotId { end_offset: log_start_offset, epoch: LeaderEpoch(-1) };
        let partition =
            PartitionSnapshot { current_leader_epoch, snapshot_id, ..Default::default() };
        let topics = vec![TopicSnapshot { name: name.to_owned(), partitions: vec![partition] }];
        let request = FetchSnapshotRequest { max_bytes, topics, ..Default::default() };
        let response = answer!(FetchSnapshot, trio.ask(node, 1, request));
        let legacy = &response.topics[0].partitions[0];
        assert_eq!(
            (legacy.error_code, &legacy.unaligned_records),
            (state.error_code, &state.snapshot)
        );
        state.error_code
    };
    assert_eq!(ask(leader, "t", -1, 100), E::NONE);
    assert_eq!(ask(leader, "t", -1, 20), E::MESSAGE_TOO_LARGE);
    assert_eq!(ask(leader, "t", 99, 100), E::UNKNOWN_LEADER_EPOCH);
    assert_eq!(ask(leader, "other", -1, 100), E::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(ask(follower, "t", -1, 100), E::NOT_LEADER_OR_FOLLOWER);
}
