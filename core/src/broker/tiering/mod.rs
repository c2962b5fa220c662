//! `Tiering`: writes the bucket (docs/internals/adr/0024).
//!
//! Each tiered partition that this broker leads has a `Writer`. `commit` claims and updates its
//! manifest, `upload` makes its segments, `retention` decides what either tier deletes, and `check`
//! reads segments back first. `publisher` writes what a restore needs besides, and `purge` deletes
//! the objects of topics that are gone. Nothing is written or deleted unless `owner` has identified
//! the bucket.
//!
//! Any failure makes a writer start over from the bucket, after a backoff. It deletes nothing
//! locally until it has succeeded.

mod check;
mod commit;
mod owner;
mod publisher;
mod purge;
mod retention;
mod upload;
mod writer;

pub(crate) use publisher::GroupOffsets;
pub(crate) use writer::delayed_from;

use super::context::{Alert, Context, Deadline, Operations, Phase, TimerKind, Timers, earliest};
use super::metadata::MetadataManager;
use super::replica::ReplicaManager;
use klamm_config::remote::RemoteConfig;
use klamm_log::remote::layout::PartitionDir;
use klamm_log::remote::{RemoteFault, RemoteOutcome, RemoteSegment, Uploaded};
use klamm_metadata::controller::{Change, Image};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::Ticket;
use klamm_protocol::mutant;
use owner::{BucketOwner, NOT_WRITABLE};
use publisher::Publisher;
use purge::Purger;
use rand::RngExt as _;
use std::collections::VecDeque;
use writer::{State, Writer};

/// The manifests that are loaded or committed at once. The same limit applies to uploads.
const REQUESTS_MAX: usize = 32;
/// A partition that has failed this often in a row raises an alert.
const FAILURES_SHOWN: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Task,
    Writer(PartitionId),
    /// A backoff or a quota may have ended.
    Resume,
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        "tiered storage"
    }
}

/// One attempt of a writer. The results of earlier ones are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Attempt {
    id: PartitionId,
    number: u64,
}

/// Partitions that wait for their turn, each once.
#[derive(Clone, Debug, Default)]
struct Queue {
    order: VecDeque<PartitionId>,
    members: SortedSet<PartitionId>,
}

impl Queue {
    fn push(&mut self, id: PartitionId) {
        if self.members.insert(id) {
            self.order.push_back(id);
        }
    }

    fn pop(&mut self) -> Option<PartitionId> {
        let id = self.order.pop_front()?;
        self.members.remove(&id);
        Some(id)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Tiering {
    config: RemoteConfig,
    owner: BucketOwner,
    writers: SortedMap<PartitionId, Writer>,
    /// The writers that wait until the bucket may be written.
    waiting: Queue,
    last_attempt: u64,
    /// Partitions for `run` to look at.
    changed: SortedSet<PartitionId>,
    commit_queue: Queue,
    commits: Operations<(Attempt, commit::Step)>,
    deletions: Operations<PartitionId>,
    upload_queue: Queue,
    loads: Operations<upload::Load>,
    puts: Operations<upload::Put>,
    /// The bytes that may be in transit. It follows the speed of the link.
    window: u64,
    check_queue: Queue,
    checks: Operations<(Attempt, RemoteSegment)>,
    publisher: Publisher,
    purger: Purger,
    timers: Timers<Timer>,
    is_started: bool,
    uploaded_bytes: u64,
}

impl Tiering {
    pub(crate) fn new(cx: &Context) -> Self {
        let config = RemoteConfig::new(&cx.config().fixed);
        Self {
            config,
            owner: BucketOwner::new(&config),
            writers: SortedMap::new(),
            waiting: Queue::default(),
            last_attempt: 0,
            changed: SortedSet::new(),
            commit_queue: Queue::default(),
            commits: Operations::default(),
            deletions: Operations::default(),
            upload_queue: Queue::default(),
            loads: Operations::default(),
            puts: Operations::default(),
            window: config.window_max(),
            check_queue: Queue::default(),
            checks: Operations::default(),
            publisher: Publisher::default(),
            purger: Purger::default(),
            timers: Timers::default(),
            is_started: false,
            uploaded_bytes: 0,
        }
    }

    /// The broker has begun to serve.
    pub(crate) fn start(&mut self, cx: &Context, image: &Image) {
        self.is_started = cx.bucket_url().is_some();
        if self.is_started {
            self.owner.start(cx, image);
            self.timers.reset(cx, self.config.task_interval, Timer::Task);
        }
    }

    pub(crate) fn on_partition_changed(&mut self, replicas: &ReplicaManager, id: PartitionId) {
        if replicas.remote().topic(id).is_some() || self.writers.contains_key(&id) {
            self.changed.insert(id);
        }
    }

    pub(crate) fn on_metadata_changed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        changes: &[Change],
    ) {
        let lineage = self.owner.lineage();
        if self.is_started {
            self.owner.on_metadata_changed(cx, image);
        }
        // After a takeover, the bucket may lack anything that was written before.
        if self.owner.lineage() != lineage {
            self.publisher = Publisher::default();
            for id in self.writers.keys().copied().collect::<Vec<_>>() {
                self.restart(cx, id);
            }
        }
        for change in changes {
            if let Change::PartitionChanged { topic, index } = *change {
                self.changed.extend(
                    Some(PartitionId { topic, index }).filter(|id| self.writers.contains_key(id)),
                );
            }
        }
        self.publisher.on_metadata_changed(image, changes);
    }

    /// Starts what is due. Returns whether it has looked at a partition.
    pub(crate) fn run(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        groups: GroupOffsets<'_>,
    ) -> bool {
        if !self.is_started {
            return false;
        }
        let may_write = self.owner.may_write(cx);
        while may_write && let Some(id) = self.waiting.pop() {
            if let Some(writer) = self.writers.get_mut(&id) {
                writer.stop_waiting();
            }
            self.changed.insert(id);
        }
        let has_changes = !self.changed.is_empty();
        while let Some(id) = self.changed.pop_first() {
            self.follow_leadership(cx, metadata.image(), replicas, id);
            self.advance(cx, metadata.image(), replicas, id);
        }
        if cx.phase() == Phase::Running {
            self.start_commits(cx, replicas);
        }
        if cx.phase() == Phase::Running && may_write {
            self.start_checks(cx, replicas);
            self.start_uploads(cx, replicas);
            if let Some(at) =
                self.publisher.run(cx, &self.config, metadata, replicas, groups, &self.owner)
            {
                self.timers.set_at(at, Timer::Resume);
            }
            let mut uploaded = |cx: &Context| {
                let row = |(id, writer): (&PartitionId, &mut Writer)| {
                    Some(Uploaded {
                        topic: replicas.remote().topic(*id)?.id,
                        partition: id.index,
                        by: writer.uploaded_by(cx, replicas, *id)?,
                    })
                };
                self.writers.iter_mut().filter_map(row).collect()
            };
            if let Some(at) =
                self.publisher.write_uploads(cx, &self.config, metadata.image(), &mut uploaded)
            {
                self.timers.set_at(at, Timer::Resume);
            }
        }
        has_changes
    }

    /// Creates, restarts or removes a partition's writer.
    fn follow_leadership(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        id: PartitionId,
    ) {
        let leads = replicas
            .tiered_leadership(cx, image, id)
            .map(|(topic, epoch)| (PartitionDir::new(topic.id, id.index), epoch));
        let before = self.writers.get(&id).map(|writer| (writer.dir, writer.epoch));
        if leads == before {
            return;
        }
        self.abandon_loads(id);
        if before.is_some() && before.map(|it| it.0) != leads.map(|it| it.0) {
            replicas.remote_mut().forget_manifest(id);
        }
        let Some((dir, epoch)) = leads else { return drop(self.writers.remove(&id)) };
        self.last_attempt += 1;
        let orphans_at = cx.now().after(self.config.orphan_interval.mul_f64(cx.rng().random()));
        self.writers.insert(id, Writer::new(dir, epoch, self.last_attempt, orphans_at));
    }

    /// Queues a writer's next steps.
    fn advance(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        id: PartitionId,
    ) {
        let Some((writer, folder)) =
            self.writers.get_mut(&id).zip(replicas.remote().topic(id).map(|topic| topic.id))
        else {
            return;
        };
        let start = image.tiered_start(id);
        mutant!(RecordedStartIgnored, let start = start.filter(|s| s.leader_epoch >= writer.epoch));
        replicas.follow_recorded_start(cx, id, start, writer.is_claimed());
        replicas.remote_mut().request_start(id, folder, writer.epoch, writer.is_claimed());
        if writer.not_before > cx.now() || replicas.log(id).is_none() {
            return;
        }
        if writer.state == State::Unclaimed || writer.has_update(replicas, id) {
            self.commit_queue.push(id);
        }
        if let Some(at) = writer.schedule_flush(cx, &self.config, replicas, id) {
            self.timers.set_at(at, Timer::Writer(id));
        }
        if writer.next_upload(cx, &self.config, replicas, id).is_some() {
            self.upload_queue.push(id);
        }
        if writer.next_check(replicas, id).is_some() {
            self.check_queue.push(id);
        }
    }

    fn current(&mut self, attempt: Attempt) -> Option<&mut Writer> {
        self.changed.insert(attempt.id);
        self.writers.get_mut(&attempt.id).filter(|writer| writer.attempt == attempt.number)
    }

    /// Ends a writer's attempt. Its uploads become orphans.
    fn restart(&mut self, cx: &mut Context, id: PartitionId) {
        self.abandon_loads(id);
        self.last_attempt += 1;
        let writer = self.writers.get_mut(&id).expect("the attempt is current");
        self.timers.set_at(writer.back_off(cx, &self.config, self.last_attempt), Timer::Writer(id));
    }

    fn fail(&mut self, cx: &mut Context, replicas: &ReplicaManager, id: PartitionId, why: &str) {
        let error = format!(
            "{}: {why}",
            replicas.get(id).map(|partition| partition.folder()).unwrap_or_default()
        );
        cx.report_bucket_error(&error);
        self.writers.get_mut(&id).expect("the attempt is current").error = error;
        self.restart(cx, id);
    }

    pub(crate) fn deadline(&self, cx: &Context) -> Deadline {
        let listing = self
            .owner
            .deadline()
            .filter(|_| cx.phase() == Phase::Running)
            .map(|at| (at, "the owner of the bucket"));
        earliest([self.timers.deadline(), listing])
    }

    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
    ) {
        if cx.phase() == Phase::Running {
            self.owner.on_timer(cx);
        }
        match self.timers.pop_expired(cx) {
            Some(Timer::Task) if cx.phase() == Phase::Running => self.run_task(cx, image, replicas),
            Some(Timer::Writer(id)) => drop(self.changed.insert(id)),
            Some(Timer::Task | Timer::Resume) | None => {}
        }
    }

    fn run_task(&mut self, cx: &mut Context, image: &Image, replicas: &mut ReplicaManager) {
        self.timers.set(cx, self.config.task_interval, Timer::Task);
        replicas
            .remote_mut()
            .find_lost_segments(cx, |cx, time| self.owner.was_own_during(cx, time));
        self.update_alert(cx, replicas);
        for (id, writer) in self.writers.iter() {
            retention::roll(cx, replicas, *id);
            retention::expire(cx, replicas, *id, writer);
        }
        if !self.owner.may_write(cx) {
            return;
        }
        if self.may_purge(cx, image) {
            self.purger.start_round(cx, image);
        }
        if self.publisher.rewrite_if_due(cx, &self.config) {
            self.purger.distrust_deletions();
        }
        for (id, writer) in self.writers.iter_mut() {
            writer.checks_orphans |= writer.orphan_checks_left > 0 && writer.orphans_at <= cx.now();
            retention::delete_local(cx, replicas, *id, writer);
            self.changed.insert(*id);
        }
    }

    fn may_purge(&self, cx: &Context, image: &Image) -> bool {
        self.owner.may_write(cx)
            && self.publisher.allows_purge()
            && self.owner.is_in_charge(cx, image)
    }

    fn update_alert(&self, cx: &mut Context, replicas: &ReplicaManager) {
        let describe = |(id, writer): (&PartitionId, &Writer)| {
            let start = replicas.log(*id).and_then(|log| replicas.remote().log_start(*id, log));
            let mut gaps =
                writer.gap.clone().into_iter().chain(replicas.remote().lost_offsets(*id));
            let Some(gap) = gaps.find(|gap| start.is_some_and(|start| start < gap.end)) else {
                let is_unverified =
                    replicas.log(*id).is_some_and(|log| log.start() < writer.failed_checks.until);
                let failures =
                    writer.failures.max(if is_unverified { writer.failed_checks.count } else { 0 });
                return (failures >= FAILURES_SHOWN && !self.owner.is_failing(cx))
                    .then(|| writer.error.clone())
                    .filter(|it| !it.is_empty());
            };
            Some(format!(
                "{}: offsets {} to {} are neither local nor intact in the bucket. To accept that, \
                 and delete all records before them, run `klamm topic trim`",
                replicas.get(*id)?.folder(),
                gap.start,
                gap.end
            ))
        };
        let mut problems = self.writers.iter().filter_map(describe);
        let message = problems.next().map(|first| match problems.count() {
            0 => first,
            others => format!(
                "{first} ({others} more tiered partition(s) of broker {} have a problem)",
                cx.me()
            ),
        });
        cx.set_alert(Alert::TieredPartition, message);
    }

    pub(crate) fn on_remote(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        ticket: Ticket,
        outcome: RemoteOutcome,
    ) {
        if let Some((attempt, step)) = self.commits.take(ticket) {
            self.on_commit_step(cx, image, replicas, (attempt, step), outcome);
        } else if let Some(put) = self.puts.take(ticket) {
            self.on_put(cx, replicas, put, outcome);
        } else if let Some(check) = self.checks.take(ticket) {
            self.on_checked(cx, replicas, check, outcome);
        } else if self.owner.awaits(ticket) {
            self.owner.on_remote(cx, image, ticket, outcome);
        } else if self.purger.awaits(ticket) {
            let may_delete = self.may_purge(cx, image);
            self.purger.on_remote(cx, image, ticket, outcome, may_delete);
        } else if let Some(id) = self.deletions.take(ticket) {
            if let Err(fault) = outcome {
                cx.report_bucket_error(&format!("cannot delete objects: {fault}"));
                if let Some(writer) = self.writers.get_mut(&id) {
                    writer.expect_orphans();
                }
            }
        } else {
            let outcome = if self.owner.is_doubted() {
                Err(RemoteFault::Failed(NOT_WRITABLE.to_owned()))
            } else {
                outcome
            };
            if let Some(at) = self.publisher.on_remote(cx, &self.config, ticket, outcome) {
                self.timers.set_at(at, Timer::Resume);
            }
        }
    }

    /// The tiered partitions that this broker leads, each with whether its last attempt has failed.
    pub(crate) fn partitions(&self, cx: &Context) -> impl Iterator<Item = (PartitionId, bool)> {
        let is_failing = self.owner.is_failing(cx);
        self.writers.iter().map(move |(id, writer)| (*id, writer.failures > 0 || is_failing))
    }

    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes
    }
}
