//! The share partitions that this broker leads: loads each from its coordinator, stores its
//! changes, and expires its locks.
//!
//! ```text
//!   Unloaded ──fetch──► Loading ──► Active ──► Unloaded, when the leader changes or the coordinator fences it
//!                          └──► Failed ──fetch reports it──► Unloaded
//! ```
//!
//! The coordinator also has it loaded without a fetch, while it has records that are archiving.
//!
//! A share partition has one write in flight, which carries its whole state. Changes that are made
//! meanwhile share the next one. Dead letters follow the write that stores their records as
//! archiving, so a leader that is fenced writes no more of them.

use super::Components;
use super::counts::GroupCounts;
use super::dead_letters::{DeadLetterWriter, Ended};
use super::read::{Acquirer, Read};
use crate::broker::context::{Deadline, Operations, StoreOutcome, earliest};
use crate::broker::coordination::Requester;
use crate::broker::replica::{RemoteRead, search_deadline};
use klamm_config::share::{OffsetReset, ShareSettings, dead_letter_topic};
use klamm_coordinator::Topics as _;
use klamm_coordinator::share::{
    Demand, FailedRecord, Holder, ShareKey, State, StateOp, StateResult, Window,
};
use klamm_log::partition::Role;
use klamm_log::partition::leader::Leader;
use klamm_log::store::StoreFault;
use klamm_log::store::Stored;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, Ticket};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::share_fetch::{AcknowledgementBatch, AcquiredRecords};
use klamm_protocol::{guard, mutant, probe};
use std::collections::VecDeque;
use std::sync::Arc;

/// The records in all windows, of 16 bytes each. Above that, each window is limited to `LOCKS_MIN`.
const RECORDS_MAX: usize = 4_000_000;
const LOCKS_MIN: usize = 100;
/// The records in one attempt to write dead letters.
const DEAD_LETTERS_MAX: usize = 1000;
/// The loads in flight that coordinators have asked for.
const RESUMING_MAX: usize = 1000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// A session's partition may have records or an error now.
    Changed(Holder, PartitionId),
    /// The acknowledgements of a request are stored, or that has failed.
    Stored(Token, PartitionId, ErrorCode),
}

#[derive(Clone, Debug)]
pub(super) enum Fetched {
    /// `Event::Changed` follows when that may have changed.
    Nothing,
    /// Nothing was acquired, but there may be more.
    Skipped,
    /// The next batch does not fit into the response.
    TooLarge,
    /// The store is reading. `on_read` has the result.
    Reading,
    Records(Records, Vec<AcquiredRecords>),
}

#[derive(Clone, Debug)]
enum Phase {
    Unloaded,
    /// The number tells its read of the log from that of an earlier load.
    Loading(LeaderEpoch, u64),
    Failed(ErrorCode),
    Active(Box<Active>),
}

#[derive(Clone, Debug)]
struct Active {
    load: u64,
    leader_epoch: LeaderEpoch,
    state_epoch: i32,
    window: Window,
    /// In terms of `Window::changes`: what is stored, what is being stored, and what has to be
    /// before records are delivered.
    stored: u64,
    storing: Option<u64>,
    needed: u64,
    /// The records that the write in flight stores as archiving.
    failed: Vec<FailedRecord>,
    /// The requests whose acknowledgements are not stored yet.
    waits: VecDeque<(u64, Token)>,
    is_reading: bool,
}

#[derive(Clone, Debug)]
struct Entry {
    sessions: VecDeque<Holder>,
    /// Those of the latest request.
    settings: ShareSettings,
    phase: Phase,
    /// What is accounted for in `SharePartitions`.
    expiry: Option<Instant>,
    records: usize,
}

#[derive(Clone, Debug)]
enum Purpose {
    /// The start offset of `by_duration`, for this state epoch. The offset applies if no record is
    /// that young.
    FindStart(i32, Offset),
    Read(Token, Read),
}

#[derive(Clone, Debug, Default)]
pub(super) struct SharePartitions {
    entries: SortedMap<ShareKey, Entry>,
    expiries: SortedSet<(Instant, ShareKey)>,
    /// The loads that a coordinator has asked for, which continue without sessions.
    resuming: SortedSet<ShareKey>,
    records: usize,
    last_load: u64,
    reads: Operations<(ShareKey, u64, Purpose)>,
    events: VecDeque<Event>,
    dead_letters: DeadLetterWriter,
    counts: GroupCounts,
}

impl SharePartitions {
    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(super) fn dead_letters(&self) -> &DeadLetterWriter {
        &self.dead_letters
    }

    pub(super) fn dead_letters_mut(&mut self) -> &mut DeadLetterWriter {
        &mut self.dead_letters
    }

    pub(super) fn counts(&self) -> &GroupCounts {
        &self.counts
    }

    /// The group of each share partition with records that are archiving, and their number.
    pub(super) fn archiving(&self) -> impl Iterator<Item = (&Arc<str>, usize)> {
        self.entries.iter().filter_map(|(key, entry)| {
            let Phase::Active(active) = &entry.phase else { return None };
            (active.window.archiving() > 0).then(|| (&key.group, active.window.archiving()))
        })
    }

    /// Ends or runs one attempt to write dead letters. Returns whether there was one.
    pub(super) fn continue_dead_letters(&mut self, with: &mut Components<'_>) -> bool {
        let Some(Ended { key, written, uncopied }) = self.dead_letters.poll_ended() else {
            return self.dead_letters.run_next(with);
        };
        if let Some(Entry { phase: Phase::Active(active), .. }) = self.entries.get_mut(&key) {
            active.window.archive(&written);
        }
        self.counts.add_uncopied(with.cx, &key.group, uncopied);
        self.on_changed(with, &key);
        true
    }

    /// An idle share partition is loaded again. Its group may have been reset or deleted while a
    /// former member kept its session.
    pub(super) fn join(&mut self, key: ShareKey, holder: Holder, settings: &ShareSettings) {
        let entry = self.entries.entry(key).or_insert_with(|| Entry::new(settings));
        entry.sessions.push_back(holder);
        if matches!(&entry.phase, Phase::Active(active) if active.is_idle()) {
            entry.phase = Phase::Unloaded;
        }
    }

    /// Continues the dead letters of a share partition, if this broker leads it. After an error,
    /// the coordinator asks again.
    pub(super) fn resume(
        &mut self,
        with: &mut Components<'_>,
        key: &ShareKey,
        settings: &ShareSettings,
    ) -> Result<(), ErrorCode> {
        let Ok(epoch) = leader(with, key.id).map(|leader| leader.epoch) else { return Ok(()) };
        if self.resuming.len() >= RESUMING_MAX {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        let entry = self.entries.entry(key.clone()).or_insert_with(|| Entry::new(settings));
        match &mut entry.phase {
            Phase::Unloaded | Phase::Failed(_) => {
                probe!("a share partition is loaded for its dead letters");
                self.last_load += 1;
                entry.load_state(with, key, epoch, self.last_load);
            }
            Phase::Loading(..) => {}
            Phase::Active(active) => active.window.reach_archiving(settings),
        }
        self.resuming.insert(key.clone());
        self.settle(with, key);
        Ok(())
    }

    pub(super) fn leave(
        &mut self,
        with: &mut Components<'_>,
        key: &ShareKey,
        holder: Holder,
        releases: bool,
    ) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.sessions.retain(|other| *other != holder);
        if let (Phase::Active(active), true) = (&mut entry.phase, releases) {
            active.window.release_all(&current(with, key, &entry.settings), holder);
        }
        self.on_changed(with, key);
    }

    /// Returns whether the request has to wait for `Event::Stored`. A repeated acknowledgement
    /// waits for the write of the first.
    pub(super) fn acknowledge(
        &mut self,
        with: &mut Components<'_>,
        key: &ShareKey,
        (holder, settings): (Holder, &ShareSettings),
        token: Token,
        batches: &[AcknowledgementBatch],
    ) -> Result<bool, ErrorCode> {
        leader(with, key.id)?;
        let Phase::Active(active) =
            &mut self.entries.get_mut(key).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.phase
        else {
            return Err(ErrorCode::INVALID_RECORD_STATE);
        };
        active.window.acknowledge(with.cx.now(), &current(with, key, settings), holder, batches)?;
        let must_wait = guard!(ShareAckBeforeWrite, active.stored < active.window.changes());
        if must_wait {
            active.waits.push_back((active.window.changes(), token));
        }
        self.on_changed(with, key);
        Ok(must_wait)
    }

    /// Acquires records for the fetch `token`.
    pub(super) fn fetch(
        &mut self,
        with: &mut Components<'_>,
        key: &ShareKey,
        settings: &ShareSettings,
        token: Token,
        demand: &mut Demand,
    ) -> Result<Fetched, ErrorCode> {
        let epoch = leader(with, key.id)?.epoch;
        let Some(entry) = self.entries.get_mut(key) else { return Ok(Fetched::Nothing) };
        entry.settings = if self.records < RECORDS_MAX {
            *settings
        } else {
            ShareSettings { locks_max: LOCKS_MIN, ..*settings }
        };
        let active = match &mut entry.phase {
            Phase::Active(active) if !active.is_reading && active.stored >= active.needed => active,
            Phase::Active(_) | Phase::Loading(..) => return Ok(Fetched::Nothing),
            &mut Phase::Failed(code) => {
                entry.phase = Phase::Unloaded;
                return Err(code);
            }
            Phase::Unloaded => {
                self.last_load += 1;
                entry.load_state(with, key, epoch, self.last_load);
                return Ok(Fetched::Nothing);
            }
        };
        let (partition, leader) =
            with.replicas.hosted_leader(with.image(), Some(key.id)).expect("it was found");
        let start = with.replicas.remote().log_start(key.id, &leader.log).unwrap_or_default();
        active.window.advance_to(start, &current(with, key, settings));
        let is_compacted = partition.config.cleanup.compact;
        let fetched =
            match Read::plan(leader, is_compacted, &active.window, &entry.settings, demand) {
                None => Fetched::Nothing,
                Some(read) if read.from < leader.log.start() => {
                    let (from, now) = (read.from, with.cx.now());
                    let fetched = match with.replicas.remote().read(key.id, &leader.log, from) {
                        RemoteRead::Cached(block) => {
                            active.acquire(now, &entry.settings, demand, |it| {
                                read.acquire_remote(block, it)
                            })
                        }
                        RemoteRead::Gap => return Err(ErrorCode::CORRUPT_MESSAGE),
                        RemoteRead::Pending | RemoteRead::Deleted => Fetched::Nothing,
                    };
                    let next =
                        active.window.next_range(&entry.settings, 1).map_or(from, |(next, _)| next);
                    with.replicas.remote_mut().on_read(with.cx, key.id, next);
                    with.replicas.remote_mut().request(with.cx, key.id, next);
                    fetched
                }
                Some(read) => match with.replicas.tails().batches(leader.log.id(), read.from) {
                    Some(batches) => active.acquire(with.cx.now(), &entry.settings, demand, |it| {
                        read.acquire_batches(batches, it)
                    }),
                    None => {
                        active.is_reading = true;
                        let op = read.operation(leader, demand);
                        let purpose = Purpose::Read(token, read);
                        self.reads.submit(with.cx, op, (key.clone(), active.load, purpose));
                        Fetched::Reading
                    }
                },
            };
        self.settle(with, key);
        Ok(fetched)
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.reads.contains(ticket)
    }

    /// The fetch for which the store reads. `None` if it looks for a start offset.
    pub(super) fn reader(&self, ticket: Ticket) -> Option<Token> {
        if let Some((.., Purpose::Read(token, _))) = self.reads.get(ticket) {
            Some(*token)
        } else {
            None
        }
    }

    /// `demand` is `None` if the fetch has ended.
    pub(super) fn on_read(
        &mut self,
        with: &mut Components<'_>,
        ticket: Ticket,
        mut outcome: StoreOutcome,
        demand: Option<&mut Demand>,
    ) -> (PartitionId, Result<Fetched, ErrorCode>) {
        let Some((key, load, Purpose::Read(token, read))) = self.reads.take(ticket) else {
            unreachable!("`reader` has found it")
        };
        if with.replicas.leader(key.id).is_some() {
            outcome = outcome.and_then(|stored| with.replicas.verify_loaded(key.id, stored));
        }
        if let Err(fault) = &outcome {
            with.replicas.on_read_fault(with.cx, with.metadata.image(), key.id, fault);
        }
        let Some(Entry { phase: Phase::Active(active), settings, .. }) =
            self.entries.get_mut(&key).filter(|entry| entry.load() == Some(load))
        else {
            return (key.id, Ok(Fetched::Skipped));
        };
        let fetched = match (outcome, demand.zip(with.replicas.leader(key.id))) {
            (Ok(stored), Some((demand, leader))) => {
                if let Some(next) = read.after_miss(&stored) {
                    self.reads.submit(
                        with.cx,
                        next.operation(leader, demand),
                        (key.clone(), load, Purpose::Read(token, next)),
                    );
                    return (key.id, Ok(Fetched::Reading));
                }
                let start =
                    with.replicas.remote().log_start(key.id, &leader.log).unwrap_or_default();
                active.window.advance_to(start, &current(with, &key, settings));
                Ok(active.acquire(with.cx.now(), settings, demand, |it| {
                    read.acquire_stored(&stored, it)
                }))
            }
            (Ok(_) | Err(StoreFault::Gone), _) => Ok(Fetched::Skipped),
            (Err(_), _) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        };
        active.is_reading = false;
        self.on_changed(with, &key);
        (key.id, fetched)
    }

    /// Handles the result of a load or a write.
    pub(super) fn on_result(
        &mut self,
        with: &mut Components<'_>,
        key: &ShareKey,
        result: StateResult,
    ) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        match (&mut entry.phase, result) {
            // The coordinator asks again.
            (Phase::Loading(..), _) if entry.sessions.is_empty() && self.records >= RECORDS_MAX => {
                entry.phase = Phase::Unloaded
            }
            (Phase::Loading(..), Ok(state)) if state.start >= Offset::ZERO => {
                entry.activate(state.epoch, Window::new(state.start, &state.batches))
            }
            // Only a member's fetch chooses a start offset.
            (Phase::Loading(..), Ok(_)) if entry.sessions.is_empty() => {
                entry.phase = Phase::Unloaded
            }
            (&mut Phase::Loading(_, load), Ok(state)) => {
                if let Some((ticket, high)) = entry.reset_start(with, key.id, state.epoch) {
                    let purpose = Purpose::FindStart(state.epoch, high);
                    return self.reads.insert(ticket, (key.clone(), load, purpose));
                }
            }
            (Phase::Loading(..), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)) => {
                entry.phase = Phase::Unloaded
            }
            // Clients stop on errors that they do not expect from a fetch.
            (Phase::Loading(..), Err(ErrorCode::FENCED_LEADER_EPOCH)) => {
                entry.phase = Phase::Failed(ErrorCode::NOT_LEADER_OR_FOLLOWER)
            }
            (Phase::Loading(..), Err(_)) => {
                entry.phase = Phase::Failed(ErrorCode::UNKNOWN_SERVER_ERROR)
            }
            (Phase::Active(active), Ok(_)) => {
                active.stored = active.storing.take().expect("a write was in flight");
                let mut failed = std::mem::take(&mut active.failed);
                failed.retain(|record| active.window.is_archiving(record.offset));
                self.dead_letters.write(key, failed);
                while let Some((_, token)) =
                    active.waits.pop_front_if(|(changes, _)| *changes <= active.stored)
                {
                    self.events.push_back(Event::Stored(token, key.id, ErrorCode::NONE));
                }
            }
            // The changes stay, and are written again.
            (Phase::Active(active), Err(code @ ErrorCode::COORDINATOR_NOT_AVAILABLE)) => {
                active.storing = None;
                self.events.extend(
                    active.waits.drain(..).map(|(_, token)| Event::Stored(token, key.id, code)),
                );
            }
            (Phase::Active(_), Err(code)) => {
                let is_fenced =
                    matches!(code, ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::FENCED_STATE_EPOCH);
                let code = if is_fenced {
                    ErrorCode::NOT_LEADER_OR_FOLLOWER
                } else {
                    ErrorCode::UNKNOWN_SERVER_ERROR
                };
                self.unload(with, key, code);
            }
            (Phase::Unloaded | Phase::Failed(_), _) => {}
        }
        self.on_changed(with, key);
    }

    pub(super) fn on_start_found(
        &mut self,
        with: &mut Components<'_>,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        let Some((key, load, Purpose::FindStart(epoch, end))) = self.reads.take(ticket) else {
            return;
        };
        if let Err(fault) = &outcome {
            with.replicas.on_read_fault(with.cx, with.metadata.image(), key.id, fault);
        }
        let Some(entry) = self.entries.get_mut(&key).filter(|entry| entry.load() == Some(load))
        else {
            return;
        };
        match outcome {
            Ok(Stored::Found(found)) => {
                entry.activate(epoch, Window::starting_at(found.map_or(end, |found| found.offset)))
            }
            Ok(_) | Err(_) => entry.phase = Phase::Failed(ErrorCode::KAFKA_STORAGE_ERROR),
        }
        self.on_changed(with, &key);
    }

    pub(super) fn on_replica_changed(&mut self, with: &mut Components<'_>, id: PartitionId) {
        if self.entries.is_empty() {
            return;
        }
        // A leader's log is briefly closed when it moves to another directory.
        let is_reopening =
            with.replicas.get(id).is_some_and(|partition| matches!(partition.role, Role::Opening));
        let resumed = with
            .image()
            .partition(id)
            .filter(|state| is_reopening && state.leader == Some(with.cx.me()));
        let epoch = with
            .replicas
            .leader(id)
            .map(|leader| leader.epoch)
            .or(resumed.map(|state| state.leader_epoch));
        let entries = self
            .entries
            .range(ShareKey { id, group: Arc::default() }..)
            .take_while(|(key, _)| key.id == id);
        for key in entries.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if let Some(Entry { phase, .. }) = self.entries.get_mut(&key)
                && let Some(own) = phase.leader_epoch()
            {
                // No other broker has led between two consecutive epochs, so the locks stay.
                match epoch.filter(|epoch| (own.0..=own.0.saturating_add(1)).contains(&epoch.0)) {
                    Some(epoch) => *own = epoch,
                    None => self.unload(with, &key, ErrorCode::NOT_LEADER_OR_FOLLOWER),
                }
            }
            self.on_changed(with, &key);
        }
    }

    /// Drops the state, and fails the acknowledgements that wait with `code`.
    fn unload(&mut self, with: &mut Components<'_>, key: &ShareKey, code: ErrorCode) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        with.persister.cancel(&Requester::Partition(key.clone()));
        self.dead_letters.remove(with.cx, key);
        let next = if code == ErrorCode::UNKNOWN_SERVER_ERROR {
            Phase::Failed(code)
        } else {
            Phase::Unloaded
        };
        if let Phase::Active(active) = std::mem::replace(&mut entry.phase, next) {
            probe!("a share partition is unloaded");
            self.events.extend(
                active.waits.into_iter().map(|(_, token)| Event::Stored(token, key.id, code)),
            );
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        let expiry = self.expiries.first().map(|(at, _)| (*at, "acquisition lock timeout"));
        earliest([expiry, self.dead_letters.deadline()])
    }

    pub(super) fn on_timer(&mut self, with: &mut Components<'_>) {
        self.dead_letters.on_timer(with.cx.now());
        while let Some((_, key)) =
            self.expiries.first().filter(|(at, _)| *at <= with.cx.now()).cloned()
        {
            if let Some(Entry { phase: Phase::Active(active), settings, .. }) =
                self.entries.get_mut(&key)
            {
                active.window.expire(with.cx.now(), &current(with, &key, settings));
            }
            self.on_changed(with, &key);
        }
    }

    /// Like `settle`, and has the sessions look at the partition. They take turns at being first.
    fn on_changed(&mut self, with: &mut Components<'_>, key: &ShareKey) {
        if let Some(Entry { sessions, .. }) = self.entries.get_mut(key) {
            sessions.rotate_left(sessions.len().min(1));
            self.events.extend(sessions.iter().map(|holder| Event::Changed(*holder, key.id)));
        }
        self.settle(with, key);
    }

    /// Starts a write, sets the timer, and removes an unused share partition. Its next session then
    /// sees a reset of its offsets.
    fn settle(&mut self, with: &mut Components<'_>, key: &ShareKey) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let (mut expiry, mut records, mut is_writing) = (None, 0, false);
        if let Phase::Active(active) = &mut entry.phase {
            self.counts.add(with.cx, &key.group, active.window.take_counts());
            if let Some(state) = active.next_write() {
                active.failed = active.window.failed_records(&entry.settings, DEAD_LETTERS_MAX);
                submit(with, key, StateOp::Write(state));
            }
            (expiry, records, is_writing) = (
                active.window.first_expiry(),
                active.window.record_count(),
                active.storing.is_some() || active.window.archiving() > 0,
            );
        }
        if expiry != entry.expiry {
            if let Some(at) = std::mem::replace(&mut entry.expiry, expiry) {
                self.expiries.remove(&(at, key.clone()));
            }
            self.expiries.extend(expiry.map(|at| (at, key.clone())));
        }
        self.records = self.records + records - std::mem::replace(&mut entry.records, records);
        if !matches!(entry.phase, Phase::Loading(..)) {
            self.resuming.remove(key);
        }
        let is_resuming = self.resuming.contains(key);
        if entry.sessions.is_empty() && expiry.is_none() && !is_writing && !is_resuming {
            self.records -= records;
            self.entries.remove(key);
            with.persister.cancel(&Requester::Partition(key.clone()));
        }
    }
}

impl Phase {
    fn leader_epoch(&mut self) -> Option<&mut LeaderEpoch> {
        match self {
            Self::Loading(epoch, _) => Some(epoch),
            Self::Active(active) => Some(&mut active.leader_epoch),
            Self::Unloaded | Self::Failed(_) => None,
        }
    }
}

impl Entry {
    fn new(settings: &ShareSettings) -> Self {
        Self {
            sessions: VecDeque::new(),
            settings: *settings,
            phase: Phase::Unloaded,
            expiry: None,
            records: 0,
        }
    }

    fn load_state(
        &mut self,
        with: &mut Components<'_>,
        key: &ShareKey,
        epoch: LeaderEpoch,
        load: u64,
    ) {
        self.phase = Phase::Loading(epoch, load);
        submit(with, key, StateOp::Read(epoch));
    }

    /// Chooses the start offset of a share partition that has none, by `share.auto.offset.reset`.
    /// If that takes a search by time, returns its ticket and the high watermark.
    fn reset_start(
        &mut self,
        with: &mut Components<'_>,
        id: PartitionId,
        state_epoch: i32,
    ) -> Option<(Ticket, Offset)> {
        let Some(leader) = with.replicas.leader(id) else {
            self.phase = Phase::Unloaded;
            return None;
        };
        let high = leader.high_watermark();
        match self.settings.reset {
            OffsetReset::Earliest => {
                let start = with.replicas.remote().log_start(id, &leader.log).unwrap_or_default();
                self.activate(state_epoch, Window::starting_at(start));
            }
            // Its high watermark may be below committed records, and its log may end with
            // uncommitted ones.
            OffsetReset::Latest | OffsetReset::ByDuration(_)
                if !leader.has_reached_epoch_start() =>
            {
                self.phase = Phase::Failed(ErrorCode::OFFSET_NOT_AVAILABLE);
            }
            OffsetReset::Latest => self.activate(state_epoch, Window::starting_at(high)),
            OffsetReset::ByDuration(ms) => {
                let time = Timestamp(with.cx.time().earliest().0.saturating_sub(ms).max(0));
                let deadline = search_deadline(with.cx, with.metadata.image(), 0);
                let ticket = with.replicas.remote_mut().find_time(
                    with.cx,
                    id,
                    time,
                    Offset::ZERO..high,
                    deadline,
                );
                return Some((ticket, high));
            }
        }
        None
    }

    fn load(&self) -> Option<u64> {
        match &self.phase {
            Phase::Loading(_, load) => Some(*load),
            Phase::Active(active) => Some(active.load),
            Phase::Unloaded | Phase::Failed(_) => None,
        }
    }

    /// A new start offset is stored before anything is delivered. Otherwise the next leader would
    /// choose a later one, and skip records.
    fn activate(&mut self, state_epoch: i32, mut window: Window) {
        let Phase::Loading(leader_epoch, load) = self.phase else { return };
        let (needed, waits) = (window.changes(), VecDeque::new());
        mutant!(ShareStartUnstored, let needed = 0);
        window.reach_archiving(&self.settings);
        let active = Active {
            load,
            leader_epoch,
            state_epoch,
            window,
            stored: 0,
            storing: None,
            needed,
            failed: Vec::new(),
            waits,
            is_reading: false,
        };
        self.phase = Phase::Active(Box::new(active));
    }
}

impl Active {
    fn is_idle(&self) -> bool {
        self.window.first_expiry().is_none()
            && self.window.archiving() == 0
            && self.stored == self.window.changes()
            && self.storing.is_none()
            && !self.is_reading
    }

    fn acquire(
        &mut self,
        now: Instant,
        settings: &ShareSettings,
        demand: &mut Demand,
        acquire: impl FnOnce(Acquirer<'_>) -> (Records, Vec<AcquiredRecords>),
    ) -> Fetched {
        let before = self.window.next_range(settings, 1);
        match acquire(Acquirer { now, window: &mut self.window, settings, demand }) {
            (records, acquired) if !acquired.is_empty() => Fetched::Records(records, acquired),
            _ if self.window.next_range(settings, 1) != before => Fetched::Skipped,
            _ if demand.is_first => Fetched::Nothing,
            _ => Fetched::TooLarge,
        }
    }

    fn next_write(&mut self) -> Option<State> {
        if self.storing.is_some() || self.stored == self.window.changes() {
            return None;
        }
        self.storing = Some(self.window.changes());
        let (completed, batches) = self.window.to_store();
        Some(State {
            epoch: self.state_epoch,
            leader_epoch: self.leader_epoch,
            start: self.window.start(),
            completed,
            batches,
        })
    }
}

/// `settings`, with whether the group has dead letters now. A lock can expire long after the
/// group's last request.
fn current(with: &Components<'_>, key: &ShareKey, settings: &ShareSettings) -> ShareSettings {
    let image = with.image();
    let has_topic = dead_letter_topic(image.group_config(&key.group)).is_some();
    ShareSettings { has_dead_letters: has_topic && image.has_dead_letters(), ..*settings }
}

fn submit(with: &mut Components<'_>, key: &ShareKey, op: StateOp) {
    with.persister.submit(
        with.cx,
        with.metadata.image(),
        Requester::Partition(key.clone()),
        vec![(key.clone(), op)],
    );
}

fn leader<'a>(with: &'a Components<'_>, id: PartitionId) -> Result<&'a Leader, ErrorCode> {
    with.replicas.hosted_leader(with.image(), Some(id)).map(|(_, leader)| leader)
}
