//! An object store with delays, throttling, outages, a quota, lost objects, corrupt reads, and
//! writes that take effect long after they have timed out. For a while, the brokers may reach a
//! wrong one instead.

mod responses;

use crate::plan::{SECOND, TieringKnobs, WrongBucket};
use crate::random::Random as _;
use bytes::Bytes;
use klamm_config::remote::RemoteTopicId;
use klamm_log::remote::layout::PartitionDir;
use klamm_log::remote::{
    Generation, Inspection, Manifest, RemoteFault, RemoteOp, RemoteOutcome, RemoteReply, find_time,
};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::rng::{self, Rng};
use responses::Responses;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum time until a request times out.
const TIMEOUT: u64 = 2 * SECOND;
/// A request that has timed out may still take effect this much later.
const LATE: u64 = 10 * SECOND;

/// What has happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Created,
    Replaced,
    Deleted,
}

/// The partition and the rest of a key.
pub(crate) fn parse_key(key: &str) -> Option<((RemoteTopicId, PartitionIndex), &str, &str)> {
    let [name, kind, index, topic] = key.rsplitn(4, '/').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(((RemoteTopicId::parse(topic)?, PartitionIndex(index.parse().ok()?)), kind, name))
}

/// The content of a bucket.
#[derive(Clone, Debug, Default)]
pub(crate) struct Objects {
    by_key: SortedMap<String, Bytes>,
    changes: Vec<(String, Change)>,
    /// The key and the former content of the object that was damaged.
    original: Option<(String, Bytes)>,
    /// The next manifest that is read after this time is damaged first.
    pub(crate) damages_manifest_at: Option<u64>,
    pub(crate) is_full: bool,
    /// The segments that were written to the wrong bucket.
    misplaced: SortedSet<String>,
    /// The number of failed manifest writes, by folder.
    refusals: SortedMap<String, u32>,
}

impl Objects {
    pub(crate) fn get(&self, key: &str) -> Option<&Bytes> {
        self.by_key.get(key)
    }

    /// Like `perform`, but reads the original content of the damaged object.
    pub(crate) fn perform_undamaged(&mut self, op: RemoteOp) -> RemoteOutcome {
        match (&self.original, &op) {
            (Some((damaged, content)), RemoteOp::Get { key }) if damaged == key => {
                Ok(RemoteReply::Content(content.clone()))
            }
            _ => self.perform(op),
        }
    }

    /// A copy that is not full, and suffers no further damage.
    pub(crate) fn without_faults(&self) -> Self {
        Self { by_key: self.by_key.clone(), ..Self::default() }
    }

    pub(crate) fn is_misplaced(&self, key: &str) -> bool {
        self.misplaced.contains(key) && self.get(key).is_none()
    }

    pub(crate) fn has_damaged(&self, dir: &str) -> bool {
        self.original.as_ref().is_some_and(|(key, _)| key.starts_with(dir))
    }

    pub(crate) fn refusals(&self, dir: &str) -> u32 {
        self.refusals.get(dir).copied().unwrap_or(0)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &String> {
        self.by_key.keys()
    }

    fn below(&self, dir: &str) -> impl Iterator<Item = &String> + use<'_> {
        // `0` follows `/`.
        let (from, until) = if dir.is_empty() {
            (String::new(), "~".to_owned())
        } else {
            (format!("{dir}/"), format!("{dir}0"))
        };
        self.by_key.range(from..until).map(|(key, _)| key)
    }

    fn list(&self, dir: &str) -> RemoteReply {
        let names =
            self.below(dir).filter_map(|key| key[dir.len()..].split('/').find(|it| !it.is_empty()));
        // Listings have no guaranteed order.
        RemoteReply::Names(
            SortedSet::from_iter(names).into_iter().rev().map(str::to_owned).collect(),
        )
    }

    /// Performs an operation at once, without faults.
    pub(crate) fn perform(&mut self, op: RemoteOp) -> RemoteOutcome {
        match op {
            RemoteOp::Put { key, is_exclusive: true, .. } if self.by_key.contains_key(&key) => {
                return Err(RemoteFault::Exists);
            }
            RemoteOp::Put { key, content, .. } => self.put(key, content.concat().into()),
            RemoteOp::Copy { from, to } => {
                self.put(to, self.get(&from).ok_or(RemoteFault::NotFound)?.clone())
            }
            RemoteOp::Get { key } => {
                return self
                    .get(&key)
                    .cloned()
                    .map(RemoteReply::Content)
                    .ok_or(RemoteFault::NotFound);
            }
            RemoteOp::GetRanges { key, ranges } => {
                assert!(
                    !ranges.is_empty() && ranges.is_sorted_by(|one, next| one.end == next.start),
                    "{ranges:?} are not adjacent"
                );
                let object = self.get(&key).ok_or(RemoteFault::NotFound)?;
                let within = |at: u64| object.len().min(at as usize);
                return Ok(RemoteReply::Ranges(
                    ranges
                        .iter()
                        .map(|range| object.slice(within(range.start)..within(range.end)))
                        .collect(),
                ));
            }
            RemoteOp::Inspect { key, name } => {
                return Ok(RemoteReply::Inspected(
                    Inspection::of(name, self.get(&key).ok_or(RemoteFault::NotFound)?)
                        .map(Box::new),
                ));
            }
            RemoteOp::List { dir } => return Ok(self.list(&dir)),
            RemoteOp::Delete { keys } => self.delete(keys),
            RemoteOp::DeleteAll { dir } => self.delete(self.below(&dir).cloned().collect()),
            RemoteOp::FindTime { batch, time, from } => return find_time(&batch, time, from),
        }
        Ok(RemoteReply::Done)
    }

    fn put(&mut self, key: String, content: Bytes) {
        if let Some((damaged, original)) = &mut self.original
            && *damaged == key
        {
            *original = content.clone();
        }
        let before = self.by_key.insert(key.clone(), content.clone());
        if before.as_ref() != Some(&content) {
            self.changes
                .push((key, if before.is_some() { Change::Replaced } else { Change::Created }));
        }
    }

    fn delete(&mut self, keys: Vec<String>) {
        for key in keys {
            if self.by_key.remove(&key).is_some() {
                self.changes.push((key, Change::Deleted));
            }
        }
    }

    /// Loses an object, or flips a bit at its end or near its start. `choice` selects which.
    pub(crate) fn damage(&mut self, key: &str, choice: u64) {
        self.original = self.get(key).map(|content| (key.to_owned(), content.clone()));
        let Some(content) = self.by_key.remove(key) else { return };
        if choice.is_multiple_of(3) {
            return;
        }
        let mut content = Vec::from(content);
        let at = if choice % 3 == 1 { content.len() - 1 } else { 30 };
        content[at] ^= 2;
        self.by_key.insert(key.to_owned(), content.into());
    }

    /// Leaves the state of another cluster that has written more records and deleted them all.
    fn delete_all_records(&mut self) {
        let folders: SortedSet<_> = self.keys().filter_map(|key| Some(parse_key(key)?.0)).collect();
        for dir in folders.into_iter().map(|(topic, index)| PartitionDir::new(topic, index)) {
            self.delete(
                self.below(&dir.manifests()).chain(self.below(&dir.segments())).cloned().collect(),
            );
            drop(self.perform(Manifest::empty(Offset(1_000_000)).copy_to(dir)));
        }
    }

    /// The cluster's folder, and its newest generation.
    fn newest_generation(&self) -> Option<(&str, Generation)> {
        self.keys()
            .filter_map(|key| key.split_once('/'))
            .filter_map(|(owner, name)| Some((owner, Generation::parse(name)?)))
            .max()
    }

    pub(crate) fn take_changes(&mut self) -> Vec<(String, Change)> {
        std::mem::take(&mut self.changes)
    }
}

/// An operation that a client is waiting for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    number: u64,
    /// When it gets its outcome, in ns.
    pub(crate) ends: u64,
    fault: Option<Fault>,
    reaches_wrong: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// It has no effect.
    Refused,
    /// It takes effect before or after the client's timeout.
    TimesOut,
    Slow,
    /// A read returns other bytes. The response to an exclusive write is lost, and the client's
    /// retry finds the object.
    Garbled,
}

#[derive(Debug)]
struct Request {
    op: RemoteOp,
    is_awaited: bool,
    reaches_wrong: bool,
}

#[derive(Debug)]
struct State {
    knobs: TieringKnobs,
    rng: Rng,
    objects: Objects,
    /// The bucket at the time of the first upload.
    backup: Option<Objects>,
    /// What the brokers reach during the swap.
    wrong: Option<Objects>,
    started: u64,
    /// By the time at which they take effect, and their number.
    in_transit: SortedMap<(u64, u64), Request>,
    /// The operations whose clients wait, and the effect of those that have had one.
    awaited: SortedMap<u64, (RemoteOp, Option<RemoteOutcome>)>,
    responses: Responses,
}

impl State {
    fn garble(&mut self, content: &[u8]) -> Bytes {
        let mut content = content.to_vec();
        let at = self.rng.random_range(0..content.len().max(1));
        match content.get_mut(at).filter(|_| self.rng.random_ratio(3, 4)) {
            Some(byte) => *byte ^= 1 << self.rng.random_range(0..8),
            None => content.truncate(at),
        }
        content.into()
    }

    fn advance(&mut self, now: u64) {
        while self.in_transit.first_key_value().is_some_and(|((at, _), _)| *at <= now) {
            let ((at, number), Request { op, is_awaited, reaches_wrong }) =
                self.in_transit.pop_first().expect("it is not empty");
            if self.backup.is_none()
                && matches!(&op, RemoteOp::Put { key, .. } if key.contains("/segments/"))
            {
                self.backup = Some(self.objects.clone());
            }
            if let RemoteOp::Get { key } = &op
                && !reaches_wrong
                && key.contains("/manifests/")
                && let Some(choice) = self.objects.damages_manifest_at.take_if(|from| *from <= at)
            {
                self.objects.damage(key, choice);
            }
            if let RemoteOp::Put { key, .. } = &op
                && reaches_wrong
            {
                self.objects.misplaced.insert(key.clone());
            }
            let outcome = match &mut self.wrong {
                Some(wrong) if reaches_wrong => wrong.perform(op),
                Some(_) | None => self.objects.perform(op),
            };
            if let Some((_, effect)) = self.awaited.get_mut(&number).filter(|_| is_awaited) {
                *effect = Some(outcome);
            }
        }
    }

    /// Whether a request that starts now reaches the wrong bucket.
    fn is_swapped(&mut self, now: u64) -> bool {
        let Some((_, _, kind)) =
            self.knobs.swap.filter(|(from, until, _)| (*from..*until).contains(&now))
        else {
            return false;
        };
        if self.wrong.is_none() {
            self.wrong = self.wrong_bucket(kind);
        }
        if self.wrong.is_none() {
            self.knobs.swap = None;
        }
        self.wrong.is_some()
    }

    /// `None` while the cluster could not distinguish it from its own bucket, because it accepts
    /// two of the last three generations that it has recorded.
    fn wrong_bucket(&self, kind: WrongBucket) -> Option<Objects> {
        let (owner, newest) = self.objects.newest_generation()?;
        let mut wrong = match kind {
            WrongBucket::Empty => Objects::default(),
            WrongBucket::Older => self.backup.clone()?,
            WrongBucket::Taken => self.objects.clone(),
        };
        if kind == WrongBucket::Taken {
            wrong.put(
                format!("{owner}/{}", Generation { number: newest.number + 1_000, token: 0 }),
                Bytes::new(),
            );
            if newest.token.is_multiple_of(2) {
                wrong.delete_all_records();
            }
        } else if wrong.newest_generation().map_or(0, |(_, it)| it.number) + 3 > newest.number {
            return None;
        }
        Some(wrong)
    }
}

/// All nodes of a run share it. A run has one thread; the mutex keeps the public types that hold
/// this `Send` and `Sync`.
#[derive(Clone, Debug)]
pub(crate) struct Bucket(Arc<Mutex<State>>);

impl Bucket {
    pub(crate) fn new(seed: u64, knobs: TieringKnobs, objects: Objects) -> Self {
        let rng = rng::stream(seed, "bucket");
        Self(Arc::new(Mutex::new(State {
            knobs,
            rng,
            objects,
            backup: None,
            wrong: None,
            started: 0,
            in_transit: SortedMap::new(),
            awaited: SortedMap::new(),
            responses: Responses::new(seed),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts an operation. It continues even if its client crashes.
    pub(crate) fn start(&self, now: u64, op: RemoteOp) -> Pending {
        let state = &mut *self.state();
        let reaches_wrong = state.is_swapped(now);
        state.objects.is_full |= state.knobs.full_at.take_if(|at| *at <= now).is_some();
        let (knobs, rng) = (state.knobs, &mut state.rng);
        let kinds: &[Fault] = match knobs.outage {
            _ if matches!(op, RemoteOp::FindTime { .. }) => &[],
            _ if matches!(op, RemoteOp::Put { .. }) && state.objects.is_full => &[Fault::Refused],
            Some((from, until)) if (from..until).contains(&now) => {
                &[Fault::Refused, Fault::Refused, Fault::TimesOut]
            }
            _ if rng.random_ratio(knobs.faults, 100) => {
                &[Fault::Refused, Fault::TimesOut, Fault::Slow, Fault::Garbled]
            }
            _ => &[],
        };
        let may_garble = matches!(
            op,
            RemoteOp::Get { .. }
                | RemoteOp::GetRanges { .. }
                | RemoteOp::Put { is_exclusive: true, .. }
        );
        let fault = (!kinds.is_empty())
            .then(|| kinds[rng.random_range(0..kinds.len())])
            .filter(|it| may_garble || *it != Fault::Garbled);
        let duration = rng.random_range(
            1..=if matches!(fault, Some(Fault::TimesOut | Fault::Slow)) {
                TIMEOUT
            } else {
                knobs.latency.max(1)
            },
        );
        let is_late = fault == Some(Fault::TimesOut) && rng.random_bool(0.5);
        let applied_at = now + rng.random_range(1..=if is_late { LATE } else { duration });
        state.started += 1;
        state.awaited.insert(state.started, (op.clone(), None));
        if let RemoteOp::Put { key, is_exclusive: true, .. } = &op {
            let refusals = state
                .objects
                .refusals
                .entry(key.rsplit_once('/').map_or("", |(dir, _)| dir).to_owned())
                .or_default();
            *refusals += u32::from(matches!(fault, Some(Fault::Refused | Fault::TimesOut)));
        }
        if fault != Some(Fault::Refused) {
            state.in_transit.insert(
                (applied_at, state.started),
                Request { op, is_awaited: fault != Some(Fault::TimesOut), reaches_wrong },
            );
        }
        Pending { number: state.started, ends: now + duration, fault, reaches_wrong }
    }

    /// Call it no earlier than `pending.ends`.
    pub(crate) fn finish(&self, pending: Pending) -> RemoteOutcome {
        let state = &mut *self.state();
        state.advance(pending.ends);
        let (op, effect) = state.awaited.remove(&pending.number).expect("it ends once");
        let effect = effect.map(|effect| match effect {
            _ if pending.fault != Some(Fault::Garbled) => effect,
            Ok(RemoteReply::Content(content)) => Ok(RemoteReply::Content(state.garble(&content))),
            Ok(RemoteReply::Ranges(mut parts)) => {
                let at = state.rng.random_range(0..parts.len());
                parts[at] = state.garble(&parts[at]);
                Ok(RemoteReply::Ranges(parts))
            }
            Ok(_) => Err(RemoteFault::Exists),
            Err(fault) => Err(fault),
        });
        let reached = state.wrong.as_ref().filter(|_| pending.reaches_wrong);
        let is_refused = pending.fault == Some(Fault::Refused);
        state.responses.outcome(&op, effect.as_ref(), is_refused, reached.unwrap_or(&state.objects))
    }

    /// Ends its faults. Requests that have timed out may still take effect, and a full bucket stays
    /// full.
    pub(crate) fn heal(&self) {
        let state = &mut *self.state();
        state.knobs.faults = 0;
        state.knobs.outage = None;
        state.knobs.swap = None;
        state.knobs.full_at = None;
        state.objects.damages_manifest_at = None;
    }

    /// Its content at this time.
    pub(crate) fn at<T>(&self, now: u64, with: impl FnOnce(&mut Objects) -> T) -> T {
        let state = &mut *self.state();
        state.advance(now);
        with(&mut state.objects)
    }
}
