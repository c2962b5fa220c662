//! What a follower that restarts its log at the leader's log start offset knows of the deleted records.

use super::{deletion, with_records};
use crate::answer;
use crate::trio::Trio;
use klamm_core::error::ErrorCode as E;
use klamm_core::protocol::Response;
use std::time::Duration;

/// Takes a follower down, writes with `write`, and deletes the records below `start`. Returns the follower.
fn overtaken(start: i64, write: impl FnOnce(&mut Trio)) -> (Trio, i32) {
    let mut trio = with_records(&[], 4);
    let late = trio.followers("t")[0];
    trio.kill(late);
    trio.pass(Duration::from_secs(40));
    write(&mut trio);
    let deleted = answer!(DeleteRecords, trio.ask(trio.leader("t"), 2, deletion(start, 10_000)));
    assert_eq!(deleted.topics[0].partitions[0].error_code, E::NONE);
    (trio, late)
}

#[test]
fn the_deleted_part_of_a_straddling_batch_is_hidden_before_the_next_fetch_response() {
    let (mut trio, late) = overtaken(6, |trio| assert_eq!(trio.produce_many("t", 1, 4, -1), E::NONE));
    // Only responses with records, or with an error of their own, get through.
    trio.tamper(
        late,
        Some(|response| {
            let Response::Fetch(fetch) = response else { return };
            let all = fetch.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
            all.filter(|it| it.log_start_offset.0 == 6 && it.records.as_ref().is_none_or(|records| records.is_empty()))
                .for_each(|it| it.error_code = E::UNKNOWN_LEADER_EPOCH);
        }),
    );
    trio.start(late);
    trio.pass(Duration::from_secs(20));
    assert!(trio.isr("t").contains(&late));
    assert_eq!((trio.bases(late, "t"), trio.ends(late, "t")), (vec![4], [6, 8, 8, 8]));
}
