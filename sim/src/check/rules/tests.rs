//! Each rule that depends on history is tested with a state that violates it.

use super::cleaning::Cleaning;
use super::elections::Elections;
use super::metadata::Metadata;
use super::{broker_reports, epochs, replication, voters};
use crate::check::Oracle;
use crate::check::corruption::Corruption;
use crate::check::replica::Replica;
use crate::check::rule::Node;
use crate::check::tests::*;
use klamm_config::Durability;
use klamm_core::broker::io::Level;
use klamm_core::broker::{Effect, View};
use klamm_log::partition::Partition;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Commit;
use klamm_metadata::controller::image::ResourceKind;
use klamm_metadata::controller::{Image, Record};
use klamm_metadata::invariant::Verdict;
use klamm_metadata::quorum::ElectionState;
use klamm_protocol::Request;
use klamm_protocol::id::{
    BrokerId, ConnId, CorrelationId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex,
    ProducerId, Uuid,
};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdResponse;
use klamm_protocol::wire::records::metadata::{
    BrokerFeature, ConfigRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
};

/// The first violation that the oracle has found since the last call.
fn verdict(oracle: &mut Oracle) -> Verdict {
    oracle.take_violations().into_iter().next().map_or(Ok(()), Err)
}

fn apply(oracle: &mut Oracle, applied: i64, image: &Image) -> Verdict {
    oracle.on_image(1, Offset(applied), image);
    verdict(oracle)
}

/// Shows a replica to the oracle as if it had changed.
fn inspect(oracle: &mut Oracle, node: u32, partition: &Partition) -> Verdict {
    oracle.facts.node_mut(node).process.fingerprints.clear();
    oracle.inspect_replica(node, broker(5, 5).view(), partition)?;
    verdict(oracle)
}

#[test]
fn injected_corruption_explains_only_its_own_replica_and_offsets() {
    let mut oracle = oracle();
    oracle.on_corrupted(1, Corruption { folder: "t-1".to_owned(), offsets: Offset(3)..Offset(5) });
    for (node, log, violations) in
        [(1, "t-1", 0), (2, "t-1", 1), (1, "t-10", 1), (1, "the metadata log", 1)]
    {
        let text = format!("{log} is corrupt at offset 3: bad checksum");
        oracle.on_effect(node, 1, broker(5, 5).view(), &Effect::Note { level: Level::Error, text });
        assert_eq!(oracle.take_violations().len(), violations, "{log} on node {node}");
    }
    assert_eq!(
        [2, 3, 5].map(|from| oracle.is_corrupt(1, "t-1", Offset(from)..Offset(from + 1))),
        [false, true, false]
    );
}

/// Seed 761 with three nodes: a voter's fetch had reported records to its leader, and they were
/// committed after its disk was lost.
#[test]
fn records_on_a_lost_voter_disk_count_towards_the_majority() {
    let disk = |number| (BrokerId(3), Uuid([number; 16]));
    let mut oracle = Oracle::new([disk(1)].into(), Durability::Fsync);
    let durable_of = |it: &Oracle, voter: &_| it.rules.cluster.voters.durable_of(it, voter);
    oracle.on_formatted(3, disk(1).1);
    oracle.facts.node_mut(3).replicas.insert(View::METADATA, replica());
    assert_eq!(durable_of(&oracle, &disk(1)), Some(Offset(5)));
    oracle.on_formatted(3, disk(2).1);
    assert_eq!(durable_of(&oracle, &disk(1)), Some(Offset(5)));
    assert_eq!(durable_of(&oracle, &disk(2)), None);
}

/// Seed 104 with three nodes: a machine lost power as its broker was about to join the ISR, and the
/// leader learned of that only after it was back.
#[test]
fn a_proposed_replica_with_a_stale_broker_epoch_does_not_count() {
    let [me, other] = [1, 2].map(BrokerId);
    let mut isr = Isr::new(me, &[me, other], &[me], 0, Instant(0));
    isr.on_fetch(Instant(1), other, 10, Offset(0)..Offset(5), Offset(5));
    isr.propose([me, other].into());
    let mut image = Image::default();
    let mut has_stale_broker_epoch = |epoch| {
        let record =
            RegisterBrokerRecord { broker_id: other, broker_epoch: epoch, ..Default::default() };
        image.replay(&Record::RegisterBroker(record)).unwrap();
        replication::has_stale_broker_epoch(&image, &isr, other)
    };
    assert!(!has_stale_broker_epoch(10));
    assert!(has_stale_broker_epoch(20));
}

#[test]
fn a_broker_that_crashed_in_page_cache_mode_cannot_claim_a_clean_shutdown() {
    for (presented, crashed_epoch, is_right) in [
        (7, None, true),
        (-1, Some(7), true),
        (9, Some(7), true),
        (7, Some(7), false),
        (5, Some(7), false),
    ] {
        assert_eq!(
            broker_reports::check_registration(presented, crashed_epoch).is_ok(),
            is_right,
            "{presented} after {crashed_epoch:?}"
        );
    }
}

#[test]
fn a_follower_keeps_a_replica_that_min_isr_needs() {
    let id = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
    let mut image = Image::default();
    image.replay(&Record::Topic(TopicRecord { name: "t".to_owned(), topic_id: id.topic })).unwrap();
    for (in_sync, min, is_right) in
        [(2, 2, false), (3, 2, true), (3, 3, true), (2, 1, true), (2, 3, true)]
    {
        let replicas = (1..=3).map(BrokerId).collect();
        let isr = (1..=in_sync).map(BrokerId).collect();
        let record = PartitionRecord {
            topic_id: id.topic,
            partition_id: id.index,
            replicas,
            isr,
            leader: BrokerId(1),
            ..Default::default()
        };
        image.replay(&Record::Partition(record)).unwrap();
        assert_eq!(
            broker_reports::check_discarded_replica(BrokerId(2), image.partition(id).unwrap(), min)
                .is_ok(),
            is_right,
            "{in_sync} of {min}"
        );
    }
}

#[test]
fn the_epoch_checkpoint_covers_each_producer_snapshot() {
    let mut epochs = klamm_log::log::epochs::Epochs::default();
    epochs.assign(LeaderEpoch(0), Offset(0));
    epochs::check_coverage(&epochs, &replica(), Offset(5)).unwrap_err();
    epochs.assign(LeaderEpoch(1), Offset(2));
    epochs::check_coverage(&epochs, &replica(), Offset(5)).unwrap();
}

#[test]
fn the_log_start_offset_survives_a_clean_shutdown() {
    let check = |start| {
        let mut oracle = oracle();
        oracle.facts.node_mut(1).replicas.insert(T, replica());
        oracle.rules.of_disk(1).log_start.stopped.insert(T, Offset(start));
        inspect(&mut oracle, 1, &following(0, 5))
    };
    check(0).unwrap();
    assert_violation("the log start offset is 0, but was 2 at the clean shutdown", check(2));
}

#[test]
fn an_epoch_of_a_partition_has_one_leader_and_one_batch_at_each_offset() {
    let mut oracle = oracle();
    let mut check = |node, partition: &Partition, crc| {
        let mut replica = replica();
        replica.content.insert(Offset(2), entry(5, crc));
        oracle
            .facts
            .node_mut(node)
            .replicas
            .insert(T, Replica { durable: Offset::ZERO, ..replica });
        inspect(&mut oracle, node, partition)
    };
    let alone = |id| leading(0, Commit::Isr(Isr::alone(BrokerId(id))));
    check(1, &alone(1), 11).unwrap();
    check(2, &following(0, 5), 11).unwrap();
    assert_violation(
        "offset 2 was durable as a batch with checksum 11",
        check(2, &following(0, 5), 12),
    );
    assert_violation("two leaders in epoch", check(2, &alone(2), 11));
}

#[test]
fn only_an_existing_topic_has_config_overrides() {
    let resource_type = ResourceKind::Topic.wire();
    let resource_name = "t".to_owned();
    let setting = Record::Config(ConfigRecord {
        resource_type,
        resource_name,
        name: "retention.ms".to_owned(),
        value: Some("1".to_owned()),
    });
    apply(&mut oracle(), 2, &image(&[topic(), setting.clone()])).unwrap();
    assert_violation(
        "has configuration overrides, but does not exist",
        apply(&mut oracle(), 2, &image(&[setting])),
    );
}

#[test]
fn own_apis_go_only_to_a_node_that_has_announced_them() {
    let mut oracle = oracle();
    let (to, request) = (BrokerId(1), Request::DescribeCompaction(Default::default()));
    let Record::RegisterBroker(mut record) = registered(1, 0, false) else { unreachable!() };
    let old = image(&[Record::RegisterBroker(record.clone())]);
    assert_violation(
        "has not announced klamm.apis",
        oracle.rules.cluster.kafka_compat.check_call(&old, to, &request),
    );
    record.features.push(BrokerFeature { name: "klamm.apis".to_owned(), ..Default::default() });
    apply(&mut oracle, 1, &image(&[Record::RegisterBroker(record)])).unwrap();
    oracle.rules.cluster.kafka_compat.check_call(&old, to, &request).unwrap();
}

#[test]
fn a_new_partition_has_as_many_replicas_as_the_others() {
    let grown = |replicas| {
        let mut oracle = oracle();
        let mut image = image(&[registered(1, 0, false), topic(), partition_record(0, 2)]);
        apply(&mut oracle, 3, &image).unwrap();
        image.replay(&partition_record(1, replicas)).unwrap();
        apply(&mut oracle, 4, &image)
    };
    grown(2).unwrap();
    assert_violation("t-1: the partition was created with fewer replicas", grown(1));
}

#[test]
fn images_are_equal_on_all_nodes_and_broker_epochs_never_decrease() {
    let mut oracle = oracle();
    let with_epoch = |epoch| image(&[registered(1, epoch, false)]);
    let mut metadata = Metadata::default();
    metadata.compare(Offset(1), &with_epoch(7)).unwrap();
    metadata.compare(Offset(1), &with_epoch(7)).unwrap();
    assert_violation("differs between nodes", metadata.compare(Offset(1), &with_epoch(8)));
    apply(&mut oracle, 2, &with_epoch(8)).unwrap();
    assert_violation("decreased from 8 to 7", apply(&mut oracle, 3, &with_epoch(7)));
}

fn vote(epoch: i32, id: i32) -> ElectionState {
    let voted = Some((BrokerId(id), DISK));
    ElectionState { epoch: LeaderEpoch(epoch), leader: None, voted, is_catching_up: false }
}

#[test]
fn a_voter_votes_once_per_epoch_and_its_epoch_never_decreases() {
    let mut elections = Elections::default();
    let mut votes = |epoch, id| elections.on_durable(DISK, vote(epoch, id));
    votes(2, 1).unwrap();
    assert_violation("voted twice in quorum epoch", votes(2, 2));
    votes(3, 2).unwrap();
    assert_violation("the voter's epoch of", votes(2, 1));
}

#[test]
fn a_producer_id_is_assigned_once() {
    let mut oracle = oracle();
    let broker = broker(5, 5);
    let mut gives = |id| {
        let body =
            InitProducerIdResponse { producer_id: ProducerId(id), ..Default::default() }.into();
        oracle.on_effect(
            1,
            1,
            broker.view(),
            &Effect::Reply { conn: ConnId(1), correlation: CorrelationId(0), version: 0, body },
        );
        verdict(&mut oracle)
    };
    gives(7).unwrap();
    gives(8).unwrap();
    assert_violation("producer id 7 was assigned twice: to 1, then to 1", gives(7));
}

#[test]
fn voters_change_only_when_the_leaders_epoch_and_the_last_change_are_committed() {
    let voters = |count| (1..=count).map(|id| (BrokerId(id), DISK)).collect();
    let content = [(Offset(0), entry(2, 10)), (Offset(2), entry(4, 11)), (Offset(4), entry(5, 12))]
        .into_iter()
        .collect();
    let voters = [(Offset(2), voters(2)), (Offset(4), voters(3))].into();
    let replica = Replica { content, voters, ..replica() };
    let changes = |epoch_start, high| {
        let mut partition = leading(high, Commit::Quorum);
        partition.leader_mut().unwrap().epoch_start = Offset(epoch_start);
        voters::check_changes(&oracle(), &replica, &partition, Offset(4))
    };
    changes(0, 4).unwrap();
    assert_violation(
        "voter change at offset 4 is too early: the high watermark is 2",
        changes(0, 2),
    );
    assert_violation(
        "voter change at offset 4 is too early: the high watermark is 4",
        changes(4, 4),
    );
}

#[test]
fn a_node_uses_the_voter_set_in_its_log() {
    let named = |id| {
        let voters = [(Offset(2), [(BrokerId(id), DISK)].into())].into();
        voters::check_in_use(&oracle(), &Replica { voters, ..replica() }, broker(5, 5).view())
    };
    named(1).unwrap();
    assert_violation("but its metadata log has", named(2));
}

#[test]
fn a_new_quorum_leader_has_all_committed_records() {
    let elected = |end| {
        let mut oracle = oracle();
        oracle.on_formatted(1, DISK);
        let committed = oracle.facts.committed_logs.entry(View::METADATA).or_default();
        committed.compare(&mut replica(), Offset(5), true).unwrap();
        let own = Replica { end: Offset(end), ..replica() };
        oracle.facts.node_mut(1).replicas.insert(View::METADATA, own);
        let mut elections = Elections::default();
        elections.on_durable(DISK, vote(2, 1)).unwrap();
        elections.on_elected(&oracle, 1, LeaderEpoch(2))
    };
    elected(5).unwrap();
    assert_violation(
        "elected leader of the metadata quorum in epoch 2: its log ends at 2, below the high \
         watermark 5",
        elected(2),
    );
}

#[test]
fn a_log_is_cleaned_only_where_it_is_committed_and_sealed() {
    let cleans = |active, until| {
        let broker = broker(active, 9);
        let node = Node { id: 1, view: broker.view(), facts: &oracle() };
        Cleaning::default().check(node, LogId(0), Offset(until), Offset::ZERO)
    };
    cleans(7, 5).unwrap();
    assert_violation("compacted up to offset 7, but the high watermark is 5", cleans(7, 7));
    assert_violation(
        "compacted up to offset 5, but the high watermark is 5 and the active segment starts at 3",
        cleans(3, 5),
    );
}
