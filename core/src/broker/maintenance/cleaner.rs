//! The log cleaner. A periodic check queues the logs that are due, and they are compacted one at a
//! time, by their dirty ratio. Each replica compacts its own log.
//!
//! Only committed, sealed and old enough records are compacted (`log::clean`). After each run the
//! cleaner pauses until its I/O fits `log.cleaner.io.max.bytes.per.second`. Source: Kafka's
//! `LogCleaner` and `LogCleanerManager`.

use super::peer_progress::PeerProgress;
use crate::broker::context::{CallOutcome, Context, Phase, StoreOutcome};
use crate::broker::replica::ReplicaManager;
use klamm_config::keys;
use klamm_log::log::clean::DirtySection;
use klamm_log::partition::Partition;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{CallId, Offset, Ticket};
use klamm_protocol::{mutant, probe};
use std::collections::BinaryHeap;
use std::time::Duration;

/// The longest pause, however low the configured rate.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    /// The other replicas of the next log are being asked how far they have compacted it.
    Asking(PartitionId),
    /// The store is compacting a log whose dirty section starts at `dirty`.
    Running {
        ticket: Ticket,
        id: PartitionId,
        life: u32,
        dirty: Offset,
    },
    Paused,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Cleaner {
    state: State,
    peers: PeerProgress,
    /// The logs that wait for their turn, with the dirty ratio that they had when they were queued.
    /// One that cannot be compacted at its turn waits for the next periodic check.
    due: BinaryHeap<(u32, PartitionId)>,
    /// Logs that are due but lack the disk space for their copy. Each is logged once.
    short_of_space: SortedSet<PartitionId>,
}

impl Cleaner {
    /// The periodic check, and the only step that visits all logs.
    pub(super) fn find_due_logs(&mut self, cx: &Context, replicas: &ReplicaManager) {
        let current = match self.state {
            State::Asking(id) | State::Running { id, .. } => Some(id),
            State::Idle | State::Paused => None,
        };
        let others = replicas.table().values().filter(|partition| Some(partition.id) != current);
        self.due = others.filter_map(|partition| queue_entry(cx, partition)).collect();
        self.short_of_space
            .retain(|id| replicas.get(*id).and_then(|it| dirt_if_due(cx, it)).is_some());
    }

    pub(super) fn resume(&mut self) {
        self.state = State::Idle;
    }

    pub(super) fn clean_dirtiest(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        is_replaying: impl Fn(&Partition) -> bool,
    ) {
        if self.state != State::Idle
            || cx.phase() != Phase::Running
            || !cx.property(image, keys::LOG_CLEANER_ENABLE)
        {
            return;
        }
        while let Some((_, id)) = self.due.pop() {
            let Some(dirt) = dirt_if_ready(cx, replicas, id, &is_replaying) else { continue };
            if let Err(shortage) = check_space(cx, replicas, id, dirt) {
                if self.short_of_space.insert(id) {
                    cx.warn(shortage);
                }
                continue;
            }
            self.short_of_space.remove(&id);
            if self.peers.ask(cx, image, id) {
                self.state = State::Asking(id);
            } else {
                self.clean(cx, image, replicas, id, dirt);
            }
            return;
        }
    }

    pub(super) fn awaits_call(&self, call: CallId) -> bool {
        self.peers.awaits(call)
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        (call, outcome): (CallId, CallOutcome),
        is_replaying: impl Fn(&Partition) -> bool,
    ) {
        let State::Asking(id) = self.state else {
            unreachable!("the cleaner has calls in flight only while it asks")
        };
        if !self.peers.on_response(cx, image, call, outcome) {
            return;
        }
        self.state = State::Idle;
        match dirt_if_ready(cx, replicas, id, &is_replaying) {
            Some(dirt) => self.clean(cx, image, replicas, id, dirt),
            None => self.clean_dirtiest(cx, image, replicas, is_replaying),
        }
    }

    fn clean(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        id: PartitionId,
        dirt: DirtySection,
    ) {
        let Some((partition, log)) = replicas.get(id).zip(replicas.log(id)) else { return };
        let (life, peers_cleaned) = (partition.incarnation, self.peers.cleaned(cx, image, id));
        let keeps_tombstones = replicas.must_keep_tombstones(cx, image, id, dirt.until);
        let key_bytes = cx.property(image, keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE).unsigned_abs();
        let mut terms = Box::new(log.clean_options(
            &partition.config,
            cx.time().earliest(),
            key_bytes,
            keeps_tombstones,
        ));
        // A new delete horizon counts from the latest time that it can be.
        terms.delete_retention_ms =
            terms.delete_retention_ms.saturating_add(cx.time().uncertainty_ms());
        probe!("a log is cleaned");
        let ticket = cx.store(StoreOp::Clean {
            log: log.id(),
            dirty: dirt.from,
            until: dirt.until,
            terms,
            peers_cleaned,
        });
        self.state = State::Running { ticket, id, life, dirty: dirt.from };
        replicas.begin_compaction(cx, id, dirt.until, keeps_tombstones);
    }

    pub(super) fn awaits(&self, completed: Ticket) -> bool {
        matches!(self.state, State::Running { ticket, .. } if ticket == completed)
    }

    /// Returns the pause after which `resume` must be called.
    pub(super) fn on_cleaned(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        outcome: StoreOutcome,
    ) -> Option<Duration> {
        let State::Running { id, life, dirty, .. } =
            std::mem::replace(&mut self.state, State::Paused)
        else {
            return None;
        };
        replicas.end_compaction(cx, image);
        if cx.phase() != Phase::Running {
            return None;
        }
        let Ok(Stored::Cleaned(cleaned)) = outcome else { return Some(Duration::ZERO) };
        if replicas.is_current(id, life) {
            replicas.on_compacted(cx, id, &cleaned);
            cleaned.fault.iter().for_each(|fault| replicas.on_read_fault(cx, image, id, fault));
        }
        if cleaned.fault.is_none() && cleaned.dirty > dirty {
            // The memory for keys may have covered only a part of the dirty section.
            self.due.extend(replicas.get(id).and_then(|partition| queue_entry(cx, partition)));
        }
        let rate = cx.property(image, keys::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND);
        Some(
            Duration::try_from_secs_f64(cleaned.bytes as f64 / rate.max(1.0))
                .unwrap_or(PAUSE_MAX)
                .min(PAUSE_MAX),
        )
    }
}

fn queue_entry(cx: &Context, partition: &Partition) -> Option<(u32, PartitionId)> {
    Some((dirt_if_due(cx, partition)?.dirty_ppm(), partition.id))
}

/// The dirty section of a log that may be compacted now. A coordinator whose replay took longer
/// than tombstones are retained would miss some.
fn dirt_if_ready(
    cx: &Context,
    replicas: &ReplicaManager,
    id: PartitionId,
    is_replaying: impl Fn(&Partition) -> bool,
) -> Option<DirtySection> {
    let partition = replicas.get(id)?;
    let is_ready = cx.phase() == Phase::Running
        && !partition.has_corruption()
        && !is_replaying(partition)
        && replicas.may_compact(id);
    dirt_if_due(cx, partition).filter(|_| is_ready)
}

fn dirt_if_due(cx: &Context, partition: &Partition) -> Option<DirtySection> {
    let log = partition.open_log().filter(|_| partition.config.cleanup.compact)?;
    let limit = log.compactable(partition.high_watermark());
    mutant!(CleanPastLso, let limit = partition.high_watermark());
    mutant!(CleanPastHigh, let limit = log.end());
    log.dirty_section(limit, &partition.config, cx.time().earliest())
        .filter(|dirt| dirt.is_due(&partition.config))
}

/// The compacted copy must not reach into the reserve before it is swapped in.
fn check_space(
    cx: &Context,
    replicas: &ReplicaManager,
    id: PartitionId,
    dirt: DirtySection,
) -> Result<(), String> {
    let (partition, log) = replicas.get(id).zip(replicas.log(id)).expect("a due log is open");
    let needed = log.segments().largest_group(dirt.until, partition.config.segment_bytes.into());
    let reserve = cx.reserve_bytes();
    match replicas.storage().free_bytes(partition.dir) {
        Some(free) if free < reserve.saturating_add(needed) => Err(format!(
            "{}: compaction is paused: it needs {needed} bytes above the reserve of {reserve}, and \
             log directory {} has {free} bytes free. Free disk space to resume it",
            log.name(),
            cx.dir(partition.dir).path
        )),
        Some(_) | None => Ok(()),
    }
}
