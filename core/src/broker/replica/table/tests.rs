use super::ReplicaTable;
use crate::broker::fixture::{Fixture, ME, TOPIC, partition, topic};
use klamm_protocol::id::{DirId, PartitionId, PartitionIndex};

fn id(index: i32) -> PartitionId {
    PartitionId { topic: TOPIC, index: PartitionIndex(index) }
}

fn table(count: i32) -> ReplicaTable {
    let mut f = Fixture::loading().running();
    f.apply([topic("t")]);
    f.apply((0..count).map(|index| partition(id(index), &[ME], &[ME], 0)));
    f.replicas.forget_touched();
    f.replicas.table
}

fn touched(table: &ReplicaTable) -> Vec<i32> {
    table.touched().map(|partition| partition.id.index.0).collect()
}

#[test]
fn an_election_is_remembered_until_the_next_check() {
    let mut table = table(2);
    table.record_election(id(1));
    assert_eq!([0, 1].map(|index| table.was_elected(id(index))), [false, true]);
    table.forget_touched();
    assert!(!table.was_elected(id(1)));
}

#[test]
fn a_mutable_borrow_marks_a_replica_as_touched_until_the_next_check() {
    let mut table = table(4);
    assert!(touched(&table).is_empty());
    for index in [2, 0, 2, 9] {
        table.get_mut(id(index));
    }
    assert_eq!(touched(&table), [0, 2], "each once, in order, and only those that exist");
    table.forget_touched();
    assert!(touched(&table).is_empty());
    assert_eq!(table.values_mut().count(), 4);
    table.get_mut(id(1));
    assert_eq!(touched(&table), [0, 1, 2, 3]);
}

#[test]
fn the_list_of_touched_replicas_is_bounded() {
    let mut table = table(100);
    assert!((0..100).all(|index| table.get_mut(id(index)).is_some()));
    assert_eq!((table.touched.some.len(), table.touched().count()), (0, 100));
}

#[test]
fn the_count_of_a_directory_follows_moves_and_removals() {
    let mut table = table(5);
    table.set_dir(id(0), DirId(1));
    table.set_dir(id(1), DirId(1));
    table.remove(id(1));
    assert_eq!([0, 1, 2].map(|dir| table.count_in(DirId(dir))), [3, 1, 0]);
}
