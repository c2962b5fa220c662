//! Rules about time, causes and promises. Each sees a run's requests, responses, metadata changes and faults,
//! on both tiers.
//!
//! To add one, implement [`Rule`] in a file of its own, and list it in [`all`]. Its name prefixes
//! its violations.

mod causes;
mod clean_restart;
mod decisions;
mod delete_records;
mod electable;
mod facts;
mod placement;
mod progress;
mod refusals;
mod response_shape;
mod response_time;
mod share_start;
mod timeouts;
mod wrong_bucket;

pub(super) use facts::Run;

use decisions::Decisions;
use facts::{Facts, Leadership};
use klamm_core::broker::{Effect, Input, View};
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{ConnId, CorrelationId};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, RequestHeader, Response};
use std::collections::VecDeque;
use std::panic::{RefUnwindSafe, UnwindSafe};

/// The time between two calls of [`Rule::on_tick`], in ns.
const TICK: u64 = 100_000_000;

fn all() -> Vec<(&'static str, Box<dyn Rule>)> {
    vec![
        ("causes", Box::new(causes::Causes::default())),
        ("clean-restart", Box::<clean_restart::CleanRestart>::default()),
        ("delete-records", Box::<delete_records::DeleteRecords>::default()),
        ("electable", Box::new(electable::Electable)),
        ("placement", Box::<placement::Placement>::default()),
        ("progress", Box::<progress::Progress>::default()),
        ("response-shape", Box::new(response_shape::ResponseShape)),
        ("response-time", Box::new(response_time::ResponseTime)),
        ("share-start", Box::<share_start::ShareStart>::default()),
        ("timeouts", Box::<timeouts::Timeouts>::default()),
    ]
}

/// The bounds are those of the public `Oracle`, which holds the rules.
trait Rule: std::fmt::Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// A node responds to a request. Fetches of replicas are left out.
    fn on_response(&mut self, _: Facts<'_>, _: &Exchange, _: &Response) -> Verdict {
        Ok(())
    }

    /// The same, with the state of the node that responds.
    fn on_promise(&mut self, _: View<'_>, _: &Exchange, _: &Response) -> Verdict {
        Ok(())
    }

    /// An event has changed a node's replica.
    fn on_replica(&mut self, _: View<'_>, _: &Partition) {}

    /// A batch of this topic is committed.
    fn on_commit(&mut self, _topic: &str, _: &Batch) {}

    /// All responses, changes and commits of a node's event have been passed on.
    fn after_event(&mut self) -> Verdict {
        Ok(())
    }

    /// Called on each tick for the oldest request of each connection.
    fn on_waiting(&mut self, _: Facts<'_>, _: &Exchange) -> Verdict {
        Ok(())
    }

    /// The newest metadata was `before`.
    fn on_metadata(&mut self, _: Facts<'_>, _before: &Image) -> Verdict {
        Ok(())
    }

    /// Another controller has become active, or the same one in a new epoch.
    fn on_election(&mut self, _: Facts<'_>, _previous: Leadership) -> Verdict {
        Ok(())
    }

    fn on_tick(&mut self, _: Facts<'_>) -> Verdict {
        Ok(())
    }

    /// Whether it still waits for the cluster to recover from the outage.
    fn is_pending(&self, _: Facts<'_>) -> bool {
        false
    }
}

/// A request that a node has received. Times are in ns.
#[derive(Debug)]
struct Exchange {
    node: u32,
    correlation: CorrelationId,
    request: Request,
    arrived: u64,
    /// When the requests before it on its connection had been answered.
    first_since: u64,
}

/// All rules, and what they know of the run.
#[derive(Debug)]
pub(super) struct Rules {
    pub(super) run: Run,
    rules: Vec<(&'static str, Box<dyn Rule>)>,
    waiting: SortedMap<(u32, ConnId), VecDeque<Exchange>>,
    decisions: SortedMap<u32, Decisions>,
    refusals: SortedMap<u32, refusals::Refusals>,
    buckets: SortedMap<u32, wrong_bucket::WrongBucket>,
    next_tick: u64,
    pub(super) violations: Vec<String>,
}

impl Rules {
    pub(super) fn new(run: Run) -> Self {
        Self {
            run,
            rules: all(),
            waiting: SortedMap::new(),
            decisions: SortedMap::new(),
            refusals: SortedMap::new(),
            buckets: SortedMap::new(),
            next_tick: 0,
            violations: Vec::new(),
        }
    }

    fn each(&mut self, image: &Image, mut call: impl FnMut(&mut dyn Rule, Facts<'_>) -> Verdict) {
        for (name, rule) in &mut self.rules {
            if let Err(what) = call(rule.as_mut(), Facts::new(&self.run, image)) {
                self.violations.push(format!("{name}: {what}"));
            }
        }
    }

    pub(super) fn advance(&mut self, now: u64, image: &Image) {
        self.run.now = now;
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            let waiting = std::mem::take(&mut self.waiting);
            self.each(image, |rule, facts| {
                rule.on_tick(facts)?;
                waiting
                    .values()
                    .filter_map(VecDeque::front)
                    .try_for_each(|exchange| rule.on_waiting(facts, exchange))
            });
            self.waiting = waiting;
        }
    }

    pub(super) fn on_input(&mut self, node: u32, input: &Input) {
        self.decisions.entry(node).or_default().on_input(input);
        self.refusals.entry(node).or_default().on_input(self.run.now, input);
        self.buckets.entry(node).or_default().on_input(input);
    }

    pub(super) fn on_effect(&mut self, node: u32, view: View<'_>, effect: &Effect) {
        self.decisions.entry(node).or_default().on_effect(view, effect);
        self.violations.extend(self.buckets.entry(node).or_default().on_effect(effect).err());
    }

    /// A new process has started. What reached the node while it was down is void.
    pub(super) fn on_start(&mut self, node: u32) {
        self.decisions.remove(&node);
        self.refusals.remove(&node);
        self.buckets.remove(&node);
    }

    pub(super) fn on_request(
        &mut self,
        node: u32,
        conn: ConnId,
        header: &RequestHeader,
        request: &Request,
    ) {
        self.run.on_request(header, request);
        if !is_replica_fetch(request)
            && !matches!(request, Request::Produce(produce) if produce.acks == 0)
        {
            let now = self.run.now;
            let correlation = header.correlation;
            let exchange = Exchange {
                node,
                correlation,
                request: request.clone(),
                arrived: now,
                first_since: now,
            };
            self.waiting.entry((node, conn)).or_default().push_back(exchange);
        }
    }

    pub(super) fn on_response(
        &mut self,
        (node, conn, correlation): (u32, ConnId, CorrelationId),
        view: View<'_>,
        image: &Image,
        response: &Response,
    ) {
        let Some(queue) = self.waiting.get_mut(&(node, conn)) else { return };
        let exchange = queue.pop_front_if(|exchange| exchange.correlation == correlation);
        if let Some(next) = queue.front_mut() {
            next.first_since = self.run.now;
        }
        if queue.is_empty() {
            self.on_closed(node, conn);
        }
        if let Some(exchange) = exchange {
            self.each(image, |rule, facts| {
                rule.on_response(facts, &exchange, response)?;
                rule.on_promise(view, &exchange, response)
            });
            let verdict = self.refusals.entry(node).or_default().on_response(
                self.run.now,
                view,
                &exchange,
                response,
            );
            if let Err(what) = verdict {
                self.violations.push(format!("refusals: {what}"));
            }
        }
    }

    pub(super) fn on_replica(&mut self, view: View<'_>, partition: &Partition) {
        self.rules.iter_mut().for_each(|(_, rule)| rule.on_replica(view, partition));
    }

    pub(super) fn on_commit(&mut self, topic: &str, batch: &Batch) {
        self.rules.iter_mut().for_each(|(_, rule)| rule.on_commit(topic, batch));
    }

    pub(super) fn after_event(&mut self, image: &Image) {
        self.each(image, |rule, _| rule.after_event());
    }

    pub(super) fn on_closed(&mut self, node: u32, conn: ConnId) {
        self.waiting.remove(&(node, conn));
    }

    pub(super) fn on_exit(&mut self, node: u32) {
        self.run.health.set_serving(self.run.now, node, false);
        self.waiting.retain(|(of, _), _| *of != node);
    }

    pub(super) fn on_metadata(&mut self, before: &Image, image: &Image) {
        self.each(image, |rule, facts| rule.on_metadata(facts, before));
    }

    pub(super) fn on_view(&mut self, node: u32, view: View<'_>, image: &Image) {
        self.violations
            .extend(self.decisions.entry(node).or_default().on_view(view, &self.run.bounds).err());
        self.refusals.entry(node).or_default().on_view(self.run.now, view);
        self.buckets.entry(node).or_default().on_view(view);
        if let Some(previous) = self.run.on_view(node, view) {
            self.each(image, |rule, facts| rule.on_election(facts, previous));
        }
    }

    pub(super) fn is_pending(&self, image: &Image) -> bool {
        self.rules.iter().any(|(_, rule)| rule.is_pending(Facts::new(&self.run, image)))
    }
}

fn is_replica_fetch(request: &Request) -> bool {
    let Request::Fetch(fetch) = request else { return false };
    fetch.replica_id.0 >= 0 || fetch.replica_state.replica_id.0 >= 0
}
