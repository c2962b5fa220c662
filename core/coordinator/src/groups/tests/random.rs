//! Random commits, members, crashes and leadership losses. No acknowledged commit is lost, and the
//! log rebuilds the state.

use super::*;
use klamm_log::log::clean::{CleanOptions, CleanerState, Retained, filter_batch};
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Commit(usize),
    MemberCommit(usize),
    Join(usize),
    Sync(usize),
    Delete(usize),
    Fetch(usize),
    Safe(i32),
    Pass(u16),
    Crash { keep_unsafe: bool },
    Lost(i32),
    ApiError(usize),
}

const GROUPS: [&str; 4] = ["a", "b", "c", "d"];

fn step() -> impl Strategy<Value = Step> {
    let group = 0..GROUPS.len();
    prop_oneof![
        6 => group.clone().prop_map(Step::Commit),
        4 => group.clone().prop_map(Step::MemberCommit),
        4 => group.clone().prop_map(Step::Join),
        4 => group.clone().prop_map(Step::Sync),
        1 => group.clone().prop_map(Step::Delete),
        4 => group.clone().prop_map(Step::Fetch),
        8 => (0..3).prop_map(Step::Safe),
        2 => (0..9000u16).prop_map(Step::Pass),
        1 => any::<bool>().prop_map(|keep_unsafe| Step::Crash { keep_unsafe }),
        1 => (0..3).prop_map(Step::Lost),
        1 => group.prop_map(Step::ApiError),
    ]
}

/// The model of one group's offset for t-0.
#[derive(Clone, Debug, Default)]
struct SubscribedTopics {
    /// The index in `asked` of the latest accepted offset. No earlier one may be fetched.
    accepted: Option<usize>,
    /// Commits and deletions that have no response yet. A deletion is -1.
    asked: Vec<(Token, i64)>,
    member: String,
    generation: i32,
    join: Option<Token>,
}

struct World {
    bench: Bench,
    groups: Vec<SubscribedTopics>,
    next: i64,
    /// Each has the index of the latest accepted offset at the time it was sent.
    fetches: Vec<(Token, usize, Option<usize>)>,
}

impl World {
    fn new() -> Self {
        let mut bench = Bench::new();
        bench.safe_at_once = false;
        Self {
            bench,
            groups: vec![SubscribedTopics::default(); GROUPS.len()],
            next: 0,
            fetches: Vec::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Commit(group) => self.commit(group, "", -1),
            Step::MemberCommit(group) => {
                let SubscribedTopics { member, generation, .. } = self.groups[group].clone();
                self.commit(group, &member, generation);
            }
            Step::Join(group) => self.join(group),
            Step::Sync(group) => {
                let SubscribedTopics { member, generation, .. } = self.groups[group].clone();
                self.bench.sync(GROUPS[group], &member, generation);
            }
            Step::Delete(group) => {
                let token = self.bench.delete(GROUPS[group]);
                self.groups[group].asked.push((token, -1));
            }
            Step::Fetch(group) => {
                let token = self.bench.fetch(GROUPS[group]);
                let accepted = self.groups[group].accepted;
                self.fetches.push((token, group, accepted));
            }
            Step::Safe(at) => self.bench.commit_log(PartitionIndex(at)),
            Step::Pass(ms) => self.bench.pass(Duration::from_millis(ms.into())),
            Step::Crash { keep_unsafe } => {
                // Connections close with the process, so unsent responses are lost.
                self.groups.iter_mut().for_each(|known| known.join = None);
                self.bench.crash(keep_unsafe);
            }
            Step::Lost(at) => self.bench.elect(PartitionIndex(at)),
            Step::ApiError(group) => {
                self.bench.refusing = true;
                self.commit(group, "", -1);
                self.bench.refusing = false;
            }
        }
        self.on_response();
        self.check_replay();
    }

    fn commit(&mut self, group: usize, member: &str, generation: i32) {
        let offset = self.next;
        self.next += 1;
        let body = Bench::commit_request(GROUPS[group], member, generation, offset);
        let token = self.bench.ask(9, |coordinator, now, caller, catalog| {
            coordinator.commit(now, &caller, &body, catalog)
        });
        self.groups[group].asked.push((token, offset));
    }

    fn join(&mut self, group: usize) {
        if self.groups[group].join.is_none_or(|token| !self.bench.waits(token)) {
            let member = self.groups[group].member.clone();
            self.groups[group].join = Some(self.bench.join(GROUPS[group], &member));
        }
    }

    fn on_response(&mut self) {
        for known in &mut self.groups {
            if let Some(Response::JoinGroup(body)) =
                known.join.and_then(|token| self.bench.responses.get(&token))
            {
                known.member.clone_from(&body.member_id);
                known.generation = body.generation_id;
                known.join = None;
            }
            // In planning order: a later accepted offset supersedes an earlier one.
            for (place, (token, _)) in known.asked.iter().enumerate() {
                let accepted = match self.bench.responses.get(token) {
                    Some(Response::OffsetCommit(body)) => {
                        body.topics[0].partitions[0].error_code == ErrorCode::NONE
                    }
                    Some(Response::DeleteGroups(body)) => {
                        body.results[0].error_code == ErrorCode::NONE
                    }
                    _ => false,
                };
                if accepted {
                    known.accepted = Some(place);
                }
            }
        }
        for (token, group, accepted) in std::mem::take(&mut self.fetches) {
            if self.bench.waits(token) {
                self.fetches.push((token, group, accepted));
                continue;
            }
            if let Ok(offset) = self.bench.fetched(token) {
                self.check_seen(group, offset, accepted);
            }
        }
    }

    /// A fetched offset must have been sent, and be no older than any accepted before the fetch.
    fn check_seen(&self, group: usize, offset: i64, accepted: Option<usize>) {
        let known = &self.groups[group];
        let mut allowed = known.asked.iter().skip(accepted.unwrap_or(0)).map(|(_, offset)| *offset);
        let fresh = accepted.is_none() && offset == -1;
        assert!(
            fresh || allowed.any(|allowed| allowed == offset),
            "group {group} shows {offset}: {known:?}"
        );
    }

    /// A coordinator that reads the log now has the same groups and offsets.
    fn check_replay(&mut self) {
        for at in (0..3).map(PartitionIndex) {
            let log = &self.bench.logs[&at];
            let mut reader = Coordinator::new(self.bench.coordinator.config.clone(), 0);
            reader.load(self.bench.now, at, 3, Offset::ZERO..log.end(), log.high);
            while let Some(decision) = reader.poll_decision() {
                if let Decision::Load { partition, run, .. } = decision {
                    reader.on_read(self.bench.now, partition, run, &log.batches);
                }
            }
            for cleaned in [log.batches.len(), log.batches.len() / 2] {
                let (old, new) = log.batches.split_at(cleaned);
                assert_eq!(
                    Rebuilt::of(cleaned_twice(old).iter().chain(new)),
                    Rebuilt::of(&log.batches),
                    "{cleaned} batches were cleaned"
                );
            }
            let (live, read) = (self.bench.coordinator.shard(at), reader.shard(at));
            assert!(live.groups.keys().eq(read.groups.keys()), "the log holds other groups");
            let with_offsets = live.groups.iter().filter(|(_, entry)| !entry.offsets.is_empty());
            let with_offsets: Vec<_> = with_offsets.map(|(group, _)| group).collect();
            for shard in [live, read] {
                let first = shard.next_group_of("t", None);
                let indexed = std::iter::successors(first, |last| {
                    shard.next_group_of("t", Some(last.as_str()))
                });
                assert_eq!(
                    indexed.collect::<Vec<_>>(),
                    with_offsets,
                    "the index of topics is wrong"
                );
            }
            for (entry, read) in live.groups.values().zip(read.groups.values()) {
                assert_eq!(entry.offsets, read.offsets, "the log holds other offsets");
                let (group, read) = (
                    entry.classic().expect("all are classic"),
                    read.classic().expect("all are classic"),
                );
                if matches!(group.state(), group::State::Empty | group::State::Stable(_)) {
                    assert_eq!(group.snapshot(), read.snapshot(), "the log holds another group");
                }
            }
        }
    }
}

/// The log after compaction, with tombstones removed.
fn cleaned_twice(batches: &[Batch]) -> Vec<Batch> {
    let producers = Default::default();
    let terms = CleanOptions {
        wall: Timestamp(0),
        delete_retention_ms: 0,
        keeps_tombstones: false,
        producers,
        segment_bytes: 0,
        key_bytes: u64::MAX,
    };
    let mut left = batches.to_vec();
    for _ in 0..2 {
        let mut newest = CleanerState::new(terms.key_bytes);
        left.iter().for_each(|batch| newest.add_batch(batch));
        let of = |batch: &Batch| match filter_batch(batch, &newest, &terms) {
            Retained::Whole => Some(batch.clone()),
            Retained::Nothing => None,
            Retained::Some(reduced) => Some(reduced),
        };
        left = left.iter().filter_map(of).collect();
    }
    left
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn acknowledged_commits_are_never_lost(steps in proptest::collection::vec(step(), 1..100)) {
        let mut world = World::new();
        for step in &steps {
            world.step(step);
        }
        world.bench.commit_all_logs();
        world.on_response();
        for (group, name) in GROUPS.iter().enumerate() {
            let offset = world.bench.offset(name);
            let accepted = world.groups[group].accepted;
            world.check_seen(group, offset.expect("all appends are committed and all shards are loaded"), accepted);
        }
        world.bench.pass(Duration::from_secs(6));
        prop_assert!(!world.bench.coordinator.runtime.has_waits());
    }
}
