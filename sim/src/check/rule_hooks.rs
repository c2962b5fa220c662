//! Connects the oracle to the rules about time and causes, which need a plan.

use super::Oracle;
use super::features::Features;
use super::rules::{Rules, Run};
use crate::plan::Plan;
use crate::workload::operation::Operations;
use crate::world::health::Health;
use klamm_config::Durability;
use klamm_protocol::id::Offset;
use std::time::Duration;

impl Oracle {
    /// Switches the rules on.
    pub(crate) fn enable_rules(&mut self, plan: &Plan, operations: Operations) {
        self.rules = Some(Box::new(Rules::new(Run::new(plan, operations))));
        self.loses_page_cache = plan.durability == Durability::PageCache
            && plan.faults.iter().any(|(_, fault)| fault.loses_power());
        self.keeps_producers = true;
        self.access.allows_by_default = plan.security.is_some_and(|knobs| knobs.allows_by_default);
        let correct = crate::plan::nodes::properties(plan, plan.nodes)
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value));
        self.correct_file = Some(correct.collect());
    }

    /// The run's clock has reached `now`, in ns.
    pub(crate) fn advance(&mut self, now: u64) {
        self.access.advance(now);
        self.advance_time(now);
        self.advance_bucket(now);
        if let Some(rules) = &mut self.rules {
            rules.advance(now, &self.image);
        }
    }

    /// A node's process has ended.
    pub(crate) fn on_exit(&mut self, node: u32) {
        self.node_mut(node).has_exited = true;
        self.access.on_exit(node);
        if let Some(rules) = &mut self.rules {
            rules.on_exit(node);
        }
    }

    pub(crate) fn is_running(&self, node: u32) -> bool {
        self.nodes.get(&node).is_some_and(|node_state| !node_state.has_exited)
    }

    /// What a recovered cluster still lacks: an active controller, nodes that have the metadata up
    /// to `applied`, and complete ISRs.
    pub(crate) fn unrecovered(&self, plan: &Plan, applied: Offset) -> Option<String> {
        let run = &self.rules.as_ref()?.run;
        // An active controller gets heartbeats and fetches several times per second.
        if run.controller.is_none_or(|active| {
            Duration::from_nanos(run.now - active.last_seen) > Duration::from_secs(2)
        }) {
            return Some("there is no active controller".to_owned());
        }
        let behind = plan.nodes().find(|node| {
            self.nodes
                .get(node)
                .is_none_or(|node_state| node_state.has_exited || node_state.applied < applied)
        });
        let incomplete = || self.incomplete(&plan.brokers().collect::<Vec<_>>()).into_iter().next();
        behind
            .map(|node| format!("node {node} has not caught up with the metadata log"))
            .or_else(incomplete)
    }

    /// The load and its faults have ended.
    pub(crate) fn end_load(&mut self) {
        self.features.close();
        self.heal_bucket();
    }

    pub(crate) fn take_features(&mut self) -> Features {
        std::mem::take(&mut self.features)
    }

    /// The number of FetchSnapshot requests for the metadata log so far.
    pub(crate) fn snapshot_fetches(&self) -> u64 {
        self.rules.as_ref().map_or(0, |rules| rules.run.snapshot_fetches)
    }

    pub(crate) fn health(&mut self) -> &mut Health {
        &mut self.rules.as_mut().expect("runners call `enable_rules` first").run.health
    }

    /// The active controller, and the voters that it knows.
    pub(crate) fn quorum(&self) -> Option<(u32, &[u32])> {
        let run = &self.rules.as_ref()?.run;
        Some((run.controller?.node, &run.voters))
    }

    /// Whether a rule still waits for the cluster to recover from the outage.
    pub(crate) fn is_recovering(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.is_pending(&self.image))
    }
}
