//! Retention of one log by age and size. Source: Kafka's `UnifiedLog.deleteOldSegments`.

use super::Broker;
use crate::id::{LogId, Offset};
use crate::log::Ops;
use crate::partition::{Partition, PartitionId, Role};
use crate::time::Timestamp;
use crate::{mutant, probe};
use std::collections::BTreeMap;

/// File times of segments without record timestamps, for logs that were found at startup and are not open yet.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteTimes(BTreeMap<LogId, Vec<(Offset, Timestamp)>>);

impl Broker {
    /// Supplies the modification times of the recovered segments whose records have no timestamps, by log and base offset. Call it before the first
    /// input. Without them, such segments are retained as if they had been written at the first retention check.
    pub fn set_write_times(&mut self, times: impl IntoIterator<Item = (LogId, Offset, Timestamp)>) {
        for (log, base, time) in times {
            self.write_times.0.entry(log).or_default().push((base, time));
        }
        for id in self.partitions.keys().copied().collect::<Vec<_>>() {
            self.apply_write_times(id);
        }
    }

    /// Hands its file times to a log that was just recovered.
    pub(super) fn apply_write_times(&mut self, id: PartitionId) {
        let Some(times) = self.partitions.get(&id).and_then(|partition| self.write_times.0.remove(&partition.log)) else { return };
        if let Some(log) = self.partitions.get_mut(&id).and_then(Partition::open_log_mut) {
            log.note_write_times(&times);
        }
    }

    /// Moves the start of a log that this broker leads past the segments that are too old or too many.
    pub(super) fn retain_one(&mut self, id: PartitionId, wall: Timestamp) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let (config, dir) = (partition.config.clone(), partition.dir);
        if !config.cleanup.delete {
            return;
        }
        if let Some(log) = partition.open_log_mut() {
            log.date_segments(wall);
        }
        let Role::Leader(leader) = &mut partition.role else { return };
        let mut ops = Ops::default();
        let segments = leader.log.segments();
        // Any larger `retention.bytes` keeps the newest segment.
        let retains_nothing = config.retention_bytes == Some(0) && segments.active().bytes > 0;
        if retains_nothing || segments.active_aged(&config, wall) {
            leader.log.roll(&mut ops);
        }
        let (start, high) = (leader.log.start(), leader.high());
        let limit = if mutant!(RetentionPastHw) { leader.log.end() } else { high };
        let from = leader.log.segments().retained_from(start, limit, &config, wall);
        self.carry_out(id, dir, ops);
        if from > start {
            probe!("retention moves a log's start");
            self.advance_start(id, from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Durability, TopicConfig};
    use crate::id::LeaderEpoch;
    use crate::log::{Log, Recovered};
    use crate::wire::batch::Compression;
    use crate::wire::record::{BatchBuilder, Identity, Payload};

    #[test]
    fn segments_without_timestamps_roll_and_expire_by_when_they_were_written() {
        let config = TopicConfig { retention_ms: Some(1_000), segment_ms: 500, ..Broker::for_tests().config.broker.topic_defaults() };
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(Timestamp::NONE, &Payload { key: None, value: None, headers: Vec::new() });
        let batch = builder.finish(Identity::NONE);
        let open = |found| Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, found);
        let mut log = open(Recovered::empty());
        for wall in [100, 600, 601] {
            log.append(&batch, LeaderEpoch(0), &config, Timestamp(wall), &mut Ops::default());
        }
        let expired = |log: &Log, wall| {
            let (segments, wall) = (log.segments(), Timestamp(wall));
            (segments.retained_from(Offset::ZERO, log.end(), &config, wall).0, segments.active_aged(&config, wall))
        };
        assert_eq!([1_600, 1_601, 1_602].map(|wall| expired(&log, wall)), [(0, false), (2, false), (2, true)]);

        let mut reopened = open(Recovered { end: log.end(), segments: log.segments().all().to_vec(), ..Recovered::empty() });
        reopened.date_segments(Timestamp(5_000));
        assert_eq!([6_000, 6_001].map(|wall| expired(&reopened, wall)), [(0, false), (2, true)]);
    }
}
