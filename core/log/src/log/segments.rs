//! Segment rolling and retention, decided from segment sizes and timestamps.

use klamm_config::TopicConfig;
use klamm_config::topic::TimestampType;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::required;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::BatchHeader;

/// A record is kept for this long after its append, whatever its timestamp, unless `retention.ms`
/// is less.
pub const APPEND_RETENTION_MS: i64 = 86_400_000;

/// Whether `retention.ms` is over at `wall` for records whose largest timestamp is `newest`, and
/// which had all been appended by `written`.
pub fn has_expired(
    config: &TopicConfig,
    newest: Timestamp,
    written: Timestamp,
    wall: Timestamp,
) -> bool {
    let Some(keep) = config.retention_ms else { return false };
    let age = |time: Timestamp| wall.0.saturating_sub(time.0);
    // Such a log append time came from a wrong clock, and would keep all later segments until then.
    let is_misdated =
        config.timestamp_type == TimestampType::Append && age(newest) < -APPEND_RETENTION_MS;
    let newest = if is_misdated { written } else { newest };
    age(newest) > keep
        && required!(RetentionIgnoresAppend, age(written) > keep.min(APPEND_RETENTION_MS))
}

/// One segment of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Segment {
    /// The base offset in its file name. No record in it is below this.
    pub base: Offset,
    /// Bytes in its log file.
    pub bytes: u64,
    /// The largest timestamp of its first batch. `Timestamp::NONE` while it is empty.
    pub first_timestamp: Timestamp,
    /// The largest timestamp of its records. `Timestamp::NONE` while it is empty.
    pub max_timestamp: Timestamp,
    /// The last offset of the first batch with that timestamp, as in a time index entry.
    pub max_timestamp_offset: Offset,
}

impl Segment {
    /// An empty segment.
    #[must_use]
    pub fn empty(base: Offset) -> Self {
        Self {
            base,
            bytes: 0,
            first_timestamp: Timestamp::NONE,
            max_timestamp: Timestamp::NONE,
            max_timestamp_offset: Offset::UNKNOWN,
        }
    }

    /// Accounts for a batch that was appended to it.
    pub fn append(&mut self, header: &BatchHeader) {
        if self.bytes == 0 {
            self.first_timestamp = header.max_timestamp;
        }
        if header.max_timestamp > self.max_timestamp {
            self.max_timestamp = header.max_timestamp;
            self.max_timestamp_offset = header.last_offset();
        }
        self.bytes += u64::from(header.bytes);
    }

    /// Whether `header` must go to a new segment (Kafka's `LogSegment.shouldRoll`): by size, by the
    /// age of the first record, or because a file's relative offsets would overflow.
    #[must_use]
    pub(crate) fn must_roll(
        &self,
        header: &BatchHeader,
        config: &TopicConfig,
        wall: Timestamp,
    ) -> bool {
        if self.bytes == 0 {
            return false;
        }
        let full = self.bytes + u64::from(header.bytes) > u64::from(config.segment_bytes);
        let newest =
            if header.max_timestamp == Timestamp::NONE { wall } else { header.max_timestamp };
        let ages_until = config.segment_ms - self.jitter(config);
        let old = self.first_timestamp != Timestamp::NONE
            && newest.0.saturating_sub(self.first_timestamp.0) > ages_until;
        // An index entry takes 8 bytes and is written once per `index_interval_bytes`. A batch has
        // at most one entry and at least one offset.
        let offsets = u64::try_from(header.base_offset.since(self.base)).unwrap_or(0);
        let entries = offsets.min(self.bytes / u64::from(config.index_interval_bytes.max(1)));
        let index_full = entries >= u64::from(config.segment_index_bytes / 8);
        let far = header.last_offset().since(self.base) > i64::from(i32::MAX);
        full || old || index_full || far
    }
}

impl Segment {
    /// How many ms early the segment rolls (`segment.jitter.ms`), so that logs that were created
    /// together do not roll together. It is derived from the segment's identity, so a reopened log
    /// rolls at the same point. Kafka draws a new value instead.
    fn jitter(&self, config: &TopicConfig) -> i64 {
        let jitter_max = config.segment_jitter_ms.min(config.segment_ms);
        if jitter_max <= 0 {
            return 0;
        }
        let hash = crc32c::crc32c_append(
            crc32c::crc32c(&self.base.0.to_be_bytes()),
            &self.first_timestamp.0.to_be_bytes(),
        );
        i64::from(hash) % jitter_max
    }
}

/// The segments of one log, the last one active. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Segments {
    all: Vec<Segment>,
    /// Segments that end at or below this offset are discarded, even if they are still listed
    /// elsewhere.
    discarded: Offset,
    /// When this replica last appended to each segment, by base offset. Entries of segments that
    /// compaction has joined to others stay.
    write_times: SortedMap<Offset, Timestamp>,
    /// When this process first appended to the active segment, if that began without a timestamp.
    active_since: Option<Timestamp>,
}

impl Segments {
    /// As recovered.
    #[must_use]
    pub fn new(segments: Vec<Segment>) -> Self {
        assert!(!segments.is_empty(), "a log has at least its active segment");
        Self {
            all: segments,
            discarded: Offset::ZERO,
            write_times: SortedMap::new(),
            active_since: None,
        }
    }

    /// All of them, oldest first.
    #[must_use]
    pub fn all(&self) -> &[Segment] {
        &self.all
    }

    /// The one that is appended to.
    #[must_use]
    pub fn active(&self) -> &Segment {
        self.all.last().expect("never empty")
    }

    /// Accounts for a batch at the end of the active segment.
    pub fn append(&mut self, header: &BatchHeader) {
        self.all.last_mut().expect("never empty").append(header);
    }

    /// Notes that the active segment was appended to at `wall`.
    pub(crate) fn note_append(&mut self, wall: Timestamp) {
        let active = *self.active();
        if active.first_timestamp == Timestamp::NONE {
            self.active_since.get_or_insert(wall);
        }
        self.note_written(active.base, wall);
    }

    /// Notes that a segment was written at `time`.
    pub(crate) fn note_written(&mut self, base: Offset, time: Timestamp) {
        let known = self.write_times.entry(base).or_insert(time);
        *known = time.max(*known);
    }

    /// The times that `note_written` restores.
    pub fn write_times(&self) -> impl Iterator<Item = (Offset, Timestamp)> {
        self.write_times.iter().map(|(base, time)| (*base, *time))
    }

    /// Dates a copy by the segments of its source, so that a move does not delay retention.
    pub(crate) fn copy_write_times(&mut self, source: &Self) {
        for pair in self.all.windows(2) {
            if let Some(time) = source.written_below(pair[1].base) {
                self.write_times.insert(pair[0].base, time);
            }
        }
    }

    /// Takes `wall` as the write time of the segments for which that is unknown, or in the future
    /// because a clock was ahead.
    pub(crate) fn fill_write_times(&mut self, wall: Timestamp) {
        self.write_times.values_mut().for_each(|time| *time = wall.min(*time));
        self.active_since = self.active_since.map(|since| since.min(wall));
        for at in 0..self.all.len() {
            if self.all[at].bytes > 0 && self.write_time(at).is_none() {
                self.write_times.insert(self.all[at].base, wall);
            }
        }
    }

    /// A time by which all records below `end` had been appended.
    pub fn written_below(&self, end: Offset) -> Option<Timestamp> {
        self.write_time(self.all.partition_point(|segment| segment.base < end).saturating_sub(1))
    }

    fn write_time(&self, at: usize) -> Option<Timestamp> {
        // Compaction may have joined several segments into this one.
        let end = self.all.get(at + 1).map_or(Offset(i64::MAX), |next| next.base);
        self.write_times.range(self.all[at].base..end).map(|(_, time)| *time).max()
    }

    fn is_expired(&self, at: usize, config: &TopicConfig, wall: Timestamp) -> bool {
        let Some(written) = self.write_time(at) else { return false };
        let newest = self.all[at].max_timestamp;
        let uses_append_time =
            newest == Timestamp::NONE || (config.is_local_tier && newest > written);
        has_expired(config, if uses_append_time { written } else { newest }, written, wall)
    }

    /// Whether the active segment began without a timestamp more than `segment.ms` ago.
    /// [`Segment::must_roll`] cannot tell its age.
    pub(crate) fn must_roll_untimed(&self, config: &TopicConfig, wall: Timestamp) -> bool {
        self.active_since.is_some_and(|since| wall.0.saturating_sub(since.0) > config.segment_ms)
    }

    /// The bytes of the largest group of segments below `until` that compaction copies into one
    /// segment of at most `segment_bytes`.
    pub fn largest_group(&self, until: Offset, segment_bytes: u64) -> u64 {
        let groups =
            self.all.iter().take_while(|segment| segment.base < until).scan(0, |group, segment| {
                *group = if *group + segment.bytes <= segment_bytes {
                    *group + segment.bytes
                } else {
                    segment.bytes
                };
                Some(*group)
            });
        groups.max().unwrap_or(0)
    }

    /// Begins a new segment at `base`.
    pub fn roll(&mut self, base: Offset) {
        assert!(self.active().base < base, "a roll at {base} does not pass {}", self.active().base);
        self.all.push(Segment::empty(base));
        self.active_since = None;
    }

    /// Bytes of all segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.all.iter().map(|s| s.bytes).sum()
    }

    /// The largest timestamp and an offset that has it, the oldest if there are several. Segments
    /// that end at or below `start` are ignored.
    #[must_use]
    pub fn max_timestamp(&self, start: Offset) -> Option<(Timestamp, Offset)> {
        let below = self.all.windows(2).take_while(|pair| pair[1].base <= start).count();
        let best = self.all[below..]
            .iter()
            .rev()
            .filter(|s| s.max_timestamp != Timestamp::NONE)
            .max_by_key(|s| s.max_timestamp)?;
        Some((best.max_timestamp, best.max_timestamp_offset))
    }

    /// The log start offset that retention requires. Whole segments are deleted, oldest first, by
    /// age and by size, but none that reaches above `limit` (the high watermark). The active
    /// segment counts too if it has expired. Its records are then below the returned offset.
    #[must_use]
    pub fn retained_from(
        &self,
        start: Offset,
        limit: Offset,
        config: &TopicConfig,
        wall: Timestamp,
    ) -> Offset {
        let mut excess = match config.retention_bytes {
            Some(keep) => i128::from(self.bytes()) - i128::from(keep),
            None => i128::MIN,
        };
        let mut from = start;
        for (at, segment) in self.all.iter().enumerate() {
            let Some(next) = self.all.get(at + 1).map(|s| s.base) else { break };
            let expired = (segment.bytes == 0 && config.retention_ms.is_some())
                || self.is_expired(at, config, wall);
            let too_big = excess >= i128::from(segment.bytes);
            if next > limit || !(expired || too_big || next <= start) {
                break;
            }
            excess = excess.saturating_sub(i128::from(segment.bytes));
            from = from.max(next);
        }
        from
    }

    /// Whether all records of the active segment are past retention. It is then rolled, so that it
    /// can be deleted.
    #[must_use]
    pub fn is_active_expired(&self, config: &TopicConfig, wall: Timestamp) -> bool {
        self.active().bytes > 0 && self.is_expired(self.all.len() - 1, config, wall)
    }

    /// Forgets the segments that end at or below `below`. Returns whether any did.
    pub fn discard(&mut self, below: Offset) -> bool {
        self.discarded = self.discarded.max(below);
        let discarded = self.all.windows(2).take_while(|pair| pair[1].base <= below).count();
        self.all.drain(..discarded);
        self.write_times = self.write_times.split_off(&self.all[0].base);
        discarded > 0
    }

    /// Replaces the segments below `until` with the output of a compaction. Returns the base
    /// offsets of those that were merged into others. Segments that were discarded meanwhile stay
    /// discarded.
    pub fn replace(&mut self, cleaned: &[Segment], until: Offset) -> Vec<Offset> {
        let kept = self.all.partition_point(|segment| segment.base < until).min(self.all.len() - 1);
        let times: Vec<_> =
            cleaned.iter().map(|segment| self.written_below(segment.base.plus(1))).collect();
        let old: Vec<Segment> = self
            .all
            .splice(..kept, cleaned.iter().copied().filter(|segment| segment.base < until))
            .collect();
        // The records of one segment may now be in several.
        for (segment, time) in cleaned.iter().filter(|segment| segment.base < until).zip(times) {
            if let Some(time) = time {
                self.note_written(segment.base, time);
            }
        }
        self.discard(self.discarded);
        let exists =
            |base: Offset| self.all.binary_search_by_key(&base, |segment| segment.base).is_ok();
        old.into_iter().map(|segment| segment.base).filter(|base| !exists(*base)).collect()
    }
}
