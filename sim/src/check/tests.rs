//! Each rule that depends on history is tested with a state that violates it.

use super::Oracle;
use super::committed_log::Truth;
use super::compacted::Keys;
use super::convergence::Progress;
use super::replica::{Held, Kind, Replica};
use bytes::Bytes;
use klamm_config::quorum::{METADATA_FOLDER, voter};
use klamm_config::{BrokerConfig, Durability, LogDir, Properties};
use klamm_core::broker::{Broker, Config, Effect, RecoveredNode, View};
use klamm_log::log::clean::Terms;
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
use klamm_metadata::quorum::Election;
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
    ConfigRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
};
use std::collections::BTreeSet;
use std::fmt::Debug;

fn held(next: i64, crc: u32) -> Held {
    Held { next: Offset(next), epoch: LeaderEpoch(1), crc, batch: None }
}

/// A log of two batches, `0..2` and `2..5`.
fn replica() -> Replica {
    let content = [(Offset(0), held(2, 10)), (Offset(2), held(5, 11))].into_iter().collect();
    Replica { content, end: Offset(5), durable: Offset(5), ..Replica::default() }
}

fn log(end: i64) -> Log {
    let found = Recovered { end: Offset(end), ..Recovered::empty() };
    Log::new(LogId(0), "t-0".to_owned(), Durability::Fsync, found)
}

#[test]
fn a_log_holds_what_was_appended_and_keeps_what_was_durable() {
    replica().see(&log(5), false).unwrap();
    replica().see(&log(2), false).unwrap_err();
    replica().see(&log(2), true).unwrap();
    replica().see(&log(3), true).unwrap_err();
    replica().see(&log(6), false).unwrap_err();
    let mut cut = replica();
    cut.cut(Offset(2));
    cut.see(&log(2), false).unwrap();
}

/// Seed 249: a whole log was deleted, and the power failed before that was durable.
#[test]
fn what_was_let_go_of_may_be_there_again() {
    let gone = Log::new(
        LogId(0),
        "t-0".to_owned(),
        Durability::Fsync,
        Recovered { start: Offset(5), end: Offset(5), ..Recovered::empty() },
    );
    let mut replica = replica();
    replica.see(&gone, false).unwrap();
    replica.see(&log(5), false).unwrap();
    replica.see(&log(2), false).unwrap_err();
    replica.see(&log(2), true).unwrap();
}

/// Seed 50486: the same in a cleaned log, whose remaining batches are unknown.
#[test]
fn a_cleaned_log_that_is_cut_ends_with_a_batch_though_that_was_let_go_of() {
    let gone = Log::new(
        LogId(0),
        "t-0".to_owned(),
        Durability::Fsync,
        Recovered { start: Offset(2), end: Offset(5), ..Recovered::empty() },
    );
    let mut replica = replica();
    replica.tombstones.cleaned = Offset(5);
    replica.see(&gone, false).unwrap();
    replica.see(&log(5), false).unwrap();
    replica.cut(Offset(2));
    replica.clone().see(&log(1), false).unwrap_err();
    for end in [0, 2] {
        replica.clone().see(&log(end), false).unwrap();
    }
}

/// Seed 13326: a crash undid a deletion, and an unclean leader caused a truncation in the middle of
/// a batch that had reappeared.
#[test]
fn a_batch_that_was_let_go_of_goes_whole_when_it_is_cut_into() {
    let gone = Log::new(
        LogId(0),
        "t-0".to_owned(),
        Durability::Fsync,
        Recovered { start: Offset(5), end: Offset(5), ..Recovered::empty() },
    );
    let mut replica = replica();
    replica.see(&gone, false).unwrap();
    replica.see(&log(5), false).unwrap();
    replica.cut(Offset(3));
    for wrong in [0, 3] {
        replica.clone().see(&log(wrong), false).unwrap_err();
    }
    replica.see(&log(2), false).unwrap();
}

/// Seed 93 with three nodes: a replica was about to be re-replicated, and its process crashed
/// before the old log was gone.
#[test]
fn a_log_that_was_to_begin_anew_may_be_the_old_one_after_a_crash() {
    let mut begun = replica();
    begun.restart(Offset::ZERO);
    // Seed 6110: the disk was full, and the restart was retried.
    let mut asked_again = begun.clone();
    asked_again.restart(Offset::ZERO);
    asked_again.see(&log(5), false).unwrap();
    let mut gone = begun.clone();
    let mut there = begun.clone();
    let mut done = begun;
    gone.see(&log(0), false).unwrap();
    there.see(&log(5), false).unwrap();
    there.see(&log(2), false).unwrap_err();
    done.former = None;
    done.see(&log(5), false).unwrap_err();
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
    replica.see(&empty(5), false).unwrap();
    replica.clone().see(&empty(2), false).unwrap_err();
    replica.restart(Offset::ZERO);
    replica.see(&empty(2), false).unwrap();
}

/// Seed 12024.
#[test]
fn a_log_that_was_to_begin_anew_where_it_ended_is_known_by_its_start() {
    let mut begun = replica();
    begun.restart(Offset(5));
    begun.see(&log(5), false).unwrap();
    assert_eq!(begun.content.iter().count(), 2);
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
    replica().see(&empty, true).unwrap();
    replica().see(&empty, false).unwrap_err();
}

#[test]
fn what_counts_as_committed_stays() {
    let mut replica = replica();
    replica.reach(Offset(3)).unwrap();
    replica.reach(Offset(3)).unwrap();
    replica.reach(Offset(2)).unwrap_err();
}

#[test]
fn what_is_committed_stays_and_is_the_same_everywhere() {
    let mut truth = Truth::default();
    truth.compare(&mut replica(), Offset(5), false).unwrap_err();
    truth.compare(&mut replica(), Offset(5), true).unwrap();
    truth.compare(&mut replica(), Offset(5), false).unwrap();
    let mut other = replica();
    other.content.insert(Offset(2), held(5, 12));
    truth.compare(&mut other, Offset(2), false).unwrap();
    truth.compare(&mut other, Offset(5), false).unwrap_err();
}

#[test]
fn whoever_may_lead_holds_everything_that_is_committed() {
    let mut truth = Truth::default();
    truth.compare(&mut replica(), Offset(5), true).unwrap();
    truth.is_held_by(&replica()).unwrap();
    truth.is_held_by(&Replica { durable: Offset(4), ..replica() }).unwrap_err();
    let mut other = replica();
    other.content.insert(Offset(2), held(5, 12));
    truth.is_held_by(&other).unwrap_err();
    let mut early = replica();
    early.content.insert(Offset(0), held(2, 9));
    truth.is_held_by(&early).unwrap();
    truth.is_held_wholly_by(&early).unwrap_err();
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
fn of_a_compacted_log_only_that_may_be_missing_which_a_cleaner_could_take() {
    let whole = keyed(&[("a", "1"), ("b", "1"), ("a", "2"), ("b", ""), ("c", "1")]);
    let mut truth = Truth { keys: Some(Keys::default()), ..Truth::default() };
    truth.compare(&mut whole.clone(), Offset(4), true).unwrap();
    let without = |gone: &[i64]| {
        let mut left = whole.clone();
        left.content = left
            .content
            .iter()
            .filter(|(base, _)| !gone.contains(&base.0))
            .map(|(base, held)| (*base, held.clone()))
            .collect();
        left
    };
    truth.is_held_wholly_by(&without(&[0, 1])).unwrap();
    truth.compare(&mut without(&[0, 1]), Offset(4), false).unwrap();
    truth.compare(&mut without(&[0, 2]), Offset(4), false).unwrap_err();
    truth.is_held_wholly_by(&without(&[2])).unwrap_err();
    truth.is_held_by(&without(&[3])).unwrap_err();
    truth.keys.as_mut().unwrap().expired.insert(Offset(3));
    truth.is_held_by(&without(&[3])).unwrap();
    truth.is_held_wholly_by(&without(&[0, 1, 3])).unwrap();
}

#[test]
fn a_tombstone_may_go_when_a_cleaner_had_found_it_for_long_enough() {
    let mut tombstones = keyed(&[("a", "1"), ("a", ""), ("b", "")]).tombstones;
    let terms = |wall| Terms {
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
fn what_a_voter_had_on_a_disk_that_is_lost_counts() {
    let disk = |number| (BrokerId(3), Uuid([number; 16]));
    let mut oracle = Oracle::new([disk(1)].into(), Durability::Fsync);
    oracle.formatted(3, disk(1).1);
    oracle.seen(3).replicas.insert(View::METADATA, replica());
    assert_eq!(oracle.durable_of(&disk(1)), Some(Offset(5)));
    oracle.formatted(3, disk(2).1);
    assert_eq!(oracle.durable_of(&disk(1)), Some(Offset(5)));
    assert_eq!(oracle.durable_of(&disk(2)), None);
}

#[test]
fn a_follower_may_not_keep_what_its_leader_has_deleted() {
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    let id = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
    for node in [1, 2] {
        oracle.seen(node).replicas.insert(id, replica());
    }
    oracle.seen(1).replicas.get_mut(&id).unwrap().start = Offset(2);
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
        let decided = &image.topic_by_id(id.topic).unwrap().partitions[&id.index];
        assert_eq!(oracle.differs(id, decided).is_ok(), is_right, "{leader} leads");
    }
}

/// A process may crash while its registration is in flight, and its disk may be lost before that is
/// committed.
#[test]
fn only_a_process_that_began_since_then_tells_of_a_loss() {
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    let registers = |oracle: &mut Oracle, process: u8, epoch| {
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
    oracle.formatted(2, Uuid([8; 16]));
    registers(&mut oracle, 1, 10);
    assert!(!has_lost(&oracle));
    oracle.formatted(2, Uuid([9; 16]));
    assert!(has_lost(&oracle));
    registers(&mut oracle, 1, 20);
    assert!(has_lost(&oracle));
    oracle.seen(2).incarnations.insert(Uuid([3; 16]));
    registers(&mut oracle, 3, 30);
    assert!(!has_lost(&oracle));
}

#[test]
fn only_a_process_that_could_not_open_the_new_disk_may_name_the_lost_one() {
    let [first, lost, new] = [7, 8, 9].map(|number| Uuid([number; 16]));
    let mut oracle = Oracle::new(BTreeSet::new(), Durability::Fsync);
    oracle.lost(2, lost, [View::METADATA].into());
    oracle.seen(2).mistaken.insert(Uuid([1; 16]));
    for (process, second, is_untold) in
        [(1, lost, true), (1, new, false), (2, lost, false), (2, new, false)]
    {
        let incarnation_id = Uuid([process; 16]);
        let log_dirs = vec![first, second];
        oracle.seen(2).incarnations.insert(incarnation_id);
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
fn whom_a_leader_proposes_in_a_former_life_does_not_count() {
    let [me, other] = [1, 2].map(BrokerId);
    let mut isr = Isr::new(me, &[me, other], &[me], 0, Instant(0));
    isr.fetched(Instant(1), other, 10, Offset(0)..Offset(5), Offset(5));
    isr.propose([me, other].into());
    let mut image = Image::default();
    let mut names_former_life = |epoch| {
        let record =
            RegisterBrokerRecord { broker_id: other, broker_epoch: epoch, ..Default::default() };
        image.replay(&Record::RegisterBroker(record)).unwrap();
        super::state::names_former_life(&image, &isr, other)
    };
    assert!(!names_former_life(10));
    assert!(names_former_life(20));
}

/// Seed 530 with three nodes: two replicas with twenty thousand segments had to be re-replicated.
#[test]
fn replicas_get_on_until_they_have_what_there_was_once() {
    let mut progress =
        Progress { goals: [(View::METADATA, Offset(5))].into(), ..Progress::default() };
    for (node, end, records) in [(1, 3, 3), (2, 5, 8), (2, 9, 8), (1, 0, 8), (1, 4, 9), (1, 7, 10)]
    {
        progress.reach(View::METADATA, BrokerId(node), Offset(end));
        assert_eq!(progress.records(), records, "{node} ends at {end}");
    }
}

#[test]
fn who_died_with_its_page_cache_presents_no_epoch_of_before() {
    for (presented, died, is_right) in [
        (7, None, true),
        (-1, Some(7), true),
        (9, Some(7), true),
        (7, Some(7), false),
        (5, Some(7), false),
    ] {
        assert_eq!(
            super::broker_reports::registers(presented, died).is_ok(),
            is_right,
            "{presented} after {died:?}"
        );
    }
}

#[test]
fn a_follower_keeps_a_copy_that_the_minimum_needs_until_the_others_are_back() {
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
            super::broker_reports::gives_up(BrokerId(2), image.partition(id).unwrap(), min).is_ok(),
            is_right,
            "{in_sync} of {min}"
        );
    }
}

#[test]
fn the_file_of_epochs_reaches_as_far_as_a_snapshot() {
    let mut epochs = klamm_log::log::epochs::Epochs::default();
    epochs.assign(LeaderEpoch(0), Offset(0));
    super::epochs::reach(&epochs, &replica(), Offset(5)).unwrap_err();
    epochs.assign(LeaderEpoch(1), Offset(2));
    super::epochs::reach(&epochs, &replica(), Offset(5)).unwrap();
}

pub(super) const T: PartitionId = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
const DISK: Uuid = Uuid([7; 16]);

/// Asserts that a rule is violated with a message that contains `words`.
#[track_caller]
pub(super) fn says<T: Debug>(words: &str, verdict: Result<T, String>) {
    let what = verdict.expect_err(words);
    assert!(what.contains(words), "{what:?} does not say {words:?}");
}

pub(super) fn oracle() -> Oracle {
    Oracle::new([(BrokerId(1), DISK)].into(), Durability::Fsync)
}

/// The violations that the oracle has found since the last call.
fn found(oracle: &mut Oracle) -> Verdict {
    oracle.found().pop().map_or(Ok(()), Err)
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
fn placed(index: i32, replicas: i32) -> Record {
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
fn playing(role: Role) -> Partition {
    let metadata = broker(5, 5).view().by_log(LogId(0)).unwrap().clone();
    Partition { id: T, topic: "t".into(), owner: Owner::Clients, role, ..metadata }
}

/// A follower whose log ends at `end`.
pub(super) fn following(high: i64, end: i64) -> Partition {
    playing(Role::Follower(Box::new(Follower::new(LeaderEpoch(1), None, log(end), Offset(high)))))
}

/// A leader whose log ends at 5.
pub(super) fn leading(high: i64, commit: Commit) -> Partition {
    playing(Role::Leader(Box::new(Leader::new(LeaderEpoch(1), log(5), Offset(high), commit))))
}

#[test]
fn a_log_begins_no_earlier_than_when_its_broker_was_stopped() {
    let see = |start| {
        let mut oracle = oracle();
        oracle.seen(1).replicas.insert(T, replica());
        oracle.seen(1).stopped.insert(T, Offset(start));
        oracle.see(1, broker(5, 5).view(), &following(0, 5), false)
    };
    see(0).unwrap();
    says("the log start offset is 0, but was 2 at the clean shutdown", see(2));
}

#[test]
fn an_epoch_of_a_partition_has_one_leader_and_one_batch_at_each_offset() {
    let mut oracle = oracle();
    let broker = broker(5, 5);
    let mut see = |node, partition: &Partition, crc| {
        let mut replica = replica();
        replica.content.insert(Offset(2), held(5, crc));
        oracle.seen(node).replicas.insert(T, Replica { durable: Offset::ZERO, ..replica });
        oracle.see(node, broker.view(), partition, false)
    };
    let alone = |id| leading(0, Commit::Isr(Isr::alone(BrokerId(id))));
    see(1, &alone(1), 11).unwrap();
    see(2, &following(0, 5), 11).unwrap();
    says("offset 2 was durable as a batch with checksum 11", see(2, &following(0, 5), 12));
    says("two leaders in epoch", see(2, &alone(2), 11));
}

#[test]
fn only_a_topic_that_is_there_has_settings() {
    let resource_type = ResourceKind::Topic.wire();
    let resource_name = "t".to_owned();
    let setting = Record::Config(ConfigRecord {
        resource_type,
        resource_name,
        name: "retention.ms".to_owned(),
        value: Some("1".to_owned()),
    });
    oracle().see_image(1, Offset(2), &image(&[topic(), setting.clone()])).unwrap();
    says(
        "has configuration overrides, but does not exist",
        oracle().see_image(1, Offset(2), &image(&[setting])),
    );
}

#[test]
fn a_new_partition_has_as_many_replicas_as_the_others() {
    let grown = |replicas| {
        let mut oracle = oracle();
        let mut image = image(&[registered(1, 0, false), topic(), placed(0, 2)]);
        oracle.see_image(1, Offset(3), &image).unwrap();
        image.replay(&placed(1, replicas)).unwrap();
        oracle.see_image(1, Offset(4), &image)
    };
    grown(2).unwrap();
    says("t-1: the partition was created with fewer replicas", grown(1));
}

#[test]
fn metadata_is_the_same_everywhere_and_no_broker_epoch_goes_back() {
    let mut oracle = oracle();
    let mut see = |applied, epoch| {
        oracle.see_image(1, Offset(applied), &image(&[registered(1, epoch, false)]))
    };
    see(1, 7).unwrap();
    see(1, 7).unwrap();
    says("differs between nodes", see(1, 8));
    see(2, 8).unwrap();
    says("decreased from 8 to 7", see(3, 7));
}

#[test]
fn a_voter_votes_once_in_an_epoch_and_never_goes_back() {
    let mut oracle = oracle();
    let mut votes = |epoch, id| {
        oracle.see_election(
            1,
            Election {
                epoch: LeaderEpoch(epoch),
                leader: None,
                voted: Some((BrokerId(id), DISK)),
                is_catching_up: false,
            },
        );
        found(&mut oracle)
    };
    votes(2, 1).unwrap();
    says("voted twice in quorum epoch", votes(2, 2));
    votes(3, 2).unwrap();
    says("the voter's epoch of", votes(2, 1));
}

#[test]
fn a_producer_id_is_given_once() {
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
        found(&mut oracle)
    };
    gives(7).unwrap();
    gives(8).unwrap();
    says("producer id 7 was assigned twice: to 1, then to 1", gives(7));
}

#[test]
fn voters_change_only_when_the_leaders_epoch_and_the_last_change_are_committed() {
    let voters = |count| (1..=count).map(|id| (BrokerId(id), DISK)).collect();
    let content = [(Offset(0), held(2, 10)), (Offset(2), held(4, 11)), (Offset(4), held(5, 12))]
        .into_iter()
        .collect();
    let mut oracle = oracle();
    let voters = [(Offset(2), voters(2)), (Offset(4), voters(3))].into();
    oracle.seen(1).replicas.insert(View::METADATA, Replica { content, voters, ..replica() });
    let changes = |epoch_start, high| {
        let mut partition = leading(high, Commit::Quorum);
        partition.leader_mut().unwrap().epoch_start = Offset(epoch_start);
        oracle.see_changes(1, &partition, Offset(4))
    };
    changes(0, 4).unwrap();
    says("voter change at offset 4 is too early: the high watermark is 2", changes(0, 2));
    says("voter change at offset 4 is too early: the high watermark is 4", changes(4, 4));
}

#[test]
fn a_node_takes_those_for_the_voters_that_its_log_names() {
    let named = |id| {
        let mut oracle = oracle();
        let voters = [(Offset(2), [(BrokerId(id), DISK)].into())].into();
        oracle.seen(1).replicas.insert(View::METADATA, Replica { voters, ..replica() });
        oracle.see_voters(1, broker(5, 5).view())
    };
    named(1).unwrap();
    says("but its metadata log has", named(2));
}

#[test]
fn who_is_elected_by_the_quorum_holds_all_that_is_committed() {
    let elected = |end| {
        let mut oracle = oracle();
        oracle.formatted(1, DISK);
        oracle.votes.give((DISK, LeaderEpoch(2)), (BrokerId(1), DISK)).unwrap();
        oracle
            .truths
            .entry(View::METADATA)
            .or_default()
            .compare(&mut replica(), Offset(5), true)
            .unwrap();
        oracle.seen(1).replicas.insert(View::METADATA, Replica { end: Offset(end), ..replica() });
        oracle.see_elected(1, LeaderEpoch(2))
    };
    elected(5).unwrap();
    says(
        "elected leader of the metadata quorum in epoch 2: its log ends at 2, below the high \
         watermark 5",
        elected(2),
    );
}

#[test]
fn a_log_is_cleaned_only_where_it_is_committed_and_sealed() {
    let terms = log(0).terms(&following(0, 0).config, Timestamp(0), 0, false);
    let cleans = |active, until| {
        oracle().see_cleaning(
            1,
            broker(active, 9).view(),
            (Ticket(0), LogId(0)),
            (Offset(until), Offset::ZERO),
            &terms,
        )
    };
    cleans(7, 5).unwrap();
    says("compacted up to offset 7, but the high watermark is 5", cleans(7, 7));
    says(
        "compacted up to offset 5, but the high watermark is 5 and the active segment starts at 3",
        cleans(3, 5),
    );
}

/// Checks whether two replicas of `t-0` have converged.
fn settled(mut oracle: Oracle, replicas: [Replica; 2]) -> Verdict {
    for (node, replica) in (1..).zip(replicas) {
        oracle.seen(node).replicas.insert(T, replica);
    }
    oracle.differs(T, image(&[topic(), placed(0, 2)]).partition(T).unwrap())
}

#[test]
fn in_the_end_all_replicas_hold_the_same() {
    settled(oracle(), [replica(), replica()]).unwrap();
    says(
        "broker 1 ends at offset 5, broker 2 at 2",
        settled(oracle(), [replica(), Replica { end: Offset(2), ..replica() }]),
    );
    let mut other = replica();
    other.content.insert(Offset(2), held(5, 12));
    says("; first differing batch [", settled(oracle(), [replica(), other]));
}

/// An oracle for which this whole compacted log of `t-0` is committed and was appended on node 1.
pub(super) fn compacting(whole: &Replica) -> Oracle {
    let mut oracle = oracle();
    let mut truth = Truth { keys: Some(Keys::default()), ..Truth::default() };
    truth.compare(&mut whole.clone(), whole.end, true).unwrap();
    oracle.truths.insert(T, truth);
    oracle.seen(1).replicas.insert(T, whole.clone());
    oracle
}

#[test]
fn in_the_end_a_compacted_log_ends_with_what_is_committed() {
    let (whole, longer) = (keyed(&[("a", "1")]), keyed(&[("a", "1"), ("b", "1")]));
    settled(compacting(&whole), [whole.clone(), whole.clone()]).unwrap();
    says(
        "the log of broker 2 ends at offset 2, but the high watermark is 1",
        settled(compacting(&whole), [whole, longer]),
    );
}

#[test]
fn a_replay_of_the_metadata_log_gives_what_nodes_have() {
    let mut oracle = oracle();
    let batch = record::batch(&[topic()], Timestamp(0)).stamp(Offset::ZERO, LeaderEpoch(1));
    oracle.truths.entry(View::METADATA).or_default().content.insert(Offset::ZERO, Held::of(&batch));
    oracle.applied = Offset(1);
    oracle.image = image(&[topic()]);
    oracle.replayed().unwrap();
    oracle.image = Image::default();
    says("replaying the metadata log up to offset 1 gives a different image", oracle.replayed());
}
