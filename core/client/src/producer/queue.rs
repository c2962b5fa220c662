//! The queue of batches for one partition: their order, their sequence numbers, and which may be
//! sent.
//!
//! Order is preserved across retries: a batch is sent only when every earlier batch is in flight on
//! the same connection. Sending, and deciding whether an error is retriable, are left to the
//! caller.
//!
//! ```text
//!   append ► open ─(full, lingered, flushed)► sent ─ok► gone
//!                                              │ ▲
//!                                      retriable│ │ each batch before it is in flight again
//!                                              ▼ │
//!                                             retry ─(time is up)► gone
//! ```

use std::collections::VecDeque;

use klamm_protocol::id::{ConnId, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::batch::BATCHES_REMEMBERED;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, reidentify};
use klamm_protocol::{guard, probe, required};

/// The application's id for a record or a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// A batch's id within its producer: the serial number of its first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct BatchNo(pub(super) u64);

/// The producer id and epoch that sequences belong to. `None` without idempotence.
pub(super) type IdAndEpoch = Option<(ProducerId, ProducerEpoch)>;

#[derive(Clone, Debug)]
enum Body {
    Open(BatchBuilder),
    Closed(Batch),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Not sent yet.
    Unsent,
    InFlight(ConnId),
    /// Sent before, and may be retried at this instant or later.
    Retry(Instant),
}

/// A batch that is queued or in flight.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) no: BatchNo,
    /// The tokens of its records, in order.
    pub(super) tokens: Vec<Token>,
    /// The bytes that it counts against the buffer.
    pub(super) bytes: usize,
    /// How many attempts have failed.
    pub(super) failures: u32,
    /// Whether an attempt had an indeterminate outcome, so the batch may have been written.
    pub(super) maybe_written: bool,
    /// When the delivery timeout expires.
    pub(super) deadline: Instant,
    opened: Instant,
    body: Body,
    state: State,
    /// How many earlier batches got a sequence under this producer id and epoch. `None` until this
    /// one gets a sequence.
    ordinal_in_epoch: Option<usize>,
}

/// The compression and size limit of batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchOptions {
    pub(super) codec: Compression,
    pub(super) level: Option<i32>,
    /// `batch.size`
    pub(super) batch_size: usize,
}

/// One partition's batches, oldest first.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    batches: VecDeque<Pending>,
    /// The producer id and epoch that `next` belongs to.
    id_and_epoch: IdAndEpoch,
    /// The next batch's first sequence.
    next: Sequence,
    /// How many batches got a sequence under this producer id and epoch.
    count: usize,
    /// Whether a broker has acknowledged a batch under this producer id and epoch. Until then the
    /// broker accepts any first sequence, and could accept the second batch after rejecting the
    /// first. So only one batch may be in flight.
    has_acknowledged: bool,
    /// A batch with a sequence failed, which may have left a gap. No more sequences are assigned in
    /// this epoch: a later batch might detect the gap only after an indeterminate attempt, and
    /// would then have to fail too.
    may_have_gap: bool,
    /// Whether the sequences have a gap that cannot be filled, and must restart in a new epoch.
    has_gap: bool,
}

impl Queue {
    pub(super) fn new() -> Self {
        Self {
            batches: VecDeque::new(),
            id_and_epoch: None,
            next: Sequence(0),
            count: 0,
            has_acknowledged: false,
            may_have_gap: false,
            has_gap: false,
        }
    }

    /// Whether a record fits in the open batch.
    pub(super) fn has_room(&self, batch_options: BatchOptions, payload: &Payload) -> bool {
        let Some(Pending { body: Body::Open(builder), .. }) = self.batches.back() else {
            return false;
        };
        builder.bytes_with(payload) <= batch_options.batch_size
    }

    /// Closes the open batch if it has less than half as much time left as a record that expires at
    /// `deadline`, because a record expires with its batch.
    pub(super) fn close_if_stale(&mut self, now: Instant, deadline: Instant) {
        let Some(batch @ Pending { body: Body::Open(_), .. }) = self.batches.back_mut() else {
            return;
        };
        if batch.deadline.since(now) < deadline.since(now) / 2 {
            probe!("producer: closes a batch near its delivery timeout");
            batch.close();
        }
    }

    /// Adds a record to the open batch, or to a new batch `no` if it does not fit. Returns the
    /// bytes that it adds to the buffer.
    pub(super) fn append(
        &mut self,
        now: Instant,
        deadline: Instant,
        batch_options: BatchOptions,
        no: BatchNo,
        record: (Token, Timestamp, &Payload),
    ) -> usize {
        let (token, timestamp, payload) = record;
        if !self.has_room(batch_options, payload) {
            self.close_last();
            let body = Body::Open(BatchBuilder::new(batch_options.codec, batch_options.level));
            let state = State::Unsent;
            let batch = Pending {
                no,
                tokens: Vec::new(),
                bytes: 0,
                failures: 0,
                maybe_written: false,
                deadline,
                opened: now,
                body,
                state,
                ordinal_in_epoch: None,
            };
            self.batches.push_back(batch);
        }
        let batch = self.batches.back_mut().expect("one was just opened");
        let Body::Open(builder) = &mut batch.body else {
            unreachable!("a batch with room is open")
        };
        builder.push(timestamp, payload);
        let grown = builder.bytes() - batch.bytes;
        batch.bytes = builder.bytes();
        batch.tokens.push(token);
        grown
    }

    fn close_last(&mut self) {
        if let Some(batch) = self.batches.back_mut() {
            batch.close();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// How many batches are queued or in flight.
    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// Whether the newest batch is full or closed, so that a sticky partitioner can switch without
    /// leaving a small batch.
    pub(super) fn is_at_a_boundary(&self, batch_options: BatchOptions) -> bool {
        match self.batches.back() {
            Some(Pending { body: Body::Open(builder), .. }) => {
                builder.bytes() >= batch_options.batch_size
            }
            Some(Pending { body: Body::Closed(_), .. }) | None => true,
        }
    }

    /// The index of the next batch to send, if it is due. `overlap` is whether earlier batches may
    /// be in flight.
    pub(super) fn candidate(&self, now: Instant, linger: Linger, overlap: bool) -> Option<usize> {
        let at =
            self.batches.iter().position(|batch| !matches!(batch.state, State::InFlight(_)))?;
        let is_halted =
            self.has_gap || (self.may_have_gap && self.batches[at].ordinal_in_epoch.is_none());
        let may = !is_halted
            && (at == 0 || (overlap && self.has_acknowledged && self.retains_oldest_batch(at)));
        (may && self.due(at, linger) <= now).then_some(at)
    }

    /// Whether a broker that accepts the batch at `at` still retains the oldest incomplete batch
    /// for deduplication. That batch's response may be lost, and a later retry would be rejected or
    /// written twice.
    fn retains_oldest_batch(&self, at: usize) -> bool {
        let oldest = self.batches[0].ordinal_in_epoch.unwrap_or(self.count);
        let span = self.batches[at].ordinal_in_epoch.unwrap_or(self.count) - oldest;
        if span >= super::IN_FLIGHT_MAX {
            probe!("producer: a batch waits for the deduplication window");
        }
        required!(SpanUnbounded, span < super::IN_FLIGHT_MAX)
    }

    /// Whether all in-flight batches are on `conn`. One on another connection could still fail
    /// after a later batch is accepted here.
    pub(super) fn is_bound_to(&self, conn: ConnId) -> bool {
        !self.sent().any(|batch| matches!(batch.state, State::InFlight(other) if other != conn))
    }

    /// The size of the batch at `at`, before compression.
    pub(super) fn bytes_at(&self, at: usize) -> usize {
        self.batches[at].bytes
    }

    /// The serial number of the oldest record without an outcome.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.batches.front().map(|batch| batch.no.0)
    }

    /// When the batch at `at` may be sent, considering only linger and backoff.
    fn due(&self, at: usize, linger: Linger) -> Instant {
        let batch = &self.batches[at];
        match (batch.state, &batch.body) {
            (State::Retry(from), _) => from,
            (State::Unsent, Body::Open(_)) if linger.0.is_zero() || at + 1 < self.batches.len() => {
                batch.opened
            }
            (State::Unsent, Body::Open(_)) => batch.opened.after(linger.0),
            (State::Unsent | State::InFlight(_), _) => batch.opened,
        }
    }

    /// When the next batch may be sent or expires. Work that is already due is waiting for another
    /// input, and is excluded.
    pub(super) fn deadline(&self, now: Instant, linger: Linger) -> Option<Instant> {
        let at =
            self.batches.iter().position(|batch| !matches!(batch.state, State::InFlight(_)))?;
        [self.batches[at].deadline, self.due(at, linger)].into_iter().filter(|at| *at > now).min()
    }

    /// The batches that were sent at least once, which are a short prefix of the queue.
    fn sent(&self) -> impl Iterator<Item = &Pending> {
        self.batches.iter().take_while(|batch| batch.state != State::Unsent)
    }

    /// Whether the batch at `at` has a sequence or may get one under `id_and_epoch`. It may not
    /// while others have sequences of a different producer id or epoch.
    pub(super) fn can_assign_sequence(&self, at: usize, id_and_epoch: IdAndEpoch) -> bool {
        self.batches[at].ordinal_in_epoch.is_some()
            || self.id_and_epoch == id_and_epoch
            || !self.batches.iter().any(|batch| batch.ordinal_in_epoch.is_some())
    }

    /// Marks the batch at `at` as in flight on `conn`, and returns it.
    pub(super) fn send(
        &mut self,
        at: usize,
        conn: ConnId,
        id_and_epoch: IdAndEpoch,
    ) -> (BatchNo, Batch) {
        if self.batches[at].ordinal_in_epoch.is_none() {
            self.assign_sequence(at, id_and_epoch);
        }
        let behind = self.batches[0].ordinal_in_epoch.map_or(0, |oldest| self.count - oldest);
        assert!(
            behind <= BATCHES_REMEMBERED,
            "the oldest incomplete batch left the deduplication window: {behind} batches sent"
        );
        let batch = &mut self.batches[at];
        batch.state = State::InFlight(conn);
        (batch.no, batch.close())
    }

    fn assign_sequence(&mut self, at: usize, id_and_epoch: IdAndEpoch) {
        let Some((id, epoch)) = id_and_epoch else { return };
        if self.id_and_epoch != id_and_epoch {
            assert!(
                !self.batches.iter().any(|batch| batch.ordinal_in_epoch.is_some()),
                "batches of one partition have different producer epochs"
            );
            self.id_and_epoch = id_and_epoch;
            self.restart();
        }
        let sequence = self.next;
        let batch = &mut self.batches[at];
        batch.identify(Identity { id, epoch, sequence }, self.count);
        self.next = sequence.plus(batch.records());
        self.count += 1;
    }

    /// Sequences restart at zero with a new producer id or epoch (KIP-360).
    fn restart(&mut self) {
        self.has_acknowledged = false;
        self.may_have_gap = false;
        self.count = 0;
        guard!(EpochBumpKeepsSeq, self.next = Sequence(0));
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.sent().any(Pending::is_in_flight)
    }

    /// Whether `no` is the oldest incomplete batch, so that no earlier one can explain a sequence
    /// gap.
    pub(super) fn is_first(&self, no: BatchNo) -> bool {
        self.batches.front().is_some_and(|batch| batch.no == no)
    }

    /// Whether other batches got a sequence before the oldest incomplete one, under the same
    /// producer id and epoch.
    pub(super) fn has_predecessors(&self) -> bool {
        self.batches
            .front()
            .is_some_and(|batch| batch.ordinal_in_epoch.is_some_and(|before| before > 0))
    }

    /// Removes a batch that was written.
    pub(super) fn acknowledge(&mut self, no: BatchNo) -> Option<Pending> {
        self.has_acknowledged = true;
        self.remove(no)
    }

    /// Removes a batch that failed permanently.
    pub(super) fn fail_batch(&mut self, no: BatchNo) -> Option<Pending> {
        let batch = self.remove(no)?;
        self.may_have_gap |= batch.ordinal_in_epoch.is_some();
        Some(batch)
    }

    fn remove(&mut self, no: BatchNo) -> Option<Pending> {
        let at = self.batches.iter().position(|batch| batch.no == no)?;
        self.batches.remove(at)
    }

    /// How many attempts to send a batch have failed.
    pub(super) fn failures(&self, no: BatchNo) -> u32 {
        self.batches.iter().find(|batch| batch.no == no).map_or(0, |batch| batch.failures)
    }

    /// Schedules a failed batch for retry at `at` or later.
    pub(super) fn retry(&mut self, no: BatchNo, at: Instant, maybe_written: bool) {
        if let Some(batch) = self.batches.iter_mut().find(|batch| batch.no == no) {
            batch.failures += 1;
            batch.maybe_written |= maybe_written;
            batch.state = State::Retry(at);
        }
    }

    /// Removes the expired batches that are not in flight.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Pending> {
        let mut gone = Vec::new();
        // Batches are queued in deadline order.
        while let Some(at) = self.batches.iter().position(|batch| !batch.is_in_flight())
            && self.batches[at].deadline <= now
        {
            gone.extend(self.batches.remove(at));
        }
        self.may_have_gap |= gone.iter().any(|batch| batch.ordinal_in_epoch.is_some());
        gone
    }

    /// Removes all batches, including those in flight.
    pub(super) fn drain(&mut self) -> Vec<Pending> {
        self.may_have_gap |= self.batches.iter().any(|batch| batch.ordinal_in_epoch.is_some());
        std::mem::take(&mut self.batches).into()
    }

    /// Records a permanent sequence gap. Nothing is sent until `reset_sequences`.
    pub(super) fn mark_sequence_gap(&mut self) {
        self.has_gap = true;
    }

    /// Whether the queue needs a new epoch, and no batch of the old one is in flight.
    pub(super) fn needs_sequence_reset(&self) -> bool {
        (self.has_gap && !self.is_in_flight())
            || (self.may_have_gap && self.sent().next().is_none())
    }

    /// The producer id and epoch of the current sequences.
    pub(super) fn id_and_epoch(&self) -> IdAndEpoch {
        self.id_and_epoch
    }

    /// Reassigns sequences from zero under `id_and_epoch`. Removes and returns the batches that may
    /// already be written, because no broker could deduplicate them under new sequences. The broker
    /// that reported the gap may be a stale leader, or its successor may have the batch.
    pub(super) fn reset_sequences(
        &mut self,
        id_and_epoch: (ProducerId, ProducerEpoch),
    ) -> VecDeque<Pending> {
        assert!(self.needs_sequence_reset(), "sequences are reset while a batch is in flight");
        probe!("producer: sequences restart in a new epoch");
        self.has_gap = false;
        self.id_and_epoch = Some(id_and_epoch);
        self.restart();
        let in_doubt;
        (in_doubt, self.batches) =
            std::mem::take(&mut self.batches).into_iter().partition(|batch| batch.maybe_written);
        for at in 0..self.batches.len() {
            if self.batches[at].ordinal_in_epoch.take().is_some() {
                self.assign_sequence(at, Some(id_and_epoch));
            }
        }
        in_doubt
    }
}

/// `linger.ms`, or zero when all batches must be sent immediately.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger(pub(super) std::time::Duration);

impl Pending {
    fn records(&self) -> i32 {
        i32::try_from(self.tokens.len()).expect("a batch has fewer than 2^31 records")
    }

    /// Closes the batch, if it is open.
    fn close(&mut self) -> Batch {
        let closed = match &mut self.body {
            Body::Closed(batch) => return batch.clone(),
            Body::Open(builder) => {
                std::mem::replace(builder, BatchBuilder::new(Compression::None, None))
                    .finish(Identity::NONE)
            }
        };
        self.body = Body::Closed(closed.clone());
        closed
    }

    fn identify(&mut self, identity: Identity, ordinal: usize) {
        self.ordinal_in_epoch = Some(ordinal);
        self.body = Body::Closed(match &mut self.body {
            Body::Closed(batch) => reidentify(batch, identity),
            Body::Open(builder) => {
                std::mem::replace(builder, BatchBuilder::new(Compression::None, None))
                    .finish(identity)
            }
        });
    }

    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.state, State::InFlight(_))
    }
}
