//! Profiles focus a search on one area by selecting seeds.
//!
//! A profile does not change a run. From each block of consecutive seeds, it selects the one whose
//! general plan exercises the area most. So the seed alone replays any failure, and every plan
//! stays within the fault bounds.

use super::{CorruptFile, Fault, FileKind, Plan};
use super::{MS, Retention, SECOND, triggered_crash};
use clap::ValueEnum;
use klamm_config::Durability;

/// The number of seeds per block.
const BLOCK: u64 = 32;
/// The same for a profile that needs several independent features in one plan.
const COMBINED_BLOCK: u64 = 2_048;

/// The area that a search focuses on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Profile {
    /// Every seed, in order.
    #[default]
    General,
    /// Leader elections: crashes, refused connections and delayed metadata.
    Elections,
    /// Disk errors, full disks, corruption and lost writes.
    Disks,
    /// Consumer groups.
    Groups,
    /// Reassignments, log directory moves and voter changes.
    Moves,
    /// Clean shutdowns, rolling restarts and replaced disks.
    Restarts,
    /// Clock jumps and drift.
    Clocks,
    /// Network partitions, slow links and connection resets.
    Network,
    /// Stale metadata with lagging followers, while min.insync.replicas changes.
    Metadata,
    /// Unclean elections of a replica that lacks records the others have already deleted.
    Unclean,
    /// Failure or loss of a second disk during replica moves and restarts.
    Directories,
    /// Replicas that move off a broker and back while its second disk is offline.
    Returns,
    /// Full disks at startup.
    FullDisks,
    /// Groups that use the consumer protocol (KIP-848).
    Consumers,
    /// Bit flips in old segments.
    Rot,
    /// Crashes with unflushed records, followed by a shutdown soon after the restart.
    PageCache,
    /// Power loss just before a broker rejoins the ISR.
    Rejoins,
    /// Corrupt or missing indexes, snapshots and checkpoints at startup.
    #[value(name = "spoilt")]
    CorruptFiles,
    /// The loss of all producer snapshots of a node, while records are deleted.
    Snapshots,
    /// Log directory moves during compaction, retention and transactions.
    Copies,
    /// Restarts and leader changes while a broker slowly re-replicates compacted logs.
    CatchUps,
    /// Writes that time out because a silent follower stays in the ISR.
    Timeouts,
    /// Reassignments while records are deleted.
    Deletions,
    /// A crash of all nodes with unflushed records, of which one loses power.
    Outages,
    /// Disks that stop responding.
    Stalls,
    /// Tiered topics, a faulty bucket and leader changes.
    Tiering,
    /// Tiered topics with a size limit.
    TieredRetention,
    /// Read errors while another node loses a disk or its page cache.
    Unreadable,
    /// A share group with dead letters, whose topic cannot be written at times.
    DeadLetters,
    /// A streams group with static members.
    Streams,
}

impl Profile {
    /// The seed of the profile's run `number`, counted from 0, on clusters of `nodes` nodes.
    #[must_use]
    pub(crate) fn seed(self, number: u64, nodes: u32) -> u64 {
        if self == Self::General {
            return number;
        }
        let block = if matches!(
            self,
            Self::Copies
                | Self::CatchUps
                | Self::Deletions
                | Self::Outages
                | Self::Snapshots
                | Self::TieredRetention
        ) {
            COMBINED_BLOCK
        } else {
            BLOCK
        };
        let first = number.saturating_mul(block);
        let seeds = (first..first.saturating_add(block)).rev();
        seeds
            .max_by_key(|seed| self.weight(&Plan::general(*seed).on(nodes)))
            .expect("a block is not empty")
    }

    /// Scores how much a plan exercises the profile's area.
    fn weight(self, plan: &Plan) -> usize {
        let faults = plan.faults.iter().filter(|(_, fault)| self.has(*fault)).count();
        let others = match self {
            // Restarts alone do not test groups.
            Self::Groups if plan.groups.is_empty() => return 0,
            Self::Groups => plan.groups.iter().map(|group| group.members as usize).sum(),
            Self::Consumers => consumer_protocol_members(plan),
            Self::DeadLetters => plan.dead_letters().map_or(0, |knobs| {
                doubled_by(&[knobs.has_mistakes, knobs.has_mistakes, plan.is_light])
            }),
            Self::Streams if plan.streams_group.is_none() || !plan.has_static_streams_members => 0,
            Self::Streams => doubled_by(&[plan.is_light]),
            // Heavy traffic makes these runs very slow.
            Self::Copies | Self::CatchUps | Self::Deletions | Self::Outages | Self::Snapshots
                if !plan.is_light =>
            {
                return 0;
            }
            Self::Copies => moves_during_cleanup(plan),
            Self::CatchUps => interrupted_catch_ups(plan),
            Self::Deletions => moves_during_deletion(plan),
            Self::Snapshots => return faults * deletion_of_segments(plan),
            Self::Outages if !loses_page_cache_after_kills(plan) => 0,
            Self::Outages => doubled_by(&[plan.controllers == 0, plan.segment_bytes > 4_000]),
            Self::Timeouts
                if plan.session_ms.min(plan.lag_ms) < 9_000 || plan.security.is_some() =>
            {
                return 0;
            }
            Self::Timeouts => doubled_by(&[plan.is_light, plan.quorum.is_none()]),
            Self::FullDisks => {
                faults * usize::from(plan.recall > 0) + 8 * starts_without_epochs(plan)
            }
            Self::Moves => move_frequency(plan),
            Self::Disks => 2 * usize::from(plan.disks > 1),
            // These profiles have prerequisites.
            Self::Metadata if plan.min_isr_change_interval.is_none() => return 0,
            Self::Unclean if !may_elect_replica_behind_log_start(plan) => return 0,
            Self::Returns if plan.reassign.is_none() || plan.relay > 0 => return 0,
            Self::Rot if plan.segment_bytes > 4_000 => return 0,
            Self::PageCache if plan.durability != Durability::PageCache || plan.recall == 0 => {
                return 0;
            }
            Self::Tiering | Self::TieredRetention if plan.tiering.is_none() => return 0,
            Self::Tiering => tiering(plan),
            Self::TieredRetention if !has_size_limit(plan) => return 1,
            Self::TieredRetention => 2 * tiering(plan),
            Self::Unreadable if !plan.loses_a_copy() || !plan.is_light => return 0,
            Self::Unreadable => faults * doubled_by(&[plan.durability == Durability::PageCache; 3]),
            Self::Stalls => {
                faults * doubled_by(&[plan.disks > 1, plan.disks > 1, plan.lag_ms <= 1_000])
            }
            Self::Directories => faults * moves_and_restarts(plan),
            // These need three replicas, so that two remain when one is missing.
            Self::Metadata | Self::Rot => {
                faults * plan.topics.iter().filter(|topic| topic.replication > 2).count()
            }
            Self::General | Self::Elections | Self::Restarts | Self::Clocks | Self::Network => 0,
            Self::Unclean
            | Self::PageCache
            | Self::Rejoins
            | Self::Returns
            | Self::CorruptFiles => 0,
        };
        faults + others
    }

    fn has(self, fault: Fault) -> bool {
        use Fault as F;
        match self {
            Self::General => true,
            Self::Elections => matches!(
                fault,
                F::Kill { .. }
                    | F::KillMany { .. }
                    | F::PowerLoss { .. }
                    | F::Ambush { .. }
                    | F::Refuse(_)
                    | F::LateMetadata(_)
                    | F::Stall(_)
            ),
            Self::Disks => matches!(
                fault,
                F::FailSync
                    | F::FailWrite
                    | F::FailReads(_)
                    | F::BreakDisk { .. }
                    | F::Rot { .. }
                    | F::FillDisk { .. }
                    | F::FillSecondDisk { .. }
                    | F::PowerLoss { .. }
            ),
            Self::Groups => matches!(fault, F::PauseClient(_) | F::Restart { .. }),
            Self::Moves => matches!(fault, F::LoseSecondDisk { .. } | F::WipeVoter { .. }),
            Self::Restarts => {
                let stops = matches!(
                    fault,
                    F::Restart { .. } | F::Rolling { .. } | F::RebootInProposal { .. }
                );
                stops || fault.destroys_disk()
            }
            Self::Clocks => matches!(fault, F::ClockJump(_) | F::WrongClock { .. } | F::Drift(_)),
            Self::Metadata => matches!(fault, F::Laggards { .. }),
            Self::Directories => matches!(fault, F::BreakDisk { .. } | F::LoseSecondDisk { .. }),
            Self::Stalls => matches!(fault, F::StallDisk { .. }),
            Self::Returns => matches!(fault, F::BreakDisk { .. }),
            Self::Unreadable => matches!(fault, F::FailReads(3..)),
            Self::FullDisks => matches!(
                fault,
                F::FillDisk { .. } | F::FillSecondDisk { .. } | F::NoSpaceFor { .. }
            ),
            Self::Consumers
            | Self::Copies
            | Self::CatchUps
            | Self::Timeouts
            | Self::Deletions
            | Self::Outages => false,
            Self::Tiering | Self::TieredRetention | Self::DeadLetters | Self::Streams => false,
            Self::Rot => matches!(fault, F::Rot { misreads: 0, .. }),
            Self::PageCache => {
                matches!(fault, F::Kill { .. } | F::KillMany { .. } | F::Ambush { .. })
            }
            Self::CorruptFiles => matches!(fault, F::Spoil { .. }),
            // An odd `pick` corrupts each file of the kind.
            Self::Snapshots => {
                matches!(fault, F::Spoil { what: CorruptFile::Producers, pick } if pick % 2 == 1)
            }
            Self::Rejoins => matches!(fault, F::RebootInProposal { .. }),
            Self::Unclean => matches!(
                fault,
                F::Kill { .. }
                    | F::PowerLoss { .. }
                    | F::Restart { .. }
                    | F::Ambush { .. }
                    | F::Wipe { .. }
            ),
            Self::Network => {
                let cuts = matches!(fault, F::Cut(_) | F::OneWay(_) | F::Ring(_) | F::Refuse(_));
                cuts || matches!(fault, F::Reset(_) | F::SlowLink { .. } | F::Stall(_))
            }
        }
    }
}

/// Counts the members, after the first, of the groups that use the consumer protocol.
fn consumer_protocol_members(plan: &Plan) -> usize {
    let groups = plan.groups.iter().filter(|group| group.consumer.is_some());
    groups.map(|group| group.members as usize - 1).sum()
}

/// Scores how often replicas, minimum ISR sizes and voters change.
fn move_frequency(plan: &Plan) -> usize {
    let intervals = [
        plan.reassign,
        plan.move_dirs,
        plan.min_isr_change_interval,
        plan.quorum.map(|quorum| quorum.every),
    ];
    intervals.into_iter().flatten().map(|every| if every <= 2 * SECOND { 4 } else { 2 }).sum()
}

/// Counts the kinds of replica moves and of follow-up restarts.
fn moves_and_restarts(plan: &Plan) -> usize {
    let kinds =
        [plan.reassign.is_some(), plan.move_dirs.is_some(), plan.relay > 0, plan.recall > 0];
    kinds.into_iter().filter(|is_enabled| *is_enabled).count()
}

fn has_size_limit(plan: &Plan) -> bool {
    matches!(plan.trim.and_then(|trim| trim.retention), Some(Retention::Bytes(_)))
}

fn loses_page_cache_after_kills(plan: &Plan) -> bool {
    plan.durability == Durability::PageCache
        && triggered_crash::loses_power_after_kills(&plan.faults)
}

/// Whether a replica may be elected that lacks records that others have already deleted.
fn may_elect_replica_behind_log_start(plan: &Plan) -> bool {
    let deletes = plan.trim.is_some_and(|trim| trim.every.is_some());
    let is_written = plan.producers.iter().any(|knobs| !knobs.idempotent);
    plan.relay > 0
        && deletes
        && is_written
        && plan.topics.last().is_some_and(|topic| topic.unclean && topic.replication > 1)
}

/// Counts the restarts during which a node cannot save its leader epochs.
fn starts_without_epochs(plan: &Plan) -> usize {
    let restarts = |fault| {
        if let Fault::NoSpaceFor { files: FileKind::Epochs, restarts, .. } = fault {
            restarts
        } else {
            0
        }
    };
    plan.faults.iter().map(|(_, fault)| usize::from(restarts(*fault))).sum()
}

/// Each condition that holds doubles the weight.
fn doubled_by(conditions: &[bool]) -> usize {
    1 << conditions.iter().filter(|holds| **holds).count()
}

fn tiering(plan: &Plan) -> usize {
    let has_faults = plan.tiering.is_some_and(|knobs| knobs.faults > 0);
    doubled_by(&[
        plan.is_light,
        plan.is_light,
        has_faults,
        plan.transactions.is_some(),
        plan.relay > 0,
    ])
}

fn moves_during_cleanup(plan: &Plan) -> usize {
    let Some((knobs, every)) = plan.compaction.zip(plan.move_dirs) else { return 0 };
    let has_retention = plan.trim.is_some_and(|trim| trim.retention.is_some());
    let is_slow = plan.throttle.is_some();
    let has_transactions = plan.transactions.is_some();
    doubled_by(&[
        every <= SECOND,
        is_slow,
        has_retention,
        has_transactions,
        knobs.segment_bytes <= 1_000,
        knobs.backoff_ms <= 500,
    ])
}

fn moves_during_deletion(plan: &Plan) -> usize {
    let Some((trim, every)) = plan.trim.zip(plan.reassign) else { return 0 };
    doubled_by(&[
        trim.every.is_some(),
        trim.retention.is_some(),
        every <= 2 * SECOND,
        plan.controllers == 0,
        plan.segment_bytes <= 4_000,
    ])
}

/// Scores how early whole segments of replicated logs are deleted.
fn deletion_of_segments(plan: &Plan) -> usize {
    let Some(trim) = plan.trim.filter(|_| plan.segment_bytes <= 4_000) else { return 0 };
    doubled_by(&[
        trim.every.is_some(),
        trim.retention.is_some(),
        plan.controllers == 0,
        plan.topics.iter().all(|topic| topic.replication > 1),
    ])
}

/// Counts the restarts that closely follow a loss of replicas.
fn interrupted_catch_ups(plan: &Plan) -> usize {
    let Some(knobs) = plan.compaction.filter(|knobs| knobs.segment_bytes <= 1_000) else {
        return 0;
    };
    let is_loss = |fault: Fault| match plan.durability {
        Durability::PageCache if fault.loses_power() => true,
        Durability::PageCache | Durability::Fsync => {
            matches!(fault, Fault::Wipe { .. })
                || (matches!(fault, Fault::WipeVoter { .. }) && plan.controllers == 0)
        }
    };
    let follows_loss = |at: u64| {
        let registered = |lost: u64| lost + plan.session_ms * MS + SECOND;
        plan.faults.iter().any(|(lost, fault)| {
            is_loss(*fault) && (registered(*lost)..registered(*lost) + 8 * SECOND).contains(&at)
        })
    };
    let restarts_many =
        |fault: &Fault| matches!(fault, Fault::Rolling { .. } | Fault::KillMany { .. });
    let restarts =
        plan.faults.iter().filter(|(at, fault)| restarts_many(fault) && follows_loss(*at)).count();
    let throttles = [plan.throttle.is_some(), plan.throttle.is_some_and(|rate| rate < 1_000)];
    restarts
        * doubled_by(&throttles)
        * doubled_by(&[knobs.segment_bytes < 1_000, knobs.retention_ms.is_none()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_selects_distinct_seeds_with_a_higher_weight() {
        for profile in
            Profile::value_variants().iter().filter(|profile| **profile != Profile::General)
        {
            let taken: Vec<u64> = (0..20).map(|number| profile.seed(number, 3)).collect();
            assert!(taken.windows(2).all(|pair| pair[0] < pair[1]), "{profile:?}: {taken:?}");
            let weight = |seeds: &[u64]| -> usize {
                seeds.iter().map(|seed| profile.weight(&Plan::general(*seed).on(3))).sum()
            };
            let usual: Vec<u64> = (0..20).collect();
            assert!(
                weight(&taken) > 2 * weight(&usual),
                "{profile:?}: {} and {}",
                weight(&taken),
                weight(&usual)
            );
        }
    }
}
