//! Moves work away from log directories that are stalled, slow or full (docs/internals/adr/0020).
//!
//! Brokers report their directories, and the active controller keeps the reports in memory only. A
//! replica is demoted only in favor of ISR members whose directories are healthy and much faster,
//! so nothing moves when all disks are slow.

mod unreachable;

use super::change::Target;
use super::draft::Draft;
use super::image::Partition;
use super::plan::{Plan, Planner};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::{mutant, required};
use std::time::Duration;

/// How many times as long as its peers a directory must wait to be demoted.
pub const SLOWER_BY: u32 = 4;
/// Brokers repeat their reports several times a second.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);
/// A new controller demotes no replica until all brokers have had time to report to it.
const WARM_UP: Duration = Duration::from_millis(500);

/// The health of a log directory that is online, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DirCondition {
    /// None of the conditions below applies.
    #[default]
    Healthy,
    /// It has recovered, and its replicas rejoin only the ISRs that need them
    /// (`log.dir.probation.ms`).
    Probation,
    /// Its free space is below the reserve.
    Full,
    /// Its writes are often slow (`log.dir.slow.threshold.ms`).
    Slow,
    /// Its writes or syncs make no progress (`log.dir.stall.timeout.ms`).
    Stalled,
}

impl DirCondition {
    /// Every condition. Its position here is its code in requests and responses.
    pub const ALL: &[Self] =
        &[Self::Healthy, Self::Probation, Self::Full, Self::Slow, Self::Stalled];

    /// The condition with this code, if there is one.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.get(usize::try_from(code).ok()?).copied()
    }

    /// Its name in metrics and messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Probation => "on probation",
            Self::Full => "full",
            Self::Slow => "slow",
            Self::Stalled => "stalled",
        }
    }

    /// Whether the directory is full, slow or stalled.
    pub fn is_impaired(self) -> bool {
        self > Self::Probation
    }
}

/// The reported health of one log directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirReport {
    /// Its condition.
    pub condition: DirCondition,
    /// How long its writes have recently waited.
    pub wait: Duration,
}

/// A broker's report of its health. A directory that is not listed is healthy and fast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthReport {
    /// The reporting broker.
    pub broker: BrokerId,
    /// The incarnation id of its process.
    pub incarnation: Uuid,
    /// Its log directories, by id.
    pub dirs: Vec<(Uuid, DirReport)>,
    /// The brokers from which it cannot fetch.
    pub unreachable: Vec<BrokerId>,
    /// The broker cannot follow the metadata log, and needs the current leaders of its partitions
    /// in the response.
    pub wants_leaders: bool,
}

/// How many replicas a plan takes out of their ISRs, and how many leaderships it moves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demoted {
    /// The number of replicas removed from their ISRs.
    pub replicas: usize,
    /// The number of leaderships moved.
    pub leaders: usize,
}

impl Demoted {
    /// Removes a replica from the ISR of a partition, or elects another leader, or both.
    fn apply(
        &mut self,
        draft: &mut Draft<'_>,
        (id, partition): (PartitionId, &Partition),
        leaving: Option<BrokerId>,
        successor: Option<BrokerId>,
    ) {
        if leaving.is_none() && successor.is_none() {
            return;
        }
        let mut target = Target::of(partition);
        if let Some(broker) = leaving {
            target = target.without(broker);
            self.replicas += 1;
        }
        draft.demote(id, target, successor);
        self.leaders += usize::from(successor.is_some());
    }
}

/// The brokers' latest health reports, on the active controller.
#[derive(Clone, Debug, Default)]
pub struct Demotions {
    activated: Instant,
    reports: SortedMap<BrokerId, (Instant, HealthReport)>,
}

impl Demotions {
    /// Creates the state of a controller that has just become active.
    pub fn new(now: Instant) -> Self {
        Self { activated: now, reports: SortedMap::new() }
    }

    /// Records a report of a registered broker, and demotes the replicas in its impaired
    /// directories.
    pub fn report(
        &mut self,
        now: Instant,
        planner: &Planner<'_>,
        report: HealthReport,
    ) -> Plan<Demoted> {
        let broker = report.broker;
        let mut draft = Draft::new(planner);
        let mut demoted = Demoted::default();
        if draft
            .broker(broker)
            .is_none_or(|registration| registration.incarnation != report.incarnation)
        {
            return Plan { records: Vec::new(), response: demoted };
        }
        let is_due = now.since(self.activated) >= WARM_UP
            && report.dirs.iter().any(|(_, dir)| dir.condition.is_impaired());
        self.reports.insert(broker, (now, report));
        self.expire(now);
        if !is_due {
            return Plan { records: Vec::new(), response: demoted };
        }
        for id in planner.image.assigned(broker) {
            let min_isr = draft.min_isr(id.topic);
            let Some(partition) =
                planner.image.partition(id).filter(|partition| partition.isr.contains(&broker))
            else {
                continue;
            };
            if !self.dir_of(&draft, partition, broker).condition.is_impaired() {
                continue;
            }
            let healthier = self.healthier(&draft, partition, &partition.isr, broker);
            let is_leader = partition.leader == Some(broker);
            let successor = if is_leader { healthier.first().copied() } else { None };
            mutant!(DemotionBelowMin, let min_isr = 1);
            let leaves = is_enough(&healthier, partition, min_isr);
            // A stalled leader that min.insync.replicas needs still hands over: no other replica
            // could catch up from it.
            demoted.apply(&mut draft, (id, partition), leaves.then_some(broker), successor);
        }
        Plan { records: draft.finish(), response: demoted }
    }

    /// Drops the reports that are too old.
    pub fn expire(&mut self, now: Instant) {
        self.reports.retain(|_, (at, _)| now.since(*at) < REPORT_LIFETIME);
    }

    /// Whether `member` must stay out of the ISR that a leader proposes, because that has enough
    /// healthier members.
    pub(super) fn excludes_from_isr(
        &self,
        draft: &Draft<'_>,
        partition: &Partition,
        min_isr: usize,
        proposed: &[BrokerId],
        member: BrokerId,
    ) -> bool {
        // Probation alone must not leave a partition with a single in-sync replica.
        let min_isr = if self.dir_of(draft, partition, member).condition == DirCondition::Probation
        {
            min_isr.max(2)
        } else {
            min_isr
        };
        !partition.isr.contains(&member)
            && !self.is_healthy(draft, partition, member)
            && is_enough(&self.healthier(draft, partition, proposed, member), partition, min_isr)
    }

    pub(super) fn is_healthy(
        &self,
        draft: &Draft<'_>,
        partition: &Partition,
        broker: BrokerId,
    ) -> bool {
        self.dir_of(draft, partition, broker).condition == DirCondition::Healthy
    }

    /// The members of `isr` that would serve the partition better than `broker`, in the order of
    /// its replicas.
    fn healthier(
        &self,
        draft: &Draft<'_>,
        partition: &Partition,
        isr: &[BrokerId],
        broker: BrokerId,
    ) -> Vec<BrokerId> {
        let own = self.dir_of(draft, partition, broker);
        let is_healthier = |other: &BrokerId| {
            let dir = self.dir_of(draft, partition, *other);
            // A broker's directories may share a disk, and one that is rarely written can look fast
            // by luck.
            let dirs = self
                .reports
                .get(other)
                .into_iter()
                .flat_map(|(_, report)| &report.dirs)
                .map(|(_, dir)| dir.wait);
            let wait = if own.condition == DirCondition::Slow {
                dirs.max().unwrap_or_default()
            } else {
                dir.wait
            };
            let is_faster =
                own.condition < DirCondition::Slow || wait.saturating_mul(SLOWER_BY) <= own.wait;
            let may_lead = draft
                .broker(*other)
                .is_some_and(|registration| registration.may_lead(partition.directory(*other)));
            let worst = if own.condition == DirCondition::Stalled {
                DirCondition::Probation
            } else {
                DirCondition::Healthy
            };
            may_lead
                && !self.is_unreachable(draft, *other)
                && required!(DemotionNeedless, dir.condition <= worst && is_faster)
        };
        partition
            .replicas
            .iter()
            .copied()
            .filter(|other| *other != broker && isr.contains(other))
            .filter(is_healthier)
            .collect()
    }

    fn dir_of(&self, draft: &Draft<'_>, partition: &Partition, broker: BrokerId) -> DirReport {
        let Some(((_, report), registration)) = self.reports.get(&broker).zip(draft.broker(broker))
        else {
            return DirReport::default();
        };
        let of = |id: &Uuid| {
            report.dirs.iter().find(|(dir, _)| dir == id).map(|(_, dir)| *dir).unwrap_or_default()
        };
        match partition.directory(broker).filter(|dir| registration.directories.contains(dir)) {
            _ if report.incarnation != registration.incarnation => DirReport::default(),
            Some(dir) => of(&dir),
            // A new replica goes to the broker's best directory.
            None => registration
                .directories
                .iter()
                .map(of)
                .min_by_key(|dir| dir.condition)
                .unwrap_or_default(),
        }
    }
}

fn is_enough(members: &[BrokerId], partition: &Partition, min_isr: usize) -> bool {
    members.len() >= partition.min_isr(min_isr).max(1)
}
