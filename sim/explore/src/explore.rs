//! Breadth-first search that visits every reachable state once.
//!
//! Only a state's key and the last step of its path are stored. To expand a state, its path is
//! replayed. Consecutive states share most of their paths.

use super::canon::Digests;
use klamm_metadata::invariant::Verdict;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::RwLock;
use std::sync::mpsc;

/// The system to explore.
pub trait Model: Sync {
    /// The complete state of the system.
    type State;
    /// A possible transition.
    type Choice;

    /// The initial state.
    fn start(&self) -> Self::State;

    /// All transitions that are enabled in a state, always in the same order.
    fn choices(&self, state: &Self::State) -> Vec<Self::Choice>;

    /// Applies a choice to a state.
    fn apply(&self, state: &Self::State, choice: &Self::Choice) -> Transition<Self::State>;

    /// The digest of a state's relevant parts. States with the same key have the same future.
    fn key(&self, state: &Self::State) -> u128;

    /// Describes a choice.
    fn describe_choice(&self, state: &Self::State, choice: &Self::Choice) -> String;

    /// Describes a state.
    fn show(&self, state: &Self::State) -> String;
}

/// What a choice leads to.
pub enum Transition<S> {
    /// Another state.
    To(S),
    /// A state outside the bounds, which is not explored.
    OutOfBounds,
    /// An invariant violation.
    Violation(String),
}

impl<S> Transition<S> {
    /// Takes a step from `state`. Its error or its panic is a violation.
    pub(crate) fn of(
        mut state: S,
        step: impl FnOnce(&mut S) -> Verdict,
        is_in_bounds: impl FnOnce(&S) -> bool,
    ) -> Self {
        match catch_unwind(AssertUnwindSafe(|| step(&mut state))) {
            Ok(Ok(())) if is_in_bounds(&state) => Self::To(state),
            Ok(Ok(())) => Self::OutOfBounds,
            Ok(Err(what)) => Self::Violation(what),
            Err(panic) => Self::Violation(super::panic_message(&*panic)),
        }
    }
}

/// Limits that stop the exploration early.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of states.
    pub states: u64,
    /// The maximum memory of the process, in bytes.
    pub bytes: u64,
}

/// The progress of an exploration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// Distinct states seen.
    pub states: u64,
    /// Choices taken in them.
    pub transitions: u64,
    /// Choices that led beyond the bound.
    pub beyond: u64,
    /// The distance, in choices, of the state that is farthest from the start.
    pub depth: u32,
    /// States that were seen but not yet expanded.
    pub frontier: u64,
    /// The largest number of states at one depth.
    pub widest: u64,
}

/// How an exploration ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// All states were explored.
    Complete,
    /// The named limit was reached.
    LimitReached(&'static str),
    /// A violation, with a description of the shortest path to it.
    Violation {
        /// The rule.
        what: String,
        /// Each step, and the resulting state.
        steps: Vec<String>,
    },
}

/// How each state was reached: its predecessor, and the index of the choice.
#[derive(Default)]
struct Paths(Vec<(u32, u16)>);

impl Paths {
    fn add(&mut self, from: u32, choice: usize) {
        self.0.push((from, u16::try_from(choice).expect("few choices")));
    }

    fn len(&self) -> u32 {
        u32::try_from(self.0.len()).expect("as many states as fit in memory")
    }

    fn to(&self, mut state: u32) -> Vec<usize> {
        let mut path = Vec::new();
        while state != 0 {
            let (from, choice) = self.0[state as usize];
            path.push(usize::from(choice));
            state = from;
        }
        path.reverse();
        path
    }
}

/// How many states one thread expands before their successors are compared with the states already
/// seen.
const CHUNK_STATES: u32 = 2048;

/// All states seen, numbered in discovery order, so that the states of one depth are consecutive.
#[derive(Default)]
struct Seen {
    keys: Digests,
    paths: Paths,
}

/// Some states of one depth.
struct Chunk {
    states: Range<u32>,
    depth: u32,
}

/// The results of all choices in a part, in order, up to the first violation.
#[derive(Default)]
struct Expansion {
    transitions: u64,
    beyond: u64,
    /// The predecessor, choice and key of each new state.
    new: Vec<(u32, usize, u128)>,
    violation: Option<(u32, usize, String)>,
}

/// The number of worker threads.
pub(super) fn workers() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Explores `model` completely, or up to a limit or the first violation. `on_progress` is called
/// periodically with the progress.
pub fn explore<M: Model>(
    model: &M,
    limits: Limits,
    on_progress: impl FnMut(&Count),
) -> (Count, End) {
    let mut seen = Seen::default();
    seen.keys.insert(model.key(&model.start()));
    seen.paths.add(0, 0);
    let seen = &RwLock::new(seen);
    let inherit = klamm_protocol::probe::inherit();
    std::thread::scope(|scope| {
        let spawn_worker = |_| {
            let (requests, chunks) = mpsc::channel();
            let (results, expansions) = mpsc::channel();
            scope.spawn(move || {
                inherit();
                let mut cursor = Cursor::new(model);
                for chunk in chunks {
                    let expansion =
                        cursor.expand(&chunk, &seen.read().expect("the lock is not poisoned"));
                    if results.send(expansion).is_err() {
                        break;
                    }
                }
            });
            (requests, expansions)
        };
        let pool: Vec<(mpsc::Sender<Chunk>, mpsc::Receiver<Expansion>)> =
            (0..workers()).map(spawn_worker).collect();
        let expand = |chunks: &mut dyn Iterator<Item = Chunk>| {
            let mut busy = 0;
            for ((requests, _), chunk) in pool.iter().zip(chunks) {
                busy += usize::from(requests.send(chunk).is_ok());
            }
            pool[..busy]
                .iter()
                .map(|(_, expansions)| expansions.recv().expect("a model does not panic"))
                .collect()
        };
        levels(model, limits, seen, expand, on_progress)
    })
}

/// Explores one depth at a time. `expand` expands the next few parts and reports them in order, so
/// the result is the same on any number of cores.
fn levels<M: Model>(
    model: &M,
    limits: Limits,
    seen: &RwLock<Seen>,
    expand: impl Fn(&mut dyn Iterator<Item = Chunk>) -> Vec<Expansion>,
    mut on_progress: impl FnMut(&Count),
) -> (Count, End) {
    let mut count = Count { states: 1, frontier: 1, widest: 1, ..Count::default() };
    let mut level = 0..1;
    while !level.is_empty() {
        let (end, depth) = (level.end, count.depth);
        let mut chunks = level
            .step_by(CHUNK_STATES as usize)
            .map(|from| Chunk { states: from..end.min(from + CHUNK_STATES), depth })
            .peekable();
        while let Some(mut expanded) = chunks.peek().map(|chunk| chunk.states.start) {
            for expansion in expand(&mut chunks) {
                let Seen { keys, paths } = &mut *seen.write().expect("the lock is not poisoned");
                for (from, choice, key) in expansion.new {
                    if keys.insert(key) {
                        paths.add(from, choice);
                    }
                }
                expanded = end.min(expanded + CHUNK_STATES);
                count.transitions += expansion.transitions;
                count.beyond += expansion.beyond;
                count.states = u64::from(paths.len());
                count.frontier = u64::from(paths.len() - expanded);
                if let Some((from, choice, what)) = expansion.violation {
                    count.depth += 1;
                    let steps = steps(model, &[paths.to(from), vec![choice]].concat());
                    return (count, End::Violation { what, steps });
                }
                if count.states >= limits.states {
                    return (count, End::LimitReached("states"));
                }
            }
            on_progress(&count);
            if resident().is_some_and(|bytes| bytes > limits.bytes) {
                return (count, End::LimitReached("memory"));
            }
        }
        level = end..seen.read().expect("the lock is not poisoned").paths.len();
        count.depth += u32::from(!level.is_empty());
        count.widest = count.widest.max(level.len() as u64);
    }
    (count, End::Complete)
}

/// A state on a path, with its number and its choices.
struct PathEntry<M: Model> {
    number: u32,
    state: M::State,
    choices: Vec<M::Choice>,
}

/// Moves between states by replaying their paths.
struct Cursor<'a, M: Model> {
    model: &'a M,
    /// The path from the start to the current state, one entry for each depth.
    path: Vec<PathEntry<M>>,
}

impl<'a, M: Model> Cursor<'a, M> {
    fn new(model: &'a M) -> Self {
        let state = model.start();
        Self { model, path: vec![PathEntry { number: 0, choices: model.choices(&state), state }] }
    }

    /// Backtracks to where the target's path diverges from the current one, and continues from
    /// there.
    fn go_to(&mut self, mut number: u32, mut depth: usize, paths: &Paths) -> &PathEntry<M> {
        let mut ahead = Vec::new();
        while self.path.get(depth).is_none_or(|entry| entry.number != number) {
            let (from, choice) = paths.0[number as usize];
            ahead.push((number, usize::from(choice)));
            (number, depth) = (from, depth - 1);
        }
        self.path.truncate(depth + 1);
        for (number, choice) in ahead.into_iter().rev() {
            let here = &self.path[depth];
            let Transition::To(state) = self.model.apply(&here.state, &here.choices[choice]) else {
                panic!("replaying a path is deterministic")
            };
            self.path.push(PathEntry { number, choices: self.model.choices(&state), state });
            depth += 1;
        }
        &self.path[depth]
    }

    fn expand(&mut self, chunk: &Chunk, seen: &Seen) -> Expansion {
        let (model, mut expansion) = (self.model, Expansion::default());
        for number in chunk.states.clone() {
            let here = self.go_to(number, chunk.depth as usize, &seen.paths);
            for (at, choice) in here.choices.iter().enumerate() {
                expansion.transitions += 1;
                match model.apply(&here.state, choice) {
                    Transition::OutOfBounds => expansion.beyond += 1,
                    Transition::Violation(what) => {
                        return Expansion { violation: Some((number, at, what)), ..expansion };
                    }
                    Transition::To(state) => {
                        let key = model.key(&state);
                        if !seen.keys.contains(&key) {
                            expansion.new.push((number, at, key));
                        }
                    }
                }
            }
        }
        expansion
    }
}

/// Describes a path.
fn steps<M: Model>(model: &M, path: &[usize]) -> Vec<String> {
    let mut state = model.start();
    let mut steps = Vec::new();
    for at in path {
        let choice = &model.choices(&state)[*at];
        let description = model.describe_choice(&state, choice);
        let Transition::To(next) = model.apply(&state, choice) else {
            return [steps, vec![description]].concat();
        };
        steps.push(format!("{description}\n{}", model.show(&next)));
        state = next;
    }
    steps
}

/// The resident memory of this process in bytes, if the system reports it.
fn resident() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    text.split_whitespace().nth(1)?.parse::<u64>().ok().map(|pages| pages * 4096)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two counters up to a bound; they must not be 2 and 3.
    struct Counters {
        bad: bool,
    }

    impl Model for Counters {
        type State = (u32, u32);
        type Choice = bool;

        fn start(&self) -> (u32, u32) {
            (0, 0)
        }

        fn choices(&self, _: &(u32, u32)) -> Vec<bool> {
            vec![false, true]
        }

        fn apply(&self, (a, b): &(u32, u32), choice: &bool) -> Transition<(u32, u32)> {
            match if *choice { (a + 1, *b) } else { (*a, b + 1) } {
                (2, 3) if self.bad => Transition::Violation("2 and 3".to_owned()),
                (a, b) if a > 3 || b > 3 => Transition::OutOfBounds,
                state => Transition::To(state),
            }
        }

        fn key(&self, (a, b): &(u32, u32)) -> u128 {
            u128::from(a * 16 + b)
        }

        fn describe_choice(&self, _: &(u32, u32), choice: &bool) -> String {
            if *choice { "a".to_owned() } else { "b".to_owned() }
        }

        fn show(&self, (a, b): &(u32, u32)) -> String {
            format!("{a} {b}")
        }
    }

    const NO_LIMIT: Limits = Limits { states: u64::MAX, bytes: u64::MAX };

    #[test]
    fn each_state_is_expanded_once() {
        let (count, end) = explore(&Counters { bad: false }, NO_LIMIT, |_| {});
        assert_eq!(end, End::Complete);
        assert_eq!(
            count,
            Count { states: 16, transitions: 32, beyond: 8, depth: 6, frontier: 0, widest: 4 }
        );
    }

    #[test]
    fn a_violation_has_the_shortest_path() {
        let (_, end) = explore(&Counters { bad: true }, NO_LIMIT, |_| {});
        let End::Violation { what, steps } = end else { panic!("expected a violation") };
        assert_eq!((what.as_str(), steps.len()), ("2 and 3", 5));
    }

    /// Each number has two successors, so the widest depths have more states than all threads take
    /// at once.
    struct Tree;

    impl Model for Tree {
        type State = u32;
        type Choice = u32;

        fn start(&self) -> u32 {
            1
        }

        fn choices(&self, _: &u32) -> Vec<u32> {
            vec![0, 1]
        }

        fn apply(&self, state: &u32, choice: &u32) -> Transition<u32> {
            Some(2 * state + choice)
                .filter(|next| *next < 100_000)
                .map_or(Transition::OutOfBounds, Transition::To)
        }

        fn key(&self, state: &u32) -> u128 {
            crate::canon::digest(state)
        }

        fn describe_choice(&self, _: &u32, choice: &u32) -> String {
            choice.to_string()
        }

        fn show(&self, state: &u32) -> String {
            state.to_string()
        }
    }

    #[test]
    fn any_worker_can_replay_the_path_of_a_state() {
        let (count, end) = explore(&Tree, NO_LIMIT, |_| {});
        assert_eq!(end, End::Complete);
        assert_eq!(
            count,
            Count {
                states: 99_999,
                transitions: 199_998,
                beyond: 100_000,
                depth: 16,
                frontier: 0,
                widest: 34_464
            }
        );
    }

    #[test]
    fn state_limit_stops_the_exploration() {
        let (count, end) =
            explore(&Counters { bad: false }, Limits { states: 5, ..NO_LIMIT }, |_| {});
        assert_eq!(end, End::LimitReached("states"));
        assert!(count.frontier > 0);
    }
}
