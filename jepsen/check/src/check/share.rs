//! The promises of a share group: a confirmed acknowledgement is final, and a delivered record
//! comes back until it is acknowledged or reaches its delivery limit. `values` finds the records
//! that were never delivered, or should not have been.

use super::Kind;
use super::report::{Case, Findings};
use crate::history::{Acknowledged, Disposition, History, Key, Offset, Op};
use std::collections::BTreeMap;

/// Each record's deliveries, in the order of their `acknowledge` operations.
pub(super) struct Deliveries<'a>(BTreeMap<(Key, Offset), Vec<(Acknowledged, &'a Op)>>);

impl<'a> Deliveries<'a> {
    /// `None` unless it is the history of a share group.
    pub(super) fn of(history: &'a History) -> Option<Self> {
        let mut records = BTreeMap::<_, Vec<_>>::new();
        for op in history.ops() {
            for it in Acknowledged::of(op).unwrap_or_default() {
                records.entry((it.key, it.offset)).or_default().push((it, op));
            }
        }
        (!records.is_empty()).then_some(Self(records))
    }

    pub(super) fn check(&self, findings: &mut Findings) {
        for (&(key, offset), deliveries) in &self.0 {
            let case = |ops, what: &str| Case {
                key: Some(key),
                offsets: vec![offset],
                ops,
                what: format!("offset {} {what}", offset.0),
                values: Vec::new(),
            };
            if !deliveries.iter().any(|(it, _)| it.may_complete()) {
                let ops = deliveries.iter().map(|(_, op)| op.index).collect();
                findings.add(Kind::GroupSkip, || {
                    case(ops, "was not acknowledged, and was not delivered again")
                });
            }
            let confirmed =
                deliveries.iter().filter(|(it, _)| it.disposition == Disposition::Confirmed);
            // A deposed leader can still deliver it, but cannot store an acknowledgement.
            // Deliveries that overlap can both be confirmed: Kafka accepts any acknowledgement
            // below the start offset, also from a member whose lock has expired.
            let undone = confirmed
                .flat_map(|first| deliveries.iter().map(move |again| (first, again)))
                .find(|((first, op), (again, _))| {
                    again.fetched > op.time
                        && (again.broker == first.broker
                            || again.disposition == Disposition::Confirmed)
                });
            if let Some(((_, first), (_, again))) = undone {
                findings.add(Kind::LostCommit, || {
                    case(
                        vec![first.index, again.index],
                        "was delivered after its acknowledgement was confirmed",
                    )
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Options, check};
    use super::*;
    use crate::history::{Action, Completion, Process, Record, Recorder, Value};
    use Disposition::{Confirmed, Released, Unconfirmed};

    /// The anomalies of one record with these deliveries, each by a broker.
    fn verify(deliveries: &[(i32, Disposition)]) -> Vec<Kind> {
        verify_aged(10, deliveries)
    }

    /// Each delivery was fetched `age` before its acknowledgement.
    fn verify_aged(age: u64, deliveries: &[(i32, Disposition)]) -> Vec<Kind> {
        let (mut recorder, mut time) = (Recorder::default(), 0);
        let mut add = |invoked: Action, completed: &dyn Fn(u64) -> Action| {
            time += 10;
            recorder.invoke(time, Process::Client(0), invoked);
            recorder.complete(time + 1, Process::Client(0), Completion::ok(completed(time)));
        };
        add(Action::send(Key(0), Value(1)), &|_| Action::sent(Key(0), Offset(0), Value(1)));
        for &(broker, disposition) in deliveries {
            add(Action::poll(), &|_| {
                Action::polled([(Key(0), vec![Record::at(Offset(0), Value(1))])].into())
            });
            let delivery = |time: u64| Acknowledged {
                disposition,
                ..Acknowledged::new(Key(0), Offset(0), broker, time.saturating_sub(age))
            };
            add(Acknowledged::action(&[]), &|time| Acknowledged::action(&[delivery(time)]));
        }
        check(recorder.history(), &Options::default()).bad().collect()
    }

    #[test]
    fn a_record_is_redelivered_only_until_it_is_acknowledged() {
        assert_eq!(
            verify(&[(1, Released), (1, Unconfirmed), (2, Confirmed), (1, Unconfirmed)]),
            []
        );
        assert_eq!(verify(&[(1, Released)]), [Kind::GroupSkip]);
        assert_eq!(verify(&[(1, Confirmed), (1, Unconfirmed)]), [Kind::LostCommit]);
        assert_eq!(verify(&[(1, Confirmed), (2, Confirmed)]), [Kind::LostCommit]);
        assert_eq!(verify_aged(100, &[(1, Confirmed), (1, Confirmed)]), []);
    }
}
