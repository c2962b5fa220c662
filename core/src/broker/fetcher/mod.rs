//! `ReplicaFetchers`: fetches the partitions that this broker follows, with one request in flight
//! per leader.
//!
//! A fetch offset is the follower's durable end, so the next request leaves only when all records
//! of the previous one are durable here. Partitions in a stalled or slow log directory are left out
//! instead, and so are those that are catching up, once the in-sync ones are durable.

mod compacted;
mod conflicts;
mod out_of_range;
mod producers;
mod reachability;
mod request;
mod response;
mod slow_link;
mod source_check;
mod truncation;

use super::config::ms;
use super::context::{CallOutcome, Calls, Context, Deadline, TimerKind, Timers};
use super::io::Fetched;
use super::replica::{LogBound, ReplicaManager};
use klamm_log::log::Log;
use klamm_log::partition::{Owner, Partition};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, Offset};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, probe};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a response may make no progress, beyond `replica.fetch.wait.max.ms`.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failure, or while a quota is exceeded. Kafka's `replica.fetch.backoff.ms` is a
/// second, but failed requests are cheap here.
const BACKOFF: Duration = Duration::from_millis(100);

/// What the leader's fetch session (KIP-227) holds for a partition. A request includes the
/// partition only when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    offset: Offset,
    /// The fetch offset, while the leader's log is being checked.
    checking: Option<Offset>,
    leader_epoch: LeaderEpoch,
    last_fetched_epoch: LeaderEpoch,
    log_start: Offset,
    /// The follower's disk is full, so it asks for no records.
    is_full: bool,
    /// The follower's log has a corrupt batch, so the leader must not redirect consumers to it.
    is_corrupt: bool,
}

/// The state of fetching from one leader.
#[derive(Clone, Debug, Default)]
struct Fetcher {
    /// The followed partitions, each with its position in the session if it has one.
    partitions: SortedMap<PartitionId, Option<Position>>,
    /// Partitions whose position may differ from the session's. A request looks only at these.
    outdated: SortedSet<PartitionId>,
    /// Whether a log directory was full at the last request.
    was_disk_full: bool,
    /// Partitions whose next batches do not fit a full directory. Its other partitions are still
    /// fetched, for their transaction markers.
    awaiting_space: SortedSet<PartitionId>,
    /// Partitions that the next request removes from the session.
    forgotten: SortedSet<PartitionId>,
    /// Partitions whose fetched records are not durable yet.
    flushing: SortedSet<PartitionId>,
    /// Partitions with unsynced records that end below the leader's high watermark, so no producer
    /// waits for them.
    catching_up: SortedSet<PartitionId>,
    /// Partitions that are not durable yet, and are left out until they are.
    detached: SortedSet<PartitionId>,
    /// Partitions left out until the backoff timer expires.
    delayed: SortedSet<PartitionId>,
    out_of_range: out_of_range::OutOfRange,
    missing_producers: producers::MissingProducers,
    source_checks: SortedMap<PartitionId, source_check::SourceCheck>,
    session_id: i32,
    session_epoch: i32,
    /// Without a session: the first partition that got records last time. The next request starts
    /// after it, so that none starves.
    served_first: Option<PartitionId>,
    is_in_flight: bool,
    not_before: Option<Instant>,
    health: response::Health,
    slow_link: slow_link::SlowLink,
}

impl Fetcher {
    fn reset_session(&mut self) {
        (self.session_id, self.session_epoch) = (0, 0);
        self.forgotten.clear();
        self.partitions.values_mut().for_each(|position| *position = None);
        self.outdated = self.partitions.keys().copied().collect();
    }

    /// Holds back the partition, or else the next request, until its log is durable.
    fn await_flush(&mut self, cx: &Context, replicas: &ReplicaManager, id: PartitionId) {
        let is_lagging = replicas.get(id).is_some_and(|it| cx.disks().verdict(it.dir).is_lagging());
        if guard!(FetcherAwaitsStall, is_lagging) {
            probe!("a follower fetches without the partitions in a stalled or slow directory");
            self.detach(id);
        } else {
            self.flushing.insert(id);
        }
    }

    fn detach(&mut self, id: PartitionId) {
        self.remove_from_session(id);
        self.detached.insert(id);
    }

    fn remove_from_session(&mut self, id: PartitionId) {
        if self.partitions.get_mut(&id).and_then(Option::take).is_some() {
            self.forgotten.insert(id);
            self.outdated.insert(id);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Fetch(BrokerId),
    ListOffsets(BrokerId, LogBound),
    FetchProducerState(BrokerId),
    Probe(BrokerId),
    ReportConflicts,
}

/// Ends the backoff of the fetcher for this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Backoff(BrokerId);

impl TimerKind for Backoff {
    fn reason(self) -> &'static str {
        "replica fetch backoff"
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaFetchers {
    fetchers: SortedMap<BrokerId, Fetcher>,
    /// Leaders whose fetchers may be able to send. `send_ready` runs after all events are
    /// delivered, so that one request reflects all role changes.
    ready: BTreeSet<BrokerId>,
    failures: SortedMap<BrokerId, reachability::Failures>,
    conflicts: conflicts::Conflicts,
    calls: Calls<Call>,
    timers: Timers<Backoff>,
}

impl ReplicaFetchers {
    pub(crate) fn add_partition(
        &mut self,
        cx: &Context,
        replicas: &ReplicaManager,
        id: PartitionId,
        leader: BrokerId,
    ) {
        let fetcher = self.fetchers.entry(leader).or_default();
        fetcher.partitions.insert(id, None);
        fetcher.outdated.insert(id);
        fetcher.delayed.remove(&id);
        fetcher.source_checks.remove(&id);
        if guard!(RestartForgetsProducers, replicas.log(id).is_some_and(Log::may_lack_producers)) {
            fetcher.missing_producers.insert(id);
        }
        if replicas.log(id).is_some_and(|log| log.durable() < log.end()) {
            probe!("a follower changes its leader epoch before its log is durable");
            fetcher.await_flush(cx, replicas, id);
        }
        if replicas.get(id).is_some_and(|partition| replicas.storage().is_full(partition.dir)) {
            probe!("a follower has no room for what it would fetch");
            return self.delay_partition(cx, leader, id);
        }
        self.ready.insert(leader);
    }

    pub(crate) fn remove_partition(&mut self, cx: &mut Context, id: PartitionId, leader: BrokerId) {
        self.forget_conflict(cx, id);
        let Some(fetcher) =
            self.fetchers.get_mut(&leader).filter(|fetcher| fetcher.partitions.contains_key(&id))
        else {
            return;
        };
        fetcher.remove_from_session(id);
        fetcher.partitions.remove(&id);
        fetcher.outdated.remove(&id);
        fetcher.delayed.remove(&id);
        fetcher.flushing.remove(&id);
        fetcher.catching_up.remove(&id);
        fetcher.detached.remove(&id);
        fetcher.awaiting_space.remove(&id);
        fetcher.out_of_range.remove(id);
        fetcher.missing_producers.remove(id);
        fetcher.source_checks.remove(&id);
        if fetcher.partitions.is_empty() {
            self.fetchers.remove(&leader);
            let [start, end] =
                [LogBound::Start, LogBound::End].map(|bound| Call::ListOffsets(leader, bound));
            for call in [Call::Fetch(leader), Call::FetchProducerState(leader), start, end] {
                self.calls.cancel(cx, &call);
            }
        } else {
            // The others may have waited for this one to be flushed.
            self.ready.insert(leader);
        }
    }

    pub(crate) fn on_partition_changed(&mut self, replicas: &ReplicaManager, id: PartitionId) {
        let fetcher =
            replicas.follower(id).and_then(|follower| self.fetchers.get_mut(&follower.leader?));
        if let Some(fetcher) = fetcher.filter(|fetcher| fetcher.partitions.contains_key(&id)) {
            fetcher.outdated.insert(id);
        }
    }

    /// Asserts that the leaders' sessions have the positions of all touched partitions that the
    /// next requests will not look at.
    pub(crate) fn check(&self, replicas: &ReplicaManager) {
        for partition in
            replicas.table().touched().filter(|_| !replicas.table().has_unreported_changes())
        {
            let Some(follower) = partition.follower() else { continue };
            let fetcher = follower
                .leader
                .and_then(|leader| self.fetchers.get(&leader))
                .filter(|it| !it.outdated.contains(&partition.id));
            let Some(sent) = fetcher.and_then(|fetcher| fetcher.partitions.get(&partition.id))
            else {
                continue;
            };
            let current = (follower.log.start(), follower.log.end(), follower.epoch);
            let sent = sent.map(|sent| (sent.log_start, sent.offset, sent.leader_epoch));
            assert_eq!(
                sent,
                Some(current),
                "the fetch session has an outdated position of {}",
                partition.folder()
            );
        }
    }

    pub(crate) fn on_flushed(&mut self, id: PartitionId, leader: BrokerId) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else { return };
        let was_flushing = fetcher.flushing.remove(&id);
        let was_catching_up = fetcher.catching_up.remove(&id);
        if was_flushing && !was_catching_up && fetcher.flushing.is_subset(&fetcher.catching_up) {
            for id in std::mem::take(&mut fetcher.flushing) {
                probe!(
                    "a follower reports its in-sync partitions before one that is catching up is \
                     durable"
                );
                fetcher.detach(id);
            }
        }
        if (was_flushing | fetcher.detached.remove(&id)) && fetcher.flushing.is_empty() {
            self.ready.insert(leader);
        }
    }

    /// Stops waiting for the directories that are stalled or slow.
    pub(crate) fn on_health_checked(&mut self, cx: &Context, replicas: &ReplicaManager) {
        if !replicas.storage().dirs().any(|dir| cx.disks().verdict(dir).is_lagging()) {
            return;
        }
        for (leader, fetcher) in self.fetchers.iter_mut() {
            for id in std::mem::take(&mut fetcher.flushing) {
                fetcher.await_flush(cx, replicas, id);
            }
            self.ready.insert(*leader);
        }
    }

    /// Fetches need a broker epoch.
    pub(crate) fn on_registered(&mut self) {
        self.ready.extend(self.fetchers.keys());
    }

    /// Leaves a partition out of the next fetches, and tries it again after the backoff.
    fn delay_partition(&mut self, cx: &Context, leader: BrokerId, id: PartitionId) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else { return };
        fetcher.remove_from_session(id);
        fetcher.delayed.insert(id);
        self.timers.set(cx, BACKOFF, Backoff(leader));
    }

    /// Sends nothing to this leader until after the backoff.
    fn back_off(&mut self, cx: &Context, leader: BrokerId) {
        let at = self.timers.set(cx, BACKOFF, Backoff(leader));
        if let Some(fetcher) = self.fetchers.get_mut(&leader) {
            fetcher.not_before = Some(at);
        }
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(&mut self, cx: &Context) {
        let Some(Backoff(leader)) = self.timers.pop_expired(cx) else { return };
        if let Some(fetcher) = self.fetchers.get_mut(&leader) {
            fetcher.not_before = None;
            fetcher.delayed.clear();
            self.ready.insert(leader);
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        call: CallId,
        outcome: CallOutcome,
        batches: Fetched,
    ) {
        match self.calls.take(call) {
            Some(Call::Fetch(leader)) => {
                let is_timely = self
                    .fetchers
                    .get_mut(&leader)
                    .is_some_and(|fetcher| fetcher.slow_link.on_completed(outcome.is_ok()));
                self.record_outcome(cx, image, leader, is_timely);
                self.on_fetch_response(cx, image, replicas, leader, outcome, batches);
            }
            Some(Call::Probe(broker)) => self.record_outcome(cx, image, broker, outcome.is_ok()),
            Some(Call::ListOffsets(leader, LogBound::Start)) => {
                self.on_log_starts(leader, replicas.listed_offsets(&outcome))
            }
            Some(Call::ListOffsets(leader, LogBound::End)) => {
                let ends = replicas.listed_offsets(&outcome);
                self.on_log_ends(cx, image, replicas, leader, &ends);
            }
            Some(Call::FetchProducerState(leader)) => {
                self.on_producers(cx, image, replicas, leader, outcome)
            }
            Some(Call::ReportConflicts) | None => {}
        }
        self.report_conflicts(cx, image);
    }

    /// One line per leader, for the state dump.
    pub(crate) fn summary(&self) -> impl Iterator<Item = String> {
        self.fetchers.iter().map(|(leader, fetcher)| {
            let state = if fetcher.is_in_flight {
                "request in flight"
            } else if fetcher.not_before.is_some() {
                "backing off"
            } else {
                "idle"
            };
            let all = fetcher.partitions.len();
            let flushing = fetcher.flushing.len();
            let delayed = fetcher.delayed.len();
            let out_of_range = fetcher.out_of_range.len();
            format!(
                "fetcher for broker {leader}: {state}; {all} partitions, {flushing} flushing, \
                 {delayed} delayed, {out_of_range} out of range"
            )
        })
    }
}

fn timeout(cx: &Context) -> Duration {
    ms(cx.config().replica_fetch_wait_max_ms.into()) + TIMEOUT
}

/// The space left on a nearly full disk is for metadata, offsets and deletions, so followers fetch
/// no client records into it. They keep polling, because a deletion on the leader frees space here.
fn is_out_of_space(replicas: &ReplicaManager, partition: &Partition) -> bool {
    partition.owner == Owner::Clients && replicas.storage().is_full(partition.dir)
}

/// Whether a follower may append these batches. A full disk still takes markers, so that
/// transactions can end.
fn has_room_for(replicas: &ReplicaManager, partition: &Partition, batches: &[Batch]) -> bool {
    let takes_markers = replicas.storage().has_room_for_markers(partition.dir);
    !is_out_of_space(replicas, partition)
        || batches.iter().all(|batch| batch.header().is_control() && takes_markers)
}

#[cfg(test)]
mod tests;
