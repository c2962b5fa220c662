//! Generates the plan of a seed.

use super::compaction::{self, CompactionKnobs};
use super::{Fault, LOAD, PARTITIONS, Plan, ProducerKnobs, SECOND, TopicKnobs, Traffic};
use super::{clocks, fetchers, group, quorum, schedule, tiering, topics, triggered_crash};
use super::{controllers_of, metadata, operator, pick, producer, refine, some_nodes, trim};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng;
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
        let mut more = rng::stream(seed, "producers");
        let mut producers: Vec<ProducerKnobs> = (0..rng.random_range(1..=3))
            .map(|at| refine(producer(at == 0, rng), &mut more))
            .collect();
        let mut doubts = rng::stream(seed, "doubts");
        for knobs in producers.iter_mut().filter(|knobs| knobs.idempotent) {
            knobs.doubts = *pick(&mut doubts, &[0, 0, 0, 30]);
        }
        Self {
            seed,
            nodes: 1,
            controllers: 0,
            replication: 1,
            min_isr: 1,
            topics: Vec::new(),
            quorum: None,
            patience: None,
            reassign: None,
            minimum: None,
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
            tiering: tiering::tiering(seed),
            look_at: None,
            load: LOAD,
            absent: BTreeSet::new(),
            faults: {
                let faults = schedule::faults(durability, &mut rng::stream(seed, "faults"));
                let faults =
                    schedule::with_exhausted_inodes(faults, &mut rng::stream(seed, "inodes"));
                triggered_crash::with(faults, durability, &mut rng::stream(seed, "ambush"))
            },
        }
        .with_topics()
    }

    fn with_topics(mut self) -> Self {
        self.topics = vec![TopicKnobs::default(); self.keys.div_ceil(PARTITIONS) as usize + 1];
        self
    }

    /// Extends the plan to a cluster of `nodes` nodes. If 0, the seed chooses the number.
    #[must_use]
    #[cold]
    pub fn on(self, nodes: u32) -> Self {
        let mut rng = rng::stream(self.seed, "cluster");
        let nodes =
            if nodes == 0 { some_nodes(&mut rng::stream(self.seed, "nodes")) } else { nodes };
        if nodes == 1 {
            return self;
        }
        let mut roles = rng::stream(self.seed, "roles");
        let controllers = controllers_of(nodes, &mut roles);
        let brokers = nodes - controllers;
        let mut topics =
            topics::topics(self.topics.len(), brokers, &mut rng::stream(self.seed, "topics"));
        let candidates: Vec<u32> = (controllers + 1..=nodes).collect();
        let mut faults = self.faults.clone();
        faults.extend(schedule::cluster_faults(
            self.durability,
            &mut rng::stream(self.seed, "cluster faults"),
        ));
        if controllers > 0 && roles.random_bool(0.5) {
            faults = schedule::with_wipes(faults, &mut roles);
            topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
        } else {
            // Only without wipes: the corrupt replica must not be the last one.
            faults = schedule::with_rot(
                faults,
                self.durability,
                &candidates,
                &mut rng::stream(self.seed, "rot"),
            );
        }
        let voters = if controllers == 0 { nodes } else { controllers };
        let mut rng_of_quorum = rng::stream(self.seed, "voters");
        let mut quorum = quorum::quorum(voters, &mut rng_of_quorum);
        let voter_wipes =
            if quorum.is_some() { quorum::wipes(voters, &mut rng_of_quorum) } else { Vec::new() };
        if let Some(quorum) = &mut quorum {
            quorum.wipes_until = voter_wipes.iter().map(|(at, _)| *at).max().unwrap_or(0);
        }
        if controllers == 0 && !voter_wipes.is_empty() {
            schedule::remove_bit_flips(&mut faults);
            topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
        }
        faults.extend(voter_wipes);
        let moves_dirs = self.move_dirs.is_some() && self.durability == Durability::Fsync;
        if moves_dirs && rng::stream(self.seed, "lost second disk").random_ratio(1, 3) {
            faults = schedule::with_lost_second_disks(
                faults,
                &mut rng::stream(self.seed, "lost second disks"),
            );
            topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
        }
        // One machine loses its unflushed data, so everything that it acknowledged must also be on
        // another one.
        let loses_one = self.durability == Durability::PageCache
            && rng::stream(self.seed, "loss").random_bool(0.5);
        if loses_one {
            faults =
                triggered_crash::with_one_power_loss(faults, &mut rng::stream(self.seed, "loss"));
            topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
            topics.iter_mut().for_each(|topic| topic.min_isr = 2);
            triggered_crash::with_reboot_in_proposal(
                &mut faults,
                &topics,
                &mut rng::stream(self.seed, "reboot in proposal"),
            );
        }
        faults = schedule::with_read_errors_at_losses(
            faults,
            self.durability,
            &mut rng::stream(self.seed, "read errors"),
        );
        faults = schedule::with_stalls(faults, &mut rng::stream(self.seed, "stalls"));
        faults = schedule::with_stalled_disks(faults, &mut rng::stream(self.seed, "stalled disks"));
        faults.extend(super::delays::delays(
            self.transactions().is_some(),
            &mut rng::stream(self.seed, "message delays"),
        ));
        faults = schedule::with_late_metadata(faults, &mut rng::stream(self.seed, "late metadata"));
        let (session_ms, lag_ms) =
            (*pick(&mut rng, &[1_000, 2_000, 9_000]), *pick(&mut rng, &[1_000, 5_000, 30_000]));
        faults = schedule::with_laggards(faults, lag_ms, &mut rng::stream(self.seed, "laggards"));
        faults = schedule::with_relocations(faults, &mut rng::stream(self.seed, "relocations"));
        faults = schedule::with_garbles(faults, &mut rng::stream(self.seed, "garbles"));
        faults.extend(super::mistakes::mistake(
            &self,
            &mut rng::stream(self.seed, "configuration mistake"),
        ));
        faults.shared_sort();
        let loses_disks = self.durability == Durability::Fsync
            && faults.iter().any(|(_, fault)| fault.takes_a_disk());
        let moves = *pick(
            &mut rng::stream(self.seed, "reassign"),
            &[None, Some(2 * SECOND), Some(5 * SECOND)],
        );
        Self {
            nodes,
            controllers,
            replication: i16::try_from(brokers.min(3)).expect("three at most"),
            min_isr: 2,
            session_ms,
            lag_ms,
            fetchers: fetchers::fetchers(self.delay.1, &mut rng::stream(self.seed, "fetchers")),
            topics,
            racks: *pick(&mut rng::stream(self.seed, "near"), &[2, 3, 0, 0]),
            imbalance_s: *pick(&mut rng, &[300, 300, 1, 4]),
            quorum,
            patience: quorum::patience(self.delay.1, &mut rng::stream(self.seed, "patience")),
            // In runs that lose disks, this can briefly leave only an empty replica online.
            relay: *pick(&mut rng, if loses_disks { &[0, 60, 60] } else { &[0, 0, 60] }),
            reassign: moves,
            minimum: *pick(
                &mut rng::stream(self.seed, "minimum"),
                &[None, Some(SECOND), Some(4 * SECOND)],
            ),
            idles: false,
            compaction: self.compaction.map(CompactionKnobs::on_cluster),
            faults,
            ..self
        }
        .with_old_disks()
    }
}
