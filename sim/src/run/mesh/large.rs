//! A large cluster on the mesh: it loses a rack and then its active controller, and recovers. All
//! checks of a usual run apply.

use super::Runner;
use crate::plan::FetcherKnobs;
use crate::plan::Plan;
use crate::plan::SECOND;
use crate::report::Recorder;
use crate::report::outcome::Outcome;
use crate::run::phases::tier::Tier as _;
use crate::workload::clients::SCENARIOS;
use crate::workload::many_topics;
use crate::world::actor::ClientId;
use crate::world::decisions::Decider;
use klamm_protocol::id::BrokerId;

const CONTROLLERS: u32 = 3;
const RACKS: u32 = 4;
/// No phase may take longer.
const PHASE_LIMIT: u64 = 60 * SECOND;
/// How often the runner polls its condition.
const POLL: u64 = SECOND / 10;

/// The size of the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// At least one for each of the four racks.
    pub brokers: u32,
    /// Each has one partition with three replicas.
    pub topics: u32,
}

/// Runs the large cluster. `on_phase` gets each phase that has ended, with the virtual time in ns.
#[must_use]
pub(crate) fn run_large(seed: u64, size: Size, on_phase: &mut dyn FnMut(&str, u64)) -> Outcome {
    // Most followers are idle here, and would spend the run on empty fetches.
    let fetchers = Some(FetcherKnobs {
        partition_bytes: 1 << 20,
        response_bytes: 10 << 20,
        min_bytes: 1,
        wait_ms: 4_000,
    });
    let plan = Plan {
        nodes: CONTROLLERS + size.brokers,
        controllers: CONTROLLERS,
        racks: RACKS,
        fetchers,
        ..Plan::plain(seed, 3)
    };
    let mut large = Large {
        runner: Runner::new(plan, Decider::of_seed(seed), &Recorder::default()),
        on_phase,
        clients: 0,
    };
    if large.run(size.topics).is_some() {
        large.runner.run_phases(async |phases| {
            phases.require_success(phases.tier.now());
            phases.drain().await?;
            phases.read_all().await?;
            phases.settle_replicas().await
        });
    }
    large.runner.finish()
}

struct Large<'a> {
    runner: Runner,
    on_phase: &'a mut dyn FnMut(&str, u64),
    clients: u32,
}

impl Large<'_> {
    /// Returns `None` at the first violation.
    fn run(&mut self, topics: u32) -> Option<()> {
        let (rack, others): (Vec<u32>, Vec<u32>) =
            self.runner.plan.brokers().partition(|node| node % RACKS == 0);
        let brokers: Vec<u32> = self.runner.plan.brokers().collect();
        let is_complete =
            |runner: &mut Runner| runner.mesh.oracle().incomplete(&brokers).is_empty();
        self.wait("all brokers have joined", is_complete)?;
        self.runner.add_clients();
        self.write(others[0], 0..topics, "all topics are created and written")?;

        rack.iter().for_each(|node| self.crash(*node, true));
        let is_out = |runner: &mut Runner, node: &u32| {
            !runner.mesh.oracle().image().is_active(BrokerId(node.cast_signed()))
        };
        self.wait(
            &format!("a rack of {} brokers lost power and is fenced", rack.len()),
            |runner| rack.iter().all(|node| is_out(runner, node)),
        )?;
        self.write(others[0], topics..topics, "all topics are written without the rack")?;

        let controller = self.runner.mesh.oracle().quorum()?.0;
        self.crash(controller, false);
        self.wait("the active controller crashed and is replaced", |runner| {
            runner.mesh.oracle().quorum().is_some_and(|it| it.0 != controller)
        })?;
        rack.iter().chain([&controller]).for_each(|node| self.runner.mesh.start(*node));
        self.wait("the rack is back in all ISRs", is_complete)?;
        self.write(others[0], topics..topics + 1, "all topics and a new one are written")
    }

    fn crash(&mut self, node: u32, power: bool) {
        self.runner.state(node).down = 1_000 * SECOND;
        self.runner.mesh.crash(node, power);
    }

    fn write(&mut self, entry: u32, new: std::ops::Range<u32>, phase: &str) -> Option<()> {
        self.clients += 1;
        self.runner.mesh.add_actor(
            ClientId(SCENARIOS + self.clients),
            many_topics::client(&self.runner.workload, entry, new),
        );
        self.wait(phase, |runner| runner.workload.borrow().scenarios == 0)
    }

    fn wait(&mut self, phase: &str, mut is_done: impl FnMut(&mut Runner) -> bool) -> Option<()> {
        let (runner, mut until) = (&mut self.runner, 0);
        let limit = runner.mesh.now() + PHASE_LIMIT;
        while runner.violations.is_empty() && !is_done(runner) {
            if until > limit {
                runner
                    .violations
                    .push(format!("liveness: a minute was not enough for the phase `{phase}`"));
            }
            until = until.max(runner.mesh.now()) + POLL;
            while runner.violations.is_empty() && runner.step(until) {}
        }
        runner.violations.is_empty().then(|| (self.on_phase)(phase, runner.mesh.now()))
    }
}
