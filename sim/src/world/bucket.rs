//! An object store with delays, throttling, outages, corrupt reads, and writes that take effect long after they have timed out.

use crate::plan::{SECOND, TieringKnobs};
use crate::random::Random as _;
use bytes::Bytes;
use klamm_core::collections::{SortedMap, SortedSet};
use klamm_core::remote::{RemoteFault, RemoteOp, RemoteOutcome, RemoteReply, find_time};
use klamm_core::rng::{self, Rng};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A client gives up after at most this.
const TIMEOUT: u64 = 2 * SECOND;
/// A request that it has given up may still take effect this much later.
const LATE: u64 = 10 * SECOND;

/// What has happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Created,
    Replaced,
    Deleted,
}

/// The content of a bucket.
#[derive(Clone, Debug, Default)]
pub(crate) struct Objects {
    by_key: SortedMap<String, Bytes>,
    changes: Vec<(String, Change)>,
}

impl Objects {
    pub(crate) fn get(&self, key: &str) -> Option<&Bytes> {
        self.by_key.get(key)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &String> {
        self.by_key.keys()
    }

    fn below(&self, dir: &str) -> impl Iterator<Item = &String> + use<'_> {
        // `0` follows `/`.
        let (from, until) = if dir.is_empty() { (String::new(), "~".to_owned()) } else { (format!("{dir}/"), format!("{dir}0")) };
        self.by_key.range(from..until).map(|(key, _)| key)
    }

    /// Performs an operation at once, without faults.
    pub(crate) fn perform(&mut self, op: RemoteOp) -> RemoteOutcome {
        match op {
            RemoteOp::Put { key, is_exclusive: true, .. } if self.by_key.contains_key(&key) => return Err(RemoteFault::Exists),
            RemoteOp::Put { key, content, .. } => self.put(key, content.concat().into()),
            RemoteOp::Copy { from, to } => self.put(to, self.get(&from).ok_or(RemoteFault::NotFound)?.clone()),
            RemoteOp::Get { key } => return self.get(&key).cloned().map(RemoteReply::Content).ok_or(RemoteFault::NotFound),
            RemoteOp::GetRanges { key, ranges } => {
                assert!(!ranges.is_empty() && ranges.is_sorted_by(|one, next| one.end == next.start), "{ranges:?} are not adjacent");
                let object = self.get(&key).ok_or(RemoteFault::NotFound)?;
                let within = |at: u64| object.len().min(at as usize);
                return Ok(RemoteReply::Ranges(ranges.iter().map(|range| object.slice(within(range.start)..within(range.end))).collect()));
            }
            RemoteOp::List { dir } => {
                let names = self.below(&dir).filter_map(|key| key[dir.len()..].split('/').find(|part| !part.is_empty()));
                // No order is promised.
                return Ok(RemoteReply::Names(names.collect::<SortedSet<_>>().into_iter().rev().map(str::to_owned).collect()));
            }
            RemoteOp::Delete { keys } => self.delete(keys),
            RemoteOp::DeleteAll { dir } => self.delete(self.below(&dir).cloned().collect()),
            RemoteOp::FindTime { batch, time, from } => return find_time(&batch, time, from),
        }
        Ok(RemoteReply::Done)
    }

    fn put(&mut self, key: String, content: Bytes) {
        let before = self.by_key.insert(key.clone(), content.clone());
        if before.as_ref() != Some(&content) {
            self.changes.push((key, if before.is_some() { Change::Replaced } else { Change::Created }));
        }
    }

    fn delete(&mut self, keys: Vec<String>) {
        let existing = keys.into_iter().filter(|key| self.by_key.remove(key).is_some());
        self.changes.extend(existing.map(|key| (key, Change::Deleted)));
    }

    pub(crate) fn take_changes(&mut self) -> Vec<(String, Change)> {
        std::mem::take(&mut self.changes)
    }
}

/// An operation whose client waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    number: u64,
    /// When it gets its outcome, in ns.
    pub(crate) ends: u64,
    fault: Option<Fault>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// It has no effect.
    Refused,
    /// It takes effect before or after its client has given up.
    TimesOut,
    Slow,
    /// A read returns other bytes. The response to an exclusive write is lost, and the client's retry finds the object.
    Garbled,
}

#[derive(Debug)]
struct State {
    knobs: TieringKnobs,
    rng: Rng,
    objects: Objects,
    started: u64,
    /// By the time at which they take effect, and their number. With `true` a client waits for the result.
    in_transit: SortedMap<(u64, u64), (RemoteOp, bool)>,
    outcomes: SortedMap<u64, RemoteOutcome>,
}

impl State {
    fn garble(&mut self, content: &[u8]) -> Bytes {
        let (mut content, at) = (content.to_vec(), self.rng.random_range(0..content.len().max(1)));
        match content.get_mut(at).filter(|_| self.rng.random_ratio(3, 4)) {
            Some(byte) => *byte ^= 1 << self.rng.random_range(0..8),
            None => content.truncate(at),
        }
        content.into()
    }

    fn advance(&mut self, now: u64) {
        while self.in_transit.first_key_value().is_some_and(|((at, _), _)| *at <= now) {
            let ((_, number), (op, is_awaited)) = self.in_transit.pop_first().expect("it is not empty");
            let outcome = self.objects.perform(op);
            self.outcomes.extend(is_awaited.then_some((number, outcome)));
        }
    }
}

/// All nodes of a run share it. A run has one thread; the mutex keeps the public types that hold this `Send` and `Sync`.
#[derive(Clone, Debug)]
pub(crate) struct Bucket(Arc<Mutex<State>>);

impl Bucket {
    pub(crate) fn new(seed: u64, knobs: TieringKnobs, objects: Objects) -> Self {
        let rng = rng::stream(seed, "bucket");
        Self(Arc::new(Mutex::new(State { knobs, rng, objects, started: 0, in_transit: SortedMap::new(), outcomes: SortedMap::new() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The operation continues if its client dies.
    pub(crate) fn start(&self, now: u64, op: RemoteOp) -> Pending {
        let state = &mut *self.state();
        let (knobs, rng) = (state.knobs, &mut state.rng);
        let kinds: &[Fault] = match knobs.outage {
            _ if matches!(op, RemoteOp::FindTime { .. }) => &[],
            Some((from, until)) if (from..until).contains(&now) => &[Fault::Refused, Fault::Refused, Fault::TimesOut],
            _ if rng.random_ratio(knobs.faults, 100) => &[Fault::Refused, Fault::TimesOut, Fault::Slow, Fault::Garbled],
            _ => &[],
        };
        let may_garble = matches!(op, RemoteOp::Get { .. } | RemoteOp::GetRanges { .. } | RemoteOp::Put { is_exclusive: true, .. });
        let fault = (!kinds.is_empty()).then(|| kinds[rng.random_range(0..kinds.len())]).filter(|it| may_garble || *it != Fault::Garbled);
        let took = rng.random_range(1..=if matches!(fault, Some(Fault::TimesOut | Fault::Slow)) { TIMEOUT } else { knobs.latency.max(1) });
        let is_late = fault == Some(Fault::TimesOut) && rng.random_bool(0.5);
        let lands = now + rng.random_range(1..=if is_late { LATE } else { took });
        state.started += 1;
        if fault != Some(Fault::Refused) {
            state.in_transit.insert((lands, state.started), (op, fault != Some(Fault::TimesOut)));
        }
        Pending { number: state.started, ends: now + took, fault }
    }

    /// Call it no earlier than `pending.ends`.
    pub(crate) fn finish(&self, pending: Pending) -> RemoteOutcome {
        let state = &mut *self.state();
        state.advance(pending.ends);
        match (pending.fault, state.outcomes.remove(&pending.number)) {
            (Some(Fault::Garbled), Some(Ok(RemoteReply::Content(content)))) => Ok(RemoteReply::Content(state.garble(&content))),
            (Some(Fault::Garbled), Some(Ok(RemoteReply::Ranges(mut parts)))) => {
                let at = state.rng.random_range(0..parts.len());
                parts[at] = state.garble(&parts[at]);
                Ok(RemoteReply::Ranges(parts))
            }
            (Some(Fault::Garbled), Some(Ok(_))) => Err(RemoteFault::Exists),
            (_, Some(outcome)) => outcome,
            (Some(Fault::Refused), None) => Err(RemoteFault::Failed("SlowDown".to_owned())),
            (_, None) => Err(RemoteFault::Failed("the request timed out".to_owned())),
        }
    }

    /// Ends its faults. Requests that have timed out may still take effect.
    pub(crate) fn heal(&self) {
        let knobs = &mut self.state().knobs;
        (knobs.faults, knobs.outage) = (0, None);
    }

    /// Its content at this time.
    pub(crate) fn at<T>(&self, now: u64, with: impl FnOnce(&mut Objects) -> T) -> T {
        let state = &mut *self.state();
        state.advance(now);
        with(&mut state.objects)
    }
}
