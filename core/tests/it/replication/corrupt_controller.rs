//! The active controller finds corruption in the metadata that it is about to send, without waiting
//! for its scrubber.

use super::*;

const METADATA: &str = "__cluster_metadata";
const NO_SCRUBBER: (&str, &str) = ("log.scrub.max.bytes.per.second", "0");
const SETTLED: Duration = Duration::from_secs(20);

/// Returns the active controller, and a voter that is down and has missed some topics.
fn with_lagging_voter(properties: &[(&str, &str)]) -> (Trio, i32, i32) {
    let mut trio = Trio::new(properties);
    trio.disable_tail_caches();
    let controller =
        (1..=3).find(|node| trio.broker(*node).view().quorum_led().is_some()).expect("one leads");
    let lagging = if controller == 3 { 2 } else { 3 };
    trio.kill(lagging);
    for name in ["a", "b", "c"] {
        trio.advance(Duration::from_secs(3));
        trio.create(name, 2, &[]);
    }
    (trio, controller, lagging)
}

fn assert_catches_up(trio: &mut Trio, node: i32) {
    trio.start(node);
    trio.advance(SETTLED);
    let view = trio.broker(node).view();
    assert!(
        view.is_serving() && view.image().topic("c").is_some(),
        "{:?}",
        trio.notes.iter().rev().take(5).collect::<Vec<_>>()
    );
}

#[test]
fn a_corrupt_batch_is_replaced_by_a_snapshot_and_never_sent() {
    let (mut trio, controller, lagging) = with_lagging_voter(&[NO_SCRUBBER]);
    trio.corrupt_records(
        controller,
        METADATA,
        *trio.bases(controller, METADATA).last().expect("it has batches"),
    );
    assert_catches_up(&mut trio, lagging);
    assert!(
        logged(&trio, controller, "replacing it with a snapshot")
            && !logged(&trio, lagging, "corrupt"),
        "{:?}",
        trio.notes
    );
}

#[test]
fn a_corrupt_batch_that_no_other_voter_has_does_not_block_the_quorum() {
    let (mut trio, controller, lagging) = with_lagging_voter(&[NO_SCRUBBER]);
    let other = 6 - controller - lagging;
    trio.kill(other);
    let topics = vec![CreatableTopic {
        name: "late".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    trio.send(
        controller,
        7,
        CreateTopicsRequest { topics, timeout_ms: 5000, ..Default::default() },
        Vec::new(),
    );
    let last = *trio.bases(controller, METADATA).last().expect("it has batches");
    assert!(!trio.bases(other, METADATA).contains(&last));
    trio.corrupt_records(controller, METADATA, last);
    trio.start(other);
    assert_catches_up(&mut trio, lagging);
    trio.create("d", 3, &[]);
}

#[test]
fn a_corrupt_snapshot_is_written_again() {
    passes!("a metadata snapshot is found corrupt while it is sent");
    let snapshots = [
        ("metadata.log.max.record.bytes.between.snapshots", "1"),
        ("metadata.max.retention.bytes", "0"),
    ];
    let (mut trio, controller, lagging) = with_lagging_voter(&snapshots);
    // A registration would add a record, and with it a new snapshot.
    trio.drop_requests(lagging, ApiKey::BrokerRegistration);
    trio.drop_requests(lagging, ApiKey::ControllerRegistration);
    trio.corrupt_files(controller, ".checkpoint");
    trio.start(lagging);
    trio.advance(SETTLED);
    assert!(trio.broker(lagging).view().image().topic("c").is_some(), "{:?}", trio.notes.last());
}
