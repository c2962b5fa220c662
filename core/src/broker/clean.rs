//! The cleaner: of the logs that are due, one at a time, the one with the largest dirty share. Each replica cleans its own log, and no other waits for that.
//!
//! Only what is committed, sealed and old enough is cleaned (`log::clean`). The metadata log has snapshots instead. After a cleaning the
//! cleaner rests until what it has read and written fits `log.cleaner.io.max.bytes.per.second`. Source: Kafka's `LogCleaner`, `LogCleanerManager`.

use super::boot::Phase;
use super::io::Level;
use super::stored::Pending;
use super::{Broker, Timer, period};
use crate::id::Offset;
use crate::log::Log;
use crate::log::clean::Dirt;
use crate::partition::{Owner, Partition, PartitionId};
use crate::store::{Cleaned, StoreFault, StoreOp, Stored};
use crate::{mutant, probe};
use std::collections::BTreeSet;
use std::time::Duration;

/// However slow the disk is said to be, the cleaner goes on after this.
const REST_MAX: Duration = Duration::from_secs(3600);

/// What the cleaner is about.
#[derive(Clone, Debug, Default)]
pub(super) struct Cleaner {
    /// The store is cleaning a log.
    is_running: bool,
    /// It rests, so as not to take too much of the disk.
    is_resting: bool,
    /// Logs that could not be cleaned to any avail, until the cleaner looks at all of them anew.
    failed: BTreeSet<PartitionId>,
    /// Logs that are due but lack the disk space for their copy. Each is logged once.
    short_of_space: BTreeSet<PartitionId>,
}

impl Broker {
    /// It is time to look at all logs.
    pub(super) fn clean(&mut self) {
        self.timer(self.clean_interval(), Timer::Clean);
        self.cleaner.failed.clear();
        self.clean_dirtiest();
    }

    pub(super) fn clean_interval(&self) -> Duration {
        period(self.property("log.cleaner.backoff.ms"))
    }

    /// The cleaner has rested.
    pub(super) fn clean_on(&mut self) {
        self.cleaner.is_resting = false;
        self.clean_dirtiest();
    }

    fn clean_dirtiest(&mut self) {
        let is_busy = self.cleaner.is_running || self.cleaner.is_resting;
        if is_busy || self.phase != Phase::Running || !self.property::<bool>("log.cleaner.enable") {
            return;
        }
        let Some((id, dirt)) = self.dirtiest() else { return };
        let key_bytes = self.property("log.cleaner.dedupe.buffer.size");
        let partition = &self.partitions[&id];
        let Some(log) = partition.open_log() else { return };
        let is_whole = self.decided(id).is_some_and(|decided| decided.isr.len() == decided.replicas.len());
        let terms = Box::new(log.terms(&partition.config, self.now.wall, key_bytes, !is_whole));
        let (life, op) = (partition.life, StoreOp::Clean { log: log.id(), dirty: dirt.from, until: dirt.until, terms });
        probe!("a log is cleaned");
        self.cleaner.is_running = true;
        // Its segments are replaced one after the other, and read meanwhile.
        self.partitions.get_mut(&id).and_then(|partition| partition.open_log_mut()).into_iter().for_each(Log::expect_gaps);
        self.store(op, Pending::Clean { partition: id, life, dirty: dirt.from });
    }

    fn dirtiest(&mut self) -> Option<(PartitionId, Dirt)> {
        let candidates = self.partitions.values().filter(|partition| self.may_clean(partition));
        let due = candidates.filter_map(|partition| {
            let log = partition.open_log()?;
            let committed = partition.leader().map_or(partition.high(), |leader| leader.stable());
            let limit = if mutant!(CleanPastHigh) { log.end() } else { committed };
            let dirt = log.dirt(limit, &partition.config, self.now.wall)?;
            dirt.is_due(&partition.config).then_some((partition.id, dirt))
        });
        let due: Vec<(PartitionId, Dirt)> = due.collect();
        let logged = std::mem::take(&mut self.cleaner.short_of_space);
        due.into_iter().filter(|(id, dirt)| self.has_room_to_clean(*id, dirt, logged.contains(id))).max_by_key(|(_, dirt)| dirt.ppm())
    }

    /// A copy takes space until it is swapped in, and must not reach into the reserve.
    fn has_room_to_clean(&mut self, id: PartitionId, dirt: &Dirt, is_logged: bool) -> bool {
        let (partition, reserve) = (&self.partitions[&id], self.config.reserve_bytes);
        let copy = partition.open_log().map_or(0, |log| log.segments().largest_group(dirt.until, partition.config.segment_bytes.into()));
        let Some(free) = self.free_bytes(partition.dir).filter(|free| *free < reserve.saturating_add(copy)) else { return true };
        if !is_logged {
            let text = format!(
                "{}: compaction is paused: it needs {copy} bytes above the reserve of {reserve}, and log directory {} has {free} bytes free. \
                 Free disk space to resume it",
                partition.folder(),
                partition.dir.0
            );
            self.note(Level::Warn, text);
        }
        self.cleaner.short_of_space.insert(id);
        false
    }

    fn may_clean(&self, partition: &Partition) -> bool {
        let is_free = match partition.owner {
            Owner::Clients => true,
            // Whoever reads for longer than tombstones last misses some, and a coordinator must not.
            Owner::Groups => !self.groups.is_loading(partition.id.index),
            Owner::Controller => false,
        };
        is_free && partition.config.cleanup.compact && !self.cleaner.failed.contains(&partition.id) && !partition.holds_damage()
    }

    /// The store has cleaned a log from `dirty` on, or could not.
    pub(super) fn log_cleaned(&mut self, id: PartitionId, dirty: Offset, is_current: bool, outcome: Result<Stored, StoreFault>) {
        self.cleaner.is_running = false;
        let cleaned = match outcome {
            Ok(Stored::Cleaned(cleaned)) => Some(cleaned),
            Ok(_) | Err(_) => None,
        };
        if self.phase != Phase::Running {
            return;
        }
        if cleaned.as_ref().is_none_or(|cleaned| cleaned.fault.is_some() || cleaned.dirty <= dirty) {
            self.cleaner.failed.insert(id);
        }
        let bytes = cleaned.as_ref().map_or(0, |cleaned| cleaned.bytes);
        if let Some(cleaned) = cleaned.filter(|_| is_current) {
            self.take_over_cleaned(id, &cleaned);
        }
        self.cleaner.is_resting = true;
        let rate: f64 = self.property("log.cleaner.io.max.bytes.per.second");
        let rest = Duration::try_from_secs_f64(bytes as f64 / rate.max(1.0)).unwrap_or(REST_MAX);
        self.timer(rest.min(REST_MAX), Timer::CleanOn);
    }

    fn take_over_cleaned(&mut self, id: PartitionId, cleaned: &Cleaned) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let dir = partition.dir;
        let Some(log) = partition.open_log_mut() else { return };
        let snapshots = log.take_over_cleaned(cleaned);
        if !mutant!(CleanedShown) {
            // What is dirty may begin behind the last segment that was looked at, where the log starts there.
            self.tails.forget_below(log.id(), cleaned.until.max(cleaned.dirty));
        }
        for name in snapshots {
            self.store(StoreOp::Remove { dir, name }, Pending::Small { dir });
        }
        if let Some(StoreFault::Damaged { at, why }) = &cleaned.fault {
            self.found_damaged(id, *at, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::io::{Effect, Input};
    use super::*;
    use crate::config::Properties;
    use crate::config::layers::Layers;
    use crate::config::{TopicConfig, topic};
    use crate::id::{DirId, LeaderEpoch, PartitionIndex, Ticket, Uuid};
    use crate::log::Recovered;
    use crate::log::segments::Segment;
    use crate::time::{Instant, Now, Timestamp};
    use crate::wire::batch::Compression;
    use crate::wire::record::{BatchBuilder, Identity, Payload};
    use std::sync::Arc;

    const ID: PartitionId = PartitionId { topic: Uuid([9; 16]), index: PartitionIndex(0) };

    fn config(policy: &str) -> Arc<TopicConfig> {
        let none = Properties::new();
        let own = Properties::from([("cleanup.policy".to_owned(), policy.to_owned())]);
        assert_eq!(topic::validate(&own, Layers { broker: &none, cluster: &none, fixed: &none }), Ok(()));
        Arc::new(TopicConfig::new(&own, Layers { broker: &none, cluster: &none, fixed: &none }))
    }

    fn segment(base: i64, bytes: u64) -> Segment {
        Segment { bytes, max_timestamp: Timestamp(1), first_timestamp: Timestamp(1), ..Segment::empty(Offset(base)) }
    }

    /// A broker with a log of four segments of a hundred bytes, all of it committed, of which it is a follower.
    fn follower(policy: &str, high: i64) -> Broker {
        let mut broker = Broker::for_tests();
        broker.phase = Phase::Running;
        broker.create_partition(&"t".into(), ID, &config(policy));
        let partition = broker.partitions.get_mut(&ID).expect("made");
        partition.high = Offset(high);
        let segments = [0, 10, 20, 30].map(|base| segment(base, 100)).to_vec();
        broker.opened(ID, Recovered { end: Offset(40), segments, ..Recovered::empty() });
        ops(&mut broker);
        broker
    }

    fn ops(broker: &mut Broker) -> Vec<(Ticket, StoreOp)> {
        let stores = |effect| if let Effect::Store { ticket, op } = effect { Some((ticket, op)) } else { None };
        std::iter::from_fn(|| broker.poll()).filter_map(stores).collect()
    }

    fn begun(broker: &mut Broker) -> Option<(Ticket, Offset, Offset)> {
        broker.clean_dirtiest();
        let clean = |(ticket, op)| if let StoreOp::Clean { dirty, until, .. } = op { Some((ticket, dirty, until)) } else { None };
        ops(broker).into_iter().find_map(clean)
    }

    fn done(dirty: i64, bytes: u64, fault: Option<StoreFault>) -> Result<Stored, StoreFault> {
        let segments = vec![segment(0, 50)];
        Ok(Stored::Cleaned(Box::new(Cleaned { dirty: Offset(dirty), until: Offset(30), segments, has_gaps: true, bytes, fault })))
    }

    #[test]
    fn a_compacted_log_is_cleaned_as_far_as_it_is_committed() {
        for (policy, high, until) in [("compact", 40, 30), ("compact", 29, 20), ("compact,delete", 35, 30)] {
            let cleaning = begun(&mut follower(policy, high)).map(|(_, dirty, until)| (dirty, until));
            assert_eq!(cleaning, Some((Offset(0), Offset(until))), "{policy} {high}");
        }
        assert_eq!(begun(&mut follower("delete", 40)), None);
        assert_eq!(begun(&mut follower("compact", 9)), None);
    }

    /// Seeds would show it only where a load lasts longer than tombstones do.
    #[test]
    fn groups_are_not_cleaned_while_they_are_loaded() {
        let mut broker = follower("compact", 40);
        broker.partitions.get_mut(&ID).expect("made").owner = Owner::Groups;
        broker.groups.elected(Now::default(), ID.index, Offset(0), Offset(40), Offset(40));
        assert_eq!(begun(&mut broker), None);
        broker.groups.lost(ID.index);
        assert!(begun(&mut broker).is_some());
        broker.partitions.get_mut(&ID).expect("made").owner = Owner::Controller;
        broker.cleaner = Cleaner::default();
        assert_eq!(begun(&mut broker), None);
    }

    #[test]
    fn one_at_a_time_and_what_was_cleaned_is_not_dirty_any_more() {
        let mut broker = follower("compact", 40);
        let log = broker.partitions[&ID].open_log().expect("it is open").id();
        let mut batch = BatchBuilder::new(Compression::None, None);
        batch.push(Timestamp(0), &Payload { key: None, value: None, headers: Vec::new() });
        broker.tails.push(log, batch.finish(Identity::NONE).stamp(Offset(20), LeaderEpoch(0)));
        let (ticket, ..) = begun(&mut broker).expect("it is due");
        assert_eq!(begun(&mut broker), None);
        broker.handle(Now::default(), Input::Stored { ticket, outcome: done(30, 0, None) });
        assert_eq!(broker.tails.read(log, Offset(20), Offset(40), 1), None, "what goes from the disk goes from memory");
        let log = broker.partitions[&ID].open_log().expect("it is open");
        assert_eq!(log.segments().all().iter().map(|segment| (segment.base.0, segment.bytes)).collect::<Vec<_>>(), [(0, 50), (30, 100)]);
        assert!(log.has_gaps());
        broker.clean_on();
        assert_eq!(begun(&mut broker), None);
    }

    #[test]
    fn nothing_stays_in_memory_below_what_is_dirty() {
        let mut broker = follower("compact", 40);
        let log = broker.partitions[&ID].open_log().expect("it is open").id();
        broker.tails.push(log, crate::log::tests::numbered(0).stamp(Offset(31), LeaderEpoch(0)));
        let (ticket, ..) = begun(&mut broker).expect("it is due");
        broker.handle(Now::default(), Input::Stored { ticket, outcome: done(35, 0, None) });
        assert_eq!(broker.tails.oldest_end(log), None);
    }

    #[test]
    fn the_cleaner_rests_by_its_rate_and_after_a_failure_waits_for_the_next_look() {
        let mut broker = follower("compact", 40);
        let rate = ("log.cleaner.io.max.bytes.per.second".to_owned(), "100".to_owned());
        broker.config.broker.fixed.extend([rate]);
        let (ticket, ..) = begun(&mut broker).expect("it is due");
        broker.handle(Now::default(), Input::Stored { ticket, outcome: done(0, 300, Some(StoreFault::Full)) });
        let rests = broker.timers.iter().find(|(_, timer)| *timer == Timer::CleanOn).map(|(at, _)| *at);
        assert_eq!(rests, Some(Instant::default().after(Duration::from_secs(3))));
        broker.clean_on();
        assert_eq!(begun(&mut broker), None, "it would fail again");
        broker.cleaner.failed.clear();
        assert_eq!(begun(&mut broker).map(|(_, dirty, _)| dirty), Some(Offset(0)));
    }

    #[test]
    fn compaction_needs_only_the_size_of_its_copy_above_the_reserve_and_logs_a_refusal_once() {
        let mut broker = follower("compact", 40);
        broker.space(DirId(0), broker.config.reserve_bytes + 299);
        broker.clean_dirtiest();
        broker.clean_dirtiest();
        let effects: Vec<Effect> = std::iter::from_fn(|| broker.poll()).collect();
        let [Effect::Note { text, .. }] = &effects[..] else { panic!("{effects:?}") };
        assert!(text.starts_with("t-0: compaction is paused: it needs 300 bytes"), "{text}");
        broker.space(DirId(0), broker.config.reserve_bytes + 300);
        assert!(begun(&mut broker).is_some());
    }
}
