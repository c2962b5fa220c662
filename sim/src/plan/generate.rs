//! Generates the plan of a seed.

use super::compaction::{self, CompactionKnobs};
use super::{DeadLetterKnobs, IdleKnobs, delays, mistakes};
use super::{Fault, LOAD, PARTITIONS, Plan, ProducerKnobs, SECOND, TopicKnobs, Traffic};
use super::{clocks, fetchers, group, quorum, schedule, tiering, topics, triggered_crash};
use super::{controllers_of, metadata, node_count, operator, pick, producer, refine, trim};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng::{self, Rng};
use std::collections::BTreeSet;

impl Plan {
    /// Generates the general plan for `seed`: random settings and a random subset of the faults
    /// (swarm testing).
    #[must_use]
    pub fn general(seed: u64) -> Self {
        let plan = Self::generate(seed);
        let idles = rng::stream(seed, "idle").random_ratio(1, 4) && !plan.groups.is_empty();
        let faults =
            schedule::with_corrupt_files(plan.faults, &mut rng::stream(seed, "spoilt files"));
        let mut faults = schedule::with_missing_space(
            faults,
            plan.durability,
            &mut rng::stream(seed, "missing space"),
        );
        faults.extend(clocks::wrong_clocks(&mut rng::stream(seed, "wrong clock")));
        faults.shared_sort();
        let plan = Self { idles, faults, ..plan }.under(Traffic::Mixed);
        if rng::stream(seed, "disks").random_ratio(1, 4) { plan.with_two_disks() } else { plan }
    }

    /// Gives brokers two log directories, each on its own disk.
    fn with_two_disks(self) -> Self {
        let mut rng = rng::stream(self.seed, "two disks");
        let move_dirs = *pick(&mut rng, &[None, Some(SECOND), Some(3 * SECOND)]);
        let faults = schedule::with_broken_disks(self.faults, self.durability, &mut rng);
        let faults = schedule::with_full_second_disks(
            faults,
            &mut rng::stream(self.seed, "full second disk"),
        );
        Self { disks: 2, move_dirs, faults, ..self }
    }

    #[cold]
    fn generate(seed: u64) -> Self {
        let mut rng = rng::stream(seed, "plan");
        let rng = &mut rng;
        let durability =
            if rng.random_ratio(3, 4) { Durability::Fsync } else { Durability::PageCache };
        let producers = producers(seed, rng);
        Self {
            seed,
            nodes: 1,
            controllers: 0,
            replication: 1,
            min_isr: 1,
            topics: Vec::new(),
            quorum: None,
            quorum_timeouts: None,
            reassign: None,
            min_isr_change_interval: None,
            racks: 0,
            disks: 1,
            move_dirs: None,
            throttle: *pick(
                &mut rng::stream(seed, "throttle"),
                &[None, None, None, None, None, None, Some(300), Some(5_000)],
            ),
            session_ms: 9_000,
            lag_ms: 30_000,
            fetchers: None,
            imbalance_s: 300,
            relay: 0,
            recall: *pick(&mut rng::stream(seed, "recall"), &[0, 0, 40]),
            keys: rng.random_range(1..=4),
            durability,
            segment_bytes: *pick(rng, &[1_000, 4_000, 20_000, 1 << 20]),
            tail_bytes: *pick(rng, &[0, 2_000, 50_000, 16 << 20]),
            index_interval: *pick(rng, &[1, 200, 4_096]),
            index_run: *pick(&mut rng::stream(seed, "index"), &[1, 4, 64]),
            open_files: *pick(rng, &[2, 8, 512]),
            codec: rng.random_ratio(1, 4),
            delay: *pick(
                rng,
                &[(20_000, 100_000), (50_000, 500_000), (200_000, 5_000_000), (1_000, 40_000_000)],
            ),
            producers,
            is_light: false,
            readers: rng.random_range(1..=2),
            trim: tiering::with_expiry(seed, trim(&mut rng::stream(seed, "trim"))),
            operator: operator(&mut rng::stream(seed, "operator")),
            metadata: metadata(&mut rng::stream(seed, "metadata")),
            groups: group::with_protocols(
                group::groups(&mut rng::stream(seed, "groups")),
                &mut rng::stream(seed, "group protocols"),
            ),
            idles: false,
            fetch_sessions: *pick(
                &mut rng::stream(seed, "fetch sessions"),
                &[None, None, None, None, None, None, Some(0), Some(3)],
            ),
            compaction: compaction::compaction(&mut rng::stream(seed, "compaction")),
            shares_topics: rng::stream(seed, "shared topics").random_ratio(2, 3),
            dead_letters: DeadLetterKnobs::draw(seed),
            has_static_streams_members: rng::stream(seed, "static streams members")
                .random_ratio(2, 3),
            tiering: tiering::tiering(seed),
            transactions: None,
            share_group: None,
            streams_group: None,
            security: None,
            kafka: None,
            has_small_limits: false,
            has_small_groups: false,
            prefers_defaults: false,
            closes_idle_connections: false,
            journal_bytes: 0,
            recovery_bytes: 0,
            disk_stall_ms: 0,
            commands: None,
            offline_commands: 0,
            has_lag_monitor: false,
            aims_operators: false,
            idle: IdleKnobs::default(),
            properties: None,
            look_at: None,
            load: LOAD,
            absent: BTreeSet::new(),
            faults: node_faults(seed, durability),
        }
        .with_topics()
        .with_features()
    }

    fn with_topics(mut self) -> Self {
        self.topics = vec![TopicKnobs::default(); self.keys.div_ceil(PARTITIONS) as usize + 1];
        self
    }

    /// Extends the plan to a cluster of `nodes` nodes. If 0, the seed chooses the number.
    #[must_use]
    #[cold]
    pub fn on(self, nodes: u32) -> Self {
        let seed = self.seed;
        let stream = |name| rng::stream(seed, name);
        let nodes = if nodes == 0 { node_count(&mut stream("nodes")) } else { nodes };
        if nodes == 1 {
            return self;
        }
        let mut roles = stream("roles");
        let controllers = controllers_of(nodes, &mut roles);
        let brokers = nodes - controllers;
        let mut rng = stream("cluster");
        let mut plan = Self {
            nodes,
            controllers,
            replication: i16::try_from(brokers.min(3)).expect("it is at most 3"),
            min_isr: 2,
            session_ms: *pick(&mut rng, &[1_000, 2_000, 9_000]),
            lag_ms: *pick(&mut rng, &[1_000, 5_000, 30_000]),
            imbalance_s: *pick(&mut rng, &[300, 300, 1, 4]),
            fetchers: fetchers::fetchers(self.delay.1, &mut stream("fetchers")),
            topics: topics::topics(self.topics.len(), brokers, &mut stream("topics")),
            racks: *pick(&mut stream("near"), &[2, 3, 0, 0]),
            quorum_timeouts: quorum::quorum_timeouts(self.delay.1, &mut stream("patience")),
            reassign: *pick(&mut stream("reassign"), &[None, Some(2 * SECOND), Some(5 * SECOND)]),
            min_isr_change_interval: *pick(
                &mut stream("minimum"),
                &[None, Some(SECOND), Some(4 * SECOND)],
            ),
            idles: false,
            compaction: self.compaction.map(CompactionKnobs::on_cluster),
            ..self
        };
        plan.faults
            .extend(schedule::cluster_faults(plan.durability, &mut stream("cluster faults")));
        let mut plan = plan
            .with_wipes_or_corruption(&mut roles)
            .with_quorum()
            .with_lost_second_disks()
            .with_one_power_loss()
            .with_transient_faults();
        // In runs that lose disks, this can briefly leave only an empty replica online.
        let loses_disks = plan.durability == Durability::Fsync
            && plan.faults.iter().any(|(_, fault)| fault.destroys_disk());
        plan.relay = *pick(&mut rng, if loses_disks { &[0, 60, 60] } else { &[0, 0, 60] });
        plan.with_old_disks()
    }

    /// Never both: the corrupt replica must not be the last one.
    fn with_wipes_or_corruption(mut self, roles: &mut Rng) -> Self {
        if self.controllers > 0 && roles.random_bool(0.5) {
            self.faults = schedule::with_wipes(self.faults, roles);
            self.tolerate_disk_loss();
        } else {
            let brokers: Vec<u32> = self.brokers().collect();
            let rng = &mut rng::stream(self.seed, "rot");
            self.faults = schedule::with_rot(self.faults, self.durability, &brokers, rng);
        }
        self
    }

    /// Decides whether the voters change, and whether they then also lose their disks.
    fn with_quorum(mut self) -> Self {
        let voters = if self.controllers == 0 { self.nodes } else { self.controllers };
        let rng = &mut rng::stream(self.seed, "voters");
        self.quorum = quorum::quorum(voters, rng);
        let Some(quorum) = &mut self.quorum else { return self };
        let wipes = quorum::wipes(voters, rng);
        quorum.wipes_until = wipes.iter().map(|(at, _)| *at).max().unwrap_or(0);
        if self.controllers == 0 && !wipes.is_empty() {
            schedule::remove_bit_flips(&mut self.faults);
            self.tolerate_disk_loss();
        }
        self.faults.extend(wipes);
        self
    }

    fn with_lost_second_disks(mut self) -> Self {
        let moves_dirs = self.move_dirs.is_some() && self.durability == Durability::Fsync;
        if moves_dirs && rng::stream(self.seed, "lost second disk").random_ratio(1, 3) {
            let rng = &mut rng::stream(self.seed, "lost second disks");
            self.faults = schedule::with_lost_second_disks(self.faults, rng);
            self.tolerate_disk_loss();
        }
        self
    }

    /// In half of the page-cache runs one machine loses its unflushed data, so everything that it
    /// acknowledged must also be on another one.
    fn with_one_power_loss(mut self) -> Self {
        let seed = self.seed;
        let stream = |name| rng::stream(seed, name);
        if self.durability == Durability::PageCache && stream("loss").random_bool(0.5) {
            self.faults = triggered_crash::with_one_power_loss(self.faults, &mut stream("loss"));
            self.tolerate_disk_loss();
            self.topics.iter_mut().for_each(|topic| topic.min_isr = 2);
            let rng = &mut stream("reboot in proposal");
            triggered_crash::with_reboot_in_proposal(&mut self.faults, &self.topics, rng);
        }
        self
    }

    /// Adds the cluster faults that destroy no data.
    fn with_transient_faults(mut self) -> Self {
        let seed = self.seed;
        let stream = |name| rng::stream(seed, name);
        let mut faults = std::mem::take(&mut self.faults);
        faults = schedule::with_read_errors_at_losses(
            faults,
            self.durability,
            &mut stream("read errors"),
        );
        faults = schedule::with_stalls(faults, &mut stream("stalls"));
        faults = schedule::with_stalled_disks(faults, &mut stream("stalled disks"));
        faults.extend(delays::delays(self.transactions.is_some(), &mut stream("message delays")));
        faults = schedule::with_late_metadata(faults, &mut stream("late metadata"));
        faults = schedule::with_laggards(faults, self.lag_ms, &mut stream("laggards"));
        faults = schedule::with_relocations(faults, &mut stream("relocations"));
        faults = schedule::with_garbles(faults, &mut stream("garbles"));
        faults.extend(mistakes::mistake(&self, &mut stream("configuration mistake")));
        faults.shared_sort();
        Self { faults, ..self }
    }

    fn tolerate_disk_loss(&mut self) {
        self.topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
    }
}

fn producers(seed: u64, rng: &mut Rng) -> Vec<ProducerKnobs> {
    let mut refinements = rng::stream(seed, "producers");
    let mut producers: Vec<ProducerKnobs> = (0..rng.random_range(1..=3))
        .map(|at| refine(producer(at == 0, rng), &mut refinements))
        .collect();
    let mut errors = rng::stream(seed, "doubts");
    for knobs in producers.iter_mut().filter(|knobs| knobs.idempotent) {
        knobs.spurious_error_percent = *pick(&mut errors, &[0, 0, 0, 30]);
    }
    producers
}

/// The faults that a single node can have.
fn node_faults(seed: u64, durability: Durability) -> Vec<(u64, Fault)> {
    let faults = schedule::faults(durability, &mut rng::stream(seed, "faults"));
    let faults = schedule::with_exhausted_inodes(faults, &mut rng::stream(seed, "inodes"));
    triggered_crash::with(faults, durability, &mut rng::stream(seed, "ambush"))
}
