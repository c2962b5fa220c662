use super::AlterPartitionManager;
use crate::broker::context::CallOutcome;
use crate::broker::fixture::{BROKER_EPOCH, Fixture, ME, PEER, T0, TOPIC, batch};
use crate::broker::io::Unreachable;
use crate::broker::replica::ReplicaEvent;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch};
use klamm_protocol::testing::panics;
use klamm_protocol::wire::api::alter_partition::{
    AlterPartitionResponse, PartitionResult, TopicResult,
};

/// Delivers the proposals, and returns the request that is then sent, with the ISR in it.
fn sent(f: &mut Fixture, manager: &mut AlterPartitionManager) -> Option<(CallId, Vec<BrokerId>)> {
    for event in f.events() {
        if let ReplicaEvent::IsrProposed { id, is_repeat } = event {
            manager.on_proposed(&mut f.cx, &f.replicas, id, is_repeat);
        }
    }
    let (call, Request::AlterPartition(request)) = f.calls().pop()? else {
        panic!("another request was sent")
    };
    assert_eq!((request.broker_id, request.broker_epoch), (ME, BROKER_EPOCH));
    Some((
        call,
        request.topics[0].partitions[0]
            .new_isr_with_epochs
            .iter()
            .map(|member| member.broker_id)
            .collect(),
    ))
}

/// A leader that has proposed to add `PEER` to the ISR, with this outcome.
fn proposed(outcome: CallOutcome) -> (Fixture, AlterPartitionManager) {
    let (mut f, mut manager) =
        (Fixture::hosting(&[ME, PEER], &[ME]), AlterPartitionManager::default());
    f.peer_fetches(0);
    let (call, isr) = sent(&mut f, &mut manager).unwrap();
    assert_eq!(isr, [ME, PEER]);
    manager.on_response(&mut f.cx, &f.image, &mut f.replicas, call, outcome);
    (f, manager)
}

fn response(error_code: ErrorCode) -> CallOutcome {
    let result = PartitionResult {
        error_code,
        leader_epoch: LeaderEpoch(0),
        isr: vec![ME, PEER],
        partition_epoch: 1,
        ..Default::default()
    };
    Ok(AlterPartitionResponse {
        topics: vec![TopicResult { topic_id: TOPIC, partitions: vec![result] }],
        ..Default::default()
    }
    .into())
}

fn sent_after_ms(
    f: &mut Fixture,
    manager: &mut AlterPartitionManager,
    ms: u64,
) -> Option<Vec<BrokerId>> {
    f.advance_ms(ms);
    manager.on_timer(&mut f.cx, &f.image, &mut f.replicas);
    sent(f, manager).map(|(_, isr)| isr)
}

fn isr(f: &Fixture) -> &Isr {
    f.replicas.leader(T0).and_then(Leader::isr).unwrap()
}

#[test]
fn an_accepted_proposal_becomes_the_isr() {
    let (f, _) = proposed(response(ErrorCode::NONE));
    assert_eq!(
        (isr(&f).confirmed(), isr(&f).proposed(), f.replicas.isr_expands()),
        (&[ME, PEER].into(), None, 1)
    );
}

#[test]
fn a_proposal_is_retried_if_its_outcome_is_unknown_or_the_controller_was_deposed() {
    for outcome in [response(ErrorCode::NOT_CONTROLLER), Err(Unreachable::TimedOut)] {
        let (mut f, mut manager) = proposed(outcome);
        assert_eq!(sent_after_ms(&mut f, &mut manager, 49), None);
        assert_eq!(sent_after_ms(&mut f, &mut manager, 1), Some(vec![ME, PEER]));
    }
}

#[test]
fn an_outdated_proposal_waits_for_the_metadata() {
    let (f, manager) = proposed(response(ErrorCode::INVALID_UPDATE_VERSION));
    assert!(manager.queued.is_empty() && manager.deadline().is_none());
    assert_eq!(isr(&f).proposed(), Some(&[ME, PEER].into()));
}

#[test]
fn the_periodic_check_proposes_to_remove_a_lagging_follower() {
    let (mut f, mut manager) =
        (Fixture::hosting(&[ME, PEER], &[ME, PEER]), AlterPartitionManager::default());
    panics("a periodic task is not scheduled: check for lagging followers", || {
        manager.check_timers()
    });
    manager.start(&f.cx);
    f.replicas.append(&mut f.cx, T0, &batch(0, 0)).unwrap();
    assert_eq!(sent_after_ms(&mut f, &mut manager, 15_000), None);
    assert_eq!(sent_after_ms(&mut f, &mut manager, 15_001), Some(vec![ME]));
    manager.check_timers();
}

#[test]
fn a_withdrawal_ends_if_the_controller_keeps_the_partition_epoch_as_kafka_does() {
    let (mut f, mut manager) = proposed(Err(Unreachable::TimedOut));
    let unchanged =
        PartitionResult { leader_epoch: LeaderEpoch(0), isr: vec![ME], ..Default::default() };
    let unchanged = AlterPartitionResponse {
        topics: vec![TopicResult { topic_id: TOPIC, partitions: vec![unchanged] }],
        ..Default::default()
    };
    for (expected, outcome) in [
        (vec![ME, PEER], response(ErrorCode::INELIGIBLE_REPLICA)),
        (vec![ME], Ok(unchanged.into())),
    ] {
        f.advance_ms(50);
        manager.on_timer(&mut f.cx, &f.image, &mut f.replicas);
        let (call, members) = sent(&mut f, &mut manager).unwrap();
        assert_eq!(members, expected);
        manager.on_response(&mut f.cx, &f.image, &mut f.replicas, call, outcome);
    }
    assert_eq!(isr(&f).maximal_members().collect::<Vec<_>>(), [&ME]);
}
