//! What lives on this broker: its log directories and its partitions' logs; log starts, stop.

use super::boot::Phase;
use super::checkpoints::{Checkpoints, Which};
use super::disk_space::DiskSpace;
use super::io::{Halt, Level};
use super::stored::Pending;
use super::{Broker, Timer, period};
use crate::config::TopicConfig;
use crate::error::ErrorCode;
use crate::id::{DirId, Offset, PartitionIndex, Uuid};
use crate::log::{FoundLog, Ops};
use crate::partition::{Loss, Owner, Partition, PartitionId, Role, Shape};
use crate::store::StoreOp;
use crate::time::Timestamp;
use crate::{mutant, probe};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a broker that wants to stop waits for others to take over.
const LEAVE_MAX: Duration = Duration::from_secs(10);

/// One log directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Dir {
    /// Why it cannot be used any more.
    pub(super) offline: Option<String>,
    /// It did not open: what lies there is a guess.
    pub(super) is_missing: bool,
    pub(super) space: DiskSpace,
    pub(super) checkpoints: Checkpoints,
}

impl Broker {
    /// Makes a partition's log where the controller takes it to lie, else where it is wished, or in the directory with the fewest logs (Kafka's
    /// `LogManager.getOrCreateLog`); it leads as soon as the log is there.
    pub(super) fn create_partition(&mut self, topic: &Arc<str>, id: PartitionId, config: &Arc<TopicConfig>) {
        let home = (id == super::boot::METADATA).then_some(self.config.quorum.dir);
        let wished = self.wished_dir(topic, id.index);
        let home = home.or_else(|| self.assigned_dir(id)).or(wished);
        let Some(dir) = home.or_else(|| self.emptiest_dir()) else { return };
        let log = self.new_log();
        self.add_partition(topic, id, config, dir, log);
        self.shape(id, Shape::Create);
    }

    /// The controller chooses by itself for a broker that it knows to have one directory. A log in another one might be lost before it hears of that, and
    /// an empty one count in its place.
    fn assigned_dir(&self, id: PartitionId) -> Option<DirId> {
        let told = self.decided(id)?.directory(self.config.broker.id).filter(|told| *told != Uuid::ZERO)?;
        self.config.broker.dirs().find(|(dir, known)| known.id == told && self.dir_offline(*dir).is_none()).map(|(dir, _)| dir)
    }

    /// A log directory could not be opened.
    pub(super) fn miss_dir(&mut self, dir: DirId, why: String) {
        assert!(dir != self.config.quorum.dir, "without the metadata log there is nothing to start");
        probe!("a log directory is missing at the start");
        let path = self.config.broker.dirs().find(|(id, _)| *id == dir).map_or_else(String::new, |(_, known)| known.path.clone());
        let text = format!("log directory {path} is offline, and so is every partition in it: {why}. Mend it, then start the node again");
        self.note(Level::Error, text);
        let known = &mut self.dirs[usize::from(dir.0)];
        (known.offline, known.is_missing) = (Some(why), true);
    }

    /// A partition that the metadata gives to this broker, and none of the directories that opened holds: it lies in one that did not, since a new
    /// log in its place would be without its records. (Kafka's `LogManager.getOrCreateLog` refuses alike.) `None` where all directories opened, or what
    /// the others hold of it is void.
    pub(super) fn miss_partition(&mut self, topic: &Arc<str>, id: PartitionId, config: &Arc<TopicConfig>) -> Option<()> {
        let folder = format!("{topic}-{}", id.index);
        // The note of a move must not be given up for a directory that was seen to be without the log before it failed.
        let may_hold = |dir: &DirId| self.dirs[usize::from(dir.0)].is_missing || !self.has_void(&folder, id.topic);
        let dir = self.offline_dirs().filter(may_hold).find(|dir| !self.voids.contains(&self.void_of(&folder, id.topic, *dir)))?;
        let why = format!("its log directory is offline: {}", self.dir_offline(dir)?);
        self.lack_partition(topic, id, config, dir, why, Loss::Directory);
        Some(())
    }

    /// A partition that the metadata gives to this broker, and that has no log for now.
    pub(super) fn lack_partition(
        &mut self,
        topic: &Arc<str>,
        id: PartitionId,
        config: &Arc<TopicConfig>,
        dir: DirId,
        why: String,
        loss: Loss,
    ) {
        let log = self.new_log();
        self.add_partition(topic, id, config, dir, log);
        self.partitions.get_mut(&id).expect("just added").role = Role::Offline { why, loss };
    }

    /// Takes up a partition whose log the store has found.
    pub(super) fn adopt_partition(&mut self, topic: &Arc<str>, id: PartitionId, config: &Arc<TopicConfig>, dir: DirId, found: FoundLog) {
        self.add_partition(topic, id, config, dir, found.log);
        match found.state {
            Ok(recovered) => {
                self.opened(id, recovered);
                self.apply_write_times(id);
            }
            Err(fault) => self.cannot_open(id, &fault),
        }
    }

    fn add_partition(&mut self, topic: &Arc<str>, id: PartitionId, config: &Arc<TopicConfig>, dir: DirId, log: crate::id::LogId) {
        let owner = Owner::of(topic);
        // Clients name topics; the metadata log is none.
        if owner != Owner::Controller {
            self.names.insert(topic.clone(), id.topic);
        }
        let role = Role::Opening;
        let high = self.known_high(&format!("{topic}-{}", id.index), dir);
        let partition = Partition {
            id,
            topic: topic.clone(),
            config: config.clone(),
            dir,
            log,
            owner,
            life: 0,
            high,
            damage: None,
            led: None,
            first: None,
            refused: None,
            role,
        };
        let before = self.partitions.insert(id, partition);
        assert!(before.is_none(), "{topic}-{} was made twice", id.index);
    }

    /// The directories that cannot be used.
    pub(super) fn offline_dirs(&self) -> impl Iterator<Item = DirId> + '_ {
        (0..).map(DirId).zip(&self.dirs).filter(|(_, known)| known.offline.is_some()).map(|(dir, _)| dir)
    }

    fn emptiest_dir(&self) -> Option<DirId> {
        if self.dirs.len() == 1 {
            return self.dirs[0].offline.is_none().then_some(DirId(0));
        }
        let mut counts: Vec<usize> = vec![0; self.dirs.len()];
        self.partitions.values().for_each(|p| counts[usize::from(p.dir.0)] += 1);
        let usable = (0..self.dirs.len()).filter(|at| self.dirs[*at].offline.is_none());
        usable.min_by_key(|at| counts[*at]).map(|at| DirId(u16::try_from(at).expect("few directories")))
    }

    /// The partitions of a topic that have a replica here.
    pub(super) fn of_topic(&self, topic: Uuid) -> impl Iterator<Item = PartitionId> + '_ {
        let first = PartitionId { topic, index: PartitionIndex(0) };
        self.partitions.range(first..).map(|(id, _)| *id).take_while(move |id| id.topic == topic)
    }

    /// Removes all partitions of a topic, and their logs.
    pub(super) fn delete_topic(&mut self, topic: Uuid) {
        for id in self.of_topic(topic).collect::<Vec<_>>() {
            self.delete_partition(id);
        }
    }

    pub(super) fn delete_partition(&mut self, id: PartitionId) {
        if self.partitions.get(&id).is_some_and(|p| p.follower().is_some()) {
            self.fetch_no_more(id);
        }
        self.end_copy(id);
        let Some(partition) = self.partitions.remove(&id) else { return };
        // Another replica of the topic may stay.
        let is_last = self.of_topic(id.topic).next().is_none();
        if is_last && self.names.get(&partition.topic) == Some(&id.topic) {
            self.names.remove(&partition.topic);
        }
        self.tails.forget(partition.log);
        match self.admin.doubles.remove(&id) {
            Some(logs) => logs.into_iter().for_each(|log| self.delete_log(partition.folder(), log)),
            None => self.delete_log(partition.folder(), partition.log),
        }
        self.partition_made(id);
        match partition.role {
            Role::Leader(leader) => {
                // As Kafka: what has only moved away is led elsewhere, where it may well be committed.
                let code = self.hosted(Some(id), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).expect_err("it was just removed");
                self.end_leadership(id, partition.owner, *leader, code);
            }
            Role::Follower(follower) => follower.fetches.into_iter().for_each(|token| self.look_again(token)),
            Role::Opening | Role::Offline { .. } => {}
        }
    }

    /// Gives all partitions of a topic another configuration. They are played as the metadata has them by then: who leads one counts members and minimum
    /// of the same moment, and leads no more if another one does.
    pub(super) fn configure_topic(&mut self, topic: Uuid, config: &Arc<TopicConfig>) {
        let first = PartitionId { topic, index: PartitionIndex(0) };
        let all: Vec<PartitionId> = self.partitions.range(first..).map(|(id, _)| *id).take_while(|id| id.topic == topic).collect();
        for id in all {
            self.configure_partition(id, config);
            if !mutant!(ElrClearedUntold) {
                self.play(id);
            }
            // A lower minimum may let go what waited for more members.
            self.advance(id);
        }
    }

    /// Gives a partition another configuration.
    pub(super) fn configure_partition(&mut self, id: PartitionId, config: &Arc<TopicConfig>) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        partition.config = config.clone();
        if let Some(isr) = partition.leader_mut().and_then(crate::partition::leader::Leader::isr_mut) {
            isr.set_min(usize::try_from(config.min_insync_replicas).unwrap_or(usize::MAX));
        }
    }

    /// Moves a log's start up to `to` (`DeleteRecords`, retention), and says so durably.
    pub(super) fn advance_start(&mut self, id: PartitionId, to: Offset) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let dir = partition.dir;
        let high = partition.high();
        let Some(log) = partition.open_log_mut() else { return };
        assert!(to <= high, "the start {to} would pass the high watermark {high}");
        let mut ops = Ops::default();
        log.advance_start(to, &mut ops);
        self.carry_out(id, dir, ops);
        self.discard(id);
        self.to_checkpoint.insert((dir, Which::Starts));
    }

    /// Discards what lies below a log's start, as far as its producers are saved.
    fn discard(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let (dir, high) = (partition.dir, partition.high());
        let Some(log) = partition.open_log_mut() else { return };
        let mut ops = Ops::default();
        if id == super::boot::METADATA {
            // No producer writes to it.
            log.discard_below(log.start(), &mut ops);
        } else {
            // Leader or follower: an active segment whose records are all deleted must be rolled before it can go.
            if log.start() == log.end() && log.segments().active().bytes > 0 {
                log.roll(&mut ops);
            }
            log.discard(high, &mut ops);
        }
        self.carry_out(id, dir, ops);
    }

    /// The store has saved a log's producers as of `at`, or could not: retention comes back to what waits for that.
    pub(super) fn producers_saved(&mut self, id: PartitionId, at: Offset, is_saved: bool) {
        let Some(log) = self.partitions.get_mut(&id).and_then(|p| p.open_log_mut()) else { return };
        log.producers_saved(at, is_saved);
        if is_saved {
            self.discard(id);
        }
    }

    pub(super) fn epochs_saved(&mut self, id: PartitionId, is_saved: bool) {
        if let Some(log) = self.partitions.get_mut(&id).and_then(|p| p.open_log_mut()) {
            log.epochs_saved(is_saved);
        }
    }

    /// Saves what could not be saved of the logs' epochs.
    pub(super) fn save_epochs_again(&mut self) {
        let mut due = Vec::new();
        for partition in self.partitions.values_mut() {
            let (id, dir, mut ops) = (partition.id, partition.dir, Ops::default());
            if let Some(log) = partition.open_log_mut() {
                log.save_epochs_again(&mut ops);
            }
            due.extend(Some((id, dir, ops)).filter(|(.., ops)| !ops.saves.is_empty()));
        }
        due.into_iter().for_each(|(id, dir, ops)| self.carry_out(id, dir, ops));
    }

    /// A follower's log starts where its leader's does.
    pub(super) fn follow_start(&mut self, id: PartitionId) {
        let Some(follower) = self.partitions.get(&id).and_then(|p| p.follower()) else { return };
        let start = follower.start();
        if start > follower.log.start() {
            self.advance_start(id, start);
        }
    }

    /// Looks at every log: what is too old or too much goes, whole segments at a time.
    pub(super) fn retain(&mut self) {
        self.timer(self.retention_check(), Timer::Retention);
        let wall = self.now.wall;
        let ids: Vec<PartitionId> = self.partitions.keys().copied().collect();
        for id in ids {
            self.retain_one(id, wall);
            self.discard(id);
        }
        self.metadata_grew(0);
        self.clean_metadata();
    }

    /// Forgets producers that have been silent for too long. Followers do as well: who leads next would else refuse what this leader would take.
    pub(super) fn expire_producers(&mut self) {
        self.timer(self.property_ms("producer.id.expiration.check.interval.ms"), Timer::Producers);
        let expiration = self.property_ms("producer.id.expiration.ms");
        let silent = Timestamp(self.now.wall.0.saturating_sub(i64::try_from(expiration.as_millis()).unwrap_or(i64::MAX)));
        for log in self.partitions.values_mut().filter_map(Partition::open_log_mut) {
            log.expire_producers(silent);
        }
    }

    pub(super) fn retention_check(&self) -> Duration {
        period(self.config.broker.retention_check_ms)
    }

    /// The operator wants this node to stop. A broker whose replicas others have hands over first (KIP-841's controlled shutdown).
    pub(super) fn stop(&mut self) {
        if self.phase == Phase::Stopping || self.life.is_leaving {
            return;
        }
        let hands_over = self.config.broker.controlled_shutdown && self.image().brokers().len() > 1;
        if self.phase == Phase::Running && hands_over && self.life.epoch.is_some() {
            self.life.is_leaving = true;
            self.timer(LEAVE_MAX, Timer::Leave);
            return self.beat_now();
        }
        self.leave();
    }

    /// The controller has not let this broker go in time.
    pub(super) fn leave_late(&mut self) {
        if self.life.is_leaving && self.phase != Phase::Stopping {
            let led = self.partitions.values().filter(|partition| partition.leader().is_some_and(|leader| leader.isr().is_some())).count();
            let text = format!(
                "the controller has not released this broker within {} s, and it stops: {led} partitions that it leads have no leader \
                 until it is fenced, or started again",
                LEAVE_MAX.as_secs()
            );
            self.note(Level::Warn, text);
        }
        self.leave();
    }

    /// Finishes what is outstanding, saves what makes the next start quick, then halts.
    pub(super) fn leave(&mut self) {
        if self.phase == Phase::Stopping {
            return;
        }
        if self.phase == Phase::Loading {
            probe!("a broker is told to stop while it reads its metadata");
            // Its logs were not compared with what it had yet: the next process must not present the epoch of one that lost nothing.
            if !mutant!(CleanWhileLoading) {
                self.withdraw_epoch();
            }
        }
        self.phase = Phase::Stopping;
        self.life.is_leaving = false;
        let at = self.now.at;
        self.tell_quorum(|quorum, _| quorum.resign(at));
        let snapshots: Vec<_> = self.partitions.values().filter_map(|p| p.open_log().map(|log| (p.dir, log.last_words()))).collect();
        for (dir, (name, bytes)) in snapshots {
            self.store(StoreOp::Save { dir, name, bytes }, Pending::Small { dir });
        }
        let dirs: BTreeSet<DirId> = self.partitions.values().map(|p| p.dir).collect();
        dirs.into_iter().for_each(|dir| self.save_checkpoint(dir, Which::Starts));
        self.save_checkpoints(Which::Highs);
        self.stop_when_quiet();
    }

    pub(super) fn stop_when_quiet(&mut self) {
        // A cleaning ends with the store, and is taken up by the next process.
        let is_quiet = self.pending.values().all(|pending| matches!(pending, Pending::Space { .. } | Pending::Clean { .. }));
        if is_quiet {
            let halt = self.life.refusals.gave_up.clone().map_or(Halt::Stopped, |why| Halt::Unregistered { why });
            self.halt(halt);
        }
    }

    /// What must hold after every step, of everything that it may have changed (see `forget_touched`).
    pub fn check(&self) {
        self.check_metadata();
        self.check_voids();
        self.tails.check();
        for partition in self.partitions.touched() {
            if let Some(log) = partition.open_log() {
                log.check(partition.high());
                let is_stale = self.tails.oldest_end(log.id()).is_some_and(|end| end <= log.cleaned());
                assert!(!is_stale, "{} is cleaned below {}, and what it held there is still in memory", log.name(), log.cleaned());
                // Only the quorum may commit what this disk has not: a majority has it.
                if let Some(isr_leader) = partition.leader().filter(|leader| leader.isr().is_some()) {
                    assert!(self.has_come_in(), "{} is led for a process that has ended", log.name());
                    assert!(isr_leader.high() <= log.durable(), "high {} passed the durable end of {}", isr_leader.high(), log.name());
                    let is_due = isr_leader.isr().and_then(|isr| isr.committed(log.durable())).filter(|due| *due > isr_leader.high());
                    assert!(is_due.is_none(), "high {} of {} lags behind what its ISR has: {is_due:?}", isr_leader.high(), log.name());
                    self.check_waiting(partition.id, isr_leader);
                }
            }
        }
    }
}

/// For whoever looks at a broker after each input.
impl Broker {
    /// What recurs is set again.
    ///
    /// # Panics
    /// Something never comes again.
    pub fn check_timers(&self) {
        for due in [Timer::Laggards, Timer::Retention, Timer::Producers, Timer::Checkpoint, Timer::Space] {
            let is_set = self.phase != Phase::Running || self.timers.iter().any(|(_, timer)| *timer == due);
            assert!(is_set, "{due:?} never comes again");
        }
    }

    /// What it has changed so far has been looked at.
    pub fn forget_touched(&mut self) {
        self.partitions.forget_touched();
    }

    /// All replicas are looked at anew, whether they have changed or not.
    pub fn touch_all(&mut self) {
        self.partitions.touch_all();
    }
}

#[cfg(test)]
mod tests {
    use super::super::boot::METADATA;
    use super::super::isr::tests::{T, asking};
    use super::super::snapshots::Kept;
    use super::super::{RecoveredNode, Token};
    use super::*;
    use crate::config::Durability;
    use crate::config::quorum::METADATA_FOLDER;
    use crate::controller::{Image, Record};
    use crate::id::{BrokerId, ConnId, LeaderEpoch, LogId};
    use crate::invariant::tests::panics;
    use crate::log::snapshot::SnapshotId;
    use crate::log::tests::numbered;
    use crate::log::{FoundDir, Log, Recovered};
    use crate::partition::follower::Follower;
    use crate::partition::isr::Isr;
    use crate::partition::leader::{Commit, Leader};
    use crate::store::Cleaned;
    use crate::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
    use crate::wire::records::metadata::RegisterBrokerRecord;
    use bytes::Bytes;

    #[test]
    fn a_topic_is_known_by_its_name_until_its_last_replica_has_moved_away() {
        let mut broker = Broker::for_tests();
        let (topic, name): (Uuid, Arc<str>) = (Uuid([9; 16]), "t".into());
        let config = Arc::new(broker.config.broker.topic_defaults());
        let ids = [0, 1].map(|index| PartitionId { topic, index: PartitionIndex(index) });
        ids.iter().for_each(|id| broker.create_partition(&name, *id, &config));
        broker.delete_partition(ids[1]);
        assert_eq!(broker.names.get("t"), Some(&topic));
        broker.delete_partition(ids[0]);
        assert_eq!(broker.names.get("t"), None);
    }

    /// Broker 1 leads a partition all alone, whose log is empty, and the metadata knows of its process.
    fn leading() -> Broker {
        let mut broker = asking();
        leader(&mut broker).commit = Commit::Isr(Isr::alone(BrokerId(1)));
        let record = RegisterBrokerRecord { broker_id: BrokerId(1), incarnation_id: broker.life.incarnation, ..Default::default() };
        let mut image = Image::default();
        image.replay(&Record::RegisterBroker(record)).unwrap();
        broker.admin.controller.restore(image, Offset::ZERO, Timestamp(0));
        broker
    }

    fn leader(broker: &mut Broker) -> &mut Leader {
        broker.partitions.get_mut(&T).and_then(Partition::leader_mut).expect("it leads")
    }

    /// Its log gets a record that is written, and not synced; nobody is told.
    fn write(broker: &mut Broker) -> &mut Leader {
        let config = broker.config.broker.topic_defaults();
        let leader = leader(broker);
        leader.log.append(&numbered(0), LeaderEpoch(0), &config, Timestamp(1000), &mut Ops::default());
        leader.log.wrote(Offset(1));
        leader
    }

    #[test]
    fn only_a_process_that_the_metadata_knows_leads() {
        let mut broker = leading();
        broker.check();
        broker.life.incarnation = Uuid::ZERO;
        panics("t-0 is led for a process that has ended", || broker.check());
    }

    #[test]
    fn the_high_watermark_is_neither_ahead_of_what_is_durable_nor_behind() {
        let mut broker = leading();
        write(&mut broker);
        broker.check();
        let mut ahead = broker.clone();
        let hasty = leader(&mut ahead);
        let commit = std::mem::replace(&mut hasty.commit, Commit::Quorum);
        hasty.advance_to(Offset(1));
        hasty.commit = commit;
        panics("high 1 passed the durable end of t-0", || ahead.check());
        leader(&mut broker).log.synced_to(Offset(1));
        panics("high 0 of t-0 lags behind what its ISR has", || broker.check());
        leader(&mut broker).advance();
        broker.check();
    }

    #[test]
    fn nothing_is_in_memory_of_what_was_cleaned() {
        let mut broker = leading();
        let log = write(&mut broker).log.id();
        broker.tails.push(log, numbered(0).stamp(Offset(0), LeaderEpoch(0)));
        broker.check();
        let cleaned = Cleaned { dirty: Offset(1), until: Offset(0), segments: Vec::new(), has_gaps: true, bytes: 0, fault: None };
        leader(&mut broker).log.take_over_cleaned(&cleaned);
        panics("t-0 is cleaned below 1, and what it held there is still in memory", || broker.check());
        broker.tails.forget_below(log, Offset(1));
        broker.check();
    }

    #[test]
    fn a_fetch_waits_neither_for_ever_nor_for_what_is_there() {
        let mut broker = leading();
        let partitions = vec![FetchPartition { partition_max_bytes: 1000, ..Default::default() }];
        let topics = vec![FetchTopic { topic_id: T.topic, partitions, ..Default::default() }];
        broker.fetch(Token { conn: ConnId(1), seq: 0 }, 13, FetchRequest { max_wait_ms: 500, min_bytes: 1, topics, ..Default::default() });
        broker.check();
        let mut timeless = broker.clone();
        timeless.timers.clear();
        panics("a fetch waits for ever", || timeless.check());
        write(&mut broker).log.synced_to(Offset(1));
        leader(&mut broker).advance();
        panics("a fetch waits for records that are there", || broker.check());
    }

    #[test]
    fn snapshots_and_what_is_applied_lie_within_the_metadata_log() {
        let check = |snapshots: &[i64], applied| {
            let found = FoundLog { log: LogId(0), name: METADATA_FOLDER.to_owned(), topic: METADATA.topic, state: Ok(Recovered::empty()) };
            let dir = FoundDir { dir: DirId(0), id: Uuid([7; 16]), clean: None, logs: vec![found], saved: Default::default() };
            let mut broker = Broker::that_found(RecoveredNode { dirs: vec![dir], offline: Vec::new() });
            let found = Recovered { start: Offset(5), end: Offset(9), ..Recovered::empty() };
            let log = Log::new(LogId(0), METADATA_FOLDER.to_owned(), Durability::Fsync, found);
            broker.partitions.get_mut(&METADATA).unwrap().role =
                Role::Follower(Box::new(Follower::new(LeaderEpoch(0), None, log, Offset(5))));
            let kept = Kept::new(&Bytes::new(), Timestamp(0), broker.now.at);
            snapshots.iter().for_each(|end| broker.snapshots.keep(SnapshotId { end: Offset(*end), epoch: LeaderEpoch(0) }, kept));
            broker.admin.controller.restore(Image::default(), Offset(applied), Timestamp(0));
            broker.check();
        };
        check(&[5, 7], 9);
        panics("the metadata log begins at 5, and the newest snapshot ends at 4", || check(&[4], 9));
        panics("a snapshot ends below 5", || check(&[4, 7], 9));
        panics("metadata is applied up to 4, of a log from 5 to 9", || check(&[5], 4));
        panics("metadata is applied up to 10, of a log from 5 to 9", || check(&[5], 10));
    }

    #[test]
    fn what_recurs_is_always_set() {
        let all = [Timer::Laggards, Timer::Retention, Timer::Producers, Timer::Checkpoint, Timer::Space];
        let mut broker = Broker::for_tests();
        broker.phase = Phase::Running;
        broker.timers = all.map(|timer| (broker.now.at, timer)).into();
        broker.check_timers();
        for lost in all {
            let mut broker = broker.clone();
            broker.timers.retain(|(_, timer)| *timer != lost);
            panics(&format!("{lost:?} never comes again"), || broker.check_timers());
        }
    }
}
