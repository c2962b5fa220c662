//! Static members (KIP-345 under KIP-848): temporary leaves, rejoins and fencing.

use super::*;

fn away(consumer: &Consumer) -> Leave {
    Leave { is_temporary: true, ..consumer.leave() }
}

/// `a` under instance `i`, and `b`, with three partitions each.
fn pair() -> (Table, Consumer, Consumer) {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]).under("i"), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    settle(&mut table, &mut [&mut a, &mut b]);
    (table, a, b)
}

#[test]
fn rejoining_member_keeps_its_partitions_without_affecting_others() {
    let (mut table, a, mut b) = pair();
    let epoch = table.group.epoch();
    table.leave(&away(&a)).expect("a static member");
    b.tell(&mut table).expect("a member");
    assert_eq!(
        (b.count(), table.group.epoch(), table.group.state()),
        (3, epoch, State::Reconciling)
    );
    let mut again = Consumer::new("a2", &["t"]).under("i");
    again.join(&mut table).expect("its instance id is released");
    assert_eq!((again.epoch, &again.owned), (epoch, &a.owned));
    assert_eq!(
        (table.group.epoch(), table.group.state(), table.group.members().len()),
        (epoch, State::Stable, 2)
    );
    b.tell(&mut table).expect("a member");
    assert_eq!((b.epoch, b.count()), (epoch, 3));
}

#[test]
fn member_may_rejoin_with_the_same_id_or_a_new_subscription() {
    let (mut table, mut a, mut b) = pair();
    table.leave(&away(&a)).expect("a static member");
    a.join(&mut table).expect("its instance id is released");
    assert_eq!((a.count(), table.group.members().len()), (3, 2));
    table.leave(&away(&a)).expect("a static member");
    let mut again = Consumer::new("a3", &["u"]).under("i");
    again.join(&mut table).expect("its instance id is released");
    settle(&mut table, &mut [&mut again, &mut b]);
    assert_eq!((&again.owned, b.count()), (&owned(U, &[0, 1]), 6));
}

#[test]
fn join_with_an_unreleased_instance_id_is_rejected() {
    let (mut table, mut a, _) = pair();
    let mut other = Consumer::new("x", &["t"]).under("i");
    assert_eq!(error(other.join(&mut table)), ErrorCode::UNRELEASED_INSTANCE_ID);
    a.join(&mut table).expect("it owns the instance id");
    table.leave(&away(&a)).expect("a static member");
    other.join(&mut table).expect("its instance id is released");
    assert_eq!(error(a.tell(&mut table)), ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(error(table.leave(&a.leave())), ErrorCode::FENCED_INSTANCE_ID);
    let unknown = Consumer::new("x", &["t"]).under("j");
    assert_eq!(
        error(table.send(&Heartbeat { epoch: 1, ..unknown.heartbeat.clone() })),
        ErrorCode::UNKNOWN_MEMBER_ID
    );
    assert_eq!(error(table.leave(&unknown.leave())), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn member_that_does_not_rejoin_within_its_session_is_removed() {
    let (mut table, a, mut b) = pair();
    table.pass(20);
    b.tell(&mut table).expect("a member");
    table.leave(&away(&a)).expect("a static member");
    table.pass(24);
    b.tell(&mut table).expect("a member");
    assert_eq!(b.count(), 3);
    table.pass(1);
    b.tell(&mut table).expect("a member");
    assert_eq!(b.count(), 6);
    let mut again = Consumer::new("a2", &["t"]).under("i");
    again.join(&mut table).expect("it is new");
    assert_eq!(again.count(), 0, "the other member must revoke first");
}

#[test]
fn permanent_leave_releases_the_instance_id() {
    let (mut table, a, _) = pair();
    table.leave(&a.leave()).expect("a member");
    let mut other = Consumer::new("x", &["t"]).under("i");
    other.join(&mut table).expect("the instance id has no owner");
}

#[test]
fn temporary_leave_releases_partitions_pending_revocation() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]).under("i"), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    a.tell(&mut table).expect("it must revoke three");
    table.leave(&away(&a)).expect("a static member");
    b.tell(&mut table).expect("a member");
    assert_eq!(b.count(), 3);
    let mut again = Consumer::new("a2", &["t"]).under("i");
    again.join(&mut table).expect("its instance id is released");
    assert_eq!((again.count(), table.group.state()), (3, State::Stable));
}

#[test]
fn full_group_accepts_a_rejoining_static_member() {
    let (mut table, a, _) = pair();
    table.config.consumer_max_size = 2;
    table.leave(&away(&a)).expect("a static member");
    let mut again = Consumer::new("a2", &["t"]).under("i");
    again.join(&mut table).expect("it replaces its previous incarnation");
}
