//! The one duplicate that idempotence allows, in Kafka as here. A replica that begins anew where its leader's log does knows no producer of what was
//! deleted before. When it leads, it takes a batch once more of which its producer was still in doubt.

use klamm_core::collections::{SharedSort as _, SortedMap, SortedSet};
use klamm_jepsen::history::{Action, History, Key, Mop, Offset, Op, Process, Stage, Value};

/// The same history, in which such a record is two: the copy that was not acknowledged is sent at the same time, by a process of its own.
/// Replicas have begun anew at `restarts`: only a record that stands once below and once from such a place on is told apart.
pub(crate) fn told_apart(history: History, restarts: &SortedSet<(Key, Offset)>) -> History {
    let copies = copies(&history, restarts);
    if copies.is_empty() {
        return history;
    }
    let numbers = history.ops().iter().filter_map(|op| if let Process::Client(number) = op.process { Some(number) } else { None });
    let mut processes = (numbers.max().unwrap_or(0) + 1..).map(Process::Client);
    // Clients send no negative values.
    let twin = |value: Value| Value(-1 - value.0);
    let mut ops = Vec::new();
    for op in history.ops() {
        let (mut op, mut beside) = (op.clone(), Vec::new());
        if let Action::Micro { mops, .. } = &mut op.action {
            for mop in mops {
                match mop {
                    Mop::Send { key, value, .. } if op.stage == Stage::Invoke && copies.contains_key(&(*key, *value)) => {
                        beside.push(Action::send(*key, twin(*value)));
                    }
                    Mop::Poll(Some(polled)) => {
                        for (key, record) in polled.iter_mut().flat_map(|(key, all)| all.iter_mut().map(move |record| (*key, record))) {
                            if record.offset.is_some() && copies.get(&(key, record.value)) == record.offset.as_ref() {
                                record.value = twin(record.value);
                            }
                        }
                    }
                    Mop::Send { .. } | Mop::Poll(None) => {}
                }
            }
        }
        for (action, process) in beside.into_iter().zip(&mut processes) {
            ops.extend([Stage::Invoke, Stage::Info].map(|stage| Op { process, stage, action: action.clone(), ..op.clone() }));
        }
        ops.push(op);
    }
    History::new(ops.into_iter().zip(0..).map(|(op, index)| Op { index, ..op }).collect()).expect("it is a history with more sends")
}

/// Of each such record, where the copy stands that was not acknowledged.
fn copies(history: &History, restarts: &SortedSet<(Key, Offset)>) -> SortedMap<(Key, Value), Offset> {
    if restarts.is_empty() {
        return SortedMap::new();
    }
    let (mut places, mut acknowledged) = (Vec::new(), SortedSet::new());
    for mop in history.ops().iter().flat_map(|op| op.action.mops()) {
        match mop {
            Mop::Send { key, offset, value } => acknowledged.extend(offset.map(|offset| (*key, *value, offset))),
            Mop::Poll(polled) => {
                for (key, records) in polled.iter().flatten() {
                    places.extend(records.iter().filter_map(|record| Some((*key, record.value, record.offset?))));
                }
            }
        }
    }
    places.extend(&acknowledged);
    places.shared_sort();
    places.dedup();
    let copy = |places: &[(Key, Value, Offset)]| {
        let &[(key, value, first), (.., second)] = places else { return None };
        restarts.range((key, Offset(first.0 + 1))..=(key, second)).next()?;
        Some(((key, value), if acknowledged.contains(&(key, value, first)) { second } else { first }))
    };
    places.chunk_by(|one, other| (one.0, one.1) == (other.0, other.1)).filter_map(copy).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_jepsen::check::{self, Kind};
    use klamm_jepsen::history::{Completion, Polled, Record, Recorder};

    /// What is wrong with a value that is acknowledged at one of the offsets at which it is read.
    fn judged(acknowledged: i64, read: &[i64], restarts: &[(u32, i64)]) -> Vec<Kind> {
        let (mut recorder, key, value) = (Recorder::default(), Key(0), Value(7));
        recorder.invoke(1, Process::Client(0), Action::send(key, value));
        recorder.complete(2, Process::Client(0), Completion::ok(Action::sent(key, Offset(acknowledged), value)));
        recorder.invoke(3, Process::Client(1), Action::poll());
        let polled = Polled::from([(key, read.iter().map(|at| Record::at(Offset(*at), value)).collect())]);
        recorder.complete(4, Process::Client(1), Completion::ok(Action::polled(polled)));
        let restarts = restarts.iter().map(|(key, at)| (Key(*key), Offset(*at))).collect();
        check::check(&told_apart(recorder.finish(), &restarts), &check::Options::default()).bad().collect()
    }

    /// Seed 400080 of three nodes: a clock was ahead, and retention took a record at once.
    #[test]
    fn a_record_may_stand_twice_only_around_where_a_replica_began_anew() {
        assert_eq!([judged(1, &[0, 1], &[(0, 1)]), judged(0, &[0, 1], &[(0, 1)])], [[], []]);
        for elsewhere in [&[][..], &[(0, 0)], &[(0, 2)], &[(1, 1)]] {
            assert!(judged(1, &[0, 1], elsewhere).contains(&Kind::Duplicate), "{elsewhere:?}");
        }
        assert!(judged(2, &[0, 1, 2], &[(0, 1)]).contains(&Kind::Duplicate), "the replica knew of the second copy");
    }
}
