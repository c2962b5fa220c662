//! The writing half of a connection: encodes responses, sends them in order, and bounds the memory
//! that a slow reader makes them hold.

use super::budget::Budget;
use super::flow::Flow;
use super::send::Sender;
use super::{End, Shared};
use crate::driver::Out;
use klamm_protocol::guard;
use klamm_protocol::wire::Chunk;
use klamm_protocol::{Response, encode_response};
use klamm_sys::limiter::Charge;
use klamm_sys::offload::Lane;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc;

/// Responses taken from the core at once.
const RESPONSES_AT_ONCE: usize = 64;
/// Unsent bytes that a connection may always hold.
const OWN_UNSENT_BYTES: usize = 64 << 10;
/// How long responses may stay unsent while their quota is exceeded.
const UNSENT_TIME_MAX: Duration = Duration::from_secs(30);

/// Encoded responses that are sent together.
#[derive(Default)]
struct Outbox {
    chunks: VecDeque<Chunk>,
    /// How many requests they complete.
    requests: usize,
    memory: Memory,
    close: Option<End>,
}

/// Bytes that responses keep in memory.
#[derive(Clone, Copy, Default)]
struct Memory {
    records: usize,
    other: usize,
}

/// Sends responses in the order they come, until the connection ends.
pub(super) async fn respond(
    shared: &Shared,
    flow: &Arc<Flow>,
    mut sender: Sender,
    mut responses: mpsc::UnboundedReceiver<Out>,
) -> End {
    let mut taken = Vec::with_capacity(RESPONSES_AT_ONCE);
    let (mut current, mut next) = (Outbox::default(), Outbox::default());
    loop {
        if next.requests == 0 && next.close.is_none() {
            responses.recv_many(&mut taken, RESPONSES_AT_ONCE).await;
            next.add(&mut taken, flow, shared).await;
        }
        std::mem::swap(&mut current, &mut next);
        let memory = std::mem::take(&mut current.memory);
        let sent = {
            let mut sending = pin!(sender.send(&mut current.chunks, flow));
            match poll_fn(|cx| Poll::Ready(sending.as_mut().poll(cx))).await {
                Poll::Ready(sent) => sent,
                // Responses that arrive meanwhile are encoded at once, so that their memory is
                // known.
                Poll::Pending => {
                    let mut unsent = Unsent::new(&shared.budget);
                    let mut overdue = pin!(tokio::time::sleep(UNSENT_TIME_MAX));
                    loop {
                        if !unsent.hold(memory, next.memory) && !flow.is_node() {
                            return unsent.end();
                        }
                        tokio::select! {
                            biased;
                            sent = &mut sending => break sent,
                            _ = responses.recv_many(&mut taken, RESPONSES_AT_ONCE), if next.close.is_none() => {
                                next.add(&mut taken, flow, shared).await;
                            }
                            () = &mut overdue, if unsent.is_large() => {
                                if unsent.is_over_quota() {
                                    return unsent.end();
                                }
                                overdue.set(tokio::time::sleep(UNSENT_TIME_MAX));
                            }
                        }
                    }
                }
            }
        };
        sender = match sent {
            Ok(sender) => sender,
            Err(error) => return End::quiet(format!("cannot send the response: {error}")),
        };
        let now = shared.clock.at();
        flow.answered(std::mem::take(&mut current.requests), |request| {
            shared.meter.record(request.api, now.since(request.at));
        });
        if let Some(end) = current.close.take() {
            return end;
        }
    }
}

impl Outbox {
    /// Takes what the driver sent; nothing means that the driver is gone.
    async fn add(&mut self, taken: &mut Vec<Out>, flow: &Flow, shared: &Shared) {
        if taken.is_empty() {
            self.close = Some(End::quiet("the node is shutting down"));
        }
        for out in taken.drain(..) {
            match out {
                Out::Reply { body, .. } if flow.is_bare() => {
                    self.chunks.extend(super::login::unwrap(&body).map(Chunk::Bytes));
                    self.requests += 1;
                }
                Out::Reply { correlation, version, body } => {
                    let api = body.api();
                    let encode = move || {
                        (encode_response(correlation, version, &body), records_in_memory(&body))
                    };
                    let encoded = if flow.history.take_large_response() {
                        shared.offload.run(Lane::Short, encode).await
                    } else {
                        Ok(encode())
                    };
                    let (frame, records) = match encoded {
                        Ok(encoded) => encoded,
                        Err(error) => {
                            return self.close =
                                Some(End::fault(format!("cannot encode a response: {error}")));
                        }
                    };
                    shared.meter.record_errors(api, &frame.errors);
                    self.memory.records += records;
                    self.memory.other += in_memory(&frame.chunks).saturating_sub(records);
                    self.chunks.extend(frame.chunks);
                    self.requests += 1;
                }
                Out::Done => guard!(WindowLeaks, self.requests += 1),
                Out::Aside { frame } => {
                    self.chunks.push_back(Chunk::Bytes(frame));
                    self.requests += 1;
                }
                Out::Authenticated => flow.set_authenticated(),
                Out::Mute { muted } => flow.mute(muted),
                Out::Close { why } => self.close = Some(End::quiet(why)),
            }
        }
    }
}

fn in_memory(chunks: &[Chunk]) -> usize {
    chunks.iter().filter(|chunk| matches!(chunk, Chunk::Bytes(_))).map(Chunk::len).sum()
}

fn records_in_memory(response: &Response) -> usize {
    if let Response::ShareFetch(fetch) = response {
        return fetch
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
            .flat_map(|it| &it.records)
            .map(|records| in_memory(&records.0))
            .sum();
    }
    let Response::Fetch(fetch) = response else { return 0 };
    let partitions = fetch.responses.iter().flat_map(|topic| &topic.partitions);
    partitions
        .filter_map(|partition| partition.records.as_ref())
        .map(|records| in_memory(&records.0))
        .sum()
}

/// The memory of responses that the socket did not take at once.
struct Unsent<'a> {
    budget: &'a Budget,
    records: Charge,
    other: Charge,
}

impl<'a> Unsent<'a> {
    fn new(budget: &'a Budget) -> Self {
        Self { budget, records: budget.unsent_records.charge(), other: budget.unsent.charge() }
    }

    /// Charges what is new; returns whether there was room for it. There always is for records:
    /// while their quota is exceeded, further fetches are served from files.
    fn hold(&mut self, sending: Memory, queued: Memory) -> bool {
        self.records.add(sending.records + queued.records - self.records.amount());
        let more =
            (sending.other + queued.other).saturating_sub(OWN_UNSENT_BYTES) - self.other.amount();
        let has_room = more == 0 || !self.budget.unsent.is_exceeded();
        self.other.add(more);
        has_room
    }

    fn is_large(&self) -> bool {
        self.records.amount() > OWN_UNSENT_BYTES || self.other.amount() > 0
    }

    fn is_over_quota(&self) -> bool {
        (self.records.amount() > OWN_UNSENT_BYTES && self.budget.unsent_records.is_exceeded())
            || (self.other.amount() > 0 && self.budget.unsent.is_exceeded())
    }

    fn end(&self) -> End {
        let bytes = self.records.amount() + self.other.amount();
        End::fault(format!(
            "the memory for unsent responses is used up, and those for this client hold {bytes} \
             bytes"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_readers_share_a_limit_that_spares_small_responses_and_records() {
        let (budget, nothing) = (Budget::new(1 << 20), Memory::default());
        let held = |memory| {
            let mut unsent = Unsent::new(&budget);
            unsent.hold(memory, nothing).then_some(unsent)
        };
        let large = Memory { records: 0, other: 10 << 20 };
        let readers: Vec<_> = (0..100).filter_map(|_| held(large)).collect();
        assert_eq!(readers.len(), 7);
        assert!(readers.iter().all(Unsent::is_over_quota));
        let consumer =
            held(Memory { records: 50 << 20, other: 1000 }).expect("records are not refused");
        assert!(budget.unsent_records().is_exceeded(), "further fetches use files");
        assert!(!held(Memory { records: 1000, other: 1000 }).expect("it is small").is_over_quota());
        drop((readers, consumer));
        assert!(held(large).is_some() && !budget.unsent_records().is_exceeded());
    }
}
