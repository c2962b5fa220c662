//! Well-behaved clients that each repeat one operation, retry it until it succeeds, and report it
//! to the `progress` check.

use super::SharedState;
use super::script::{
    ClassicMember, ConsumerMember, Outcome, Script, ScriptActor, Transactor, produce_request,
    require, require_ok,
};
use crate::plan::Plan;
use crate::plan::bounds::REQUEST_TIMEOUT;
use crate::workload::operation::{Needs, Operation};
use crate::world::actor::{Actor, ClientId};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::api::fetch::FetchRequest;
use std::time::Duration;

/// No operator moves or reconfigures it.
pub(crate) const TOPIC: &str = "canary";
pub(crate) const PARTITIONS: u32 = 3;
/// The first client id of the canaries during the load, and of those at the end of a run.
pub(crate) const DURING_LOAD: u32 = 800;
pub(crate) const AT_THE_END: u32 = 820;
/// The groups and the transactional id. Their hashes are even, which puts them into partition 0 of
/// an internal topic with two.
const CLASSIC_GROUP: &str = "canary-classic-b";
const CONSUMER_GROUP: &str = "canary-consumer-b";
const TRANSACTIONAL_ID: &str = "canary-producer-b";
const SESSION: Duration = Duration::from_secs(8);
const BACKOFF: Duration = Duration::from_millis(150);

/// The name, the needs, the partitions and the number of requests of each canary's operation.
type Kind = (&'static str, Needs, &'static [(&'static str, i32)], u32);

const KINDS: [Kind; 7] = [
    ("produce with acks=all", Needs::Replication, &[(TOPIC, 0)], 1),
    ("produce with acks=1", Needs::Leader, &[(TOPIC, 1)], 1),
    ("produce with acks=0, then fetch", Needs::Replication, &[(TOPIC, 2)], 2),
    ("classic group heartbeat and commit", Needs::Replication, &[(OFFSETS_TOPIC, 0)], 2),
    ("consumer group heartbeat", Needs::Replication, &[(OFFSETS_TOPIC, 0)], 1),
    ("transaction", Needs::Coordination, &[(TRANSACTIONS_TOPIC, 0), (TOPIC, 0)], 5),
    ("config change", Needs::Controller, &[], 2),
];

impl Plan {
    /// Canaries run during the load of the plans with an operator. Shrinking removes them together
    /// with the operator.
    pub(crate) fn has_canaries(&self) -> bool {
        self.operator.is_some()
    }
}

/// The canaries with ids from `first` on. Those of the load stop with it.
pub(crate) fn clients(
    plan: &Plan,
    shared: &SharedState,
    first: u32,
) -> Vec<(ClientId, Box<dyn Actor>)> {
    let client = |(id, number): (u32, usize)| -> (ClientId, Box<dyn Actor>) {
        let brokers: Vec<u32> = plan.brokers().collect();
        let pause = Duration::from_millis(if first == DURING_LOAD { 600 } else { 200 });
        let pause =
            if number == 4 { pause.min(plan.consumer_session_or_default() / 4) } else { pause };
        let main = move |script| {
            let (leaders, state) = Default::default();
            Canary { script, brokers, source: number, leaders, state }.run(number, pause, first)
        };
        (ClientId(id), Box::new(ScriptActor::new(shared, REQUEST_TIMEOUT, main)))
    };
    (first..).zip(0..KINDS.len()).map(client).collect()
}

struct Canary {
    script: Script,
    brokers: Vec<u32>,
    /// Selects the broker that it asks for metadata.
    source: usize,
    /// The newest known leader of each partition.
    leaders: SortedMap<(&'static str, i32), (u32, LeaderEpoch)>,
    state: State,
}

#[derive(Default)]
struct State {
    classic: Option<ClassicMember>,
    consumer: Option<ConsumerMember>,
    transactor: Option<Transactor>,
    count: i64,
    /// The coordinator has handled the last heartbeat, which failed only because the member has to
    /// join again.
    has_coordinator: bool,
}

impl Canary {
    async fn run(mut self, number: usize, pause: Duration, first: u32) {
        let (name, needs, partitions, requests) = KINDS[number];
        let shared = self.script.shared().clone();
        let operations = shared.borrow().operations.clone();
        let is_over = || first == DURING_LOAD && shared.borrow().draining;
        let update = |change: &dyn Fn(&mut Operation)| {
            operations.lock().get_mut(name).and_then(|all| all.last_mut()).map(change)
        };
        while !is_over() {
            let started = self.script.now().0;
            let operation = Operation {
                needs,
                partitions: partitions.to_vec(),
                requests,
                started,
                failure: None,
                finished: None,
            };
            operations.lock().entry(name).or_default().push(operation);
            let mut is_retry = self.leaders.len() < partitions.len();
            while !is_over() {
                match self.attempt(number, is_retry).await {
                    Ok(node) => {
                        update(&|operation| operation.finished = Some((self.script.now().0, node)));
                        break;
                    }
                    Err(why) => update(&|operation| {
                        operation.failure = operation.failure.take().or(Some(why.clone()))
                    }),
                };
                // In an outage, asking the victim for metadata again would take longer than a short
                // session lasts.
                let keeps_source =
                    std::mem::take(&mut self.state.has_coordinator) && first == AT_THE_END;
                is_retry = true;
                self.source += usize::from(!keeps_source);
                self.script.sleep(BACKOFF).await;
            }
            self.script.sleep(if is_over() { Duration::ZERO } else { pause }).await;
        }
        operations.lock().remove(name);
    }

    /// Returns the node that has served the operation.
    async fn attempt(&mut self, number: usize, refreshes: bool) -> Outcome<u32> {
        let source = self.brokers[self.source % self.brokers.len()];
        let partitions = KINDS[number].2;
        if refreshes {
            for partition in partitions {
                self.refresh(source, *partition).await?;
            }
        }
        let node = partitions.first().map_or(source, |partition| self.leaders[partition].0);
        self.state.count += 1;
        let script = &self.script;
        let record = script.record(8);
        match number {
            0 => drop(script.produce(node, partitions[0], -1, &record).await?),
            1 => drop(script.produce(node, partitions[0], 1, &record).await?),
            2 => {
                let end = script.list_offset(node, partitions[0], -1).await?;
                script.send(node, produce_request(partitions[0], 0, &record)).await?;
                let request = FetchRequest {
                    max_wait_ms: 4_000,
                    ..Script::fetch_request(partitions[0], end)
                };
                let (data, batches) = script.fetch(node, request).await?;
                require_ok("Fetch", data.error_code)?;
                require("the fetch returned records", !batches.is_empty(), true)?;
            }
            3 => self.classic_group(node).await?,
            4 => self.consumer_group(node).await?,
            5 => self.transaction(node, self.leaders[&partitions[1]].0).await?,
            _ => {
                let value = (4_096 + self.state.count).to_string();
                script.configure_topic(node, TOPIC, "index.interval.bytes", &value).await?;
            }
        }
        Ok(node)
    }

    async fn refresh(&mut self, source: u32, partition: (&'static str, i32)) -> Outcome {
        let found = self.script.leader(source, partition).await;
        // Looking for a coordinator creates its topic.
        if found.is_err() && partition.0 != TOPIC {
            self.script
                .coordinator(source, i8::from(partition.0 == TRANSACTIONS_TOPIC), TRANSACTIONAL_ID)
                .await?;
        }
        let found = found?;
        let known = self.leaders.get(&partition).map(|(_, epoch)| *epoch);
        if known <= Some(found.1) {
            self.leaders.insert(partition, found);
        }
        Ok(())
    }

    /// A rebalance fails the attempt, so that it needs a cause.
    async fn classic_group(&mut self, node: u32) -> Outcome {
        let script = &self.script;
        // A static member takes the place of its predecessor without waiting for it.
        if self.state.classic.is_none() {
            let mut member = ClassicMember::new(CLASSIC_GROUP, &["only"], SESSION, SESSION / 4);
            member.request.group_instance_id = Some("canary".to_owned());
            let joined = member.join(script, node).await?;
            member.sync(script, node, &joined).await?;
            self.state.classic = Some(member);
        }
        let member = self.state.classic.as_ref().expect("it has joined");
        let mut code = member.heartbeat(script, node).await?;
        if code.is_none() {
            let member = (member.id(), member.generation);
            code = script.commit(node, CLASSIC_GROUP, member, TOPIC, self.state.count).await?;
        }
        if !code.is_none() && !code.is_retriable() {
            self.state.classic = None;
        }
        require_ok("a heartbeat or commit", code)
    }

    async fn consumer_group(&mut self, node: u32) -> Outcome {
        let member = self
            .state
            .consumer
            .get_or_insert_with(|| ConsumerMember::new(CONSUMER_GROUP, "canary", TOPIC, SESSION));
        let before = (member.request.member_epoch, member.assigned.len());
        let code = member.heartbeat(&self.script, node).await?;
        let after = (member.request.member_epoch, member.assigned.len());
        self.state.has_coordinator =
            !code.is_retriable() && (!code.is_none() || after != (before.0, PARTITIONS as usize));
        if !code.is_none() && !code.is_retriable() {
            self.state.consumer = None;
        }
        require_ok("ConsumerGroupHeartbeat", code)?;
        require("the member's epoch and partition count", after, (before.0, PARTITIONS as usize))
    }

    /// After a failure, a new epoch aborts whatever is open.
    async fn transaction(&mut self, node: u32, leader: u32) -> Outcome {
        let script = &self.script;
        let mut transactor = match self.state.transactor.take() {
            Some(transactor) => transactor,
            None => Transactor::init(script, node, TRANSACTIONAL_ID, SESSION).await?,
        };
        require_ok("AddPartitionsToTxn", transactor.add(script, node, TOPIC).await?)?;
        require_ok("a transactional Produce", transactor.produce(script, leader, TOPIC).await?)?;
        script.call_ok(node, transactor.end_request(true)).await?;
        self.state.transactor = Some(transactor);
        Ok(())
    }
}
