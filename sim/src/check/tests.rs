//! Each rule that depends on history is tested with a state that violates it.

use super::Oracle;
use super::committed_log::CommittedLog;
use super::compacted::Keys;
use super::convergence::Progress;
use super::replica::{Kind, LogEntry, Replica};
use bytes::Bytes;
use klamm_config::quorum::{METADATA_FOLDER, voter};
use klamm_config::{BrokerConfig, Durability, LogDir, Properties};
use klamm_core::broker::{Broker, Config, RecoveredNode, View};
use klamm_log::log::clean::CleanOptions;
use klamm_log::log::segments::Segment;
use klamm_log::log::snapshot::SnapshotId;
use klamm_log::log::{FoundDir, FoundLog, Log, Recovered};
use klamm_log::partition::follower::Follower;
use klamm_log::partition::leader::{Commit, Leader};
use klamm_log::partition::{Owner, Partition, Role};
use klamm_metadata::controller::{Image, Record, record};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, DirId, LeaderEpoch, LogId, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::records::control::{self, QuorumOf};
use klamm_protocol::wire::records::metadata::{PartitionRecord, RegisterBrokerRecord, TopicRecord};
use std::collections::BTreeSet;
use std::fmt::Debug;

pub(super) fn entry(next: i64, crc: u32) -> LogEntry {
    LogEntry { next: Offset(next), epoch: LeaderEpoch(1), crc, batch: None }
}

/// A log of two batches, `0..2` and `2..5`.
pub(super) fn replica() -> Replica {
    let content = [(Offset(0), entry(2, 10)), (Offset(2), entry(5, 11))].into_iter().collect();
    Replica { content, end: Offset(5), durable: Offset(5), ..Replica::default() }
}

pub(super) fn log(end: i64) -> Log {
    log_from(0, end)
}

fn log_from(start: i64, end: i64) -> Log {
    let found = Recovered { start: Offset(start), end: Offset(end), ..Recovered::empty() };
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
    let gone = log_from(5, 5);
    let mut replica = replica();
    replica.check_log(&gone, false).unwrap();
    replica.check_log(&log(5), false).unwrap();
    replica.check_log(&log(2), false).unwrap_err();
    replica.check_log(&log(2), true).unwrap();
}

/// Seed 50486: the same in a cleaned log, whose remaining batches are unknown.
#[test]
fn a_truncated_compacted_log_may_end_at_a_deleted_batch() {
    let gone = log_from(2, 5);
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
    let gone = log_from(5, 5);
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
    let empty = |at| log_from(at, at);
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
    let empty = log_from(3, 3);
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

#[test]
fn a_follower_must_delete_the_records_that_its_leader_deleted() {
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    let id = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
    for node in [1, 2] {
        oracle.facts.node_mut(node).replicas.insert(id, replica());
    }
    oracle.facts.node_mut(1).replicas.get_mut(&id).unwrap().start = Offset(2);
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
        oracle.facts.image.replay(&Record::RegisterBroker(record)).unwrap();
    };
    let has_lost = |oracle: &Oracle| oracle.has_lost(BrokerId(2), View::METADATA);
    oracle.on_formatted(2, Uuid([8; 16]));
    register(&mut oracle, 1, 10);
    assert!(!has_lost(&oracle));
    oracle.on_formatted(2, Uuid([9; 16]));
    assert!(has_lost(&oracle));
    register(&mut oracle, 1, 20);
    assert!(has_lost(&oracle));
    oracle.facts.node_mut(2).losses.on_start(Uuid([3; 16]), &[]);
    register(&mut oracle, 3, 30);
    assert!(!has_lost(&oracle));
}

#[test]
fn only_a_process_that_could_not_open_the_new_disk_may_register_the_lost_one() {
    let [first, lost, new] = [7, 8, 9].map(|number| Uuid([number; 16]));
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    oracle.on_disk_lost(2, lost, [View::METADATA].into());
    oracle.facts.node_mut(2).losses.on_start(Uuid([1; 16]), &[lost]);
    for (process, second, is_untold) in
        [(1, lost, true), (1, new, false), (2, lost, false), (2, new, false)]
    {
        let incarnation_id = Uuid([process; 16]);
        let log_dirs = vec![first, second];
        oracle.facts.node_mut(2).losses.on_start(incarnation_id, &[]);
        let record = RegisterBrokerRecord {
            broker_id: BrokerId(2),
            incarnation_id,
            log_dirs,
            ..Default::default()
        };
        oracle.facts.image.replay(&Record::RegisterBroker(record)).unwrap();
        assert_eq!(oracle.has_lost(BrokerId(2), View::METADATA), is_untold);
    }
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

pub(super) const T: PartitionId = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
pub(super) const DISK: Uuid = Uuid([7; 16]);

/// Asserts that a rule is violated with a message that contains `words`.
#[track_caller]
pub(super) fn assert_violation<T: Debug>(text: &str, verdict: Result<T, String>) {
    let what = verdict.expect_err(text);
    assert!(what.contains(text), "{what:?} does not say {text:?}");
}

pub(super) fn oracle() -> Oracle {
    Oracle::new([(BrokerId(1), DISK)].into(), Durability::Fsync)
}

pub(super) fn registered(broker: i32, broker_epoch: i64, fenced: bool) -> Record {
    Record::RegisterBroker(RegisterBrokerRecord {
        broker_id: BrokerId(broker),
        broker_epoch,
        fenced,
        ..Default::default()
    })
}

pub(super) fn topic() -> Record {
    Record::Topic(TopicRecord { name: "t".to_owned(), topic_id: T.topic })
}

/// A partition of `t` on `replicas` brokers, of which the first is the leader and in sync.
pub(super) fn partition_record(index: i32, replicas: i32) -> Record {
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

pub(super) fn image(records: &[Record]) -> Image {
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

/// Checks whether two replicas of `t-0` have converged.
fn settled(mut oracle: Oracle, replicas: [Replica; 2]) -> Verdict {
    for (node, replica) in (1..).zip(replicas) {
        oracle.facts.node_mut(node).replicas.insert(T, replica);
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
    oracle.facts.committed_logs.insert(T, committed_log);
    oracle.facts.node_mut(1).replicas.insert(T, whole.clone());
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
        .facts
        .committed_logs
        .entry(View::METADATA)
        .or_default()
        .content
        .insert(Offset::ZERO, LogEntry::of(&batch));
    oracle.facts.applied = Offset(1);
    oracle.facts.image = image(&[topic()]);
    oracle.check_metadata_replay().unwrap();
    oracle.facts.image = Image::default();
    assert_violation(
        "replaying the metadata log up to offset 1 gives a different image",
        oracle.check_metadata_replay(),
    );
}
