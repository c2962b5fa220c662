//! The order in which leader epoch checkpoints are saved.

use crate::broker::context::Phase;
use crate::broker::fixture::{Fixture, ME, PEER, TOPIC, batch, catches, partition, topic};
use klamm_log::log::Log;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{Offset, PartitionId, PartitionIndex, Ticket};
use klamm_protocol::probe::Mutation;

fn id(index: i32) -> PartitionId {
    PartitionId { topic: TOPIC, index: PartitionIndex(index) }
}

/// The saves in the folders of `t` that were issued since the last call.
fn saves(f: &mut Fixture) -> (Vec<Ticket>, Vec<String>) {
    let next =
        || match f.op(|op| matches!(op, StoreOp::Save { name, .. } if name.starts_with("t-")))? {
            (ticket, StoreOp::Save { name, .. }) => Some((ticket, name)),
            (_, other) => unreachable!("{other:?}"),
        };
    std::iter::from_fn(next).unzip()
}

/// Four partitions have had their first append. Returns the tickets of the two saves in flight.
fn after_first_appends() -> (Fixture, Vec<Ticket>) {
    let mut f = Fixture::loading().running();
    f.apply(
        [topic("t")]
            .into_iter()
            .chain((0..4).map(|index| partition(id(index), &[ME, PEER], &[PEER, ME], 0))),
    );
    f.flush();
    assert!((0..4).all(|index| f.replicas.append_as_follower(
        &mut f.cx,
        id(index),
        &batch(0, 0),
        false
    )));
    let (tickets, names) = saves(&mut f);
    assert_eq!(names, ["t-0/leader-epoch-checkpoint", "t-1/leader-epoch-checkpoint"]);
    (f, tickets)
}

#[test]
fn each_save_that_ends_starts_the_next_even_if_its_log_was_closed() {
    let (mut f, tickets) = after_first_appends();
    f.replicas.truncate(&mut f.cx, id(0), Offset(0));
    for (ticket, next) in
        tickets.into_iter().zip(["t-2/leader-epoch-checkpoint", "t-3/leader-epoch-checkpoint"])
    {
        f.replicas.on_stored(&mut f.cx, &f.image, ticket, Ok(Stored::Done));
        assert_eq!(saves(&mut f).1, [next]);
    }
}

#[test]
fn a_snapshot_follows_the_deferred_epochs_of_its_log() {
    let (mut f, _) = after_first_appends();
    f.replicas.update_log(&mut f.cx, id(3), Log::roll_segment);
    assert_eq!(
        saves(&mut f).1,
        ["t-3/leader-epoch-checkpoint", "t-3/00000000000000000001.snapshot"]
    );
}

#[test]
fn a_snapshot_that_overtakes_them_is_caught() {
    catches(Mutation::SnapshotOvertakesEpochs, a_snapshot_follows_the_deferred_epochs_of_its_log);
}

#[test]
fn a_shutdown_saves_the_deferred_epochs_once() {
    let (mut f, tickets) = after_first_appends();
    f.cx.status_mut().set_phase(Phase::Stopping);
    tickets
        .into_iter()
        .for_each(|ticket| f.replicas.on_stored(&mut f.cx, &f.image, ticket, Ok(Stored::Done)));
    f.replicas.save_for_shutdown(&mut f.cx);
    let epochs: Vec<_> =
        saves(&mut f).1.into_iter().filter(|name| name.ends_with("checkpoint")).collect();
    assert_eq!(epochs, ["t-2/leader-epoch-checkpoint", "t-3/leader-epoch-checkpoint"]);
}
