//! The oracle, which observes the nodes of both tiers from the inside: their store operations,
//! their responses, and their state after every event.
//!
//! It keeps the [`Facts`] that several checks share, and passes each event to the checks in
//! `rules`, which read those facts and keep any other state to themselves.

pub(crate) mod at_rest;
mod by_offset;
mod catch_up;
mod committed_log;
mod compacted;
mod convergence;
pub(crate) mod corruption;
pub mod derived;
mod events;
mod exchanges;
mod facts;
mod fault_bounds;
mod faults;
pub(crate) mod features;
mod inspection;
mod node_state;
mod replica;
#[cfg(madsim)]
pub(crate) mod restore;
mod rule;
mod rules;
mod run;
mod store;
#[cfg(test)]
mod tests;
mod time;
pub(crate) mod values;

pub use convergence::Progress;
pub use facts::Facts;
pub(crate) use facts::is_in_known_directory;
pub(crate) use faults::CopiedReplicas;

use crate::plan::Plan;
use crate::workload::group_deletions::GroupDeletions;
use crate::workload::operation::Operations;
use crate::workload::tiering::Uploaded;
use crate::world::bucket::Bucket;
use crate::world::health::Health;
use klamm_config::Durability;
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use rules::Rules;
use rules::bucket::BucketState;
use rules::coordinators::Coordinators;
use std::collections::BTreeSet;
use std::ops::Deref;

/// The file with a voter's vote.
const ELECTION_FILE: &str = "__cluster_metadata-0/quorum-state";

/// Observes all nodes and checks the invariants. It dereferences to what it knows of them.
#[derive(Debug)]
pub struct Oracle {
    facts: Facts,
    rules: Rules,
}

impl Deref for Oracle {
    type Target = Facts;

    fn deref(&self) -> &Facts {
        &self.facts
    }
}

impl Oracle {
    /// An oracle for a new cluster with these initial voters, whose brokers complete appends
    /// according to `durability`.
    #[must_use]
    pub fn new(first_voters: BTreeSet<Voter>, durability: Durability) -> Self {
        let is_page_cache_mode = durability == Durability::PageCache;
        let facts =
            Facts { first_voters, is_page_cache_mode, applied: Offset(-1), ..Facts::default() };
        Self { facts, rules: Rules::default() }
    }

    /// Switches on the rules that need a plan.
    pub(crate) fn enable_rules(&mut self, plan: &Plan, operations: Operations) {
        self.facts.run = Some(run::Run::new(plan, operations));
        self.rules.planned = Some(Default::default());
    }

    /// Switches on the comparisons with the true time, for a run that began at `origin`.
    pub(crate) fn enable_time_checks(&mut self, plan: &Plan, origin: Timestamp) {
        self.facts.time = Some(time::TrueTime::new(plan, origin));
    }

    /// Gives the run a bucket, if its plan has one.
    pub(crate) fn enable_bucket(&mut self, plan: &Plan, uploaded: Uploaded) {
        if let Some(knobs) = plan.tiering {
            uploaded.add_bucket();
            self.facts.uploaded = Some(uploaded.clone());
            self.rules.bucket = Some(BucketState::new(plan, knobs, uploaded));
        }
    }

    pub(crate) fn enable_coordinator_checks(&mut self, plan: &Plan, deletions: GroupDeletions) {
        self.rules.coordinators = Some(Coordinators::new(plan, deletions));
    }

    /// The violations found since the last call.
    pub fn take_violations(&mut self) -> Vec<String> {
        let mut violations = self.rules.violations.take();
        violations.extend(self.stores.take_findings());
        violations
    }

    pub(crate) fn take_features(&mut self) -> features::Features {
        self.features.take()
    }

    pub(crate) fn health(&mut self) -> &mut Health {
        &mut self.facts.run.as_mut().expect("runners call `enable_rules` first").health
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        self.rules.bucket.as_ref().map(BucketState::bucket)
    }

    /// The objects that the bucket lacks or should not have, once all writes have stopped.
    pub(crate) fn unconverged_bucket(&self) -> Option<String> {
        self.rules.bucket.as_ref()?.unconverged(self, &self.rules.cluster.reference)
    }

    /// Whether a rule still waits for the cluster to recover from the outage.
    pub(crate) fn is_recovering(&self) -> bool {
        let planned = self.rules.planned.as_ref().zip(self.planned());
        planned.is_some_and(|(it, run)| it.progress.is_pending(run) || it.timeouts.is_pending())
    }

    /// Whether no data depends on these nodes alone: another node is eligible for each of their
    /// partitions, and the other voters know all that they have promised in the quorum.
    pub(crate) fn can_roll_back(&self, nodes: &[u32]) -> bool {
        self.has_eligible_replicas_besides(nodes)
            && self.rules.cluster.elections.are_promises_known(self, nodes)
    }
}
