//! A core state machine with memoized steps.
//!
//! The system has far more states than any of its machines, so nearly every step of a machine was
//! already taken in another global state. A machine is deterministic, so its next state and effects
//! are looked up, and it is neither copied nor canonicalized again.

use super::canon::{self, Digest, Form, Treatment};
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
    const CACHE_CAPACITY: usize;

    /// Replaces its random number generator.
    fn set_rng(&mut self, rng: Rng);

    /// Its next effect.
    fn effect(&mut self) -> Option<Self::Effect>;

    /// How the words of its `Debug` output are canonicalized.
    fn take(word: &str) -> Treatment;
}

/// Every step uses the same random numbers, so that equal states have equal futures. They decide
/// only the spacing of a node's own timers.
pub(super) fn fixed_rng() -> Rng {
    rng::stream(0, "model")
}

/// One state of a machine, at one instant.
struct Snapshot<M> {
    machine: M,
    /// The digest of the whole state, with its ids and counters unchanged.
    identity: u128,
    form: Form,
}

/// The result of a step.
pub(super) struct Step<M: Machine> {
    to: Rc<Snapshot<M>>,
    pub(super) effects: Vec<M::Effect>,
    output: Box<dyn Any>,
}

/// A cache of recently used entries. When new entries fill half of its capacity, the rest are
/// evicted.
struct RecentCache<T> {
    new: canon::ByDigest<Rc<T>>,
    old: canon::ByDigest<Rc<T>>,
}

impl<T> Default for RecentCache<T> {
    fn default() -> Self {
        Self { new: canon::ByDigest::default(), old: canon::ByDigest::default() }
    }
}

impl<T> RecentCache<T> {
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

struct Cache<M: Machine> {
    snapshot: RecentCache<Snapshot<M>>,
    steps: RecentCache<Step<M>>,
    /// How many states were created since the last eviction, and the limit.
    created: usize,
    capacity: usize,
    /// A buffer for a machine's `Debug` output.
    text: String,
}

impl<M: Machine> Cache<M> {
    fn intern(&mut self, machine: M, now: Instant) -> Rc<Snapshot<M>> {
        canon::write(&machine, &mut self.text);
        let identity = canon::digest(&(&self.text, now));
        self.snapshot.get(identity).unwrap_or_else(|| {
            self.created += 1;
            if self.created > self.capacity {
                self.created = 0;
                self.snapshot.age();
                self.steps.age();
            }
            let snapshot = Rc::new(Snapshot {
                machine,
                identity,
                form: canon::form(&self.text, now.0, M::take),
            });
            self.snapshot.new.insert(identity, Rc::clone(&snapshot));
            snapshot
        })
    }
}

/// The current state of a machine. Clones share the cache.
#[derive(Clone)]
pub(super) struct Memo<M: Machine> {
    snapshot: Rc<Snapshot<M>>,
    cache: Rc<RefCell<Cache<M>>>,
}

impl<M: Machine> Memo<M> {
    pub(super) fn new(machine: M, now: Instant) -> Self {
        let capacity = M::CACHE_CAPACITY / super::explore::workers();
        let mut cache = Cache {
            snapshot: RecentCache::default(),
            steps: RecentCache::default(),
            created: 0,
            capacity,
            text: String::new(),
        };
        Self { snapshot: cache.intern(machine, now), cache: Rc::new(RefCell::new(cache)) }
    }

    /// Replaces the machine.
    pub(super) fn replace(&mut self, machine: M, now: Instant) {
        self.snapshot = self.cache.borrow_mut().intern(machine, now);
    }

    /// Its canonical form at the instant of its last step.
    pub(super) fn form(&self) -> &Form {
        &self.snapshot.form
    }

    /// Takes one step, and returns its result and its other outputs. `function` is not a closure,
    /// so it can depend only on `input`.
    pub(super) fn step<A: Hash, T: Copy + 'static>(
        &mut self,
        now: Instant,
        input: &A,
        function: fn(&mut M, Instant, &A) -> T,
    ) -> (T, Rc<Step<M>>) {
        let mut digest = Digest::default();
        (self.snapshot.identity, now, function as usize, TypeId::of::<T>(), input)
            .hash(&mut digest);
        let key = digest.end();
        let cached = self.cache.borrow_mut().steps.get(key);
        let step = cached.unwrap_or_else(|| {
            let mut machine = self.snapshot.machine.clone();
            machine.set_rng(fixed_rng());
            let output = Box::new(function(&mut machine, now, input));
            let effects = std::iter::from_fn(|| machine.effect()).collect();
            let mut cache = self.cache.borrow_mut();
            let step = Rc::new(Step { to: cache.intern(machine, now), effects, output });
            cache.steps.new.insert(key, Rc::clone(&step));
            step
        });
        self.snapshot = Rc::clone(&step.to);
        (*step.output.downcast_ref().expect("its type is part of the key"), step)
    }
}

impl<M: Machine> Deref for Memo<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.snapshot.machine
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
        pending: Option<u64>,
    }

    impl Machine for Sum {
        type Effect = u64;
        const CACHE_CAPACITY: usize = 1 << 12;

        fn set_rng(&mut self, _: Rng) {}

        fn effect(&mut self) -> Option<u64> {
            self.pending.take()
        }

        fn take(_: &str) -> Treatment {
            Treatment::Plain
        }
    }

    fn add(sum: &mut Sum, now: Instant, more: &u64) -> u64 {
        STEPS.set(STEPS.get() + 1);
        sum.sum += more + now.0;
        sum.pending = Some(*more);
        sum.sum
    }

    fn after(start: &Memo<Sum>, steps: &[u64]) -> Memo<Sum> {
        let mut memo = start.clone();
        steps
            .iter()
            .for_each(|more| assert_eq!(memo.step(Instant(0), more, add).1.effects, [*more]));
        memo
    }

    #[test]
    fn a_step_is_computed_once_for_all_paths_to_its_state() {
        let start = Memo::new(Sum::default(), Instant(0));
        assert_eq!((after(&start, &[1, 2, 7]).sum, STEPS.get()), (10, 3));
        assert_eq!((after(&start, &[2, 1, 7]).sum, STEPS.get()), (10, 5));
    }

    #[test]
    fn time_and_function_are_part_of_the_cache_key() {
        let start = Memo::new(Sum::default(), Instant(0));
        assert_eq!(start.clone().step(Instant(0), &3, add).0, 3);
        assert_eq!(start.clone().step(Instant(1), &3, add).0, 4);
        assert_eq!(start.clone().step(Instant(0), &3, |sum, _, times: &u64| sum.sum * times).0, 0);
    }

    #[test]
    fn evicted_states_are_recomputed() {
        let start = Memo::new(Sum::default(), Instant(0));
        let many = vec![1; 3 * Sum::CACHE_CAPACITY];
        after(&start, &many);
        let cache = start.cache.borrow();
        assert!(
            cache.snapshot.new.len() + cache.snapshot.old.len() <= 2 * (Sum::CACHE_CAPACITY + 1)
        );
        drop(cache);
        assert_eq!(after(&start, &many).sum, many.len() as u64);
    }
}
