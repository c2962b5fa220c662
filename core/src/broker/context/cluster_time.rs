//! The cluster's time, as far as this node can tell it from its own clock and those of the others
//! (docs/internals/adr/0028).
//!
//! It is a range. Things are stamped with its upper end and expire by its lower end, so doubt only
//! delays expiry. A clock is kept as its offset from this node's monotonic clock, in milliseconds.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::time::CLOCK_TOLERANCE_MS;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::{mutant, probe, required};
use std::time::Duration;

/// A smaller lead of the cluster's time over this node's clock is an error of measurement.
const JITTER_MS: i64 = 100;
/// How long a reading of another node's clock can confirm the time.
const READING_LIFE: Duration = Duration::from_secs(10);
/// How long the cluster's time overrules this node's clock after another node has confirmed it.
const SUPPORT_LIFE: Duration = Duration::from_secs(60);
const READINGS_MAX: usize = 4096;
/// The year 9999. No later time is accepted from another node, so that no arithmetic here
/// overflows.
const TIME_MAX: i64 = 253_402_300_800_000;

#[derive(Clone, Copy, Debug)]
struct Reading {
    offset: i64,
    at: Instant,
}

/// A step of the only node's clock, which counts once it has lasted long enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Jump {
    /// How far the clock has been ahead of the steady time throughout. Negative if it has been
    /// behind.
    pub(crate) lead_ms: i64,
    /// For how long the node has run since.
    pub(crate) age_ms: i64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterTime {
    /// `None` before the first input.
    now: Option<Now>,
    /// The last time that was trusted, carried forward by the monotonic clock.
    steady: i64,
    /// The time of the metadata that was read before the first input.
    restored: Option<Timestamp>,
    /// When another node last confirmed `steady`. Until the first time, the node may have been down
    /// for any length of time.
    confirmed_at: Option<Instant>,
    readings: SortedMap<BrokerId, Reading>,
    is_alone: bool,
    jump: Option<Jump>,
    /// When this process last continued after a pause, and how long that was.
    pause: Option<(Instant, i64)>,
}

fn ms_of(at: Instant) -> i64 {
    (at.0 / 1_000_000).cast_signed()
}

fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= CLOCK_TOLERANCE_MS.unsigned_abs()
}

impl ClusterTime {
    pub(super) fn advance(&mut self, now: Now) {
        let Some(before) = self.now.replace(now) else {
            self.steady = self.restored.and_then(|time| self.offset_of(time)).unwrap_or(self.own());
            return;
        };
        if now.at.since(before.at) > READING_LIFE {
            self.pause = Some((now.at, ms_of(now.at) - ms_of(before.at)));
        }
        let lead = self.own().saturating_sub(self.steady);
        if let Some(jump) = &mut self.jump {
            jump.lead_ms = lead.clamp(jump.lead_ms.min(0), jump.lead_ms.max(0));
            jump.age_ms = jump.age_ms.saturating_add(ms_of(now.at) - ms_of(before.at));
        }
    }

    /// The time with which to stamp what will expire. It is not before the true time.
    pub(crate) fn latest(&self) -> Timestamp {
        mutant!(StampsByOwnClock, return self.time_of(self.own()));
        self.time_of(self.range().1)
    }

    /// The time by which things expire. It is not after the true time.
    pub(crate) fn earliest(&self) -> Timestamp {
        mutant!(ExpiryByOwnClock, return self.time_of(self.own()));
        self.time_of(self.range().0)
    }

    /// The time by which a token is valid: this node's clock, unless other nodes overrule it.
    /// Either end of the range would refuse valid tokens.
    pub(crate) fn for_tokens(&self) -> Timestamp {
        let (earliest, latest) = self.range();
        self.time_of(self.own().clamp(earliest, latest))
    }

    /// The time by which records expire. Once a jump is older than the retention, so are all
    /// records from before it, and the later ones have been dated by the clock that jumped.
    pub(crate) fn for_retention(&self, retention_ms: Option<i64>) -> Timestamp {
        match (self.jump, retention_ms) {
            (Some(jump), Some(keep)) if jump.age_ms >= keep => {
                self.earliest().max(self.time_of(self.steady.saturating_add(jump.lead_ms)))
            }
            _ => self.earliest(),
        }
    }

    /// How far `earliest` is before `latest`.
    pub(crate) fn uncertainty_ms(&self) -> i64 {
        self.latest().0.saturating_sub(self.earliest().0).max(0)
    }

    /// The time for a batch of the metadata log. A restart continues from it, so it never follows a
    /// clock that is in doubt.
    pub(crate) fn trusted(&self) -> Timestamp {
        let is_trusted = required!(RestartTrustsJump, agree(self.own(), self.steady));
        self.time_of(if is_trusted { self.own() } else { self.steady })
    }

    /// The time to pass on to other nodes, if several clocks have agreed on it.
    pub(crate) fn confirmed(&self) -> Option<Timestamp> {
        self.confirmed_at.map(|_| self.time_of(self.steady))
    }

    fn range(&self) -> (i64, i64) {
        let (own, steady) = (self.own(), self.steady);
        let is_near = agree(own, steady);
        if self.is_alone && is_near {
            return (own, own);
        }
        if !is_near
            && !self.is_alone
            && self.confirmed_at.is_some_and(|at| self.at().since(at) < SUPPORT_LIFE)
        {
            return (steady, steady);
        }
        let mut range =
            (own.min(steady), if steady.saturating_sub(own) > JITTER_MS { steady } else { own });
        if self.confirmed_at.is_none() && !self.is_alone {
            for reading in self.readings.values() {
                range = (range.0.min(reading.offset), range.1.max(reading.offset));
            }
        }
        range
    }

    /// Takes the timestamp of a metadata batch or snapshot. `is_new` says that another node has
    /// just written it, which makes it a reading of that node's clock if it sends no other: it runs
    /// Apache Kafka or an older release.
    pub(crate) fn on_metadata(&mut self, time: Timestamp, is_new: bool) {
        let Some(offset) = self.offset_of(time) else { return };
        let is_new = is_new && self.fresh_readings().next().is_none();
        if self.now.is_none() {
            self.restored = Some(time);
        } else if is_new
            && agree(offset, self.own())
            && !(self.confirmed_at.is_some() && agree(offset, self.steady))
        {
            self.confirm(self.own());
        } else if self.confirmed_at.is_none() {
            self.steady = offset;
        } else if is_new && agree(offset, self.steady) {
            self.confirmed_at = Some(self.at());
        }
    }

    /// Takes a reading of another node's clock.
    pub(crate) fn on_reading(&mut self, node: BrokerId, time: Timestamp) {
        let Some(offset) = self.offset_of_report(time) else { return };
        if self.readings.len() < READINGS_MAX || self.readings.contains_key(&node) {
            self.readings.insert(node, Reading { offset, at: self.at() });
            self.is_alone = false;
        }
    }

    /// Takes over the time that another node has confirmed.
    pub(crate) fn adopt(&mut self, time: Timestamp) {
        if let Some(offset) = self.offset_of_report(time) {
            self.confirm(offset);
        }
    }

    /// Confirms the median of the clocks, if at least two show it. Only a majority of the cluster's
    /// `nodes` can move the time.
    pub(crate) fn compare_clocks(&mut self, nodes: usize) {
        let mut clocks: Vec<i64> =
            self.fresh_readings().map(|(_, offset)| offset).chain([self.own()]).collect();
        clocks.sort_unstable();
        let median = clocks[(clocks.len() - 1) / 2];
        let agreeing = clocks.iter().filter(|clock| agree(**clock, median)).count();
        if agreeing >= 2 && (2 * agreeing > nodes || agree(median, self.steady)) {
            self.confirm(median);
        } else if self.confirmed_at.is_some()
            && self.fresh_readings().any(|(_, offset)| agree(offset, self.steady))
        {
            self.confirmed_at = Some(self.at());
        }
    }

    fn confirm(&mut self, offset: i64) {
        (self.steady, self.confirmed_at, self.is_alone, self.jump) =
            (offset, Some(self.at()), false, None);
    }

    /// Follows this node's clock if it is the only one, and its jump has lasted for `probation_ms`.
    /// With 0, it is also followed if all other nodes that report their clocks have jumped with it.
    pub(crate) fn review(&mut self, nodes: usize, probation_ms: i64) {
        self.is_alone = nodes <= 1 && self.fresh_readings().next().is_none();
        if probation_ms == 0
            && self
                .fresh_readings()
                .all(|(_, offset)| agree(offset, self.own()) && !agree(offset, self.steady))
        {
            (self.steady, self.jump) = (self.own(), None);
            return;
        }
        if !self.is_alone {
            self.jump = None;
            return;
        }
        if let Some(jump) =
            self.jump.take_if(|jump| required!(LoneJumpBelieved, jump.age_ms >= probation_ms))
        {
            (self.steady, self.confirmed_at) = (self.steady.saturating_add(jump.lead_ms), None);
        }
        let lead_ms = self.own().saturating_sub(self.steady);
        let has_jumped = !agree(lead_ms, 0) && self.jump().is_none();
        if has_jumped {
            probe!("the clock of the only node has jumped");
        }
        if has_jumped || self.jump.is_none() {
            self.jump = Some(Jump { lead_ms, age_ms: 0 });
        }
    }

    /// The jump that is on probation, unless it is within the tolerance.
    pub(crate) fn jump(&self) -> Option<Jump> {
        self.jump.filter(|jump| !agree(jump.lead_ms, 0))
    }

    /// Continues the probation of an earlier process.
    pub(crate) fn resume(&mut self, jump: Option<Jump>) {
        self.jump = jump;
    }

    /// By how much this node's clock is ahead of the steady time, if they do not agree.
    pub(crate) fn own_skew_ms(&self) -> Option<i64> {
        Some(self.own().saturating_sub(self.steady)).filter(|skew| !agree(*skew, 0))
    }

    /// The other nodes whose clocks disagree with the confirmed time, or without one with this
    /// node's clock, and by how much they are ahead.
    pub(crate) fn skews(&self) -> impl Iterator<Item = (BrokerId, i64)> {
        let reference = if self.confirmed_at.is_some() { self.steady } else { self.own() };
        self.fresh_readings()
            .map(move |(node, offset)| (node, offset.saturating_sub(reference)))
            .filter(|(_, skew)| !agree(*skew, 0))
    }

    /// Whether `node` reports its clock.
    pub(crate) fn has_reading(&self, node: BrokerId) -> bool {
        self.readings.contains_key(&node)
    }

    fn fresh_readings(&self) -> impl Iterator<Item = (BrokerId, i64)> {
        let fresh =
            self.readings.iter().filter(|(_, reading)| self.at().since(reading.at) < READING_LIFE);
        fresh.map(|(node, reading)| (*node, reading.offset))
    }

    fn at(&self) -> Instant {
        self.now.unwrap_or_default().at
    }

    fn own(&self) -> i64 {
        self.now.unwrap_or_default().wall.0.saturating_sub(ms_of(self.at()))
    }

    fn offset_of(&self, time: Timestamp) -> Option<i64> {
        (1..TIME_MAX).contains(&time.0).then(|| time.0 - ms_of(self.at()))
    }

    /// `None` also if the report may have waited in a socket while this process was paused.
    fn offset_of_report(&self, time: Timestamp) -> Option<i64> {
        let pause_ms = self
            .pause
            .filter(|(end, _)| self.at().since(*end) < READING_LIFE)
            .map_or(0, |(_, ms)| 2 * ms);
        self.offset_of(time)
            .filter(|offset| !(JITTER_MS..pause_ms).contains(&self.steady.saturating_sub(*offset)))
    }

    fn time_of(&self, offset: i64) -> Timestamp {
        Timestamp(offset.saturating_add(ms_of(self.at())))
    }
}

#[cfg(test)]
mod tests;
