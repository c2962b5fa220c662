//! A limit on something that many tasks share, such as bytes of memory. Needs no runtime.
//!
//! A request is granted whenever usage is within the limit, even if it then exceeds it (as in
//! Kafka's `SimpleMemoryPool`). So nothing is too large to be granted, and usage stays below the
//! limit plus one request. A charge that grows step by step gets all it still needs with the step
//! that exceeds the limit. So one holder can always finish, and partly granted charges cannot
//! deadlock. Waiters are served oldest charge first.

use klamm_protocol::collections::SortedMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

/// A shared limit. Clones refer to the same one.
#[derive(Clone, Debug)]
pub struct Limiter(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    limit: usize,
    used: usize,
    next_ticket: u64,
    waiters: SortedMap<u64, Waker>,
}

/// A part of a limiter, returned when this is dropped.
#[derive(Debug)]
pub struct Charge {
    limiter: Limiter,
    amount: usize,
    /// Its rank among the waiters, from its first request on.
    ticket: Option<u64>,
}

impl Limiter {
    /// A limiter with nothing in use.
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            limit,
            used: 0,
            next_ticket: 0,
            waiters: SortedMap::new(),
        })))
    }

    /// A charge of nothing so far.
    pub fn charge(&self) -> Charge {
        Charge { limiter: self.clone(), amount: 0, ticket: None }
    }

    /// Waits for `amount`.
    pub async fn take(&self, amount: usize) -> Charge {
        let mut charge = self.charge();
        charge.grow(amount, amount).await;
        charge
    }

    /// The sum of its charges.
    pub fn used(&self) -> usize {
        self.state().used
    }

    /// Whether more is in use than the limit: requests have to wait.
    pub fn is_exceeded(&self) -> bool {
        let state = self.state();
        state.used > state.limit
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// Unlocks, then wakes the oldest waiter if it can be served: waking a task of a runtime that has
/// ended may drop it, and its charges with it.
fn wake_next(state: MutexGuard<'_, State>) {
    let next = state
        .waiters
        .first_key_value()
        .filter(|_| state.used <= state.limit)
        .map(|(_, waker)| waker.clone());
    drop(state);
    next.into_iter().for_each(Waker::wake);
}

impl Charge {
    /// Waits for `step` more, of at most `rest` that this charge will ever need. Returns what was
    /// granted: all of `rest` if the limiter stays half free with it, or if `step` exceeds the
    /// limit. If the future is dropped, the charge must be dropped too.
    pub async fn grow(&mut self, step: usize, rest: usize) -> usize {
        poll_fn(|cx| {
            let mut state = self.limiter.state();
            let ticket = *self.ticket.get_or_insert_with(|| {
                state.next_ticket += 1;
                state.next_ticket
            });
            if state.used > state.limit
                || state.waiters.first_key_value().is_some_and(|(oldest, _)| *oldest < ticket)
            {
                state.waiters.insert(ticket, cx.waker().clone());
                return Poll::Pending;
            }
            let granted = if state.used + rest <= state.limit / 2 || state.used + step > state.limit
            {
                rest
            } else {
                step
            };
            state.used += granted;
            self.amount += granted;
            state.waiters.remove(&ticket);
            wake_next(state);
            Poll::Ready(granted)
        })
        .await
    }

    /// Adds `amount` that is in use already, whatever the limit.
    pub fn add(&mut self, amount: usize) {
        self.limiter.state().used += amount;
        self.amount += amount;
    }

    /// Moves up to `amount` into a charge of its own.
    pub fn split(&mut self, amount: usize) -> Self {
        let amount = amount.min(self.amount);
        self.amount -= amount;
        Self { limiter: self.limiter.clone(), amount, ticket: None }
    }

    /// How much it holds.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Whether it was taken from `limiter`.
    pub fn is_of(&self, limiter: &Limiter) -> bool {
        Arc::ptr_eq(&self.limiter.0, &limiter.0)
    }

    /// Whether others are waiting for its limiter.
    pub fn is_contended(&self) -> bool {
        !self.limiter.state().waiters.is_empty()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut state = self.limiter.state();
        state.used -= self.amount;
        if let Some(ticket) = self.ticket {
            state.waiters.remove(&ticket);
        }
        wake_next(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[test]
    fn charges_that_grow_in_turns_all_finish_within_the_limit_plus_one() {
        let limiter = Limiter::new(1000);
        let mut growing: Vec<Charge> = (0..20).map(|_| limiter.charge()).collect();
        for _ in 0..1000 {
            for charge in &mut growing {
                let rest = 900 - charge.amount();
                FutureExt::now_or_never(pin!(charge.grow(rest.min(30), rest)));
                assert!(limiter.state().used <= 1000 + 900);
            }
            growing.retain(|charge| charge.amount() < 900);
        }
        assert_eq!((growing.len(), limiter.state().used), (0, 0));
    }

    #[test]
    fn the_oldest_waiter_goes_first_and_a_cancelled_one_blocks_no_other() {
        let limiter = Limiter::new(0);
        let holder = FutureExt::now_or_never(pin!(limiter.take(1))).expect("nothing is in use");
        let (mut first, mut second) = (Box::pin(limiter.take(1)), Box::pin(limiter.take(1)));
        assert!(
            FutureExt::now_or_never(first.as_mut()).is_none()
                && FutureExt::now_or_never(second.as_mut()).is_none()
                && holder.is_contended()
        );
        drop(holder);
        assert!(FutureExt::now_or_never(second.as_mut()).is_none());
        drop(first);
        assert!(FutureExt::now_or_never(second.as_mut()).is_some());
    }
}
