//! Minimal plans. Failing runs are shrunk towards them, and they are used to measure speed and to
//! compare the tiers.

use super::Plan;
use super::{ProducerKnobs, ShareKnobs, TopicKnobs};
use klamm_config::Durability;
use klamm_protocol::wire::batch::Compression;
use std::time::Duration;

/// Each function resets a setting to its simplest value.
pub(crate) const SIMPLER: &[fn(&mut Plan)] = &[
    |plan| plan.is_light = true,
    |plan| plan.groups.clear(),
    |plan| plan.idles = false,
    |plan| (plan.disks, plan.move_dirs) = (1, None),
    |plan| plan.quorum = None,
    |plan| plan.quorum_timeouts = None,
    |plan| plan.fetchers = None,
    |plan| plan.reassign = None,
    |plan| plan.min_isr_change_interval = None,
    |plan| plan.throttle = None,
    |plan| plan.racks = 0,
    |plan| plan.relay = 0,
    |plan| plan.recall = 0,
    |plan| plan.producers.iter_mut().for_each(|knobs| knobs.spurious_error_percent = 0),
    |plan| plan.trim = None,
    |plan| plan.operator = None,
    |plan| plan.commands = None,
    |plan| plan.offline_commands = 0,
    |plan| plan.has_lag_monitor = false,
    |plan| plan.aims_operators = false,
    |plan| plan.idle = super::IdleKnobs::default(),
    |plan| plan.security = None,
    |plan| plan.kafka = None,
    |plan| plan.has_small_limits = false,
    |plan| plan.has_small_groups = false,
    |plan| plan.prefers_defaults = false,
    |plan| plan.closes_idle_connections = false,
    |plan| (plan.transactions, plan.share_group, plan.streams_group) = (None, None, None),
    |plan| plan.share_group = None,
    |plan| plan.share_group = plan.share_group.and(Some(ShareKnobs::SIMPLEST)),
    |plan| plan.streams_group = None,
    |plan| plan.journal_bytes = 1 << 20,
    |plan| plan.recovery_bytes = 16 << 20,
    |plan| plan.disk_stall_ms = 2_000,
    |plan| plan.metadata = None,
    |plan| plan.fetch_sessions = None,
    |plan| plan.compaction = None,
    |plan| plan.shares_topics = false,
    |plan| plan.dead_letters = None,
    |plan| plan.dead_letters.iter_mut().for_each(|knobs| knobs.has_mistakes = false),
    |plan| plan.has_static_streams_members = false,
    |plan| plan.tiering = None,
    |plan| plan.tiering.iter_mut().for_each(|knobs| (knobs.faults, knobs.outage) = (0, None)),
    |plan| plan.tiering.iter_mut().for_each(|knobs| (knobs.swap, knobs.damaged_at) = (None, None)),
    |plan| plan.codec = false,
    |plan| plan.segment_bytes = 1 << 20,
    |plan| plan.tail_bytes = 16 << 20,
    |plan| (plan.index_interval, plan.index_run, plan.open_files) = (4_096, 64, 512),
    |plan| plan.producers.truncate(1),
    |plan| plan.readers = 1,
];

impl Plan {
    /// A plan with identical nodes and no faults: six partitions with up to three replicas, one
    /// busy producer with acks=all, and the clients that every run has.
    #[must_use]
    pub fn plain(seed: u64, nodes: u32) -> Self {
        let mut plan = Self::general(seed).on(nodes);
        SIMPLER.iter().for_each(|simpler| simpler(&mut plan));
        let replication = plan.nodes.min(3) as i16;
        let producer = ProducerKnobs {
            processes: 8,
            linger: Duration::ZERO,
            batch_size: 16_384,
            compression: Compression::None,
            request_timeout: Duration::from_secs(30),
            delivery_timeout: Duration::from_secs(120),
            think: Duration::from_millis(30),
            record_bytes: 200,
            ..plan.producers[0].clone()
        };
        Self {
            controllers: 0,
            replication,
            keys: 6,
            topics: vec![
                TopicKnobs { replication, min_isr: replication.min(2), unclean: false };
                3
            ],
            session_ms: 9_000,
            lag_ms: 30_000,
            imbalance_s: 300,
            durability: Durability::Fsync,
            delay: (50_000, 500_000),
            producers: vec![producer],
            is_light: false,
            faults: Vec::new(),
            ..plan
        }
    }
}
