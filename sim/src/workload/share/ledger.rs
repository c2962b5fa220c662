//! What the members of the share group have seen of each record.

use super::DELIVERIES_MAX;
use crate::workload::script::{Ack, Delivery, Outcome};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::Instant;

/// A time, and a bound of the leader epoch at that time.
type Moment = (Instant, LeaderEpoch);

#[derive(Clone, Copy, Debug, Default)]
struct History {
    /// The highest delivery count that a member has seen.
    deliveries: i16,
    /// Whether a member has sent these acknowledgements.
    is_accepted: bool,
    is_rejected: bool,
    /// A leader has confirmed a reject while the member still held the lock.
    needs_letter: bool,
    /// Compaction may have removed it from an earlier leader, although the last one still has it.
    is_removable: bool,
    /// When a broker confirmed that, and the highest leader epoch that it may have had.
    confirmed: Option<Moment>,
    /// The node of its latest delivery, and when that fetch was sent and answered.
    latest: Option<(u32, Instant, Instant)>,
}

/// A member has held a record at a node at least during this time, unless its session ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub(super) offset: i64,
    pub(super) node: u32,
    pub(super) from: Instant,
    pub(super) until: Instant,
    pub(super) is_renewed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    records: SortedMap<(&'static str, i64), History>,
    /// Each of these fetches may have counted as a delivery of any record.
    unanswered: SortedMap<&'static str, i64>,
}

impl Ledger {
    pub(super) fn on_fetch_sent(&mut self, topic: &'static str) {
        *self.unanswered.entry(topic).or_default() += 1;
    }

    /// `sent` has the lowest leader epoch that the broker may have had. A deposed leader does not
    /// know of later acknowledgements.
    pub(super) fn on_fetched(
        &mut self,
        topic: &'static str,
        node: u32,
        sent: Moment,
        now: Instant,
        deliveries: &[Delivery],
    ) -> Outcome {
        *self.unanswered.entry(topic).or_default() -= 1;
        for &(offset, count) in deliveries {
            let history = self.records.entry((topic, offset)).or_default();
            history.deliveries = history.deliveries.max(count);
            history.latest = Some((node, sent.0, now));
            if history.confirmed.is_some_and(|(at, epoch)| at < sent.0 && epoch <= sent.1) {
                return Err(format!(
                    "a record was delivered after its acknowledgement had been confirmed [offset \
                     {offset} of {topic}]"
                ));
            }
            if !(1..=DELIVERIES_MAX).contains(&count) {
                return Err(format!(
                    "a delivery count is outside its limit [{count} for offset {offset} of \
                     {topic}]"
                ));
            }
        }
        Ok(())
    }

    /// A record has one holder at a leader. The holder's session was still open at `alive`.
    pub(super) fn check_lock(&self, topic: &'static str, lock: &Lock, alive: Instant) -> Outcome {
        let latest = self.records.get(&(topic, lock.offset)).and_then(|history| history.latest);
        if latest.is_some_and(|(node, sent, answered)| {
            node == lock.node && lock.from < sent && answered < lock.until.min(alive)
        }) {
            return Err(format!(
                "a locked record was delivered again [offset {} of {topic}]",
                lock.offset
            ));
        }
        Ok(())
    }

    pub(super) fn on_acknowledged(&mut self, topic: &'static str, acks: &[(i64, Ack)]) {
        for (offset, ack) in acks {
            let history = self.records.entry((topic, *offset)).or_default();
            history.is_accepted |= *ack == Ack::Accept;
            history.is_rejected |= *ack == Ack::Reject;
        }
    }

    pub(super) fn on_rejected_in_time(&mut self, topic: &'static str, offset: i64) {
        self.records.entry((topic, offset)).or_default().needs_letter = true;
    }

    /// The offsets that need a dead letter even if their records are deleted.
    pub(crate) fn rejected(&self, topic: &'static str) -> impl Iterator<Item = i64> {
        let own = self.records.range((topic, 0)..(topic, i64::MAX));
        own.filter(|(_, it)| it.needs_letter && !it.is_accepted).map(|((_, offset), _)| *offset)
    }

    pub(super) fn on_confirmed(&mut self, topic: &'static str, moment: Moment, offsets: &[i64]) {
        for offset in offsets {
            self.records.entry((topic, *offset)).or_default().confirmed.get_or_insert(moment);
        }
    }

    /// The lowest offset that a member has received. The group started there or before.
    pub(crate) fn first_delivered(&self, topic: &'static str) -> Option<i64> {
        let mut own = self.records.range((topic, 0)..(topic, i64::MAX));
        own.find(|(_, it)| it.deliveries > 0).map(|((_, offset), _)| *offset)
    }

    pub(crate) fn on_compacted(&mut self, topic: &'static str, removable: &[Offset]) {
        for offset in removable {
            self.records.entry((topic, offset.0)).or_default().is_removable = true;
        }
    }

    pub(crate) fn is_removable(&self, topic: &'static str, offset: i64) -> bool {
        self.records.get(&(topic, offset)).is_some_and(|history| history.is_removable)
    }

    fn deliveries_max(&self, topic: &'static str, history: History) -> i64 {
        i64::from(history.deliveries) + self.unanswered.get(topic).unwrap_or(&0)
    }

    /// A committed record below the group's start offset is accepted, or has a dead letter. Only a
    /// record that has failed has one.
    pub(crate) fn check_dead_letter(
        &self,
        topic: &'static str,
        offset: i64,
        has_letter: bool,
    ) -> Outcome {
        let history = self.records.get(&(topic, offset)).copied().unwrap_or_default();
        let has_failed =
            history.is_rejected || self.deliveries_max(topic, history) >= DELIVERIES_MAX.into();
        if has_letter && !has_failed {
            Err(format!(
                "a record that has not failed has a dead letter [offset {offset} of {topic}]"
            ))
        } else if !has_letter && !history.is_accepted && !history.is_removable {
            Err(format!("a record was archived without a dead letter [offset {offset} of {topic}]"))
        } else {
            Ok(())
        }
    }

    /// Checks a record below the group's start offset.
    pub(crate) fn check(&self, topic: &'static str, offset: i64, is_aborted: bool) -> Outcome {
        let history = self.records.get(&(topic, offset)).copied().unwrap_or_default();
        let deliveries_max = self.deliveries_max(topic, history);
        if is_aborted && history.deliveries > 0 {
            Err(format!(
                "an aborted record was delivered with read_committed [offset {offset} of {topic}]"
            ))
        } else if !is_aborted
            && !history.is_accepted
            && !history.is_rejected
            && !history.is_removable
            && deliveries_max < DELIVERIES_MAX.into()
        {
            Err(format!(
                "a record was skipped [offset {offset} of {topic}, after at most {deliveries_max} \
                 deliveries]"
            ))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_failed_records_have_dead_letters() {
        let mut ledger = Ledger::default();
        ledger.on_acknowledged("input", &[(1, Ack::Accept), (2, Ack::Reject)]);
        let verdicts =
            [(1, false), (1, true), (2, false), (2, true)].map(|(offset, has_letter)| {
                ledger.check_dead_letter("input", offset, has_letter).is_ok()
            });
        assert_eq!(verdicts, [true, false, false, true]);
    }

    #[test]
    fn only_a_removable_record_may_go_undelivered() {
        let mut ledger = Ledger::default();
        ledger.on_compacted("keyed", &[Offset(1)]);
        ledger.check("keyed", 1, false).unwrap();
        assert!(ledger.check("keyed", 2, false).unwrap_err().contains("skipped"));
        assert!(ledger.check("other", 1, false).unwrap_err().contains("skipped"));
    }
}
