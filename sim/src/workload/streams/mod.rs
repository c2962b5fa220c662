//! A streams group on the transactional topics, whose members join, commit and leave during the
//! faults.

mod ledger;
mod member;

pub(crate) use ledger::Ledger;
pub(crate) use member::{StreamsMember, Task};

use super::SharedState;
use super::script::{Outcome, Script, ScriptActor};
use crate::plan::Plan;
use crate::plan::transactions::{INPUT, KEYED, OUTPUT};
use crate::random::Random as _;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::streams_group_heartbeat::{Subtopology, TopicInfo, Topology};
use std::time::Duration;

const GROUP: &str = "stream-processor";
const FIRST_CLIENT: u32 = 695;
/// A member's process, and its instance id if the plan has static members.
type Thread = (&'static str, Option<&'static str>);
/// The last one exists only in such a plan, and competes for an instance id.
const THREADS: [Thread; 5] =
    [("a", None), ("a", Some("a-2")), ("b", None), ("c", Some("c-1")), ("c", Some("c-1"))];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn clients(plan: &Plan, shared: &SharedState) -> Vec<(ClientId, BoxedActor)> {
    if plan.streams_group.is_none() {
        return Vec::new();
    }
    let client = |(id, thread): (u32, Thread)| -> (ClientId, BoxedActor) {
        let main = |script| run(script, plan.clone(), id, thread);
        (ClientId(id), Box::new(ScriptActor::new(shared, REQUEST_TIMEOUT, main)))
    };
    let count = THREADS.len() - usize::from(!plan.has_static_streams_members);
    (FIRST_CLIENT..).zip(THREADS).take(count).map(client).collect()
}

/// Each topic has a subtopology of its name. Two are stateful, with their source as changelog.
fn topology() -> Topology {
    let subtopology = |topic: &str| Subtopology {
        subtopology_id: topic.to_owned(),
        source_topics: vec![topic.to_owned()],
        state_changelog_topics: (topic != KEYED)
            .then(|| TopicInfo { name: topic.to_owned(), ..Default::default() })
            .into_iter()
            .collect(),
        ..Default::default()
    };
    Topology { epoch: 0, subtopologies: [INPUT, OUTPUT, KEYED].map(subtopology).into() }
}

async fn run(script: Script, plan: Plan, id: u32, (process, instance): Thread) {
    let brokers = plan.brokers().collect::<Vec<_>>();
    let rng = &mut rng::stream(plan.seed, &format!("streams member {id}"));
    let mut member =
        StreamsMember::new(script.fork(), GROUP, (format!("thread-{id}"), process), topology())
            .with_instance(instance.filter(|_| plan.has_static_streams_members));
    let mut coordinator = None;
    let mut has_reset = id != FIRST_CLIENT;
    // The others wait for the first member, which sets an offset as a tool would. That puts an
    // offset before the group in its log.
    while !script.shared().borrow().draining {
        let source = brokers[rng.random_range(0..brokers.len())];
        let step = async {
            let node = match coordinator.take() {
                Some(node) => node,
                None => script.coordinator(source, 0, GROUP).await?,
            };
            if !has_reset {
                has_reset = script.commit(node, GROUP, ("", -1), INPUT, 0).await?.is_none();
                script.shared().borrow_mut().streams.is_reset = has_reset;
            } else if script.shared().borrow().streams.is_reset {
                step(&mut member, node, rng).await?;
            }
            Outcome::Ok(node)
        };
        // Errors are expected during faults. `Ledger` detects the violations.
        coordinator = step.await.ok().filter(|_| has_reset);
        script.sleep(Duration::from_millis(rng.random_range(100..600))).await;
    }
}

async fn step(member: &mut StreamsMember, coordinator: u32, rng: &mut Rng) -> Outcome {
    match rng.random_range(0..16) {
        0 if member.epoch() % 4 == 0 => member.leave(coordinator).await,
        0 => member.restart(coordinator).await,
        1..4 => member
            .commit(coordinator, INPUT, member.epoch() - rng.random_range(0..3))
            .await
            .map(drop),
        _ => member.heartbeat(coordinator, rng.random()).await.map(drop),
    }
}
