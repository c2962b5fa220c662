//! Breadth-first search that visits every reachable state once.
//!
//! Only a state's key and the last step of its path are stored. To expand a state, its path is
//! replayed. Consecutive states share most of their paths.

use super::canon::Digests;
use std::ops::Range;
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
    fn take(&self, state: &Self::State, choice: &Self::Choice) -> Taken<Self::State>;

    /// The digest of a state's relevant parts. States with the same key have the same future.
    fn key(&self, state: &Self::State) -> u128;

    /// Describes a choice.
    fn tell(&self, state: &Self::State, choice: &Self::Choice) -> String;

    /// Describes a state.
    fn show(&self, state: &Self::State) -> String;
}

/// What a choice leads to.
pub enum Taken<S> {
    /// Another state.
    To(S),
    /// A state outside the bounds, which is not explored.
    Beyond,
    /// An invariant violation.
    Broken(String),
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
    Whole,
    /// The named limit was reached.
    Short(&'static str),
    /// A violation, with a description of the shortest path to it.
    Broken {
        /// The rule.
        what: String,
        /// Each step, and the resulting state.
        steps: Vec<String>,
    },
}

/// How each state was reached: its predecessor, and the index of the choice.
#[derive(Default)]
struct Ways(Vec<(u32, u16)>);

impl Ways {
    fn add(&mut self, from: u32, choice: usize) {
        self.0.push((from, u16::try_from(choice).expect("few choices")));
    }

    fn len(&self) -> u32 {
        u32::try_from(self.0.len()).expect("as many states as fit in memory")
    }

    fn to(&self, mut state: u32) -> Vec<usize> {
        let mut way = Vec::new();
        while state != 0 {
            let (from, choice) = self.0[state as usize];
            way.push(usize::from(choice));
            state = from;
        }
        way.reverse();
        way
    }
}

/// How many states one thread expands before their successors are compared with the states already
/// seen.
const AT_ONCE: u32 = 2048;

/// All states seen, numbered in discovery order, so that the states of one depth are consecutive.
#[derive(Default)]
struct Seen {
    keys: Digests,
    ways: Ways,
}

/// Some states of one depth.
struct Part {
    states: Range<u32>,
    depth: u32,
}

/// The results of all choices in a part, in order, up to the first violation.
#[derive(Default)]
struct Sight {
    transitions: u64,
    beyond: u64,
    /// The predecessor, choice and key of each new state.
    new: Vec<(u32, usize, u128)>,
    broken: Option<(u32, usize, String)>,
}

/// The number of worker threads.
pub(super) fn workers() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Explores `model` completely, or up to a limit or the first violation. `tell` is called
/// periodically with the progress.
pub fn explore<M: Model>(model: &M, limits: Limits, tell: impl FnMut(&Count)) -> (Count, End) {
    let mut seen = Seen::default();
    seen.keys.insert(model.key(&model.start()));
    seen.ways.add(0, 0);
    let seen = &RwLock::new(seen);
    let inherit = klamm_protocol::probe::inherit();
    std::thread::scope(|scope| {
        let hire = |_| {
            let (ask, parts) = mpsc::channel();
            let (answer, sights) = mpsc::channel();
            scope.spawn(move || {
                inherit();
                let mut walker = Walker::new(model);
                for part in parts {
                    let sight = walker.look_at(&part, &seen.read().expect("nobody panics writing"));
                    if answer.send(sight).is_err() {
                        break;
                    }
                }
            });
            (ask, sights)
        };
        let hired: Vec<(mpsc::Sender<Part>, mpsc::Receiver<Sight>)> =
            (0..workers()).map(hire).collect();
        let look_at = |parts: &mut dyn Iterator<Item = Part>| {
            let mut busy = 0;
            for ((ask, _), part) in hired.iter().zip(parts) {
                busy += usize::from(ask.send(part).is_ok());
            }
            hired[..busy]
                .iter()
                .map(|(_, sights)| sights.recv().expect("a model does not panic"))
                .collect()
        };
        levels(model, limits, seen, look_at, tell)
    })
}

/// Explores one depth at a time. `look_at` expands the next few parts and reports them in order, so
/// the result is the same on any number of cores.
fn levels<M: Model>(
    model: &M,
    limits: Limits,
    seen: &RwLock<Seen>,
    look_at: impl Fn(&mut dyn Iterator<Item = Part>) -> Vec<Sight>,
    mut tell: impl FnMut(&Count),
) -> (Count, End) {
    let mut count = Count { states: 1, frontier: 1, widest: 1, ..Count::default() };
    let mut level = 0..1;
    while !level.is_empty() {
        let (end, depth) = (level.end, count.depth);
        let mut parts = level
            .step_by(AT_ONCE as usize)
            .map(|from| Part { states: from..end.min(from + AT_ONCE), depth })
            .peekable();
        while let Some(mut looked_at) = parts.peek().map(|part| part.states.start) {
            for sight in look_at(&mut parts) {
                let Seen { keys, ways } = &mut *seen.write().expect("nobody panics writing");
                for (from, choice, key) in sight.new {
                    if keys.insert(key) {
                        ways.add(from, choice);
                    }
                }
                looked_at = end.min(looked_at + AT_ONCE);
                count.transitions += sight.transitions;
                count.beyond += sight.beyond;
                count.states = u64::from(ways.len());
                count.frontier = u64::from(ways.len() - looked_at);
                if let Some((from, choice, what)) = sight.broken {
                    count.depth += 1;
                    return (
                        count,
                        End::Broken {
                            what,
                            steps: steps(model, &[ways.to(from), vec![choice]].concat()),
                        },
                    );
                }
                if count.states >= limits.states {
                    return (count, End::Short("states"));
                }
            }
            tell(&count);
            if resident().is_some_and(|bytes| bytes > limits.bytes) {
                return (count, End::Short("memory"));
            }
        }
        level = end..seen.read().expect("nobody panics writing").ways.len();
        count.depth += u32::from(!level.is_empty());
        count.widest = count.widest.max(level.len() as u64);
    }
    (count, End::Whole)
}

/// A state on a path, with its number and its choices.
struct Stop<M: Model> {
    number: u32,
    state: M::State,
    choices: Vec<M::Choice>,
}

/// Moves between states by replaying their paths.
struct Walker<'a, M: Model> {
    model: &'a M,
    /// The path from the start to the current state, one entry for each depth.
    way: Vec<Stop<M>>,
}

impl<'a, M: Model> Walker<'a, M> {
    fn new(model: &'a M) -> Self {
        let state = model.start();
        Self { model, way: vec![Stop { number: 0, choices: model.choices(&state), state }] }
    }

    /// Backtracks to where the target's path diverges from the current one, and continues from
    /// there.
    fn go_to(&mut self, mut number: u32, mut depth: usize, ways: &Ways) -> &Stop<M> {
        let mut ahead = Vec::new();
        while self.way.get(depth).is_none_or(|stop| stop.number != number) {
            let (from, choice) = ways.0[number as usize];
            ahead.push((number, usize::from(choice)));
            (number, depth) = (from, depth - 1);
        }
        self.way.truncate(depth + 1);
        for (number, choice) in ahead.into_iter().rev() {
            let here = &self.way[depth];
            let Taken::To(state) = self.model.take(&here.state, &here.choices[choice]) else {
                panic!("a way leads where it led before")
            };
            self.way.push(Stop { number, choices: self.model.choices(&state), state });
            depth += 1;
        }
        &self.way[depth]
    }

    fn look_at(&mut self, part: &Part, seen: &Seen) -> Sight {
        let (model, mut sight) = (self.model, Sight::default());
        for number in part.states.clone() {
            let here = self.go_to(number, part.depth as usize, &seen.ways);
            for (at, choice) in here.choices.iter().enumerate() {
                sight.transitions += 1;
                match model.take(&here.state, choice) {
                    Taken::Beyond => sight.beyond += 1,
                    Taken::Broken(what) => {
                        return Sight { broken: Some((number, at, what)), ..sight };
                    }
                    Taken::To(state) => {
                        let key = model.key(&state);
                        if !seen.keys.contains(&key) {
                            sight.new.push((number, at, key));
                        }
                    }
                }
            }
        }
        sight
    }
}

/// Describes a path.
fn steps<M: Model>(model: &M, way: &[usize]) -> Vec<String> {
    let mut state = model.start();
    let mut steps = Vec::new();
    for at in way {
        let choice = &model.choices(&state)[*at];
        let told = model.tell(&state, choice);
        let Taken::To(next) = model.take(&state, choice) else {
            return [steps, vec![told]].concat();
        };
        steps.push(format!("{told}\n{}", model.show(&next)));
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

        fn take(&self, (a, b): &(u32, u32), choice: &bool) -> Taken<(u32, u32)> {
            match if *choice { (a + 1, *b) } else { (*a, b + 1) } {
                (2, 3) if self.bad => Taken::Broken("2 and 3".to_owned()),
                (a, b) if a > 3 || b > 3 => Taken::Beyond,
                state => Taken::To(state),
            }
        }

        fn key(&self, (a, b): &(u32, u32)) -> u128 {
            u128::from(a * 16 + b)
        }

        fn tell(&self, _: &(u32, u32), choice: &bool) -> String {
            if *choice { "a".to_owned() } else { "b".to_owned() }
        }

        fn show(&self, (a, b): &(u32, u32)) -> String {
            format!("{a} {b}")
        }
    }

    const NO_LIMIT: Limits = Limits { states: u64::MAX, bytes: u64::MAX };

    #[test]
    fn each_state_is_looked_at_once() {
        let (count, end) = explore(&Counters { bad: false }, NO_LIMIT, |_| {});
        assert_eq!(end, End::Whole);
        assert_eq!(
            count,
            Count { states: 16, transitions: 32, beyond: 8, depth: 6, frontier: 0, widest: 4 }
        );
    }

    #[test]
    fn the_shortest_way_is_told() {
        let (_, end) = explore(&Counters { bad: true }, NO_LIMIT, |_| {});
        let End::Broken { what, steps } = end else { panic!("it is found") };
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

        fn take(&self, state: &u32, choice: &u32) -> Taken<u32> {
            Some(2 * state + choice).filter(|next| *next < 100_000).map_or(Taken::Beyond, Taken::To)
        }

        fn key(&self, state: &u32) -> u128 {
            crate::canon::digest(state)
        }

        fn tell(&self, _: &u32, choice: &u32) -> String {
            choice.to_string()
        }

        fn show(&self, state: &u32) -> String {
            state.to_string()
        }
    }

    #[test]
    fn states_are_found_again_by_their_ways_whoever_looks_at_them() {
        let (count, end) = explore(&Tree, NO_LIMIT, |_| {});
        assert_eq!(end, End::Whole);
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
    fn a_limit_ends_it() {
        let (count, end) =
            explore(&Counters { bad: false }, Limits { states: 5, ..NO_LIMIT }, |_| {});
        assert_eq!(end, End::Short("states"));
        assert!(count.frontier > 0);
    }
}
