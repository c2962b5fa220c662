//! How much of one connection may be in progress at once. Shared by its reading and its writing
//! half.
//!
//! Three bounds: the connection's requests (the window), memory (see `budget.rs`), and the core's
//! own decision (mute). A place in the window is returned when the response has been sent, so a
//! peer that does not read stops being read from. A request takes shared memory only once the core
//! could decide it: nothing is charged for requests that are queued behind a long poll.

use super::budget::Announced;
use crate::slow_lane::History;
use klamm_protocol::ApiKey;
use klamm_protocol::time::Instant;
use klamm_sys::limiter::{Charge, Limiter};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// Places in a connection's window. As many Produce requests overlap in the core.
const WINDOW: u32 = 64;
/// Places that a request takes which is not Produce: it does not overlap with others, and its
/// answer may be large.
const WIDE: u32 = 16;
/// A produce request takes a place for each partition, up to this many. Five always fit, which is
/// what an idempotent producer may have in flight.
const PRODUCE_PLACES_MAX: u32 = WINDOW / 5;
/// What a request costs beyond the bytes of its frame.
const OVERHEAD_BYTES: usize = 512;
/// Memory that each connection has for itself, and the largest frame that may use it. Small
/// requests therefore never wait for other connections.
pub(super) const OWN_BYTES: usize = 16 << 10;
/// For how many produce requests a connection counts as expensive after one that was.
const EXPENSIVE_FOR: u32 = 16;

/// A request that was read whole.
#[derive(Debug)]
pub(super) struct Arrived {
    pub(super) api: ApiKey,
    pub(super) at: Instant,
    /// The memory that it holds until its response has been sent.
    pub(super) charge: Option<Charge>,
}

/// Only Produce overlaps in the core.
fn width(api: Option<ApiKey>) -> u32 {
    if api == Some(ApiKey::Produce) { 1 } else { WIDE }
}

/// The state of one connection that both halves see.
#[derive(Debug)]
pub(super) struct Flow {
    pub(super) history: History,
    own: Limiter,
    window: Semaphore,
    /// With the places that each takes.
    under_way: Mutex<VecDeque<(Arrived, usize)>>,
    muted: AtomicBool,
    /// Wakes the reading half: a request was answered, or the connection was unmuted.
    changed: Notify,
    moved: AtomicU64,
    expensive_for: AtomicU32,
    is_node: AtomicBool,
    is_authenticated: AtomicBool,
    is_bare: AtomicBool,
}

impl Flow {
    pub(super) fn new() -> Self {
        Self {
            history: History::default(),
            own: Limiter::new(OWN_BYTES),
            window: Semaphore::new(WINDOW as usize),
            under_way: Mutex::default(),
            muted: AtomicBool::new(false),
            changed: Notify::new(),
            moved: AtomicU64::new(0),
            expensive_for: AtomicU32::new(0),
            is_node: AtomicBool::new(false),
            is_authenticated: AtomicBool::new(false),
            is_bare: AtomicBool::new(false),
        }
    }

    /// Waits for a place in the window.
    pub(super) async fn place(&self, api: Option<ApiKey>) -> SemaphorePermit<'_> {
        while self.muted.load(Ordering::Acquire) {
            self.changed.notified().await;
        }
        self.window.acquire_many(width(api)).await.expect("the window is never closed")
    }

    /// Waits for the further places of a produce request to `partitions`. Other clients' appends
    /// queue behind all that it has in flight.
    pub(super) async fn widen<'a>(&'a self, place: &mut SemaphorePermit<'a>, partitions: usize) {
        if let places @ 2.. = u32::try_from(partitions).unwrap_or(u32::MAX).min(PRODUCE_PLACES_MAX)
        {
            place.merge(
                self.window.acquire_many(places - 1).await.expect("the window is never closed"),
            );
        }
    }

    /// Waits until the core would not queue this request behind earlier ones.
    pub(super) async fn turn(&self, frame: &Announced) {
        while !self
            .queue()
            .iter()
            .all(|(earlier, _)| frame.is_produce() && earlier.api == ApiKey::Produce)
        {
            self.changed.notified().await;
        }
    }

    /// Waits for memory for a frame that is complete: the connection's own, or else that of
    /// `shared`.
    pub(super) async fn charge(&self, frame: &Announced, shared: &Limiter) -> Charge {
        let bytes = frame.len + OVERHEAD_BYTES;
        let of_all = async {
            self.turn(frame).await;
            shared.take(bytes).await
        };
        tokio::select! {
            biased;
            charge = self.own.take(bytes), if frame.len <= OWN_BYTES => charge,
            charge = of_all => charge,
        }
    }

    /// A request is handed on. It keeps its place until it is answered.
    pub(super) fn begin(&self, place: SemaphorePermit<'_>, arrived: Arrived) {
        self.queue().push_back((arrived, place.num_permits()));
        place.forget();
    }

    /// The oldest `count` requests are answered, and their answers have left. Each is shown to
    /// `see`.
    pub(super) fn answered(&self, count: usize, see: impl Fn(&Arrived)) {
        let places = self
            .queue()
            .drain(..count)
            .inspect(|(arrived, _)| see(arrived))
            .map(|(_, places)| places)
            .sum();
        self.window.add_permits(places);
        self.changed.notify_one();
    }

    /// Waits until everything that was handed on has been answered.
    pub(super) async fn quiet(&self) {
        drop(self.window.acquire_many(WINDOW).await);
    }

    /// Whether a request has held shared memory for `long` that other connections are waiting for.
    pub(super) fn holds_contended_memory(&self, now: Instant, long: Duration) -> bool {
        let is_wanted = |charge: &Charge| !charge.is_of(&self.own) && charge.is_contended();
        self.queue().iter().any(|(request, _)| {
            now.since(request.at) >= long && request.charge.as_ref().is_some_and(is_wanted)
        })
    }

    pub(super) fn mute(&self, muted: bool) {
        self.muted.store(muted, Ordering::Release);
        self.changed.notify_one();
    }

    /// The records of a request took too long to check on the connection's own thread.
    pub(super) fn mark_expensive(&self) {
        self.expensive_for.store(EXPENSIVE_FOR, Ordering::Relaxed);
    }

    /// Counts a produce request; returns whether it should be expected to be expensive.
    pub(super) fn next_is_expensive(&self) -> bool {
        let left = self.expensive_for.load(Ordering::Relaxed);
        self.expensive_for.store(left.saturating_sub(1), Ordering::Relaxed);
        left > 0
    }

    /// Whether the last request came from another node.
    pub(super) fn is_node(&self) -> bool {
        self.is_node.load(Ordering::Relaxed)
    }

    pub(super) fn set_node(&self, is_node: bool) {
        self.is_node.store(is_node, Ordering::Relaxed);
    }

    /// Whether a SASL login has succeeded.
    pub(super) fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    pub(super) fn set_authenticated(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    /// Whether the request in progress was a SASL message without a Kafka header, whose response
    /// has none either.
    pub(super) fn is_bare(&self) -> bool {
        self.is_bare.load(Ordering::Relaxed)
    }

    pub(super) fn set_bare(&self, is_bare: bool) {
        self.is_bare.store(is_bare, Ordering::Relaxed);
    }

    /// Bytes went in or out.
    pub(super) fn moved(&self) {
        self.moved.fetch_add(1, Ordering::Relaxed);
    }

    /// How often bytes went in or out.
    pub(super) fn moves(&self) -> &AtomicU64 {
        &self.moved
    }

    fn queue(&self) -> std::sync::MutexGuard<'_, VecDeque<(Arrived, usize)>> {
        self.under_way.lock().expect("the lock is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[test]
    fn fewer_produce_requests_are_in_flight_the_more_partitions_they_have() {
        let in_flight = |partitions| {
            let (flow, api) = (Flow::new(), Some(ApiKey::Produce));
            let begin = || {
                let mut place = FutureExt::now_or_never(pin!(flow.place(api)))?;
                FutureExt::now_or_never(pin!(flow.widen(&mut place, partitions)))?;
                flow.begin(place, Arrived { api: ApiKey::Produce, at: Instant(0), charge: None });
                Some(())
            };
            std::iter::from_fn(begin).count()
        };
        assert_eq!([0, 1, 4, 2000].map(in_flight), [64, 64, 16, 5]);
    }

    #[test]
    fn a_parked_request_hoards_only_shared_memory_that_others_have_waited_for() {
        let (flow, shared, long) = (Flow::new(), Limiter::new(0), Duration::from_secs(30));
        let frame = Announced::new(OWN_BYTES + 1, &ApiKey::Fetch.number().to_be_bytes());
        let place =
            FutureExt::now_or_never(pin!(flow.place(frame.api))).expect("the window is empty");
        flow.begin(
            place,
            Arrived {
                api: ApiKey::Fetch,
                at: Instant(0),
                charge: FutureExt::now_or_never(pin!(flow.charge(&frame, &shared))),
            },
        );
        assert!(!flow.holds_contended_memory(Instant(0).after(long), long));
        let mut other = pin!(shared.take(1));
        assert!(FutureExt::now_or_never(other.as_mut()).is_none());
        assert!(
            flow.holds_contended_memory(Instant(0).after(long), long)
                && !flow.holds_contended_memory(Instant(1), long)
        );
    }
}
