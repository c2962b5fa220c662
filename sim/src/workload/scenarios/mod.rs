//! Scenarios: short request sequences against a healthy, idle cluster, in which the protocol and
//! the configuration determine every response and its timing.
//!
//! To add one, write `async fn run(cluster: &Cluster) -> Outcome` in a new file, and list it in
//! [`AT_REST`].

mod ageing;
mod cancelled_move;
mod classic_group;
mod client_metrics;
mod consumer_group;
mod fetch;
mod fetch_sizes;
mod generated;
mod handover;
mod limits;
mod quotas;
mod replication_defaults;
mod share_backlog;
mod share_group;
mod share_growth;
mod silent_follower;
mod single_replica;
mod stale_peers;
mod streams_group;
mod tiered_gap;
mod timers;
mod transaction;
mod wide_topic;

use super::script::{Outcome, Script, ScriptActor, requests, require};
use super::{SharedState, canary};
use crate::plan::Plan;
use crate::plan::bounds::Bounds;
use crate::world::actor::{Actor, ClientId};
use klamm_metadata::controller::Image;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::alter_client_quotas::{AlterClientQuotasRequest, EntryData};
use klamm_protocol::wire::api::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::fetch::FetchRequest;
use std::fmt::Debug;
use std::ops::Deref;
use std::pin::Pin;
use std::time::Duration;

/// The request timeout of scenarios.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The polling interval while waiting for a change.
const POLL: Duration = Duration::from_millis(100);
const ONE_IN_SYNC: &[(&str, &str)] = &[("min.insync.replicas", "1")];

type Run = for<'a> fn(&'a Cluster) -> Pin<Box<dyn Future<Output = Outcome> + 'a>>;

/// A scenario's name, which prefixes its violations, and its function.
#[derive(Clone, Copy)]
pub(crate) struct Scenario(&'static str, Run);

macro_rules! scenario {
    ($name:ident) => {
        Scenario(stringify!($name), |cluster| Box::pin($name::run(cluster)))
    };
}

/// The scenarios that run concurrently. A scenario paired with `n` is in one of `n` runs.
pub(crate) const AT_REST: [(Scenario, u32); 7] = [
    (scenario!(classic_group), 3),
    (scenario!(consumer_group), 3),
    (scenario!(fetch), 3),
    (scenario!(stale_peers), 3),
    (scenario!(transaction), 3),
    (scenario!(wide_topic), 12),
    (scenario!(fetch_sizes), 3),
];
/// These run concurrently after those of `AT_REST`, in one run of three.
pub(crate) const SINGLE_REPLICA: Scenario = scenario!(single_replica);
pub(crate) const QUOTAS: Scenario = scenario!(quotas);
pub(crate) const CLIENT_METRICS: Scenario = scenario!(client_metrics);
/// These run concurrently, if the plan has a share group.
pub(crate) const SHARE_BACKLOG: Scenario = scenario!(share_backlog);
pub(crate) const SHARE_GROUP: Scenario = scenario!(share_group);
/// Runs after those.
pub(crate) const SHARE_GROWTH: Scenario = scenario!(share_growth);
/// Runs if the nodes' configuration omits the replication settings.
pub(crate) const REPLICATION_DEFAULTS: Scenario = scenario!(replication_defaults);
/// Each runs alone, because it restarts a broker.
pub(crate) const HANDOVER: Scenario = scenario!(handover);
pub(crate) const CANCELLED_MOVE: Scenario = scenario!(cancelled_move);
/// Runs if the plan has a streams group.
pub(crate) const STREAMS_GROUP: Scenario = scenario!(streams_group);
/// Runs if the plan has a bucket.
pub(crate) const TIERED_GAP: Scenario = scenario!(tiered_gap);
/// Runs first.
pub(crate) const SETUP: Scenario = Scenario("setup", |cluster| Box::pin(set_up(cluster)));
/// Runs alone, because it moves all clocks.
pub(crate) const AGEING: Scenario = scenario!(ageing);
/// Runs alone, because it fills a broker.
pub(crate) const LIMITS: Scenario = scenario!(limits);
/// Runs alone, because other requests would wake the node.
pub(crate) const TIMERS: Scenario = scenario!(timers);
/// Runs alone, because it restarts nodes.
pub(crate) const GENERATED: Scenario = scenario!(generated);
/// Runs just after a broker has become unreachable for the others.
pub(crate) const SILENT_FOLLOWER: Scenario = scenario!(silent_follower);

/// A scenario's view of its run.
pub(crate) struct Cluster {
    script: Script,
    client: ClientId,
    plan: Plan,
    bounds: Bounds,
    /// The metadata when the scenario started.
    image: Image,
    /// The active controller.
    controller: u32,
    /// The broker that gets the requests that any broker can serve.
    entry: u32,
    /// The broker that `entry` cannot reach.
    silent: Option<u32>,
}

/// The state of the cluster when a scenario starts.
#[derive(Clone)]
pub(crate) struct Start {
    pub(crate) image: Image,
    pub(crate) controller: u32,
    pub(crate) entry: u32,
    pub(crate) silent: Option<u32>,
}

impl Scenario {
    pub(crate) fn client(
        self,
        client: ClientId,
        plan: &Plan,
        shared: &SharedState,
        Start { image, controller, entry, silent }: Start,
    ) -> Box<dyn Actor> {
        let (Self(name, run), bounds, plan) = (self, plan.bounds(), plan.clone());
        counted(name, shared, TIMEOUT, move |script| async move {
            run(&Cluster { script, client, plan, bounds, image, controller, entry, silent }).await
        })
    }
}

/// A client that counts as a running scenario until `main` ends, and reports its error.
pub(super) fn counted<F: Future<Output = Outcome> + 'static>(
    name: &'static str,
    shared: &SharedState,
    timeout: Duration,
    main: impl FnOnce(Script) -> F,
) -> Box<dyn Actor> {
    shared.borrow_mut().scenarios += 1;
    Box::new(ScriptActor::new(shared, timeout, |script| {
        let (shared, main) = (shared.clone(), main(script));
        async move {
            let error = main.await.err().map(|what| format!("{}: {what}", name.replace('_', "-")));
            shared.borrow_mut().violations.extend(error);
            shared.borrow_mut().scenarios -= 1;
        }
    }))
}

impl Deref for Cluster {
    type Target = Script;

    fn deref(&self) -> &Script {
        &self.script
    }
}

impl Cluster {
    /// Creates a topic, and returns the leader of partition 0 once all leaders serve it.
    async fn create_topic(
        &self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Outcome<u32> {
        self.create(requests::new_topic(name, partitions, self.plan.replication, configs)).await?;
        for index in (1..partitions).rev() {
            self.await_leader((name, index)).await?;
        }
        self.await_leader((name, 0)).await
    }

    /// Creates a topic whose partitions all have their replicas on `brokers`.
    async fn create_on(
        &self,
        brokers: &[u32],
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Outcome {
        let assignment = |index| CreatableReplicaAssignment {
            partition_index: PartitionIndex(index),
            broker_ids: broker_ids(brokers),
        };
        let assignments = (0..partitions).map(assignment).collect();
        self.create(CreatableTopic { assignments, ..requests::new_topic(name, -1, -1, configs) })
            .await
    }

    async fn create(&self, topic: CreatableTopic) -> Outcome {
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only: false };
        self.call_ok(self.entry, request).await.map(drop)
    }

    async fn grow_topic(&self, name: &str, partitions: i32) -> Outcome {
        self.call_ok(self.entry, requests::create_partitions(name, partitions, 10_000))
            .await
            .map(drop)
    }

    async fn delete_topic(&self, name: &str) -> Outcome {
        let request = DeleteTopicsRequest {
            topic_names: vec![name.to_owned()],
            timeout_ms: 10_000,
            ..Default::default()
        };
        self.call_ok(self.entry, request).await.map(drop)
    }

    async fn delete_group(&self, coordinator: u32, group: &str) -> Outcome {
        let request = DeleteGroupsRequest { groups_names: vec![group.to_owned()] };
        self.call_ok(coordinator, request).await.map(drop)
    }

    async fn alter_quotas(&self, entry: EntryData) -> Outcome {
        let request = AlterClientQuotasRequest { entries: vec![entry], validate_only: false };
        self.call_ok(self.entry, request).await.map(drop)
    }

    /// The base offset of the first batch that a fetch returns.
    async fn first_offset(&self, node: u32, request: FetchRequest) -> Outcome<Option<Offset>> {
        Ok(self.fetch(node, request).await?.1.first().map(|batch| batch.header().base_offset))
    }

    /// Waits until the runner has done the restart that `awaits_restart` asks for.
    async fn await_restart(&self) {
        while self.shared().borrow().awaits_restart {
            self.sleep(POLL).await;
        }
    }

    async fn await_leader(&self, partition: (&str, i32)) -> Outcome<u32> {
        let serves = async || {
            let (leader, _) = self.leader(self.entry, partition).await?;
            self.list_offset(leader, partition, -1).await.map(|_| leader)
        };
        self.eventually(serves).await
    }

    /// Retries an attempt that may fail while a change propagates.
    async fn eventually<T>(&self, mut attempt: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
        let deadline = self.now().after(8 * self.bounds.slack);
        loop {
            match attempt().await {
                Err(_) if self.now() < deadline => self.sleep(POLL).await,
                outcome => return outcome,
            }
        }
    }

    /// Requires that `actual` [eventually](Self::eventually) returns `expected`.
    async fn await_value<T: PartialEq + Debug>(
        &self,
        what: &str,
        expected: T,
        mut actual: impl AsyncFnMut() -> Outcome<T>,
    ) -> Outcome {
        self.eventually(async || require(what, &actual().await?, &expected)).await
    }

    /// Requires that an event scheduled by a request at `since` happens after `timeout`, neither
    /// early nor late.
    async fn expires(
        &self,
        what: &str,
        since: Instant,
        timeout: Duration,
        mut has_happened: impl AsyncFnMut() -> Outcome<bool>,
    ) -> Outcome {
        loop {
            let asked = self.now();
            if has_happened().await? {
                return self.took(what, since, timeout, POLL + 2 * self.bounds.slack);
            }
            if asked.since(since) > timeout + 3 * self.bounds.slack {
                return Err(format!(
                    "{what} is late: nothing has happened after {:?}, expected {timeout:?}",
                    asked.since(since)
                ));
            }
            self.sleep(POLL).await;
        }
    }

    /// Requires that the time since `since` is at least `expected`, and exceeds it by at most
    /// `more` plus the usual slack.
    fn took(&self, what: &str, since: Instant, expected: Duration, more: Duration) -> Outcome {
        // A node's clock may be 5% off.
        match self.now().since(since) {
            took if took < expected.mul_f64(0.94) => {
                Err(format!("{what} was early: {took:?}, expected {expected:?}"))
            }
            took if took > expected.mul_f64(1.06) + more + self.bounds.slack => {
                Err(format!("{what} was late: {took:?}, expected {expected:?}"))
            }
            _ => Ok(()),
        }
    }
}

fn broker_ids(nodes: &[u32]) -> Vec<BrokerId> {
    nodes.iter().map(|node| BrokerId(node.cast_signed())).collect()
}

/// Creates what later scenarios and the canaries need, and elects the preferred leaders, so that no
/// automatic election interferes.
async fn set_up(cluster: &Cluster) -> Outcome {
    cluster.call(cluster.entry, requests::elect_preferred(None, 10_000)).await?;
    if cluster.image.topic(canary::TOPIC).is_none() {
        cluster.create_topic(canary::TOPIC, canary::PARTITIONS.cast_signed(), &[]).await?;
    }
    for key_type in [0, 1] {
        cluster
            .eventually(async || cluster.coordinator(cluster.entry, key_type, "setup").await)
            .await?;
    }
    silent_follower::set_up(cluster).await?;
    cluster.sleep(2 * cluster.bounds.slack).await;
    Ok(())
}
