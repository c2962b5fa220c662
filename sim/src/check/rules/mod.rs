//! All checks, and the dispatch of events to them.
//!
//! To add one, implement [`Rule`] in a file of its own, and list it below according to how long its
//! state lives. Each entry has the prefix of its violations.

mod access;
mod batches;
mod broker_reports;
pub(super) mod bucket;
mod causes;
mod clean_restart;
mod cleaning;
mod clocks;
mod configs;
pub(super) mod coordinators;
mod copies;
mod corruption_reports;
mod decisions;
mod delete_records;
mod electable;
mod elections;
mod epochs;
mod fetch_responses;
mod kafka_compat;
mod last_known_elr;
mod log_start;
mod markers;
mod metadata;
mod min_isr;
mod placement;
mod producer_ids;
mod producers;
mod progress;
mod quotas;
mod refusals;
mod replacement;
mod replication;
mod response_shape;
mod response_time;
pub(super) mod responses;
mod retention;
mod share_start;
mod share_state;
mod shutdown_files;
mod sole_copy;
mod stale_logs;
mod streams;
#[cfg(test)]
mod tests;
mod timeouts;
mod unknown_proposals;
mod voters;
mod wrong_bucket;

use super::Facts;
use super::rule::Rule;
use super::run::Planned;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::PartitionIndex;
use klamm_spec::Reference;

/// The time between two calls of [`Rule::on_tick`], in ns.
const TICK: u64 = 100_000_000;

/// The prefix that also names the node of the event, and its partition if it has one.
const INVARIANT: &str = "invariant: ";

/// Defines a list of rules. Its `each` is inlined, so that every call of a hook is static, and the
/// compiler removes those that a rule does not implement.
macro_rules! rules {
    ($(#[$doc:meta])* $list:ident { $($name:ident: $rule:ty = $prefix:expr,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Default)]
        pub(super) struct $list {
            $(pub(super) $name: $rule,)*
        }

        impl $list {
            #[inline(always)]
            fn each(&mut self, event: &mut Event<'_>, hook: &impl Fn(&mut dyn Rule) -> Verdict) {
                $(event.judge($prefix, hook(&mut self.$name));)*
            }
        }
    };
}

rules! {
    /// The rules that see all nodes.
    ClusterRules {
        clocks: clocks::Clocks = INVARIANT,
        batches: batches::Batches = INVARIANT,
        reference: Reference = INVARIANT,
        producers: producers::Producers = INVARIANT,
        metadata: metadata::Metadata = INVARIANT,
        last_known_elr: last_known_elr::LastKnownElr = INVARIANT,
        replication: replication::Replication = INVARIANT,
        voters: voters::VoterSets = INVARIANT,
        elections: elections::Elections = INVARIANT,
        cleaning: cleaning::Cleaning = INVARIANT,
        sole_copy: sole_copy::SoleCopy = INVARIANT,
        corruption_reports: corruption_reports::CorruptionReports = INVARIANT,
        fetch_responses: fetch_responses::FetchResponses = INVARIANT,
        kafka_compat: kafka_compat::KafkaCompat = INVARIANT,
        producer_ids: producer_ids::ProducerIds = INVARIANT,
        access: access::Access = "security: ",
    }
}

rules! {
    /// The rules that see all nodes, and only in a run with a plan.
    PlannedRules {
        causes: causes::Causes = "causes: ",
        clean_restart: clean_restart::CleanRestart = "clean-restart: ",
        delete_records: delete_records::DeleteRecords = "delete-records: ",
        electable: electable::Electable = "electable: ",
        placement: placement::Placement = "placement: ",
        progress: progress::Progress = "progress: ",
        response_shape: response_shape::ResponseShape = "response-shape: ",
        response_time: response_time::ResponseTime = "response-time: ",
        share_start: share_start::ShareStart = "share-start: ",
        streams: streams::Streams = "streams: ",
        timeouts: timeouts::Timeouts = "timeouts: ",
    }
}

rules! {
    /// The rules that see one node, until its disk is formatted.
    DiskRules {
        retention: retention::Retention = INVARIANT,
        log_start: log_start::LogStart = INVARIANT,
        replacement: replacement::Replacement = INVARIANT,
        broker_reports: broker_reports::BrokerReports = INVARIANT,
    }
}

rules! {
    /// The rules that see one process of a node.
    ProcessRules {
        configs: configs::Configs = INVARIANT,
        min_isr: min_isr::MinIsr = INVARIANT,
        markers: markers::Markers = INVARIANT,
        share_state: share_state::ShareState = INVARIANT,
        stale_logs: stale_logs::Creations = INVARIANT,
        copies: copies::Copies = INVARIANT,
        epochs: epochs::EpochCheckpoints = INVARIANT,
        shutdown_files: shutdown_files::ShutdownFiles = INVARIANT,
        unknown_proposals: unknown_proposals::UnknownProposals = INVARIANT,
        refusals: refusals::Refusals = "refusals: ",
        wrong_bucket: wrong_bucket::WrongBucket = "bucket: ",
        // Each of its parts has its own prefix.
        decisions: decisions::Decisions = "",
    }
}

/// By node id.
#[derive(Debug, Default)]
struct NodeRules(Vec<Option<Box<(DiskRules, ProcessRules)>>>);

impl NodeRules {
    fn of(&mut self, node: u32) -> &mut (DiskRules, ProcessRules) {
        let at = node as usize;
        if at >= self.0.len() {
            self.0.resize_with(at + 1, || None);
        }
        self.0[at].get_or_insert_default()
    }
}

/// The state of all rules.
#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) cluster: ClusterRules,
    pub(super) planned: Option<PlannedRules>,
    pub(super) bucket: Option<bucket::BucketState>,
    pub(super) coordinators: Option<coordinators::Coordinators>,
    nodes: NodeRules,
    next_tick: u64,
    pub(super) violations: Violations,
}

impl Rules {
    pub(super) fn of_disk(&mut self, node: u32) -> &mut DiskRules {
        &mut self.nodes.of(node).0
    }

    pub(super) fn of_process(&mut self, node: u32) -> &mut ProcessRules {
        &mut self.nodes.of(node).1
    }

    pub(super) fn on_formatted(&mut self, facts: &Facts, node: u32) {
        *self.nodes.of(node) = Default::default();
        self.inform(node, |rule| rule.on_formatted(facts, node));
    }

    /// A new process has started. What reached the node while it was down is void.
    pub(super) fn on_start(&mut self, node: u32) {
        *self.of_process(node) = ProcessRules::default();
        self.inform(node, |rule| rule.on_start(node));
    }

    pub(super) fn tick(&mut self, facts: Planned<'_>) {
        if facts.now >= self.next_tick
            && let Some(planned) = &mut self.planned
        {
            self.next_tick = facts.now + TICK;
            let mut event = Event { node: None, partition: None, violations: &mut self.violations };
            planned.each(&mut event, &|rule| rule.on_tick(facts));
        }
    }

    /// Calls a hook of each rule that sees this node.
    pub(super) fn notify(&mut self, node: u32, hook: impl Fn(&mut dyn Rule) -> Verdict) {
        self.dispatch(node, None, hook);
    }

    /// The same for a hook that concerns one partition.
    pub(super) fn notify_in(
        &mut self,
        node: u32,
        partition: (&str, PartitionIndex),
        hook: impl Fn(&mut dyn Rule) -> Verdict,
    ) {
        self.dispatch(node, Some(partition), hook);
    }

    /// The same for a hook that cannot fail.
    pub(super) fn inform(&mut self, node: u32, hook: impl Fn(&mut dyn Rule)) {
        self.notify(node, |rule| {
            hook(rule);
            Ok(())
        });
    }

    fn dispatch(
        &mut self,
        node: u32,
        partition: Option<(&str, PartitionIndex)>,
        hook: impl Fn(&mut dyn Rule) -> Verdict,
    ) {
        let event = &mut Event { node: Some(node), partition, violations: &mut self.violations };
        let (disk, process) = self.nodes.of(node);
        disk.each(event, &hook);
        self.cluster.each(event, &hook);
        if let Some(bucket) = &mut self.bucket {
            event.judge(INVARIANT, hook(bucket));
        }
        if let Some(coordinators) = &mut self.coordinators {
            event.judge(INVARIANT, hook(coordinators));
        }
        process.each(event, &hook);
        if let Some(planned) = &mut self.planned {
            planned.each(event, &hook);
        }
    }

    /// Reports a broken invariant of a node.
    pub(super) fn report(&mut self, node: u32, verdict: Verdict) {
        self.violations.add(INVARIANT, verdict.map_err(|what| format!("node {node}: {what}")));
    }

    /// The same for one of its replicas.
    pub(super) fn report_in(&mut self, node: u32, partition: &Partition, verdict: Verdict) {
        self.report(node, verdict.map_err(|what| format!("{}: {what}", partition.folder())));
    }
}

#[derive(Debug, Default)]
pub(super) struct Violations(Vec<String>);

impl Violations {
    pub(super) fn add(&mut self, prefix: &str, verdict: Verdict) {
        if let Err(what) = verdict {
            self.0.push(format!("{prefix}{what}"));
        }
    }

    pub(super) fn take(&mut self) -> Vec<String> {
        std::mem::take(&mut self.0)
    }
}

/// Where an event happens, and where its violations go.
struct Event<'a> {
    node: Option<u32>,
    partition: Option<(&'a str, PartitionIndex)>,
    violations: &'a mut Violations,
}

impl Event<'_> {
    #[inline(always)]
    fn judge(&mut self, prefix: &str, verdict: Verdict) {
        if let Err(what) = verdict {
            self.fail(prefix, &what);
        }
    }

    #[cold]
    fn fail(&mut self, prefix: &str, what: &str) {
        let place = match (self.node.filter(|_| prefix == INVARIANT), self.partition) {
            (Some(node), Some((topic, index))) => format!("node {node}: {topic}-{index}: "),
            (Some(node), None) => format!("node {node}: "),
            (None, _) => String::new(),
        };
        self.violations.0.push(format!("{prefix}{place}{what}"));
    }
}
