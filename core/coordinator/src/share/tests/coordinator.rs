//! The share coordinator with two shards, on logs whose commits the test controls.

use super::*;
use crate::Topics;
use crate::groups::partition_for;
use crate::runtime::{Decision, Lifecycle};
use klamm_config::Layers;
use klamm_protocol::ApiKey;
use klamm_protocol::id::ConnId;
use klamm_protocol::request::Token;
use klamm_protocol::time::Now;

const SHARDS: [PartitionIndex; 2] = [PartitionIndex(0), PartitionIndex(1)];

/// Every topic exists, and has ten partitions.
struct AnyTopic;

impl Topics for AnyTopic {
    fn by_name(&self, _: &str) -> Option<(Uuid, i32)> {
        None
    }

    fn by_id(&self, _: Uuid) -> Option<(&str, i32)> {
        Some(("t", 10))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(std::iter::empty())
    }
}

fn now(seconds: u64) -> Now {
    Now { at: at(seconds), wall: Timestamp(0) }
}

/// A share partition in this shard.
fn key_in(shard: PartitionIndex) -> ShareKey {
    let key = |index| ShareKey {
        id: PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(index) },
        group: "g".into(),
    };
    (0..10).map(key).find(|key| partition_for(&key.to_string(), 2) == shard).unwrap()
}

/// A coordinator with one request, which has appended a record to each shard.
fn with_held_response() -> ShareCoordinator {
    let mut coordinator = ShareCoordinator::new(Layers::of_static(&Properties::new()));
    for shard in SHARDS {
        coordinator.load(now(0), shard, 2, Offset::ZERO..Offset::ZERO, Offset::ZERO);
    }
    let ops =
        SHARDS.map(|shard| (key_in(shard), StateOp::Initialize { epoch: 1, start: Offset(0) }));
    let token = Token { conn: ConnId(1), seq: 0 };
    coordinator.handle(now(0), token, ApiKey::InitializeShareGroupState, ops.into(), &AnyTopic);
    assert_eq!(errors(&mut coordinator), []);
    coordinator
}

/// Carries out the appends. Returns the error code of each result that was sent.
fn errors(coordinator: &mut ShareCoordinator) -> Vec<ErrorCode> {
    let mut errors = Vec::new();
    while let Some(decision) = coordinator.poll_decision() {
        if let Decision::Append { partition, mark, .. } = decision {
            coordinator.on_appended(partition, mark, Offset(1));
        } else if let Decision::Reply { body, .. } = decision {
            for (_, result) in protocol::results(body) {
                errors.push(result.err().unwrap_or(ErrorCode::NONE));
            }
        }
    }
    errors
}

#[test]
fn a_response_still_waits_for_one_shard_after_the_other_has_moved() {
    let mut coordinator = with_held_response();
    coordinator.unload(SHARDS[0]);
    assert_eq!(errors(&mut coordinator), []);
    coordinator.on_committed(SHARDS[1], Offset(1));
    assert_eq!(errors(&mut coordinator), [ErrorCode::NOT_COORDINATOR, ErrorCode::NONE]);
}

#[test]
fn only_the_uncommitted_results_time_out() {
    let mut coordinator = with_held_response();
    coordinator.on_committed(SHARDS[0], Offset(1));
    assert_eq!(errors(&mut coordinator), []);
    coordinator.tick(now(1), &AnyTopic);
    assert_eq!(errors(&mut coordinator), [ErrorCode::NONE, ErrorCode::COORDINATOR_NOT_AVAILABLE]);
}

#[test]
fn reloading_a_shard_does_not_postpone_its_snapshots() {
    let mut coordinator = ShareCoordinator::new(Layers::of_static(&Properties::new()));
    for seconds in [0, 299] {
        coordinator.load(now(seconds), SHARDS[0], 2, Offset::ZERO..Offset::ZERO, Offset::ZERO);
        coordinator.tick(now(seconds), &AnyTopic);
        assert_eq!(coordinator.deadline(), Some(at(300)));
    }
}
