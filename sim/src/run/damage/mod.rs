//! The damage matrix: one flipped bit in one replica loses no acknowledged record and exposes no
//! aborted one, whichever file or field it is in.
//!
//! Real brokers and stores run on the mesh. Partitions are independent, so one cluster tests many
//! flips, each in a partition of its own. A file that partitions share gets a cluster to itself.
//! The verdict comes from what clients see on each replica, not from the oracle.

mod clients;
pub(crate) mod cluster;
mod ledger;
mod scenario;
mod targets;

use crate::random::Random as _;
use clients::{Case, Clients, INTACT, TOPICS, Topic, VICTIM};
use cluster::Cluster;
use klamm_protocol::rng;
use scenario::{FirstUser, Scenario, State};
use targets::{Exists, Flip, Target};

const STATES: [State; 3] = [State::Running, State::Stopped, State::Crashed];
const FIRST_USERS: [FirstUser; 5] = [
    FirstUser::Follower,
    FirstUser::Consumer,
    FirstUser::Follower,
    FirstUser::Cleanup,
    FirstUser::Cleanup,
];
const LEADERS: [u32; 2] = [VICTIM, INTACT];

/// A partition's topic, its leader, and what is damaged in it.
type Cell = (Topic, u32, Option<Target>);

/// One cluster of the matrix, and what is damaged in it.
#[derive(Debug)]
pub struct Trial {
    seed: u64,
    name: String,
    state: State,
    first: FirstUser,
    cells: Vec<Cell>,
    shared: Option<Target>,
}

/// The result of a [`Trial`].
#[derive(Debug)]
pub struct Findings {
    /// What went wrong, and after which flip. Empty if the trial has passed.
    pub failures: Vec<String>,
    /// A description of each flipped bit.
    pub flips: Vec<String>,
    /// The log lines of all nodes.
    pub log: Vec<String>,
    /// How long it ran in virtual time.
    pub virtual_ns: u64,
}

impl Trial {
    /// The trials of one seed. Together they cover every kind of file and every field.
    #[must_use]
    pub fn all(seed: u64) -> Vec<Self> {
        let record_state = usize::from(seed as u16)..;
        let settings = STATES.into_iter().flat_map(|state| LEADERS.map(|leader| (state, leader)));
        let of_partitions = record_state
            .clone()
            .zip(settings)
            .map(|(turn, (state, leader))| Self::of_partitions(seed, turn, state, leader));
        // The workload aborts nothing in the internal logs. There, the fields under a batch's
        // checksum take turns by seed.
        let shared =
            Target::all().into_iter().filter(|target| target.exists != Exists::InTransactionalLogs);
        let (covered, mut shared): (Vec<_>, Vec<_>) =
            shared.partition(Target::is_under_batch_checksum);
        shared.push(covered[record_state.start % covered.len()].clone());
        of_partitions
            .chain(
                record_state.zip(shared).map(|(turn, target)| Self::of_shared(seed, turn, target)),
            )
            .chain([Self::of_sole_leader(seed), Self::of_sole_controller(seed)])
            .collect()
    }

    fn of_partitions(seed: u64, turn: usize, state: State, leader: u32) -> Self {
        let mut cells = Vec::new();
        for (turn, target) in (turn..).zip(Target::all().into_iter().filter(Target::is_per_log)) {
            for (at, topic) in TOPICS.into_iter().enumerate() {
                cells.extend(vec![
                    (topic, leader, Some(target.clone()));
                    samples(&target, topic, at == turn % TOPICS.len())
                ]);
            }
        }
        let name = format!("{state:?}-{}", if leader == VICTIM { "leader" } else { "follower" })
            .to_lowercase();
        let first = FIRST_USERS[turn % FIRST_USERS.len()];
        Self { seed, name, first, state, cells, shared: None }
    }

    fn of_sole_leader(seed: u64) -> Self {
        let targets = Target::all().into_iter().filter(|target| target.kind == ".log");
        let cells = targets
            .flat_map(|target| TOPICS.map(|topic| (topic, VICTIM, Some(target.clone()))))
            .collect();
        let (first, state) = (FirstUser::UncleanFollower, State::Running);
        Self { seed, name: "sole-leader".to_owned(), first, state, cells, shared: None }
    }

    fn of_sole_controller(seed: u64) -> Self {
        let shared = Target::all().into_iter().find(|target| target.field == "records");
        let cells = TOPICS.map(|topic| (topic, VICTIM, None)).into();
        Self { name: "sole-controller".to_owned(), cells, shared, ..Self::of_sole_leader(seed) }
    }

    fn of_shared(seed: u64, turn: usize, target: Target) -> Self {
        let cells = (turn..)
            .zip(TOPICS)
            .map(|(turn, topic)| (topic, LEADERS[turn % LEADERS.len()], None))
            .collect();
        let name = format!("{} {}", target.kind, target.field).trim().replace(' ', "-");
        let (first, state) = (FIRST_USERS[turn % FIRST_USERS.len()], STATES[turn % STATES.len()]);
        Self { seed, name, first, state, cells, shared: Some(target) }
    }

    /// Unique among the trials of a seed.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs it. A node's panic is a failure.
    #[must_use]
    pub fn run(&self) -> Findings {
        let mut cases: Vec<Case> = Vec::new();
        for (topic, preferred_leader, target) in self.cells.iter().cloned() {
            let index =
                cases.iter().rfind(|case| case.topic == topic).map_or(0, |case| case.name.1 + 1);
            cases.push(Case::new(topic, index, preferred_leader, target));
        }
        let mut rng = rng::stream(self.seed, &self.name);
        let mut scenario = Scenario {
            cluster: Cluster::new(rng.random()),
            clients: Clients::default(),
            cases,
            state: self.state,
            first: self.first,
            shared: self.shared.clone(),
            shared_flips: Vec::new(),
            rng,
        };
        let outcome = crate::run::catch_panic(|| scenario.run());
        let outcome = outcome.unwrap_or_else(|panic| Err(format!("panic: {panic}")));
        Findings::of(&scenario, outcome.err())
    }
}

impl Findings {
    fn of(scenario: &Scenario, error: Option<String>) -> Self {
        let mut failures = Vec::from_iter(error);
        for case in scenario.cases.iter().filter(|case| !case.failures.is_empty()) {
            failures.push(case.flip.as_ref().map_or_else(
                || format!("{}-{}", case.name.0, case.name.1),
                |flip| flip.description.clone(),
            ));
            failures
                .extend(case.failures.iter().map(|(node, what)| format!("  node {node}: {what}")));
        }
        if !failures.is_empty() {
            let describe = |flip: &Flip| format!("{} ({:?})", flip.description, scenario.state);
            failures.splice(..0, scenario.shared_flips.iter().map(describe));
        }
        let notes = scenario.cluster.mesh.notes().iter();
        Self {
            failures,
            virtual_ns: scenario.cluster.mesh.now(),
            flips: scenario.flips().map(|flip| flip.description.clone()).collect(),
            log: notes
                .map(|(at, node, level, text)| {
                    format!("{:>6} ms node {node} {level:?}: {text}", at / 1_000_000)
                })
                .collect(),
        }
    }
}

/// How many partitions of a topic get this damage in one cluster.
fn samples(target: &Target, topic: Topic, is_selected: bool) -> usize {
    match (target.exists, target.field) {
        (Exists::InCompactedLogs, _) => {
            usize::from(topic.is_compacted) * if topic.is_transactional { 3 } else { 1 }
        }
        (Exists::InTransactionalLogs, _) => usize::from(topic.is_transactional && is_selected),
        // Beside a gap, what a wrong offset does depends on the batch and the bit.
        (_, "base offset") if topic.is_compacted => 4,
        // One check finds all of these. The topics take turns, and one seed has enough clusters for
        // each to get every field.
        _ if target.is_under_batch_checksum() => usize::from(is_selected),
        _ => 1,
    }
}
