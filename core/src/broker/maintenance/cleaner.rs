//! The log cleaner. It compacts one log at a time, the one with the highest dirty ratio. Each
//! replica compacts its own log.
//!
//! Only committed, sealed and old enough records are compacted (`log::clean`). After each run the
//! cleaner pauses until its I/O fits `log.cleaner.io.max.bytes.per.second`. Source: Kafka's
//! `LogCleaner` and `LogCleanerManager`.

use super::peer_progress::PeerProgress;
use crate::broker::context::{CallOutcome, Context, Phase, StoreOutcome};
use crate::broker::replica::ReplicaManager;
use crate::broker::storage::LogManager;
use klamm_config::keys;
use klamm_log::log::Log;
use klamm_log::log::clean::DirtySection;
use klamm_log::partition::Partition;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{CallId, Offset, Ticket};
use klamm_protocol::{mutant, probe};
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
    /// Logs whose last run failed or made no progress. They are skipped until the next periodic
    /// check.
    failed: SortedSet<PartitionId>,
    /// Logs that are due but lack the disk space for their copy. Each is logged once.
    short_of_space: SortedSet<PartitionId>,
}

impl Cleaner {
    pub(super) fn retry_failed_logs(&mut self) {
        self.failed.clear();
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
        let candidates = replicas
            .table()
            .values()
            .filter(|p| is_candidate(replicas, p, &is_replaying) && !self.failed.contains(&p.id));
        let due: Vec<(&Partition, &Log, DirtySection)> =
            candidates.filter_map(|p| Some((p, p.open_log()?, dirt_if_due(cx, p)?))).collect();
        let logged = std::mem::take(&mut self.short_of_space);
        let feasible = due.into_iter().filter(|(p, log, dirt)| {
            let has_space = has_space(
                cx,
                replicas.storage(),
                p,
                log.segments().largest_group(dirt.until, p.config.segment_bytes.into()),
                logged.contains(&p.id),
            );
            if !has_space {
                self.short_of_space.insert(p.id);
            }
            has_space
        });
        let Some((id, dirt)) = feasible
            .max_by_key(|(.., dirt)| dirt.dirty_ppm())
            .map(|(partition, _, dirt)| (partition.id, dirt))
        else {
            return;
        };
        if self.peers.ask(cx, image, id) {
            self.state = State::Asking(id);
        } else {
            self.clean(cx, image, replicas, id, dirt);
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
        let partition = replicas
            .get(id)
            .filter(|p| cx.phase() == Phase::Running && is_candidate(replicas, p, &is_replaying));
        match partition.and_then(|partition| dirt_if_due(cx, partition)) {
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
        let Ok(Stored::Cleaned(cleaned)) = outcome else {
            self.failed.insert(id);
            return Some(Duration::ZERO);
        };
        if cleaned.fault.is_some() || cleaned.dirty <= dirty {
            self.failed.insert(id);
        }
        if replicas.is_current(id, life) {
            replicas.on_compacted(cx, id, &cleaned);
            cleaned.fault.iter().for_each(|fault| replicas.on_read_fault(cx, image, id, fault));
        }
        let rate = cx.property(image, keys::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND);
        Some(
            Duration::try_from_secs_f64(cleaned.bytes as f64 / rate.max(1.0))
                .unwrap_or(PAUSE_MAX)
                .min(PAUSE_MAX),
        )
    }
}

/// A coordinator whose replay took longer than tombstones are retained would miss some.
fn is_candidate(
    replicas: &ReplicaManager,
    partition: &Partition,
    is_replaying: impl Fn(&Partition) -> bool,
) -> bool {
    partition.config.cleanup.compact
        && !partition.has_corruption()
        && !is_replaying(partition)
        && replicas.may_compact(partition.id)
}

fn dirt_if_due(cx: &Context, partition: &Partition) -> Option<DirtySection> {
    let log = partition.open_log()?;
    let limit = log.compactable(partition.high_watermark());
    mutant!(CleanPastLso, let limit = partition.high_watermark());
    mutant!(CleanPastHigh, let limit = log.end());
    log.dirty_section(limit, &partition.config, cx.time().earliest())
        .filter(|dirt| dirt.is_due(&partition.config))
}

/// The compacted copy takes `needed` bytes until it is swapped in, and must not reach into the
/// reserve.
fn has_space(
    cx: &mut Context,
    storage: &LogManager,
    partition: &Partition,
    needed: u64,
    is_logged: bool,
) -> bool {
    let reserve = cx.reserve_bytes();
    let Some(free) =
        storage.free_bytes(partition.dir).filter(|free| *free < reserve.saturating_add(needed))
    else {
        return true;
    };
    if !is_logged {
        let (folder, path) = (partition.folder(), &cx.dir(partition.dir).path);
        cx.warn(format!(
            "{folder}: compaction is paused: it needs {needed} bytes above the reserve of \
             {reserve}, and log directory {path} has {free} bytes free. Free disk space to resume \
             it"
        ));
    }
    false
}
