//! Holds a produce request at the head of its connection until it can be decided at once: while a log that it writes to is being opened, and
//! while the driver runs a [`RecordCheck`] for it. Later requests of the connection wait behind it, so their order is kept.

use super::conn::Undecided;
use super::produce::keep_last;
use super::record_check::{Item, ProduceBatches, RecordCheck};
use super::validate::Rules;
use super::{Broker, Input, Timer, ms};
use crate::id::ConnId;
use crate::partition::{PartitionId, Role};
use crate::time::{Instant, Now};
use crate::wire::api::produce::ProduceRequest;
use crate::wire::{Request, RequestHeader};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// What the broker tells a driver about the requests given to [`Broker::handle_produce`].
#[derive(Clone, Debug)]
pub enum ProduceEvent {
    /// Run `check`, then pass it to [`Broker::handle_checked`]. A connection has at most one check outstanding.
    Check {
        /// Whose request waits for it.
        conn: ConnId,
        /// What to run.
        check: Box<RecordCheck>,
    },
    /// The connection's oldest undecided produce request was decided. Its appends, if any, are among the effects of the same input.
    Decided {
        /// Whose request.
        conn: ConnId,
    },
}

/// The connections whose next produce request is held.
#[derive(Clone, Debug, Default)]
pub(super) struct Gate {
    /// Connections whose driver polls for `ProduceEvent`s. For the others, records are checked within `handle`.
    offloading: BTreeSet<ConnId>,
    checking: BTreeSet<ConnId>,
    /// The partition that each waits for, and until when.
    opening: BTreeMap<ConnId, (PartitionId, Instant)>,
    events: VecDeque<ProduceEvent>,
}

impl Gate {
    pub(super) fn decided(&mut self, conn: ConnId) {
        if self.offloading.contains(&conn) {
            self.events.push_back(ProduceEvent::Decided { conn });
        }
    }
}

/// What a produce request has to wait for.
enum Hold {
    Log(PartitionId, Instant),
    Check(Vec<Item>),
}

impl Broker {
    /// As `Input::Request` for a produce request, except that the broker never reads or compresses its records: it asks the driver to, through
    /// [`poll_produce`](Self::poll_produce). All produce requests of a connection must come in the same way.
    pub fn handle_produce(&mut self, now: Now, conn: ConnId, header: RequestHeader, body: ProduceRequest, batches: ProduceBatches) {
        self.now = now;
        if self.conns.contains_key(&conn) {
            self.gate.offloading.insert(conn);
            self.enqueue(conn, Undecided { header, body: body.into(), batches: batches.0 });
        }
        self.handle(now, Input::Tick);
    }

    /// Takes back the check that [`ProduceEvent::Check`] issued for `conn`.
    pub fn handle_checked(&mut self, now: Now, conn: ConnId, check: RecordCheck) {
        if self.gate.checking.remove(&conn)
            && let Some((request, _)) = self.conns.get_mut(&conn).and_then(|known| known.front_mut())
        {
            check.into_outcomes().into_iter().for_each(|(at, outcome)| request.batches[at] = outcome);
            self.to_pump.insert(conn);
        }
        self.handle(now, Input::Tick);
    }

    /// The next event about produce requests; drain to `None` after each input.
    pub fn poll_produce(&mut self) -> Option<ProduceEvent> {
        self.gate.events.pop_front()
    }

    /// While set, fetch responses refer to segment files even for batches that are in memory, so that unsent responses keep none alive.
    pub fn fetch_from_files(&mut self, is_set: bool) {
        self.tails.bypass(is_set);
    }

    /// Puts a request at the end of its connection's queue.
    pub(super) fn enqueue(&mut self, conn: ConnId, mut request: Undecided) {
        let Some(known) = self.conns.get_mut(&conn) else { return };
        if let Request::Produce(body) = &mut request.body {
            keep_last(body, &mut request.batches);
        }
        known.push(request, self.now.at);
        self.to_pump.insert(conn);
    }

    /// Whether the request that is due on `conn` can be decided now. If not, the connection is pumped again when that may have changed.
    pub(super) fn passes_gate(&mut self, conn: ConnId) -> bool {
        if self.gate.checking.contains(&conn) || self.gate.opening.contains_key(&conn) {
            return false;
        }
        match self.hold_of(conn) {
            None => return true,
            Some(Hold::Log(id, deadline)) => {
                self.timers.insert((deadline, Timer::Opening(conn)));
                self.gate.opening.insert(conn, (id, deadline));
            }
            Some(Hold::Check(items)) => {
                self.gate.checking.insert(conn);
                self.gate.events.push_back(ProduceEvent::Check { conn, check: Box::new(RecordCheck::new(items, self.now.wall)) });
            }
        }
        false
    }

    fn hold_of(&self, conn: ConnId) -> Option<Hold> {
        let (Undecided { header, body: Request::Produce(body), batches }, arrived) = self.conns.get(&conn)?.due()? else { return None };
        let deadline = arrived.after(ms(body.timeout_ms.into()));
        let offloads = self.gate.offloading.contains(&conn);
        let (mut opening, mut items) = (None, Vec::new());
        let partitions = body.topic_data.iter().flat_map(|topic| topic.partition_data.iter().map(move |data| (topic, data.index)));
        for (at, ((topic, index), submitted)) in partitions.zip(batches).enumerate() {
            let id = self.produced_to(header.version, topic, index);
            let (Some(partition), Ok(candidate)) = (id.and_then(|id| self.partitions.get(&id)), submitted) else { continue };
            if matches!(partition.role, Role::Opening) {
                // Logs open roughly in order: waiting for the last one saves looking at the request once for each.
                opening = id.filter(|id| self.now.at < deadline && self.is_opening_to_lead(*id)).or(opening);
            } else if offloads
                && candidate.is_expensive(Rules { config: &partition.config, wall: self.now.wall })
                && let Ok((_, start)) = self.admit(body.acks, header.version, id, submitted)
            {
                items.push(Item { at, candidate: candidate.clone(), config: partition.config.clone(), start });
            }
        }
        opening.map(|id| Hold::Log(id, deadline)).or((!items.is_empty()).then_some(Hold::Check(items)))
    }

    /// Whether the metadata names this broker as the partition's leader while its log is not open yet.
    fn is_opening_to_lead(&self, id: PartitionId) -> bool {
        self.partitions.get(&id).is_some_and(|partition| matches!(partition.role, Role::Opening))
            && self.decided(id).is_some_and(|decided| decided.leader == Some(self.config.broker.id))
    }

    /// Releases the requests whose log has opened, failed, been deleted or got another leader.
    pub(super) fn release_opened(&mut self) {
        if self.gate.opening.is_empty() {
            return;
        }
        let released = self.gate.opening.iter().filter(|(_, (id, _))| !self.is_opening_to_lead(*id));
        let released: Vec<ConnId> = released.map(|(conn, _)| *conn).collect();
        released.into_iter().for_each(|conn| self.stop_waiting_for_log(conn));
    }

    /// Ends the wait for a log. The time it took counts against the request's timeout.
    pub(super) fn stop_waiting_for_log(&mut self, conn: ConnId) {
        let Some((_, deadline)) = self.gate.opening.remove(&conn) else { return };
        self.timers.remove(&(deadline, Timer::Opening(conn)));
        if let Some((Undecided { body: Request::Produce(body), .. }, arrived)) = self.conns.get_mut(&conn).and_then(|c| c.front_mut()) {
            body.timeout_ms = i32::try_from(deadline.since(self.now.at).as_millis()).unwrap_or(body.timeout_ms);
            *arrived = self.now.at;
            self.to_pump.insert(conn);
        }
    }

    /// The connection is closed.
    pub(super) fn leave_gate(&mut self, conn: ConnId) {
        self.stop_waiting_for_log(conn);
        self.gate.checking.remove(&conn);
        self.gate.offloading.remove(&conn);
    }
}
