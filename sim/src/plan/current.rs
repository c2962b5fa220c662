//! The plan: the configuration, workload and faults of a run.

pub use super::fault::{Fault, FileKind, Spoilt};
pub use super::mistakes::Mistake;

use super::{
    CompactionKnobs, FetcherKnobs, GroupKnobs, MetadataKnobs, PatienceKnobs, ProducerKnobs,
    QuorumKnobs, TieringKnobs, TopicKnobs, Traffic, Trim,
};
use super::{
    LOAD, PARTITIONS, SECOND, controllers_of, metadata, operator, pick, producer, refine,
    some_nodes, trim,
};
use super::{
    clocks, compaction, fault, fetchers, group, quorum, tiering, topics, triggered_crash, words,
};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The configuration, workload and faults that a seed generates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: u32,
    /// The number of dedicated controllers. They are the first nodes, and the rest are brokers
    /// only. If 0, every node has both roles.
    pub controllers: u32,
    /// The default replication factor.
    pub replication: i16,
    /// The default `min.insync.replicas`.
    pub min_isr: u32,
    /// The topics under test, followed by the topic for non-idempotent producers.
    pub topics: Vec<TopicKnobs>,
    /// Set if the voters of the metadata quorum change during the run.
    pub quorum: Option<QuorumKnobs>,
    /// The quorum's timeouts, if they are not the defaults.
    #[serde(default)]
    pub patience: Option<PatienceKnobs>,
    /// The approximate interval between partition reassignments, in ns.
    pub reassign: Option<u64>,
    /// The approximate interval between changes of a topic's `min.insync.replicas`, in ns.
    pub minimum: Option<u64>,
    /// The number of racks. Some clients fetch from the replica in their rack (KIP-392). If 0, no
    /// racks are configured.
    pub racks: u32,
    /// The number of log directories per broker, each on its own disk.
    pub disks: u32,
    /// The approximate interval between replica moves across log directories, in ns.
    pub move_dirs: Option<u64>,
    /// The throttle for those moves and for replicas that catch up, in bytes per second.
    pub throttle: Option<u64>,
    /// `broker.session.timeout.ms`
    pub session_ms: u64,
    /// `replica.lag.time.max.ms`
    pub lag_ms: u64,
    /// The replica fetchers' settings, if they are not the defaults.
    #[serde(default)]
    pub fetchers: Option<FetcherKnobs>,
    /// `leader.imbalance.check.interval.seconds`
    pub imbalance_s: u64,
    /// The percentage of restarts that are soon followed by the crash of another node.
    pub relay: u32,
    /// The percentage of restarts after which the node is soon shut down again, possibly before it
    /// has loaded its logs.
    #[serde(default)]
    pub recall: u32,
    /// The number of keys. Two keys share a topic.
    pub keys: u32,
    /// `log.durability`
    #[serde(with = "words::durability")]
    pub durability: Durability,
    /// `internal.segment.bytes` of the topics.
    pub segment_bytes: u32,
    /// The size of the broker's cache of recent batches.
    pub tail_bytes: u64,
    /// Bytes between index entries.
    pub index_interval: u64,
    /// The number of index entries written at once.
    pub index_run: usize,
    /// The maximum number of open files.
    pub open_files: usize,
    /// Whether requests and responses are encoded and decoded.
    pub codec: bool,
    /// The minimum and maximum network delay, in ns.
    pub delay: (u64, u64),
    /// The producers' settings.
    pub producers: Vec<ProducerKnobs>,
    /// Whether clients send in bursts with pauses in between ([`Traffic`]).
    #[serde(default)]
    pub is_light: bool,
    /// The number of readers.
    pub readers: u32,
    /// How records of the topics under test are deleted, if at all.
    pub trim: Option<Trim>,
    /// The approximate interval between an operator's changes, in ns.
    pub operator: Option<u64>,
    /// Snapshot and retention settings that keep the metadata log short, if any.
    pub metadata: Option<MetadataKnobs>,
    /// Consumer groups.
    pub groups: Vec<GroupKnobs>,
    /// Whether offsets expire after a minute, and groups idle for longer than that at the end of
    /// the run. The groups still have members, so they must keep their offsets.
    pub idles: bool,
    /// The number of fetch session slots per broker, if limited.
    pub fetch_sessions: Option<u32>,
    /// The compacted topic and the log cleaner's settings, if any.
    #[serde(default)]
    pub compaction: Option<CompactionKnobs>,
    /// Whether clients also use the partitions of other workloads, so that features interact.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_topics: bool,
    /// Tiered storage, if the run has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiering: Option<TieringKnobs>,
    /// When to record the state of all nodes.
    pub look_at: Option<u64>,
    /// How long clients run before the cluster is healed and drained, in ns.
    pub load: u64,
    /// The ids of the clients that are left out.
    pub absent: BTreeSet<u32>,
    /// The faults and their times in ns, sorted by time.
    pub faults: Vec<(u64, Fault)>,
}

impl Plan {
    /// Generates the general plan for `seed`: random settings and a random subset of the faults
    /// (swarm testing).
    #[must_use]
    pub fn general(seed: u64) -> Self {
        let plan = Self::generate(seed);
        let idles = rng::stream(seed, "idle").random_ratio(1, 4) && !plan.groups.is_empty();
        let faults = fault::with_corrupt_files(plan.faults, &mut rng::stream(seed, "spoilt files"));
        let mut faults = fault::with_missing_space(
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
        let faults = fault::with_broken_disks(self.faults, self.durability, &mut rng);
        let faults =
            fault::with_full_second_disks(faults, &mut rng::stream(self.seed, "full second disk"));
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
                let faults = fault::faults(durability, &mut rng::stream(seed, "faults"));
                let faults = fault::with_exhausted_inodes(faults, &mut rng::stream(seed, "inodes"));
                triggered_crash::with(faults, durability, &mut rng::stream(seed, "ambush"))
            },
        }
        .with_topics()
    }
}

impl Plan {
    /// Whether a fault corrupts segments, or reads of them.
    pub(crate) fn corrupts_segments(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::Rot { .. }))
    }

    /// Whether some nodes of the mesh imitate Apache Kafka.
    pub(crate) fn has_kafka_dialect(&self) -> bool {
        self.seed % 4 == 1
    }

    /// Whether those also announce none of klamm's extensions. These protect against the loss of a
    /// replica's data, which Kafka does not survive in the same way (docs/guide/migrate.md).
    pub(crate) fn has_kafka_without_extensions(&self) -> bool {
        let loses_data = |fault: &Fault| {
            matches!(fault, Fault::Rot { .. } | Fault::Spoil { .. }) || fault.takes_a_disk()
        };
        self.has_kafka_dialect()
            && self.durability == Durability::Fsync
            && !self.faults.iter().any(|(_, fault)| loses_data(fault))
    }

    /// Whether replicas may be lost or corrupted, and then re-replicated.
    #[must_use]
    pub(crate) fn fills_anew(&self) -> bool {
        let takes = |fault: &Fault| {
            matches!(fault, Fault::FailReads(_) | Fault::Rot { .. } | Fault::Spoil { .. })
                || fault.takes_a_disk()
        };
        self.nodes > 1 && self.faults.iter().any(|(_, fault)| takes(fault))
    }

    /// Whether a node may lose acknowledged data, so that another node must have it.
    #[must_use]
    pub(crate) fn loses_a_copy(&self) -> bool {
        let is_cached = self.durability == Durability::PageCache;
        let takes = |fault: &Fault| fault.takes_a_disk() || (is_cached && fault.takes_power());
        self.faults.iter().any(|(_, fault)| takes(fault))
    }

    /// Whether a partition may be left without an electable replica: a second disk may break just
    /// after another node has lost a disk.
    #[must_use]
    pub(crate) fn may_strand(&self) -> bool {
        let faults = || self.faults.iter().map(|(_, fault)| *fault);
        faults().any(Fault::takes_a_disk)
            && faults().any(|fault| matches!(fault, Fault::BreakDisk { .. }))
    }

    /// Restricts the plan to the faults that the madsim tier supports.
    #[must_use]
    pub fn of_whole_nodes(mut self) -> Self {
        self.faults.retain(|(_, fault)| !matches!(fault, Fault::Garble { .. } | Fault::Relocate));
        for (_, fault) in &mut self.faults {
            // That tier cannot observe a leader's ISR proposals.
            if let Fault::RebootInProposal { down, .. } = *fault {
                *fault = Fault::PowerLoss { after: 0, down };
            }
        }
        self
    }

    /// `group.consumer.session.timeout.ms`: the longest session timeout of any group that uses the
    /// consumer protocol.
    #[must_use]
    pub fn consumer_session(&self) -> Option<Duration> {
        self.groups.iter().filter(|group| group.consumer.is_some()).map(|group| group.session).max()
    }

    /// The same, with a short one for the scenarios of a plan that has no such group.
    pub(crate) fn consumer_session_or_default(&self) -> Duration {
        self.consumer_session().unwrap_or(Duration::from_secs(6))
    }

    /// The rack of the node or client with this number. Racks are assigned round-robin.
    #[must_use]
    pub(crate) fn rack_of(&self, number: u32) -> Option<String> {
        Some(format!("r{}", number.checked_rem(self.racks)?))
    }

    /// The ids of all nodes.
    pub fn nodes(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.nodes
    }

    /// The ids of the nodes with the broker role.
    pub fn brokers(&self) -> impl Iterator<Item = u32> + use<> {
        self.controllers + 1..=self.nodes
    }

    /// Whether `default.replication.factor` and `min.insync.replicas` are unset: in half of the
    /// plans for which the defaults are the same.
    pub(crate) fn omits_replication_keys(&self) -> bool {
        // A cluster that is formatted with fewer voters has fewer replicas by default until the
        // others have joined.
        let has_three =
            self.brokers().count() >= 3 && (self.controllers > 0 || self.quorum.is_none());
        let has_defaults = (self.replication, self.min_isr) == (3, 2) && self.operator.is_some();
        has_three && has_defaults && rng::stream(self.seed, "replication keys").random_bool(0.5)
    }

    /// The ids of the nodes that are or may become voters of the metadata quorum.
    pub fn voters(&self) -> impl Iterator<Item = u32> + use<> {
        1..=if self.controllers == 0 { self.nodes } else { self.controllers }
    }

    /// The ids of the initial voters.
    #[must_use]
    pub(crate) fn first_voters(&self) -> Vec<u32> {
        let count = self.quorum.map_or(u32::MAX, |knobs| knobs.first);
        self.voters().take(count as usize).collect()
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
        faults.extend(fault::cluster_faults(
            self.durability,
            &mut rng::stream(self.seed, "cluster faults"),
        ));
        if controllers > 0 && roles.random_bool(0.5) {
            faults = fault::with_wipes(faults, &mut roles);
            topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
        } else {
            // Only without wipes: the corrupt replica must not be the last one.
            faults = fault::with_rot(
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
            fault::remove_bit_flips(&mut faults);
            topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
        }
        faults.extend(voter_wipes);
        let moves_dirs = self.move_dirs.is_some() && self.durability == Durability::Fsync;
        if moves_dirs && rng::stream(self.seed, "lost second disk").random_ratio(1, 3) {
            faults = fault::with_lost_second_disks(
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
        faults = fault::with_read_errors_at_losses(
            faults,
            self.durability,
            &mut rng::stream(self.seed, "read errors"),
        );
        faults = fault::with_stalls(faults, &mut rng::stream(self.seed, "stalls"));
        faults = fault::with_stalled_disks(faults, &mut rng::stream(self.seed, "stalled disks"));
        faults.extend(super::delays::delays(
            self.transactions().is_some(),
            &mut rng::stream(self.seed, "message delays"),
        ));
        faults = fault::with_late_metadata(faults, &mut rng::stream(self.seed, "late metadata"));
        let (session_ms, lag_ms) =
            (*pick(&mut rng, &[1_000, 2_000, 9_000]), *pick(&mut rng, &[1_000, 5_000, 30_000]));
        faults = fault::with_laggards(faults, lag_ms, &mut rng::stream(self.seed, "laggards"));
        faults = fault::with_relocations(faults, &mut rng::stream(self.seed, "relocations"));
        faults = fault::with_garbles(faults, &mut rng::stream(self.seed, "garbles"));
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
