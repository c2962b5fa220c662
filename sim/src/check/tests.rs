//! Each rule that depends on history is tested with a state that violates it.

use super::Oracle;
use super::committed_log::CommittedLog;
use super::compacted::Keys;
use super::convergence::Progress;
use super::replica::{Kind, LogEntry, Replica};
use bytes::Bytes;
use klamm_config::quorum::{METADATA_FOLDER, voter};
use klamm_config::{BrokerConfig, Durability, LogDir, Properties};
use klamm_core::broker::{Broker, Config, Effect, RecoveredNode, View};
use klamm_log::log::clean::CleanOptions;
use klamm_log::log::segments::Segment;
use klamm_log::log::snapshot::SnapshotId;
use klamm_log::log::{FoundDir, FoundLog, Log, Recovered};
use klamm_log::partition::follower::Follower;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::{Commit, Leader};
use klamm_log::partition::{Owner, Partition, Role};
use klamm_metadata::controller::image::ResourceKind;
use klamm_metadata::controller::{Image, Record, record};
use klamm_metadata::invariant::Verdict;
use klamm_metadata::quorum::ElectionState;
use klamm_protocol::Request;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{
    BrokerId, ConnId, CorrelationId, DirId, LeaderEpoch, LogId, Offset, PartitionIndex, ProducerId,
    Ticket, Uuid,
};
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::api::init_producer_id::InitProducerIdResponse;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::records::control::{self, QuorumOf};
use klamm_protocol::wire::records::metadata::{
    BrokerFeature, ConfigRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
};
use std::collections::BTreeSet;
use std::fmt::Debug;

fn entry(next: i64, crc: u32) -> LogEntry {
    LogEntry { next: Offset(next), epoch: LeaderEpoch(1), crc, batch: None }
}

/// A log of two batches, `0..2` and `2..5`.
fn replica() -> Replica {
    let content = [(Offset(0), entry(2, 10)), (Offset(2), entry(5, 11))].into_iter().collect();
    Replica { content, end: Offset(5), durable: Offset(5), ..Replica::default() }
}

fn log(end: i64) -> Log {
    let found = Recovered { end: Offset(end), ..Recovered::empty() };
    Log::new(LogId(0), "t-0".to_owned(), Durability::Fsync, found)
}

#[test]
fn a_log_must_match_its_appends_and_keep_durable_records() {
    replica().check_log(&log(5), false).unwrap();
    replica().check_log(&log(2), false).unwrap_err();
    replica().check_log(&log(2), true).unwrap();
    replica().check_log(&log(3), true).unwrap_err();
    replica().check_log(&log(6), false).unwrap_err();
    let mut truncated = replica();
    truncated.truncate(Offset(2));
    truncated.check_log(&log(2), false).unwrap();
}

/// Seed 249: a whole log was deleted, and the power failed before that was durable.
#[test]
fn deleted_batches_may_reappear_after_a_crash() {
    let gone = Log::new(
        LogId(0),
        "t-0".to_owned(),
        Durability::Fsync,
        Recovered { start: Offset(5), end: Offset(5), ..Recovered::empty() },
    );
    let mut replica = replica();
    replica.check_log(&gone, false).unwrap();
    replica.check_log(&log(5), false).unwrap();
    replica.check_log(&log(2), false).unwrap_err();
    replica.check_log(&log(2), true).unwrap();
}

/// Seed 50486: the same in a cleaned log, whose remaining batches are unknown.
#[test]
fn a_truncated_compacted_log_may_end_at_a_deleted_batch() {
    let gone = Log::new(
        LogId(0),
        "t-0".to_owned(),
        Durability::Fsync,
        Recovered { start: Offset(2), end: Offset(5), ..Recovered::empty() },
    );
    let mut replica = replica();
    replica.tombstones.cleaned = Offset(5);
    replica.check_log(&gone, false).unwrap();
    replica.check_log(&log(5), false).unwrap();
    replica.truncate(Offset(2));
    replica.clone().check_log(&log(1), false).unwrap_err();
    for end in [0, 2] {
        replica.clone().check_log(&log(end), false).unwrap();
    }
}

/// Seed 13326: a crash undid a deletion, and an unclean leader caused a truncation in the middle of
/// a batch that had reappeared.
#[test]
fn truncation_inside_a_deleted_batch_removes_the_whole_batch() {
    let gone = Log::new(
        LogId(0),
        "t-0".to_owned(),
        Durability::Fsync,
        Recovered { start: Offset(5), end: Offset(5), ..Recovered::empty() },
    );
    let mut replica = replica();
    replica.check_log(&gone, false).unwrap();
    replica.check_log(&log(5), false).unwrap();
    replica.truncate(Offset(3));
    for wrong in [0, 3] {
        replica.clone().check_log(&log(wrong), false).unwrap_err();
    }
    replica.check_log(&log(2), false).unwrap();
}

/// Seed 93 with three nodes: a replica was about to be re-replicated, and its process crashed
/// before the old log was gone.
#[test]
fn a_crash_during_a_restart_may_leave_the_old_log() {
    let mut restarted = replica();
    restarted.restart(Offset::ZERO);
    // Seed 6110: the disk was full, and the restart was retried.
    let mut retried = restarted.clone();
    retried.restart(Offset::ZERO);
    retried.check_log(&log(5), false).unwrap();
    let mut gone = restarted.clone();
    let mut there = restarted.clone();
    let mut done = restarted;
    gone.check_log(&log(0), false).unwrap();
    there.check_log(&log(5), false).unwrap();
    there.check_log(&log(2), false).unwrap_err();
    done.former = None;
    done.check_log(&log(5), false).unwrap_err();
}

/// Seed 960040.
#[test]
fn a_crash_can_leave_a_restarted_log_empty_at_an_earlier_start() {
    let empty = |at| {
        Log::new(
            LogId(0),
            "t-0".to_owned(),
            Durability::Fsync,
            Recovered { start: Offset(at), end: Offset(at), ..Recovered::empty() },
        )
    };
    let mut replica = replica();
    replica.check_log(&empty(5), false).unwrap();
    replica.clone().check_log(&empty(2), false).unwrap_err();
    replica.restart(Offset::ZERO);
    replica.check_log(&empty(2), false).unwrap();
}

/// Seed 12024.
#[test]
fn a_restart_at_the_log_end_is_recognized_by_the_start_offset() {
    let mut restarted = replica();
    restarted.restart(Offset(5));
    restarted.check_log(&log(5), false).unwrap();
    assert_eq!(restarted.content.iter().count(), 2);
}

/// Seed 811 with three nodes: records were deleted up to 3, in the middle of the batch `2..5`, and
/// then the machine lost power.
#[test]
fn a_log_that_has_lost_everything_ends_where_it_starts() {
    let empty = Log::new(
        LogId(0),
        "t-0".to_owned(),
        Durability::Fsync,
        Recovered { start: Offset(3), end: Offset(3), ..Recovered::empty() },
    );
    replica().check_log(&empty, true).unwrap();
    replica().check_log(&empty, false).unwrap_err();
}

#[test]
fn the_high_watermark_never_decreases() {
    let mut replica = replica();
    replica.advance_high_watermark(Offset(3)).unwrap();
    replica.advance_high_watermark(Offset(3)).unwrap();
    replica.advance_high_watermark(Offset(2)).unwrap_err();
}

#[test]
fn committed_batches_are_equal_on_all_replicas() {
    let mut committed_log = CommittedLog::default();
    committed_log.compare(&mut replica(), Offset(5), false).unwrap_err();
    committed_log.compare(&mut replica(), Offset(5), true).unwrap();
    committed_log.compare(&mut replica(), Offset(5), false).unwrap();
    let mut other = replica();
    other.content.insert(Offset(2), entry(5, 12));
    committed_log.compare(&mut other, Offset(2), false).unwrap();
    committed_log.compare(&mut other, Offset(5), false).unwrap_err();
}

#[test]
fn an_electable_replica_has_all_committed_batches() {
    let mut committed_log = CommittedLog::default();
    committed_log.compare(&mut replica(), Offset(5), true).unwrap();
    committed_log.check_durable_on(&replica()).unwrap();
    committed_log.check_durable_on(&Replica { durable: Offset(4), ..replica() }).unwrap_err();
    let mut other = replica();
    other.content.insert(Offset(2), entry(5, 12));
    committed_log.check_durable_on(&other).unwrap_err();
    let mut early = replica();
    early.content.insert(Offset(0), entry(2, 9));
    committed_log.check_durable_on(&early).unwrap();
    committed_log.check_all_present_on(&early).unwrap_err();
}

/// A log of one record in each batch, with its key; an empty value is a tombstone.
pub(super) fn keyed(records: &[(&'static str, &'static str)]) -> Replica {
    let mut replica = Replica::default();
    for (base, (key, value)) in (0..).zip(records) {
        let mut builder = BatchBuilder::new(Compression::None, None);
        let value = Some(Bytes::from_static(value.as_bytes())).filter(|value| !value.is_empty());
        builder.push(
            Timestamp(base),
            &Payload { key: Some(Bytes::from_static(key.as_bytes())), value, headers: Vec::new() },
        );
        replica.append(
            &[builder.finish(Identity::NONE).stamp(Offset(base), LeaderEpoch(1))],
            Kind::Compacted,
        );
        replica.end = Offset(base + 1);
        replica.durable = Offset(base + 1);
    }
    replica
}

#[test]
fn a_compacted_log_may_lack_only_removable_records() {
    let whole = keyed(&[("a", "1"), ("b", "1"), ("a", "2"), ("b", ""), ("c", "1")]);
    let mut committed_log = CommittedLog { keys: Some(Keys::default()), ..CommittedLog::default() };
    committed_log.compare(&mut whole.clone(), Offset(4), true).unwrap();
    let without = |gone: &[i64]| {
        let mut left = whole.clone();
        left.content = left
            .content
            .iter()
            .filter(|(base, _)| !gone.contains(&base.0))
            .map(|(base, entry)| (*base, entry.clone()))
            .collect();
        left
    };
    committed_log.check_all_present_on(&without(&[0, 1])).unwrap();
    committed_log.compare(&mut without(&[0, 1]), Offset(4), false).unwrap();
    committed_log.compare(&mut without(&[0, 2]), Offset(4), false).unwrap_err();
    committed_log.check_all_present_on(&without(&[2])).unwrap_err();
    committed_log.check_durable_on(&without(&[3])).unwrap_err();
    committed_log.keys.as_mut().unwrap().expired.insert(Offset(3));
    committed_log.check_durable_on(&without(&[3])).unwrap();
    committed_log.check_all_present_on(&without(&[0, 1, 3])).unwrap();
}

#[test]
fn a_tombstone_is_removable_after_its_delete_horizon() {
    let mut tombstones = keyed(&[("a", "1"), ("a", ""), ("b", "")]).tombstones;
    let terms = |wall| CleanOptions {
        wall: Timestamp(wall),
        delete_retention_ms: 100,
        keeps_tombstones: false,
        producers: BTreeSet::new(),
        segment_bytes: 0,
        key_bytes: 0,
    };
    assert!(tombstones.clean((Offset(2), Offset(2)), &terms(1_000)).is_empty());
    assert!(tombstones.clean((Offset(3), Offset(3)), &terms(1_099)).is_empty());
    assert_eq!(tombstones.clean((Offset(3), Offset(3)), &terms(1_100)), [Offset(1)].into());
    assert_eq!(tombstones.clean((Offset(3), Offset(3)), &terms(1_200)), [Offset(2)].into());
}

/// Seed 761 with three nodes: a voter's fetch had reported records to its leader, and they were
/// committed after its disk was lost.
#[test]
fn records_on_a_lost_voter_disk_count_towards_the_majority() {
    let disk = |number| (BrokerId(3), Uuid([number; 16]));
    let mut oracle = Oracle::new([disk(1)].into(), Durability::Fsync);
    oracle.on_formatted(3, disk(1).1);
    oracle.node_mut(3).replicas.insert(View::METADATA, replica());
    assert_eq!(oracle.durable_of(&disk(1)), Some(Offset(5)));
    oracle.on_formatted(3, disk(2).1);
    assert_eq!(oracle.durable_of(&disk(1)), Some(Offset(5)));
    assert_eq!(oracle.durable_of(&disk(2)), None);
}

#[test]
fn a_follower_must_delete_the_records_that_its_leader_deleted() {
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    let id = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
    for node in [1, 2] {
        oracle.node_mut(node).replicas.insert(id, replica());
    }
    oracle.node_mut(1).replicas.get_mut(&id).unwrap().start = Offset(2);
    let both = vec![BrokerId(1), BrokerId(2)];
    let record = |leader| PartitionRecord {
        replicas: both.clone(),
        isr: both.clone(),
        leader: BrokerId(leader),
        ..Default::default()
    };
    let mut image = Image::default();
    image.replay(&Record::Topic(TopicRecord { name: "t".to_owned(), topic_id: id.topic })).unwrap();
    for (leader, is_right) in [(1, false), (2, true)] {
        image
            .replay(&Record::Partition(PartitionRecord {
                topic_id: id.topic,
                partition_id: id.index,
                ..record(leader)
            }))
            .unwrap();
        let state = &image.topic_by_id(id.topic).unwrap().partitions[&id.index];
        assert_eq!(oracle.compare_replicas(id, state).is_ok(), is_right, "{leader} leads");
    }
}

/// A process may crash while its registration is in flight, and its disk may be lost before that is
/// committed.
#[test]
fn only_a_process_started_after_a_loss_reports_it() {
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    let register = |oracle: &mut Oracle, process: u8, epoch| {
        let record = RegisterBrokerRecord {
            broker_id: BrokerId(2),
            incarnation_id: Uuid([process; 16]),
            broker_epoch: epoch,
            ..Default::default()
        };
        oracle.image.replay(&Record::RegisterBroker(record)).unwrap();
    };
    let has_lost =
        |oracle: &Oracle| oracle.has_lost(BrokerId(2), &oracle.nodes[&2], View::METADATA);
    oracle.on_formatted(2, Uuid([8; 16]));
    register(&mut oracle, 1, 10);
    assert!(!has_lost(&oracle));
    oracle.on_formatted(2, Uuid([9; 16]));
    assert!(has_lost(&oracle));
    register(&mut oracle, 1, 20);
    assert!(has_lost(&oracle));
    oracle.node_mut(2).incarnations.insert(Uuid([3; 16]));
    register(&mut oracle, 3, 30);
    assert!(!has_lost(&oracle));
}

#[test]
fn only_a_process_that_could_not_open_the_new_disk_may_register_the_lost_one() {
    let [first, lost, new] = [7, 8, 9].map(|number| Uuid([number; 16]));
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    oracle.on_disk_lost(2, lost, [View::METADATA].into());
    oracle.node_mut(2).processes_with_lost_disk.insert(Uuid([1; 16]));
    for (process, second, is_untold) in
        [(1, lost, true), (1, new, false), (2, lost, false), (2, new, false)]
    {
        let incarnation_id = Uuid([process; 16]);
        let log_dirs = vec![first, second];
        oracle.node_mut(2).incarnations.insert(incarnation_id);
        let record = RegisterBrokerRecord {
            broker_id: BrokerId(2),
            incarnation_id,
            log_dirs,
            ..Default::default()
        };
        oracle.image.replay(&Record::RegisterBroker(record)).unwrap();
        assert_eq!(oracle.has_lost(BrokerId(2), &oracle.nodes[&2], View::METADATA), is_untold);
    }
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
        super::state::has_stale_broker_epoch(&image, &isr, other)
    };
    assert!(!has_stale_broker_epoch(10));
    assert!(has_stale_broker_epoch(20));
}

/// Seed 530 with three nodes: two replicas with twenty thousand segments had to be re-replicated.
#[test]
fn progress_counts_each_record_once_up_to_the_initial_end() {
    let mut progress =
        Progress { goals: [(View::METADATA, Offset(5))].into(), ..Progress::default() };
    for (node, end, records) in [(1, 3, 3), (2, 5, 8), (2, 9, 8), (1, 0, 8), (1, 4, 9), (1, 7, 10)]
    {
        progress.advance(View::METADATA, BrokerId(node), Offset(end));
        assert_eq!(progress.records(), records, "{node} ends at {end}");
    }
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
            super::broker_reports::check_registration(presented, crashed_epoch).is_ok(),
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
            super::broker_reports::check_discarded_replica(
                BrokerId(2),
                image.partition(id).unwrap(),
                min
            )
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
    super::epochs::check_coverage(&epochs, &replica(), Offset(5)).unwrap_err();
    epochs.assign(LeaderEpoch(1), Offset(2));
    super::epochs::check_coverage(&epochs, &replica(), Offset(5)).unwrap();
}

pub(super) const T: PartitionId = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
const DISK: Uuid = Uuid([7; 16]);

/// Asserts that a rule is violated with a message that contains `words`.
#[track_caller]
pub(super) fn assert_violation<T: Debug>(text: &str, verdict: Result<T, String>) {
    let what = verdict.expect_err(text);
    assert!(what.contains(text), "{what:?} does not say {text:?}");
}

pub(super) fn oracle() -> Oracle {
    Oracle::new([(BrokerId(1), DISK)].into(), Durability::Fsync)
}

/// The violations that the oracle has found since the last call.
fn last_violation(oracle: &mut Oracle) -> Verdict {
    oracle.take_violations().pop().map_or(Ok(()), Err)
}

fn registered(broker: i32, broker_epoch: i64, fenced: bool) -> Record {
    Record::RegisterBroker(RegisterBrokerRecord {
        broker_id: BrokerId(broker),
        broker_epoch,
        fenced,
        ..Default::default()
    })
}

fn topic() -> Record {
    Record::Topic(TopicRecord { name: "t".to_owned(), topic_id: T.topic })
}

/// A partition of `t` on `replicas` brokers, of which the first is the leader and in sync.
fn partition_record(index: i32, replicas: i32) -> Record {
    let partition_id = PartitionIndex(index);
    let replicas = (1..=replicas).map(BrokerId).collect();
    let leader = BrokerId(1);
    Record::Partition(PartitionRecord {
        topic_id: T.topic,
        partition_id,
        replicas,
        isr: vec![leader],
        leader,
        ..Default::default()
    })
}

fn image(records: &[Record]) -> Image {
    let mut image = Image::default();
    for record in records {
        image.replay(record).unwrap();
    }
    image
}

/// Broker 1, the only voter, which knows of brokers 1 to 4, the last one fenced. Its metadata log
/// begins at 5, and is known to be committed up to there.
pub(super) fn broker(active: i64, end: i64) -> Broker {
    let dirs = vec![LogDir { path: "/data".to_owned(), id: DISK }];
    let config = BrokerConfig::new(BrokerId(1), "c", Vec::new(), dirs, Properties::new()).unwrap();
    let quorum = QuorumOf { version: 1, voters: vec![voter(BrokerId(1), DISK, &[])] };
    let brokers = record::batch(&[1, 2, 3, 4].map(|id| registered(id, 0, id == 4)), Timestamp(0));
    let id = SnapshotId { end: Offset(5), epoch: LeaderEpoch(0) };
    let saved =
        [(id.file(), control::checkpoint(&quorum, id.epoch, Timestamp(0), [brokers]))].into();
    let state = Ok(Recovered {
        start: id.end,
        end: Offset(end),
        segments: vec![Segment::empty(Offset(active))],
        ..Recovered::empty()
    });
    let logs = vec![FoundLog {
        log: LogId(0),
        name: METADATA_FOLDER.to_owned(),
        topic: View::METADATA.topic,
        state,
    }];
    let dirs = vec![FoundDir { dir: DirId(0), id: DISK, clean: None, logs, saved }];
    Broker::new(
        Config::of(config, DirId(0), &dirs).unwrap(),
        7,
        RecoveredNode { dirs, ..Default::default() },
    )
}

/// A replica of `t-0` in that role.
fn with_role(role: Role) -> Partition {
    let metadata = broker(5, 5).view().by_log(LogId(0)).unwrap().clone();
    Partition { id: T, topic: "t".into(), owner: Owner::Clients, role, ..metadata }
}

/// A follower whose log ends at `end`.
pub(super) fn following(high: i64, end: i64) -> Partition {
    with_role(Role::Follower(Box::new(Follower::new(LeaderEpoch(1), None, log(end), Offset(high)))))
}

/// A leader whose log ends at 5.
pub(super) fn leading(high: i64, commit: Commit) -> Partition {
    with_role(Role::Leader(Box::new(Leader::new(LeaderEpoch(1), log(5), Offset(high), commit))))
}

#[test]
fn the_log_start_offset_survives_a_clean_shutdown() {
    let check = |start| {
        let mut oracle = oracle();
        oracle.node_mut(1).replicas.insert(T, replica());
        oracle.node_mut(1).stopped.insert(T, Offset(start));
        oracle.check_replica(1, broker(5, 5).view(), &following(0, 5), false)
    };
    check(0).unwrap();
    assert_violation("the log start offset is 0, but was 2 at the clean shutdown", check(2));
}

#[test]
fn an_epoch_of_a_partition_has_one_leader_and_one_batch_at_each_offset() {
    let mut oracle = oracle();
    let broker = broker(5, 5);
    let mut check = |node, partition: &Partition, crc| {
        let mut replica = replica();
        replica.content.insert(Offset(2), entry(5, crc));
        oracle.node_mut(node).replicas.insert(T, Replica { durable: Offset::ZERO, ..replica });
        oracle.check_replica(node, broker.view(), partition, false)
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
    oracle().check_image(1, Offset(2), &image(&[topic(), setting.clone()])).unwrap();
    assert_violation(
        "has configuration overrides, but does not exist",
        oracle().check_image(1, Offset(2), &image(&[setting])),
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
        oracle.announced.check_call(&old, to, &request),
    );
    record.features.push(BrokerFeature { name: "klamm.apis".to_owned(), ..Default::default() });
    oracle.check_image(1, Offset(1), &image(&[Record::RegisterBroker(record)])).unwrap();
    oracle.announced.check_call(&old, to, &request).unwrap();
}

#[test]
fn a_new_partition_has_as_many_replicas_as_the_others() {
    let grown = |replicas| {
        let mut oracle = oracle();
        let mut image = image(&[registered(1, 0, false), topic(), partition_record(0, 2)]);
        oracle.check_image(1, Offset(3), &image).unwrap();
        image.replay(&partition_record(1, replicas)).unwrap();
        oracle.check_image(1, Offset(4), &image)
    };
    grown(2).unwrap();
    assert_violation("t-1: the partition was created with fewer replicas", grown(1));
}

#[test]
fn images_are_equal_on_all_nodes_and_broker_epochs_never_decrease() {
    let mut oracle = oracle();
    let mut check = |applied, epoch| {
        oracle.check_image(1, Offset(applied), &image(&[registered(1, epoch, false)]))
    };
    check(1, 7).unwrap();
    check(1, 7).unwrap();
    assert_violation("differs between nodes", check(1, 8));
    check(2, 8).unwrap();
    assert_violation("decreased from 8 to 7", check(3, 7));
}

#[test]
fn a_voter_votes_once_per_epoch_and_its_epoch_never_decreases() {
    let mut oracle = oracle();
    let mut votes = |epoch, id| {
        oracle.check_election(
            1,
            ElectionState {
                epoch: LeaderEpoch(epoch),
                leader: None,
                voted: Some((BrokerId(id), DISK)),
                is_catching_up: false,
            },
        );
        last_violation(&mut oracle)
    };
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
        last_violation(&mut oracle)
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
    let mut oracle = oracle();
    let voters = [(Offset(2), voters(2)), (Offset(4), voters(3))].into();
    oracle.node_mut(1).replicas.insert(View::METADATA, Replica { content, voters, ..replica() });
    let changes = |epoch_start, high| {
        let mut partition = leading(high, Commit::Quorum);
        partition.leader_mut().unwrap().epoch_start = Offset(epoch_start);
        oracle.check_voter_changes(1, &partition, Offset(4))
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
        let mut oracle = oracle();
        let voters = [(Offset(2), [(BrokerId(id), DISK)].into())].into();
        oracle.node_mut(1).replicas.insert(View::METADATA, Replica { voters, ..replica() });
        oracle.check_voters(1, broker(5, 5).view())
    };
    named(1).unwrap();
    assert_violation("but its metadata log has", named(2));
}

#[test]
fn a_new_quorum_leader_has_all_committed_records() {
    let elected = |end| {
        let mut oracle = oracle();
        oracle.on_formatted(1, DISK);
        oracle.votes.assign((DISK, LeaderEpoch(2)), (BrokerId(1), DISK)).unwrap();
        oracle
            .committed_logs
            .entry(View::METADATA)
            .or_default()
            .compare(&mut replica(), Offset(5), true)
            .unwrap();
        oracle
            .node_mut(1)
            .replicas
            .insert(View::METADATA, Replica { end: Offset(end), ..replica() });
        oracle.check_new_quorum_leader(1, LeaderEpoch(2))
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
    let terms = log(0).clean_options(&following(0, 0).config, Timestamp(0), 0, false);
    let cleans = |active, until| {
        oracle().check_cleaning(
            1,
            broker(active, 9).view(),
            (Ticket(0), LogId(0)),
            (Offset(until), Offset::ZERO),
            &terms,
        )
    };
    cleans(7, 5).unwrap();
    assert_violation("compacted up to offset 7, but the high watermark is 5", cleans(7, 7));
    assert_violation(
        "compacted up to offset 5, but the high watermark is 5 and the active segment starts at 3",
        cleans(3, 5),
    );
}

/// Checks whether two replicas of `t-0` have converged.
fn settled(mut oracle: Oracle, replicas: [Replica; 2]) -> Verdict {
    for (node, replica) in (1..).zip(replicas) {
        oracle.node_mut(node).replicas.insert(T, replica);
    }
    oracle.compare_replicas(T, image(&[topic(), partition_record(0, 2)]).partition(T).unwrap())
}

#[test]
fn converged_replicas_are_equal() {
    settled(oracle(), [replica(), replica()]).unwrap();
    assert_violation(
        "broker 1 ends at offset 5, broker 2 at 2",
        settled(oracle(), [replica(), Replica { end: Offset(2), ..replica() }]),
    );
    let mut other = replica();
    other.content.insert(Offset(2), entry(5, 12));
    assert_violation("; first differing batch [", settled(oracle(), [replica(), other]));
}

/// An oracle for which this whole compacted log of `t-0` is committed and was appended on node 1.
pub(super) fn compacting(whole: &Replica) -> Oracle {
    let mut oracle = oracle();
    let mut committed_log = CommittedLog { keys: Some(Keys::default()), ..CommittedLog::default() };
    committed_log.compare(&mut whole.clone(), whole.end, true).unwrap();
    oracle.committed_logs.insert(T, committed_log);
    oracle.node_mut(1).replicas.insert(T, whole.clone());
    oracle
}

#[test]
fn a_converged_compacted_log_ends_at_the_high_watermark() {
    let (whole, longer) = (keyed(&[("a", "1")]), keyed(&[("a", "1"), ("b", "1")]));
    settled(compacting(&whole), [whole.clone(), whole.clone()]).unwrap();
    assert_violation(
        "the log of broker 2 ends at offset 2, but the high watermark is 1",
        settled(compacting(&whole), [whole, longer]),
    );
}

#[test]
fn replaying_the_metadata_log_gives_the_image_of_the_nodes() {
    let mut oracle = oracle();
    let batch = record::batch(&[topic()], Timestamp(0)).stamp(Offset::ZERO, LeaderEpoch(1));
    oracle
        .committed_logs
        .entry(View::METADATA)
        .or_default()
        .content
        .insert(Offset::ZERO, LogEntry::of(&batch));
    oracle.applied = Offset(1);
    oracle.image = image(&[topic()]);
    oracle.check_metadata_replay().unwrap();
    oracle.image = Image::default();
    assert_violation(
        "replaying the metadata log up to offset 1 gives a different image",
        oracle.check_metadata_replay(),
    );
}
