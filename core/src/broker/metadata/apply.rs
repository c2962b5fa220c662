//! Applies committed records to the image and to the local replicas.
//!
//! One batch can change every partition, so a running broker applies it in steps, and serves
//! requests in between. Until it is done, it acts on an earlier image, as any lagging broker does.

use super::{MetadataEvent, MetadataManager, internal_topics};
use crate::broker::context::{Context, Deadline, Phase};
use crate::broker::replica::{METADATA, ReplicaManager};
use klamm_coordinator::runtime::Steps;
use klamm_metadata::controller::Committed;
use klamm_metadata::quorum::Quorum;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{Offset, PartitionId};
use klamm_protocol::probe;

/// The committed records that wait for their step.
#[derive(Clone, Debug)]
pub(super) struct Backlog {
    steps: Steps,
    /// Their end offset, if there are any.
    end: Option<Offset>,
    /// The logs that earlier steps have begun to create. The next response waits for them.
    creating: SortedSet<PartitionId>,
}

impl Backlog {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            steps: Steps::new(cx.metadata_step_records()),
            end: None,
            creating: SortedSet::new(),
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.end.and(self.steps.deadline()).map(|at| (at, "next step of committed metadata"))
    }
}

impl MetadataManager {
    /// Applies the records below `high`, now or in later steps.
    pub(super) fn apply_committed(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        high: Offset,
    ) {
        // A starting broker must skip old images, which could delete replicas that a later one
        // assigns to it again. A new leader of the quorum is not active before it has applied all.
        let is_activating = replicas.leader(METADATA).is_some() && !self.is_active();
        if cx.phase() != Phase::Running || is_activating {
            self.apply_at_most(cx, replicas, high, usize::MAX);
            return;
        }
        self.backlog.steps.advance(cx.now());
        let work_max = if self.backlog.steps.may_work() { cx.metadata_step_records() } else { 0 };
        let work = self.apply_at_most(cx, replicas, high, work_max);
        self.backlog.steps.add_work(cx.now(), work);
    }

    /// Handles the backlog's deadline.
    pub(super) fn continue_backlog(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        if let Some(end) = self.backlog.end {
            self.apply_committed(cx, replicas, end);
        }
    }

    /// Applies the whole backlog at once, so that the image is at the end of a batch.
    pub(super) fn finish_backlog(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        if let Some(end) = self.backlog.end {
            self.apply_at_most(cx, replicas, end, usize::MAX);
        }
    }

    /// Returns the work done.
    fn apply_at_most(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        high: Offset,
        work_max: usize,
    ) -> usize {
        let high = self.backlog.end.take().map_or(high, |end| end.max(high));
        if self.is_below_recovery_floor(cx, replicas) {
            return 0;
        }
        let brokers = self.image().brokers().len();
        let Committed { mut changes, done, bytes, work, is_incomplete } =
            match self.images.commit_at_most(high, work_max) {
                Ok(committed) => committed,
                Err(why) => {
                    cx.halt_on_metadata(why);
                    return 0;
                }
            };
        self.backlog.end = is_incomplete.then_some(high);
        if self.images.is_within_batch() {
            probe!("a metadata batch is applied in several steps");
        }
        if bytes > 0 || !changes.is_empty() {
            let voters = self.quorum.as_ref().map(Quorum::voters);
            self.settings.refresh(cx, self.images.image(), voters, &mut changes);
        }
        self.config_warnings.check(cx, self.images.image(), &changes);
        if self.is_active() && self.image().brokers().len() > brokers {
            internal_topics::warn(cx, self.image());
        }
        self.backlog.creating.extend(replicas.apply_changes(cx, self.images.image(), &changes));
        let creating = if is_incomplete && done.is_empty() {
            SortedSet::new()
        } else {
            std::mem::take(&mut self.backlog.creating)
        };
        if !changes.is_empty() || !done.is_empty() {
            self.events.push_back(MetadataEvent::Committed { changes, proposals: done, creating });
        }
        self.snapshot_if_due(cx, replicas, bytes);
        work
    }
}
