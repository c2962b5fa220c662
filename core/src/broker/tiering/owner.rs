//! Decides whether this broker may write the bucket (docs/internals/adr/0033).
//!
//! Every broker lists the cluster's folder at each interval, and writers do so around each commit.
//! One broker also writes the next generation, and reports that in its heartbeat.

use crate::broker::context::{Alert, Context, Operations};
use klamm_config::remote::{Owner, RemoteConfig, RemoteTopicId, URL};
use klamm_log::remote::generation::{Generation, Generations, Ownership};
use klamm_log::remote::{RemoteOp, RemoteOutcome};
use klamm_metadata::controller::Image;
use klamm_protocol::id::Ticket;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use std::ops::Range;
use std::time::Duration;

/// A listing permits writes for this many intervals. A process that may be a copy of a running
/// cluster waits as long, during which the original writes a generation that the copy does not
/// know.
const LEASE_INTERVALS: u32 = 3;
/// A bucket that has refused this many generations in a row is full, and must be emptied without
/// one.
const REFUSALS_MAX: u32 = 3;

/// Why a sequence of writes ends early.
pub(super) const NOT_WRITABLE: &str = "the bucket is no longer identified as this cluster's";

/// A listing of the cluster's folder that is in flight.
#[derive(Clone, Debug)]
pub(super) struct Listing {
    record: Generations,
    started: Instant,
}

#[derive(Clone, Debug)]
enum Step {
    List(Listing),
    /// The generation is written next.
    Prune(Generation),
    Put(Generation),
    /// Shows whether the generation has reached the right bucket.
    Confirm(Listing, Generation),
}

#[derive(Clone, Debug)]
pub(super) struct BucketOwner {
    interval: Duration,
    retry: Duration,
    owner: Option<Owner>,
    record: Generations,
    record_at: Instant,
    /// The number of the next generation when this broker began to serve.
    first_number: u64,
    /// What the last listing showed, and when it ended.
    found: Option<(Ownership, Instant)>,
    /// Since when all listings have shown the folder as the cluster's own.
    own_since: Option<Instant>,
    /// The last listing had the announced generation.
    has_seen_next: bool,
    /// No other writer has shown up for three intervals, so this process may write generations.
    has_waited: bool,
    refusals: u32,
    /// This process is not part of a copy of a running cluster.
    is_trusted: bool,
    /// Since when no listing has succeeded or shown the folder as the cluster's own.
    failing_since: Option<Instant>,
    steps: Operations<Step>,
    next_at: Instant,
}

impl BucketOwner {
    pub(super) fn new(config: &RemoteConfig) -> Self {
        let interval = config.task_interval.clamp(Duration::from_secs(1), Duration::from_secs(10));
        Self {
            interval,
            retry: config.backoff.saturating_mul(2).min(interval),
            owner: None,
            record: Generations::default(),
            record_at: Instant::default(),
            first_number: 0,
            found: None,
            own_since: None,
            has_seen_next: false,
            has_waited: false,
            refusals: 0,
            is_trusted: false,
            failing_since: None,
            steps: Operations::default(),
            next_at: Instant::default(),
        }
    }

    pub(super) fn start(&mut self, cx: &Context, image: &Image) {
        self.on_metadata_changed(cx, image);
        // Without a generation, waiting would reveal no other writer.
        (self.first_number, self.is_trusted) =
            (self.record.next.number, !self.record.has_written());
    }

    pub(super) fn on_metadata_changed(&mut self, cx: &Context, image: &Image) {
        let owner = image.last_remote_id().map(RemoteTopicId::owner);
        let record = image.generations();
        if (owner, &record) == (self.owner, &self.record) {
            return;
        }
        // A copy knows the first token too. The second was drawn since, and the next listing shows
        // whether a copy has written one of its own.
        let is_proven = !self.is_trusted && record.next.number > self.first_number + 1;
        if record.is_taking_over() || is_proven {
            self.found = None;
        }
        self.is_trusted |= is_proven;
        (self.owner, self.record, self.record_at) = (owner, record, cx.now());
        if !self.may_write(cx) {
            self.next_at = cx.now();
        }
    }

    pub(super) fn lineage(&self) -> u64 {
        self.record.lineage
    }

    fn lease(&self) -> Duration {
        self.interval * LEASE_INTERVALS
    }

    pub(super) fn may_write(&self, cx: &Context) -> bool {
        self.is_trusted
            && self.found.is_some_and(|(found, at)| {
                found == Ownership::Own && cx.now().since(at) < self.lease()
            })
    }

    /// Whether this is the broker that writes what the cluster has only once: the active one with
    /// the lowest id, or the next while that writes no generation. It does no harm if several
    /// believe so.
    pub(super) fn is_in_charge(&self, cx: &Context, image: &Image) -> bool {
        let Some(rank) =
            image.brokers().keys().filter(|id| image.is_active(**id)).position(|id| *id == cx.me())
        else {
            return false;
        };
        let wrote_last = cx.written_generation().number > 0
            && cx.written_generation().number + 1 == self.record.next.number;
        wrote_last || cx.now().since(self.record_at) >= self.lease().saturating_mul(rank as u32)
    }

    /// Whether the bucket has been identified for three intervals of this time, so that a swap
    /// would have shown.
    pub(super) fn was_own_during(&self, cx: &Context, time: Range<Instant>) -> bool {
        self.may_write(cx)
            && self.own_since.is_some_and(|own| own.max(time.start).after(self.lease()) <= time.end)
    }

    /// What the last listing has shown. A process that finds the bucket its own may still have to
    /// prove that it is no copy.
    pub(super) fn ownership(&self) -> Option<Ownership> {
        self.found.map(|(found, _)| found)
    }

    /// Whether the last listing has shown another bucket or another writer.
    pub(super) fn is_doubted(&self) -> bool {
        self.found.is_some_and(|(found, _)| found != Ownership::Own)
    }

    /// Whether it has been unable to write for longer than a restart explains.
    pub(super) fn is_failing(&self, cx: &Context) -> bool {
        self.failing_since.is_some_and(|since| cx.now().since(since) >= self.lease())
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        (self.owner.is_some() && self.steps.len() == 0).then_some(self.next_at)
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context) {
        if self.deadline().is_some_and(|at| at <= cx.now()) {
            let (op, listing) = self.list(cx);
            self.steps.insert(cx.remote(op), Step::List(listing));
        }
    }

    pub(super) fn list(&self, cx: &Context) -> (RemoteOp, Listing) {
        let dir = self.owner.expect("a topic has been tiered").to_string();
        (RemoteOp::List { dir }, Listing { record: self.record.clone(), started: cx.now() })
    }

    /// Evaluates a listing. The error says why the bucket cannot even be read.
    pub(super) fn on_listed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        listing: &Listing,
        outcome: RemoteOutcome,
    ) -> Result<Vec<String>, String> {
        let names = match outcome {
            Ok(reply) => reply.into_names(),
            Err(fault) => {
                return Err(self.on_problem(cx, image, format!("cannot list the bucket: {fault}")));
            }
        };
        // The listing shows the folder at some moment between the two records.
        let was_own = listing.record.lineage == self.record.lineage
            && listing.record.ownership(&names) == Ownership::Own;
        let found = if was_own { Ownership::Own } else { self.record.ownership(&names) };
        self.found = Some((found, cx.now()));
        let had_seen_next = std::mem::replace(
            &mut self.has_seen_next,
            names.contains(&self.record.next.to_string()),
        );
        // A copy that has started a moment earlier may have written it.
        self.own_since.take_if(|_| {
            self.has_seen_next && !had_seen_next && !self.has_waited && !self.is_trusted
        });
        self.own_since = (found == Ownership::Own).then(|| self.own_since.unwrap_or(cx.now()));
        self.has_waited |=
            self.own_since.is_some_and(|since| since.after(self.lease()) <= listing.started);
        self.is_trusted |= found == Ownership::Unclaimed;
        let owner = self.owner.expect("it was listed");
        match found {
            Ownership::Own => {
                self.failing_since = None;
                cx.set_alert(Alert::Bucket, None);
            }
            Ownership::Unclaimed => drop(self.on_problem(
                cx,
                image,
                format!("the folder {owner} of the bucket has no generation yet"),
            )),
            Ownership::Foreign => {
                probe!("a broker finds a generation that its metadata does not have");
                let why = format!(
                    "another copy of this cluster has written the folder {owner} of the bucket, \
                     or the metadata is outdated, so the bucket is read-only. To write it from \
                     this cluster, see `klamm cluster take-over-bucket --help`"
                );
                let why = self.on_problem(cx, image, why);
                cx.report_bucket_error(&why);
            }
            Ownership::Missing => {
                probe!("a broker does not find the cluster's generation in the bucket");
                let why = format!(
                    "the folder {owner} of the bucket is missing or outdated, so the bucket is \
                     not used. Check that {URL} names the right bucket, and check its endpoint or \
                     volume. If it is lost or restored from a backup, see `klamm cluster \
                     take-over-bucket --help`"
                );
                return Err(self.on_problem(cx, image, why));
            }
        }
        Ok(names)
    }

    /// Raises the alert if the problem lasts. A broker whose metadata lags has one for a moment.
    fn on_problem(&mut self, cx: &mut Context, image: &Image, why: String) -> String {
        self.failing_since.get_or_insert(cx.now());
        let is_shown = self.is_failing(cx) && image.tiered_topics().next().is_some();
        cx.set_alert(Alert::Bucket, is_shown.then(|| format!("broker {}: {why}", cx.me())));
        why
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.steps.contains(ticket)
    }

    pub(super) fn on_remote(
        &mut self,
        cx: &mut Context,
        image: &Image,
        ticket: Ticket,
        outcome: RemoteOutcome,
    ) {
        let (Some(step), Some(owner)) = (self.steps.take(ticket), self.owner) else { return };
        let next = match (step, outcome) {
            (Step::List(listing), outcome) => self
                .on_listed(cx, image, &listing, outcome)
                .map(|names| self.raise(cx, image, &listing, &names)),
            (Step::Prune(_), Err(fault)) if self.record.is_taking_over() => {
                Err(format!("cannot delete the earlier generations: {fault}"))
            }
            (Step::Prune(_), _)
                if !matches!(self.ownership(), Some(Ownership::Own | Ownership::Unclaimed)) =>
            {
                Ok(None)
            }
            // The next round repeats a deletion.
            (Step::Prune(next), _) => Ok(Some(put(owner, next))),
            (Step::Put(next), Err(fault)) => {
                self.refusals = self.refusals.saturating_add(1);
                self.is_trusted |= self.refusals >= REFUSALS_MAX;
                Err(format!("cannot write {}: {fault}", next.key(owner)))
            }
            (Step::Put(next), Ok(_)) => {
                self.refusals = 0;
                let (op, listing) = self.list(cx);
                Ok(Some((op, Step::Confirm(listing, next))))
            }
            (Step::Confirm(listing, next), outcome) => {
                self.on_listed(cx, image, &listing, outcome).map(|names| {
                    if self.ownership() != Some(Ownership::Foreign)
                        && names.contains(&next.to_string())
                    {
                        cx.set_written_generation(next);
                    }
                    None
                })
            }
        };
        match next {
            Ok(Some((op, step))) => self.steps.insert(cx.remote(op), step),
            Ok(None) => {}
            Err(why) => cx.report_bucket_error(&why),
        }
        self.next_at = cx.now().after(if self.failing_since.is_some() && !self.is_failing(cx) {
            self.retry
        } else {
            self.interval
        });
    }

    /// The first request that writes the next generation, if that is this broker's task.
    fn raise(
        &self,
        cx: &Context,
        image: &Image,
        listing: &Listing,
        names: &[String],
    ) -> Option<(RemoteOp, Step)> {
        let (owner, next) = (self.owner?, self.record.next);
        let is_allowed = match self.found?.0 {
            Ownership::Own => self.is_trusted || self.has_waited,
            Ownership::Unclaimed => true,
            Ownership::Foreign | Ownership::Missing => false,
        };
        if !is_allowed
            || next.number == 0
            || listing.record != self.record
            || !self.is_in_charge(cx, image)
        {
            return None;
        }
        let keys: Vec<String> =
            self.record.obsolete(names).map(|generation| generation.key(owner)).collect();
        Some(if keys.is_empty() {
            put(owner, next)
        } else {
            (RemoteOp::Delete { keys }, Step::Prune(next))
        })
    }
}

fn put(owner: Owner, generation: Generation) -> (RemoteOp, Step) {
    (
        RemoteOp::Put { key: generation.key(owner), content: Vec::new(), is_exclusive: false },
        Step::Put(generation),
    )
}
