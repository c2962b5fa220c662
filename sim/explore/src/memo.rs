//! A core state machine with memoized steps.
//!
//! The system has far more states than any of its machines, so nearly every step of a machine was
//! already taken in another global state. A machine is deterministic, so its next state and effects
//! are looked up, and it is neither copied nor canonicalized again.

use super::canon::{self, Digest, Form, Take};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Instant;
use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::fmt::Debug;
use std::hash::Hash;
use std::ops::Deref;
use std::rc::Rc;

/// A state machine. Its `Debug` output shows all of its state except its random number generator.
pub(super) trait Machine: Clone + Debug {
    type Effect;

    /// How many of its states are cached, by all threads together.
    const KEPT: usize;

    /// Replaces its random number generator.
    fn draw_from(&mut self, rng: Rng);

    /// Its next effect.
    fn effect(&mut self) -> Option<Self::Effect>;

    /// How the words of its `Debug` output are canonicalized.
    fn take(word: &str) -> Take;
}

/// Every step uses the same random numbers, so that equal states have equal futures. They decide
/// only the spacing of a node's own timers.
pub(super) fn chance() -> Rng {
    rng::stream(0, "model")
}

/// One state of a machine, at one instant.
struct Known<M> {
    machine: M,
    /// The digest of the whole state, with its ids and counters unchanged.
    identity: u128,
    form: Form,
}

/// The result of a step.
pub(super) struct Step<M: Machine> {
    to: Rc<Known<M>>,
    pub(super) effects: Vec<M::Effect>,
    answer: Box<dyn Any>,
}

/// A cache of recently used entries. When new entries fill half of its capacity, the rest are
/// evicted.
struct Lately<T> {
    new: canon::ByDigest<Rc<T>>,
    old: canon::ByDigest<Rc<T>>,
}

impl<T> Default for Lately<T> {
    fn default() -> Self {
        Self { new: canon::ByDigest::default(), old: canon::ByDigest::default() }
    }
}

impl<T> Lately<T> {
    fn get(&mut self, key: u128) -> Option<Rc<T>> {
        self.new.get(&key).cloned().or_else(|| {
            let value = self.old.remove(&key)?;
            self.new.insert(key, Rc::clone(&value));
            Some(value)
        })
    }

    fn age(&mut self) {
        self.old = std::mem::take(&mut self.new);
    }
}

struct Memory<M: Machine> {
    known: Lately<Known<M>>,
    steps: Lately<Step<M>>,
    /// How many states were created since the last eviction, and the limit.
    made: usize,
    room: usize,
    /// A buffer for a machine's `Debug` output.
    text: String,
}

impl<M: Machine> Memory<M> {
    fn know(&mut self, machine: M, now: Instant) -> Rc<Known<M>> {
        canon::write(&machine, &mut self.text);
        let identity = canon::digest(&(&self.text, now));
        self.known.get(identity).unwrap_or_else(|| {
            self.made += 1;
            if self.made > self.room {
                self.made = 0;
                self.known.age();
                self.steps.age();
            }
            let known =
                Rc::new(Known { machine, identity, form: canon::form(&self.text, now.0, M::take) });
            self.known.new.insert(identity, Rc::clone(&known));
            known
        })
    }
}

/// The current state of a machine. Clones share the cache.
#[derive(Clone)]
pub(super) struct Memo<M: Machine> {
    known: Rc<Known<M>>,
    memory: Rc<RefCell<Memory<M>>>,
}

impl<M: Machine> Memo<M> {
    pub(super) fn new(machine: M, now: Instant) -> Self {
        let room = M::KEPT / super::explore::workers();
        let mut memory = Memory {
            known: Lately::default(),
            steps: Lately::default(),
            made: 0,
            room,
            text: String::new(),
        };
        Self { known: memory.know(machine, now), memory: Rc::new(RefCell::new(memory)) }
    }

    /// Replaces the machine.
    pub(super) fn replace(&mut self, machine: M, now: Instant) {
        self.known = self.memory.borrow_mut().know(machine, now);
    }

    /// Its canonical form at the instant of its last step.
    pub(super) fn form(&self) -> &Form {
        &self.known.form
    }

    /// Takes one step, and returns its result and its other outputs. `act` is not a closure, so it
    /// can depend only on `what`.
    pub(super) fn tell<A: Hash, T: Copy + 'static>(
        &mut self,
        now: Instant,
        what: &A,
        act: fn(&mut M, Instant, &A) -> T,
    ) -> (T, Rc<Step<M>>) {
        let mut digest = Digest::default();
        (self.known.identity, now, act as usize, TypeId::of::<T>(), what).hash(&mut digest);
        let key = digest.end();
        let remembered = self.memory.borrow_mut().steps.get(key);
        let step = remembered.unwrap_or_else(|| {
            let mut machine = self.known.machine.clone();
            machine.draw_from(chance());
            let answer = Box::new(act(&mut machine, now, what));
            let effects = std::iter::from_fn(|| machine.effect()).collect();
            let mut memory = self.memory.borrow_mut();
            let step = Rc::new(Step { to: memory.know(machine, now), effects, answer });
            memory.steps.new.insert(key, Rc::clone(&step));
            step
        });
        self.known = Rc::clone(&step.to);
        (*step.answer.downcast_ref().expect("its type is part of the key"), step)
    }
}

impl<M: Machine> Deref for Memo<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.known.machine
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    thread_local! {
        static STEPS: Cell<u32> = const { Cell::new(0) };
    }

    #[derive(Clone, Debug, Default)]
    struct Sum {
        sum: u64,
        untold: Option<u64>,
    }

    impl Machine for Sum {
        type Effect = u64;
        const KEPT: usize = 1 << 12;

        fn draw_from(&mut self, _: Rng) {}

        fn effect(&mut self) -> Option<u64> {
            self.untold.take()
        }

        fn take(_: &str) -> Take {
            Take::Plain
        }
    }

    fn add(sum: &mut Sum, now: Instant, more: &u64) -> u64 {
        STEPS.set(STEPS.get() + 1);
        sum.sum += more + now.0;
        sum.untold = Some(*more);
        sum.sum
    }

    fn after(start: &Memo<Sum>, steps: &[u64]) -> Memo<Sum> {
        let mut memo = start.clone();
        steps
            .iter()
            .for_each(|more| assert_eq!(memo.tell(Instant(0), more, add).1.effects, [*more]));
        memo
    }

    #[test]
    fn a_step_is_taken_once_by_whatever_way_its_state_was_reached() {
        let start = Memo::new(Sum::default(), Instant(0));
        assert_eq!((after(&start, &[1, 2, 7]).sum, STEPS.get()), (10, 3));
        assert_eq!((after(&start, &[2, 1, 7]).sum, STEPS.get()), (10, 5));
    }

    #[test]
    fn another_instant_or_another_act_is_another_step() {
        let start = Memo::new(Sum::default(), Instant(0));
        assert_eq!(start.clone().tell(Instant(0), &3, add).0, 3);
        assert_eq!(start.clone().tell(Instant(1), &3, add).0, 4);
        assert_eq!(start.clone().tell(Instant(0), &3, |sum, _, times: &u64| sum.sum * times).0, 0);
    }

    #[test]
    fn what_was_not_used_for_long_goes_and_is_made_again() {
        let start = Memo::new(Sum::default(), Instant(0));
        let many = vec![1; 3 * Sum::KEPT];
        after(&start, &many);
        let memory = start.memory.borrow();
        assert!(memory.known.new.len() + memory.known.old.len() <= 2 * (Sum::KEPT + 1));
        drop(memory);
        assert_eq!(after(&start, &many).sum, many.len() as u64);
    }
}
