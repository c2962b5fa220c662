//! Loads, claims and updates a partition's manifest, and deletes the objects that it no longer
//! needs.
//!
//! ```text
//!   Unclaimed ──load──► compare with the log ──put, list──► Active ◄──put, list──► Committing
//!       ▲                      │
//!       └────── Waiting ◄──────┘ the bucket may not be written
//! ```
//!
//! What a load or a commit has found counts only if the listings before and after it have
//! identified the bucket.

use super::owner::{Listing, NOT_WRITABLE};
use super::writer::State;
use super::{Attempt, REQUESTS_MAX, Tiering, retention};
use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_config::remote::{self, Origin};
use klamm_log::log::Log;
use klamm_log::partition::leader::Leader;
use klamm_log::remote::generation::Ownership;
use klamm_log::remote::layout::{PartitionDir, SegmentName, sequences};
use klamm_log::remote::{
    LoadStep, Manifest, ManifestLoader, Rebuilder, RemoteFault, RemoteOp, RemoteOutcome,
    RemoteReply, RemoteSegment, Update,
};
use klamm_metadata::controller::Image;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::{guard, mutant, probe, required};

/// A bucket that has refused this many manifests in a row, but can be read, may be full.
const REFUSALS_BEFORE_DELETION: u32 = 4;

/// What a request to the bucket is for.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Load(Box<Rebuilder>),
    /// The segments of a partition that is being restored count only with their manifest.
    AwaitRestore(ManifestLoader),
    Put(Update),
    IdentifyLoaded(Listing, Option<Box<Manifest>>),
    /// With the names of the manifests.
    IdentifyCommitted(Listing, Update, Vec<String>),
    /// Lists the manifests, to see that the new one is the newest.
    Verify(Update),
    ListSegments,
}

/// How a leader's log relates to its manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Continues,
    /// The log has lost records that the bucket has.
    Behind,
    /// It has also taken newer records, from this offset on.
    Diverges(Offset),
}

fn relate(log: &Log, manifest: &Manifest) -> Relation {
    let is_shared = |segment: &RemoteSegment| {
        let has_same_epoch = || {
            log.epochs().at(segment.end.plus(-1)).is_none_or(|epoch| epoch == segment.last_epoch)
        };
        segment.end <= log.start() || (segment.end <= log.end() && has_same_epoch())
    };
    // An earlier leader cannot have deleted the records of a later one.
    let epoch = manifest.leader_epoch();
    let is_start_shared =
        epoch.0 < 0 || manifest.start() <= log.epochs().end_of(epoch, log.end()).1.max(log.start());
    let continues = manifest.end() <= log.end()
        && is_start_shared
        && manifest.segments().back().is_none_or(is_shared);
    if required!(RemoteDivergenceIgnored, continues) {
        return Relation::Continues;
    }
    if log.epochs().latest() <= Some(manifest.data_epoch()) {
        return Relation::Behind;
    }
    // The log has all offsets from here on, so the bucket gives up none that only it has.
    Relation::Diverges(
        manifest
            .segments()
            .iter()
            .rfind(|it| is_shared(it))
            .map_or(Offset::ZERO, |it| it.end)
            .max(log.start()),
    )
}

/// The manifest that was `found` in the bucket, or else a new one.
fn initial_manifest(
    cx: &Context,
    replicas: &ReplicaManager,
    id: PartitionId,
    log: &Log,
    (origin, lineage): (Origin, u64),
    found: Option<Manifest>,
) -> Manifest {
    // Only a manifest on which no local retention can have relied may give up records. Under
    // another URL, that is unknown.
    let is_first_bucket = cx
        .bucket_url()
        .is_some_and(|url| origin == Origin::Altered { bucket: remote::checksum(url) });
    let is_provisional =
        is_first_bucket && lineage == 0 && replicas.remote().bucket_start(id).is_none();
    let mut manifest = match found {
        Some(manifest) => manifest,
        None if is_provisional => Manifest::provisional(log.start()),
        None => Manifest::empty(replicas.remote().recorded_start(id, log)),
    };
    let is_lost = manifest.rebuilt().is_some() && manifest.segments().is_empty();
    manifest.set_provisional(is_provisional && (manifest.is_provisional() || is_lost));
    manifest
}

/// Another cluster may have uploaded other records at the offsets that `log` has. An empty log is
/// new, and continues after the bucket's records.
fn take_over(
    cx: &mut Context,
    manifest: &mut Manifest,
    log: &Log,
    lineage: u64,
    epoch: LeaderEpoch,
) {
    if log.end() > Offset::ZERO && manifest.end() > log.start() {
        let (name, start, end) = (log.name(), log.start(), manifest.end());
        cx.warn(format!(
            "{name}: the bucket was taken over; replacing its offsets {start} to {end} with the \
             local records"
        ));
        manifest.truncate(start);
    }
    manifest.adopt(lineage, epoch);
}

/// The manifest is from the leader of epoch `newer`. Returns the error for the writer.
fn on_deposed(
    replicas: &mut ReplicaManager,
    id: PartitionId,
    epoch: LeaderEpoch,
    newer: LeaderEpoch,
) -> String {
    replicas.remote_mut().on_newer_manifest(id, newer);
    format!(
        "rejecting writes, because the bucket has leader epoch {newer} and this broker leads in \
         epoch {epoch}"
    )
}

fn warn_of_untiered(cx: &mut Context, log: &Log, end: Offset, start: Offset) {
    cx.warn(format!(
        "{}: the log now starts at {start}, because offsets {end} to {start} were deleted before \
         it was tiered",
        log.name()
    ));
}

/// Whether a restore may still be copying the partition's segments.
fn is_restoring(replicas: &ReplicaManager, id: PartitionId) -> bool {
    let is_restored =
        |origin| matches!(origin, Origin::Restored { partitions, .. } if id.index.0 < partitions);
    replicas.remote().topic(id).is_some_and(|topic| is_restored(topic.origin))
        && replicas.log(id).is_none_or(|log| log.end() == Offset::ZERO)
}

/// Drops the segments that must be uploaded again: those from `lost` or from a gap on, and those
/// that differ from the log.
fn drop_replaced(
    cx: &mut Context,
    manifest: &mut Manifest,
    log: &Log,
    lost: Option<RemoteSegment>,
) {
    let is_local = |segment: &RemoteSegment| {
        log.start() < segment.end && relate(log, manifest) == Relation::Continues
    };
    if let Some(segment) = lost.filter(|segment| manifest.lists(segment.name) && is_local(segment))
    {
        let from = segment.base.max(log.start());
        cx.warn(format!(
            "{}: a segment in the bucket is missing or corrupt; uploading again from offset {from}",
            log.name()
        ));
        manifest.truncate(from);
    }
    let gap = manifest.gaps(manifest.end()).find(|gap| log.start() < gap.end);
    if let Some(gap) = gap
        && relate(log, manifest) == Relation::Continues
    {
        manifest.truncate(gap.start.max(log.start()));
    }
    if let Relation::Diverges(at) = relate(log, manifest) {
        cx.warn(format!(
            "{}: replacing the uploaded records from offset {at} to {} with newer local ones",
            log.name(),
            manifest.end()
        ));
        manifest.truncate(at);
    }
}

/// The keys of the segments that end at or before `start`.
fn keys_below(dir: PartitionDir, manifest: &Manifest, start: Offset) -> Vec<String> {
    let below = manifest.segments().iter().take_while(|segment| segment.end <= start);
    below.map(|segment| dir.segment(segment.name)).collect()
}

impl Tiering {
    pub(super) fn start_commits(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        let may_write = self.owner.may_write(cx);
        while self.commits.len() < REQUESTS_MAX
            && let Some(id) = self.commit_queue.pop()
        {
            let Some(writer) =
                self.writers.get_mut(&id).filter(|writer| writer.not_before <= cx.now())
            else {
                continue;
            };
            let attempt = Attempt { id, number: writer.attempt };
            if writer.state == State::Unclaimed {
                (writer.state, writer.loaded_from) = (State::Claiming, self.owner.ownership());
                let (rebuilder, op) =
                    Rebuilder::start(writer.dir, replicas.log(id).map_or(Offset::ZERO, Log::start));
                let step = if is_restoring(replicas, id) {
                    Step::AwaitRestore(ManifestLoader::start(writer.dir).0)
                } else {
                    Step::Load(rebuilder.with_log_start(replicas.remote().bucket_start(id)))
                };
                self.commits.insert(cx.remote(op), (attempt, step));
            } else if self.owner.is_doubted()
                && !writer.uploads.is_empty()
                && writer.state == State::Active
            {
                // They may have gone to another bucket.
                self.restart(cx, id);
            } else if !may_write {
                self.waiting.push(id);
            } else if writer.has_update(replicas, id) {
                self.start_update(cx, replicas, attempt);
            }
        }
    }

    /// Writes the next manifest, with the complete uploads and the new log start offset.
    fn start_update(&mut self, cx: &mut Context, replicas: &ReplicaManager, attempt: Attempt) {
        let id = attempt.id;
        let Some(manifest) = replicas.remote().manifest(id) else { return };
        let writer = self.writers.get_mut(&id).expect("the attempt is current");
        writer.state = State::Committing;
        let dir = writer.dir;
        let start = replicas.remote().next_manifest_start(replicas.table(), id);
        let complete = writer.uploads.iter().take_while(|it| it.1).map(|(segment, _)| *segment);
        // After a clean election, earlier leaders have deleted only records from before this epoch.
        let deleted = |leader: &Leader| {
            leader
                .isr()
                .and_then(|isr| isr.highest_start(leader.log.start()))
                .unwrap_or(leader.epoch_start)
        };
        let deletable = replicas.leader(id).map_or(Offset(i64::MAX), deleted);
        let update = manifest.update(start, complete.collect(), deletable);
        mutant!(ObjectsDeletedEarly, self.delete(cx, id, keys_below(dir, manifest, start)));
        self.commits.insert(cx.remote(update.put(dir)), (attempt, Step::Put(update)));
    }

    pub(super) fn on_commit_step(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        (attempt, step): (Attempt, Step),
        outcome: RemoteOutcome,
    ) {
        let Some(dir) = self.current(attempt).map(|writer| writer.dir) else {
            // The other writers must still learn of a wrong bucket.
            if let Step::IdentifyLoaded(listing, _) | Step::IdentifyCommitted(listing, ..) = step {
                drop(self.owner.on_listed(cx, image, &listing, outcome));
            }
            return;
        };
        let id = attempt.id;
        let listed = |outcome: RemoteOutcome, dir: String| {
            outcome.map(RemoteReply::into_names).map_err(|why| format!("cannot list {dir}: {why}"))
        };
        let (identify, listing) = self.owner.list(cx);
        let next = match step {
            Step::Load(loader) => loader.advance(outcome).map(|step| match step {
                LoadStep::Next(loader, op) => Some((op, Step::Load(loader))),
                LoadStep::Done(manifest) => {
                    Some((identify, Step::IdentifyLoaded(listing, manifest.map(Box::new))))
                }
            }),
            Step::AwaitRestore(loader) => {
                loader.advance(outcome).map_err(String::from).map(|step| match step {
                    LoadStep::Next(loader, op) => Some((op, Step::AwaitRestore(loader))),
                    LoadStep::Done(manifest) => {
                        Some((identify, Step::IdentifyLoaded(listing, manifest.map(Box::new))))
                    }
                })
            }
            Step::IdentifyLoaded(listing, manifest) => {
                // A segment that was missing from another bucket may be in this one.
                let lost = self.current(attempt).and_then(|writer| writer.lost.take());
                let identified = self.owner.on_listed(cx, image, &listing, outcome);
                let claim = identified.and_then(|_| {
                    self.on_loaded(cx, image, replicas, id, manifest.map(|it| *it), lost)
                });
                claim.map(|claim| claim.map(|claim| (claim.put(dir), Step::Put(claim))))
            }
            Step::Put(update) => self.on_manifest_written(cx, replicas, id, update, outcome),
            Step::Verify(update) => listed(outcome, dir.manifests())
                .map(|names| Some((identify, Step::IdentifyCommitted(listing, update, names)))),
            Step::IdentifyCommitted(listing, update, names) => {
                self.owner.on_listed(cx, image, &listing, outcome).and_then(|_| {
                    if !self.owner.may_write(cx) {
                        return Err(NOT_WRITABLE.to_owned());
                    }
                    self.on_listed(cx, image, replicas, id, update, &names)
                })
            }
            Step::ListSegments if !self.owner.may_write(cx) => Err(NOT_WRITABLE.to_owned()),
            Step::ListSegments => listed(outcome, dir.segments()).map(|names| {
                self.delete_orphans(cx, replicas, id, &names);
                None
            }),
        };
        match next {
            Ok(Some((op, step))) => self.commits.insert(cx.remote(op), (attempt, step)),
            Ok(None) => {}
            Err(why) => self.fail(cx, replicas, id, &why),
        }
    }

    /// Returns the claim to commit. Without one, the writer waits or has backed off.
    fn on_loaded(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        id: PartitionId,
        found: Option<Manifest>,
        lost: Option<RemoteSegment>,
    ) -> Result<Option<Update>, String> {
        let writer = self.writers.get_mut(&id).expect("the attempt is current");
        let lineage = self.owner.lineage();
        let (dir, epoch) = (writer.dir, writer.epoch);
        if writer.loaded_from != self.owner.ownership() {
            probe!("a manifest is loaded again, because it may be from another bucket");
            writer.state = State::Unclaimed;
            return Ok(None);
        }
        if lineage == 0 && found.as_ref().is_some_and(|manifest| manifest.lineage() != 0) {
            return Err("another copy of this cluster has taken the bucket over".to_owned());
        }
        let may_write = self.owner.may_write(cx);
        if !may_write {
            probe!("a leader waits until the bucket may be written");
            writer.state = State::Waiting;
            self.waiting.push(id);
        }
        if writer.loaded_from != Some(Ownership::Own) {
            if let Some(manifest) = found
                && replicas.remote().manifest(id).is_none()
            {
                replicas.remote_mut().set_manifest(cx, id, dir, manifest, false);
            }
            return Ok(None);
        }
        let ready = replicas.log(id).zip(replicas.remote().topic(id).map(|topic| topic.origin));
        let Some((log, origin)) = ready.filter(|_| found.is_some() || !is_restoring(replicas, id))
        else {
            writer.failures = writer.failures.min(1);
            self.restart(cx, id);
            return Ok(None);
        };
        let mut manifest = initial_manifest(cx, replicas, id, log, (origin, lineage), found);
        if manifest.lineage() != lineage {
            take_over(cx, &mut manifest, log, lineage, epoch);
        }
        if manifest.leader_epoch() > epoch {
            probe!("a deposed leader finds the manifest of its successor");
            return Err(on_deposed(replicas, id, epoch, manifest.leader_epoch()));
        }
        if let Some(why) = manifest.rebuilt() {
            cx.warn(format!("{}: rebuilt the manifest from its segments: {why}", log.name()));
        }
        drop_replaced(cx, &mut manifest, log, lost);
        let start = manifest.start_with(log.start());
        let recorded = replicas.remote().next_manifest_start(replicas.table(), id);
        if manifest.end().max(recorded) < start {
            warn_of_untiered(cx, log, manifest.end(), start);
        }
        writer.gap = manifest.gaps(log.start()).last().filter(|gap| gap.end > start);
        writer.has_compared = relate(log, &manifest) == Relation::Continues;
        let is_blocked = !may_write || writer.refused_commits >= REFUSALS_BEFORE_DELETION;
        replicas.remote_mut().set_manifest(cx, id, dir, manifest, true);
        if is_blocked && replicas.remote().awaits_manifest(image, id) {
            probe!("a leader serves after an unclean election before it can claim the manifest");
            self.continue_manifest(cx, image, replicas, id);
        }
        let manifest = if may_write { replicas.remote().manifest(id) } else { None };
        Ok(manifest.map(|manifest| manifest.claim(epoch, start.max(recorded))))
    }

    /// Returns the listing that verifies a written manifest.
    fn on_manifest_written(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        id: PartitionId,
        update: Update,
        outcome: RemoteOutcome,
    ) -> Result<Option<(RemoteOp, Step)>, String> {
        let dir = self.writers[&id].dir;
        if let Some(why) = guard!(FailedCommitTrusted, outcome.err()) {
            mutant!(CommitNotRetried, return Ok(None));
            if why != RemoteFault::Exists {
                let start =
                    update.start().min(replicas.remote().next_manifest_start(replicas.table(), id));
                self.on_refused(cx, replicas, id, start);
            }
            return Err(format!("cannot write {}: {why}", dir.manifest(update.sequence())));
        }
        Ok(Some((RemoteOp::List { dir: dir.manifests() }, Step::Verify(update))))
    }

    /// A full bucket takes no manifest until segments are deleted, so those below the new `start`
    /// go first.
    fn on_refused(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        id: PartitionId,
        start: Offset,
    ) {
        let writer = self.writers.get_mut(&id).expect("the attempt is current");
        writer.refused_commits += 1;
        let keys =
            replicas.remote().manifest(id).map_or_default(|it| keys_below(writer.dir, it, start));
        if writer.refused_commits >= REFUSALS_BEFORE_DELETION
            && self.owner.may_write(cx)
            && guard!(DeletionAwaitsWrite, !keys.is_empty())
        {
            probe!("segments are deleted before their manifest, because the bucket may be full");
            self.delete(cx, id, keys);
        }
    }

    /// Completes a commit. Returns the request that follows it, if any.
    fn on_listed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        id: PartitionId,
        update: Update,
        names: &[String],
    ) -> Result<Option<(RemoteOp, Step)>, String> {
        let writer = self.writers.get_mut(&id).expect("the attempt is current");
        if guard!(FailedCommitTrusted, sequences(names).max() != Some(update.sequence())) {
            return Err(format!(
                "{} is not the newest manifest",
                writer.dir.manifest(update.sequence())
            ));
        }
        let dir = writer.dir;
        let is_claim = std::mem::replace(&mut writer.state, State::Active) == State::Claiming;
        writer.refused_commits = 0;
        self.uploaded_bytes += writer
            .uploads
            .drain(..update.added())
            .map(|(segment, _)| u64::from(segment.bytes))
            .sum::<u64>();
        let dropped = replicas.remote_mut().update_manifest(cx, id, update);
        let Some(manifest) = replicas.remote().manifest(id) else { return Ok(None) };
        let outdated = sequences(names)
            .filter(|sequence| !manifest.needs(*sequence))
            .map(|sequence| dir.manifest(sequence));
        let keys = outdated.chain(dropped.into_iter().map(|name| dir.segment(name))).collect();
        self.delete(cx, id, keys);
        if is_claim && !self.continue_manifest(cx, image, replicas, id) {
            self.restart(cx, id);
            return Ok(None);
        }
        let writer = self.writers.get_mut(&id).expect("the attempt is current");
        // A claim alone does not show that uploads work.
        let is_due = |from| super::delayed_from(cx, replicas, id, from).is_none_or(|at| at > from);
        if !is_claim || !writer.backlog(replicas, id).is_some_and(|(_, it)| is_due(it.start)) {
            writer.failures = 0;
        }
        retention::delete_local(cx, replicas, id, writer);
        if !std::mem::take(&mut writer.checks_orphans) {
            return Ok(None);
        }
        (writer.orphans_at, writer.orphan_checks_left) = (
            cx.now().after(self.config.orphan_interval),
            writer.orphan_checks_left.saturating_sub(1),
        );
        Ok(Some((RemoteOp::List { dir: dir.segments() }, Step::ListSegments)))
    }

    /// Makes the log continue the manifest. Returns `false` if it has changed so that it must be
    /// compared again.
    fn continue_manifest(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        id: PartitionId,
    ) -> bool {
        let Some((log, manifest)) = replicas.log(id).zip(replicas.remote().manifest(id)) else {
            return false;
        };
        let (relation, end, local_start) = (relate(log, manifest), manifest.end(), log.start());
        match relation {
            Relation::Continues => {}
            Relation::Diverges(_) => return false,
            Relation::Behind => {
                probe!("a leader restarts its log at the end of the bucket's records");
                let text = format!(
                    "{}: the bucket has records up to offset {end} that this log lacks; \
                     restarting the log there",
                    log.name()
                );
                if log.end() == Offset::ZERO {
                    cx.info(text)
                } else {
                    cx.warn(format!(
                        "{text}, and discarding the local offsets {local_start} to {}",
                        log.end()
                    ))
                }
                replicas.replace_log(cx, id, end);
            }
        }
        let writer = self.writers.get_mut(&id).expect("the attempt is current");
        (writer.next_number, writer.has_compared) = (0, true);
        replicas.on_manifest_verified(cx, image, id, writer.epoch);
        mutant!(RemoteStartReset, replicas.delete_records(cx, id, local_start));
        true
    }

    /// A segment that is not listed never will be, unless this writer has yet to commit it.
    fn delete_orphans(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        id: PartitionId,
        names: &[String],
    ) {
        let (writer, Some(manifest)) = (&self.writers[&id], replicas.remote().manifest(id)) else {
            return;
        };
        let next = SegmentName { term: manifest.term(), number: writer.next_number };
        let pending = guard!(OrphanCheckTakesUploads, writer.uploads.front())
            .map_or(next, |(segment, _)| segment.name);
        let orphans = names
            .iter()
            .filter_map(|name| SegmentName::parse(name))
            .filter(|name| *name < pending && !manifest.lists(*name));
        let keys: Vec<String> = orphans.map(|name| writer.dir.segment(name)).collect();
        if guard!(OrphansStay, !keys.is_empty()) {
            probe!("orphaned remote segments are deleted");
            self.delete(cx, id, keys);
        }
    }

    fn delete(&mut self, cx: &mut Context, id: PartitionId, keys: Vec<String>) {
        if !keys.is_empty() {
            self.deletions.insert(cx.remote(RemoteOp::Delete { keys }), id);
        }
    }
}
