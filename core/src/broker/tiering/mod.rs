//! `Tiering`: writes the bucket (docs/adr/0024).
//!
//! Each tiered partition that this broker leads has a `Writer`. `commit` claims and updates its manifest, `upload` makes its segments, and `retention`
//! decides what either tier deletes. `publisher` writes what a restore needs besides, and deletes the objects of topics that are gone.
//!
//! Any failure makes a writer start over from the bucket, after a backoff. It deletes nothing locally until it has succeeded.

mod commit;
mod publisher;
mod retention;
mod upload;
mod writer;

pub(crate) use publisher::GroupOffsets;

use super::context::{Context, Deadline, Operations, Phase, TimerKind, Timers};
use super::metadata::MetadataManager;
use super::replica::ReplicaManager;
use crate::collections::{SortedMap, SortedSet};
use crate::config::remote::RemoteConfig;
use crate::controller::{Change, Image};
use crate::id::Ticket;
use crate::partition::PartitionId;
use crate::remote::RemoteOutcome;
use crate::remote::layout::PartitionDir;
use publisher::Publisher;
use rand::Rng as _;
use std::collections::VecDeque;
use writer::{State, Writer};

/// The manifests that are loaded or committed at once. The same limit applies to uploads.
const REQUESTS_MAX: usize = 32;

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
    writers: SortedMap<PartitionId, Writer>,
    last_attempt: u64,
    /// Partitions for `run` to look at.
    changed: SortedSet<PartitionId>,
    commit_queue: Queue,
    commits: Operations<(Attempt, commit::Step)>,
    deletions: Operations<()>,
    upload_queue: Queue,
    loads: Operations<upload::Load>,
    puts: Operations<upload::Put>,
    publisher: Publisher,
    timers: Timers<Timer>,
    is_started: bool,
    uploaded_bytes: u64,
}

impl Tiering {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            config: RemoteConfig::new(&cx.config().fixed),
            writers: SortedMap::new(),
            last_attempt: 0,
            changed: SortedSet::new(),
            commit_queue: Queue::default(),
            commits: Operations::default(),
            deletions: Operations::default(),
            upload_queue: Queue::default(),
            loads: Operations::default(),
            puts: Operations::default(),
            publisher: Publisher::default(),
            timers: Timers::default(),
            is_started: false,
            uploaded_bytes: 0,
        }
    }

    /// The broker has begun to serve.
    pub(crate) fn start(&mut self, cx: &Context) {
        self.is_started = cx.bucket_url().is_some();
        if self.is_started {
            self.timers.reset(cx, self.config.task_interval, Timer::Task);
        }
    }

    pub(crate) fn on_partition_changed(&mut self, replicas: &ReplicaManager, id: PartitionId) {
        if replicas.tiered_topic(id).is_some() || self.writers.contains_key(&id) {
            self.changed.insert(id);
        }
    }

    pub(crate) fn on_metadata_changed(&mut self, changes: &[Change]) {
        self.publisher.on_metadata_changed(changes);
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
        let has_changes = !self.changed.is_empty();
        while let Some(id) = self.changed.pop_first() {
            self.follow_leadership(cx, metadata.image(), replicas, id);
            self.advance(cx, replicas, id);
        }
        if cx.phase() == Phase::Running {
            self.start_commits(cx, replicas);
            self.start_uploads(cx, replicas);
            if let Some(at) = self.publisher.run(cx, &self.config, metadata, replicas, groups) {
                self.timers.set_at(at, Timer::Resume);
            }
        }
        has_changes
    }

    /// Creates, restarts or removes a partition's writer.
    fn follow_leadership(&mut self, cx: &mut Context, image: &Image, replicas: &mut ReplicaManager, id: PartitionId) {
        let leads = replicas.tiered_leadership(cx, image, id).map(|(topic, epoch)| (PartitionDir::new(topic.id, id.index), epoch));
        let before = self.writers.get(&id).map(|writer| (writer.dir, writer.epoch));
        if leads == before {
            return;
        }
        self.abandon_loads(id);
        if before.is_some() && before.map(|it| it.0) != leads.map(|it| it.0) {
            replicas.forget_manifest(id);
        }
        let Some((dir, epoch)) = leads else { return drop(self.writers.remove(&id)) };
        self.last_attempt += 1;
        let orphans_at = cx.now().after(self.config.orphan_interval.mul_f64(cx.rng().random()));
        self.writers.insert(id, Writer::new(dir, epoch, self.last_attempt, orphans_at));
    }

    /// Queues a writer's next steps.
    fn advance(&mut self, cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId) {
        let Some(writer) = self.writers.get_mut(&id).filter(|writer| writer.not_before <= cx.now() && replicas.log(id).is_some()) else {
            return;
        };
        if matches!(writer.state, State::Active | State::Committing) {
            retention::follow_manifest(cx, replicas, id);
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
        cx.report_bucket_error(&format!("{}: {why}", replicas.get(id).map(|partition| partition.folder()).unwrap_or_default()));
        self.restart(cx, id);
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        match self.timers.pop_expired(cx) {
            Some(Timer::Task) if cx.phase() == Phase::Running => {
                self.timers.set(cx, self.config.task_interval, Timer::Task);
                self.publisher.on_task(cx, &self.config);
                for (id, writer) in self.writers.iter_mut() {
                    writer.checks_orphans |= writer.orphans_at <= cx.now();
                    retention::enforce(cx, replicas, *id, writer);
                    self.changed.insert(*id);
                }
            }
            Some(Timer::Writer(id)) => drop(self.changed.insert(id)),
            Some(Timer::Task | Timer::Resume) | None => {}
        }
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
        } else if self.deletions.take(ticket).is_some() {
            // The next check for orphans repeats it.
            outcome.err().into_iter().for_each(|fault| cx.report_bucket_error(&format!("cannot delete objects: {fault}")));
        } else if let Some(at) = self.publisher.on_remote(cx, &self.config, image, ticket, outcome) {
            self.timers.set_at(at, Timer::Resume);
        }
    }

    /// The tiered partitions that this broker leads, each with whether its last attempt has failed.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (PartitionId, bool)> {
        self.writers.iter().map(|(id, writer)| (*id, writer.failures > 0))
    }

    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes
    }
}
