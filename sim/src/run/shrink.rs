//! Shrinks a failing run by delta debugging (Zeller and Hildebrandt, 2002). It removes faults,
//! clients, knobs, nodes, time and random decisions as long as the same rule is violated. What
//! remains is what the bug needs.
//!
//! Removing anything shifts later events, and with them the timing that the bug needs. So if a
//! removal fails with the original seed, the smaller plan is also run with a few other seeds.

use crate::plan::{Fault, Plan};
use crate::plan::{SIMPLER, STALL_BEYOND_LOAD};
use crate::run::tape::Tape;
use crate::workload::clients::{self, ADMIN};
use crate::world::decisions::{Decisions, Subject};
use std::collections::BTreeSet;

/// The result of one attempt.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The first rule that was violated.
    pub violated_rule: Option<String>,
    /// When the run ended, in virtual ns.
    pub virtual_ns: u64,
    /// The number of inputs that the cores handled.
    pub inputs: u64,
    /// The random decisions.
    pub decisions: Decisions,
}

/// A progress report of the search.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// Runs so far.
    pub tries: u32,
    /// Faults that are left.
    pub faults: usize,
    /// Core inputs of the smallest run so far.
    pub inputs: u64,
}

/// How many other seeds a smaller plan is tried with, when nothing can be removed with its own
/// seed.
const MORE_SEEDS: u32 = 6;

/// The time between faults is not reduced below this, in ns.
const GAP_MIN: u64 = 500_000_000;

/// The default for each kind of decision: nothing is delayed, and no disk is slow.
const DEFAULT_DECISIONS: &[(&str, u64)] = &[
    ("delay", 200_000),
    ("pace", 1_000_000),
    ("slow", 0),
    ("moment", 0),
    ("door", 0),
    ("last-words", 0),
];

/// Runs a tape.
pub type RunTape<'a> = &'a (dyn Fn(&Tape) -> Attempt + Sync);

struct Shrinker<'a> {
    best: Tape,
    attempt: Attempt,
    rule: String,
    left: u32,
    tries: u32,
    more_seeds: u32,
    /// The number of other seeds tried.
    seeds: u64,
    /// The number of parallel runs.
    jobs: usize,
    run: RunTape<'a>,
    on_progress: &'a mut dyn FnMut(Progress, Option<&Tape>),
}

/// The smallest tape found within the run limit that violates the same rule as `tape`, with all of
/// its decisions recorded. `None` if `tape` violates no rule. `on_progress` is called after each
/// step, with the smallest tape if there is a new one.
pub(crate) fn shrink_tape(
    tape: Tape,
    tries_max: u32,
    run: RunTape<'_>,
    on_progress: &mut dyn FnMut(Progress, Option<&Tape>),
) -> Option<Tape> {
    let attempt = run(&tape);
    let rule = attempt.violated_rule.clone()?;
    let mut shrinker = Shrinker {
        best: tape,
        attempt,
        rule,
        left: tries_max,
        tries: 1,
        more_seeds: 0,
        seeds: 0,
        jobs: std::thread::available_parallelism().map_or(1, usize::from),
        run,
        on_progress,
    };
    for more_seeds in [0, MORE_SEEDS] {
        shrinker.more_seeds = more_seeds;
        loop {
            let before = shrinker.best.clone();
            shrinker.round();
            if shrinker.left == 0 || shrinker.best == before {
                break;
            }
        }
    }
    Some(shrinker.smallest())
}

impl Shrinker<'_> {
    fn round(&mut self) {
        self.drop_after_violation();
        self.drop_faults();
        self.drop_knobs();
        self.drop_clients();
        self.drop_records();
        self.use_default_decisions();
        self.drop_nodes();
        self.drop_time();
    }

    /// Keeps the candidate if it violates the same rule, with its own seed or another one.
    fn try_candidate(&mut self, mut candidate: Tape) -> bool {
        if candidate == self.best {
            return false;
        }
        let mut candidates = vec![candidate.clone()];
        for _ in 0..self.more_seeds {
            self.seeds += 1;
            candidate.plan.seed = candidate.plan.seed.wrapping_add(self.seeds);
            candidates.push(candidate.clone());
        }
        candidates.chunks(self.jobs).any(|some| self.try_candidates(some))
    }

    /// Keeps the first candidate that violates the same rule. The candidates run in parallel.
    fn try_candidates(&mut self, candidates: &[Tape]) -> bool {
        let candidates = &candidates[..candidates.len().min(self.left as usize)];
        let run = self.run;
        let attempt: Vec<Attempt> = std::thread::scope(|scope| {
            let running: Vec<_> =
                candidates.iter().map(|candidate| scope.spawn(move || run(candidate))).collect();
            running
                .into_iter()
                .map(|one| one.join().expect("a run's panic is caught inside"))
                .collect()
        });
        let first =
            attempt.iter().position(|attempt| attempt.violated_rule.as_ref() == Some(&self.rule));
        // Runs after the first match do not count, so that the result is the same on any number of
        // cores.
        let count = u32::try_from(first.map_or(attempt.len(), |first| first + 1))
            .expect("the count is small");
        (self.left, self.tries) = (self.left - count, self.tries + count);
        let holds = first.is_some();
        if let Some((candidate, attempt)) =
            first.and_then(|first| candidates.iter().zip(attempt).nth(first))
        {
            (self.best, self.attempt) = (candidate.clone(), attempt);
        }
        let progress = Progress {
            tries: self.tries,
            faults: self.best.plan.faults.len(),
            inputs: self.attempt.inputs,
        };
        let smallest = holds.then(|| self.smallest());
        (self.on_progress)(progress, smallest.as_ref());
        holds
    }

    fn smallest(&self) -> Tape {
        Tape {
            violated_rule: Some(self.rule.clone()),
            ..self.best.clone().with(self.attempt.decisions.clone())
        }
    }

    fn try_plan(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut candidate = self.best.clone();
        change(&mut candidate.plan);
        self.try_candidate(candidate)
    }

    /// The run ends at the violation, so later faults are irrelevant and clients need not run
    /// longer.
    fn drop_after_violation(&mut self) {
        let end = self.attempt.virtual_ns;
        self.try_plan(|plan| {
            plan.faults.retain(|(at, _)| *at <= end);
            plan.load = plan.load.min(end);
        });
    }

    fn drop_faults(&mut self) {
        let all = self.best.plan.faults.clone();
        minimal(all, &mut |faults: &[(u64, Fault)]| {
            self.try_plan(|plan| plan.faults = faults.to_vec())
        });
    }

    /// The client that creates the topics stays: without it, a run fails for another reason.
    fn drop_clients(&mut self) {
        let all: Vec<u32> =
            clients::ids(&self.best.plan).into_iter().filter(|client| *client != ADMIN).collect();
        let all_clients: BTreeSet<u32> =
            all.iter().copied().chain(self.best.plan.absent.iter().copied()).collect();
        minimal(all, &mut |present: &[u32]| {
            let absent =
                all_clients.iter().copied().filter(|client| !present.contains(client)).collect();
            self.try_plan(|plan| plan.absent = absent)
        });
    }

    fn drop_knobs(&mut self) {
        for change in SIMPLER {
            self.try_plan(change);
        }
    }

    /// Minimizes the number of records that producers send.
    fn drop_records(&mut self) {
        for most in [1, 8, 64, 512] {
            let is_less = self
                .best
                .plan
                .producers
                .iter()
                .all(|knobs| knobs.records.is_some_and(|records| records <= most));
            if is_less
                || self.try_plan(|plan| {
                    plan.producers.iter_mut().for_each(|knobs| knobs.records = Some(most))
                })
            {
                return;
            }
        }
    }

    fn use_default_decisions(&mut self) {
        for (kind, value) in DEFAULT_DECISIONS {
            self.try_candidate(self.best.clone().with_default(kind, *value));
        }
    }

    /// Halves the time before each fault, and after the last one, as often as possible.
    fn drop_time(&mut self) {
        for next in 0..=self.best.plan.faults.len() {
            while self.earlier(next).is_some_and(|candidate| self.try_candidate(candidate)) {}
        }
    }

    /// The best tape with half of the time before the fault `next`, or before the end of the load.
    /// `None` if that time is already short.
    fn earlier(&self, next: usize) -> Option<Tape> {
        let Plan { faults, load, .. } = &self.best.plan;
        let from = next.checked_sub(1).map_or(0, |before| faults[before].0);
        let until = faults.get(next).map_or(*load, |(at, _)| *at);
        let saved = Some(until.saturating_sub(from) / 2).filter(|half| *half >= GAP_MIN)?;
        let earlier = |at: u64| if at >= until { at - saved } else { at };
        let mut tape = self.best.clone();
        tape.plan.load = earlier(*load);
        if let Some(quorum) = &mut tape.plan.quorum {
            quorum.wipes_until = earlier(quorum.wipes_until);
        }
        for (at, _) in tape.plan.faults.iter_mut().filter(|(at, _)| *at >= until) {
            // A fault's target and parameters are keyed by its time.
            let subjects = |at| {
                [Subject::Victim { at }, Subject::FaultParameters { at }]
                    .map(|subject| subject.to_string())
            };
            for (was, is) in subjects(*at).into_iter().zip(subjects(earlier(*at))) {
                tape.decisions.remove(&was);
                tape.decisions
                    .extend(self.attempt.decisions.get(&was).map(|made| (is, made.clone())));
            }
            *at = earlier(*at);
        }
        // Healing does not end stalls. One that lasts into the calm phase would violate a liveness
        // bound without any bug.
        for (at, fault) in &mut tape.plan.faults {
            if let Fault::Stall(lasts) = fault {
                *lasts = (tape.plan.load + STALL_BEYOND_LOAD).saturating_sub(*at).min(*lasts);
            }
        }
        Some(tape)
    }

    fn drop_nodes(&mut self) {
        while self.best.plan.brokers().count() > 1 && self.try_plan(remove_last_node) {}
    }
}

fn remove_last_node(plan: &mut Plan) {
    plan.nodes -= 1;
    let most = i16::try_from(plan.brokers().count()).expect("few nodes");
    plan.replication = plan.replication.min(most);
    for topic in &mut plan.topics {
        topic.replication = topic.replication.min(most);
        topic.min_isr = topic.min_isr.min(most);
    }
    let nodes = plan.nodes;
    plan.faults.retain(|(_, fault)| !matches!(fault, Fault::Rot { node, .. } if *node > nodes));
}

/// The smallest subset of `all` that delta debugging finds for which `is_enough` holds.
fn minimal<T: Clone>(mut all: Vec<T>, is_enough: &mut dyn FnMut(&[T]) -> bool) {
    if all.is_empty() || is_enough(&[]) {
        return;
    }
    let mut parts = 2;
    while all.len() > 1 {
        let len = all.len().div_ceil(parts);
        let without = |at: usize| -> Vec<T> {
            all[..at].iter().chain(&all[(at + len).min(all.len())..]).cloned().collect()
        };
        let smaller = (0..all.len()).step_by(len).map(without).find(|rest| is_enough(rest));
        match smaller {
            Some(rest) => (all, parts) = (rest, (parts - 1).max(2)),
            None if len == 1 => return,
            None => parts = (2 * parts).min(all.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(violated_rule: bool) -> Attempt {
        Attempt {
            violated_rule: violated_rule.then(|| "a rule".to_owned()),
            virtual_ns: 40_000_000_000,
            inputs: 1,
            decisions: Decisions::new(),
        }
    }

    /// The first of these seeds whose plan has more than eight faults.
    fn tape_with_faults(seeds: impl Iterator<Item = u64>) -> Tape {
        let mut plans = seeds.map(|seed| Plan::general(seed).on(3));
        Tape::of(plans.find(|plan| plan.faults.len() > 8).expect("a seed"), None)
    }

    #[test]
    fn delta_debugging_keeps_only_needed_elements() {
        let mut found = Vec::new();
        minimal((0..20).collect(), &mut |part: &[u32]| {
            let is_enough = [3, 11].iter().all(|needed| part.contains(needed));
            if is_enough {
                found = part.to_vec();
            }
            is_enough
        });
        assert_eq!(found, [3, 11]);
    }

    #[test]
    fn a_run_shrinks_to_what_its_bug_needs() {
        let tape = tape_with_faults(0..);
        let needed = [tape.plan.faults[2], tape.plan.faults[5]];
        let needs = |tape: &Tape| {
            needed.iter().all(|fault| tape.plan.faults.contains(fault)) && tape.plan.nodes >= 2
        };
        let small = shrink_tape(tape, 500, &|tape| attempt(needs(tape)), &mut |_, _| {})
            .expect("it violates a rule");
        assert_eq!(
            (&small.plan.faults[..], small.plan.nodes, small.plan.groups.len()),
            (&needed[..], 2, 0)
        );
        assert_eq!(
            (small.violated_rule.as_deref(), small.defaults.len()),
            (Some("a rule"), DEFAULT_DECISIONS.len())
        );
        assert_eq!(clients::ids(&small.plan), BTreeSet::from([ADMIN]));
    }

    #[test]
    fn faults_that_another_seed_does_not_need_are_removed() {
        let tape = tape_with_faults((0..).step_by(3));
        let (first, needed) = (tape.plan.seed, tape.plan.faults[2]);
        let violated_rule = |tape: &Tape| {
            tape.plan.faults.contains(&needed)
                && (tape.plan.seed == first) == (tape.plan.faults.len() > 8)
        };
        let small = shrink_tape(tape, 2000, &|tape| attempt(violated_rule(tape)), &mut |_, _| {})
            .expect("it violates a rule");
        assert_eq!(small.plan.faults, [needed]);
    }

    #[test]
    fn idle_time_is_removed_and_a_fault_keeps_its_victim() {
        const SECOND: u64 = 1_000_000_000;
        let faults = vec![(16 * SECOND, Fault::Pause(1)), (24 * SECOND, Fault::Pause(2))];
        let mut tape = Tape::of(Plan { load: 32 * SECOND, faults, ..Plan::plain(0, 1) }, None);
        let victim = |at| Subject::Victim { at }.to_string();
        tape.decisions.insert(victim(24 * SECOND), vec![Some(2)]);
        let run = |tape: &Tape| {
            let violated_rule =
                matches!(tape.plan.faults[..], [(one, _), (other, _)] if other - one >= 3 * SECOND);
            Attempt { decisions: tape.decisions.clone(), ..attempt(violated_rule) }
        };
        let small = shrink_tape(tape, 500, &run, &mut |_, _| {}).expect("it violates a rule");
        assert_eq!(
            small.plan.faults,
            [(SECOND / 2, Fault::Pause(1)), (9 * SECOND / 2, Fault::Pause(2))]
        );
        assert_eq!(
            (small.plan.load, small.decisions),
            (5 * SECOND, Decisions::from([(victim(9 * SECOND / 2), vec![Some(2)])]))
        );
    }

    #[test]
    fn a_clean_run_is_not_shrunk() {
        assert_eq!(
            shrink_tape(Tape::of(Plan::general(1), None), 9, &|_| attempt(false), &mut |_, _| {}),
            None
        );
    }

    #[test]
    fn the_tries_are_bounded() {
        let tries = std::sync::atomic::AtomicU32::new(0);
        let tape = Tape::of(Plan::general(3).on(3), None);
        shrink_tape(
            tape,
            7,
            &|_| {
                tries.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                attempt(true)
            },
            &mut |_, _| {},
        );
        assert_eq!(tries.into_inner(), 8, "the first one, and seven more");
    }
}
