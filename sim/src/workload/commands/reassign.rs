//! `klamm cluster rebalance` and `decommission`, up to the start of their moves.

use super::session::Session;
use crate::plan::Plan;
use crate::random::Random as _;
use crate::workload::script::{Outcome, require};
use klamm_client::admin::partitions;
use klamm_client::admin::reassign::{self, Factor, Layout, Move};
use klamm_protocol::id::BrokerId;
use klamm_protocol::rng::Rng;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::{BTreeMap, BTreeSet};

type Assignments = BTreeMap<TopicPartition, Vec<BrokerId>>;

/// A rebalance, or the draining of a broker.
#[derive(Clone, Copy, Debug)]
enum Goal {
    Rebalance(Factor),
    Drain(BrokerId),
}

pub(super) async fn run(session: &mut Session, plan: &Plan, rng: &mut Rng) -> Outcome {
    let brokers: Vec<u32> = plan.brokers().collect();
    // A single replica could be the one that is lost or corrupted.
    let least = if plan.loses_a_copy() || plan.corrupts_segments() { 2 } else { 1 };
    let replicas = rng.random_bool(0.5).then(|| rng.random_range(least..=4));
    let goal = if rng.random_bool(0.5) {
        Goal::Rebalance(Factor { replicas, may_lower: replicas.is_some() && rng.random() })
    } else {
        Goal::Drain(BrokerId(brokers[rng.random_range(0..brokers.len())].cast_signed()))
    };
    let own = Vec::from_iter((0..plan.topics.len()).map(|number| format!("t{number}")));
    let topics = rng.random_bool(0.5).then_some(&own[..]);
    let Ok(ongoing) = reassign::ongoing(session).await else { return Ok(()) };
    let Ok(mut layout) = Layout::read(session, ongoing, topics).await else { return Ok(()) };
    // The planner ignores differences of less than 64 MiB.
    layout.dirs.sizes.values_mut().for_each(|size| *size <<= 20);
    let leaving = if let Goal::Drain(id) = goal { BTreeSet::from([id]) } else { BTreeSet::new() };
    let planned = layout.usable(&leaving).ok().and_then(|usable| {
        let moves = match goal {
            Goal::Rebalance(factor) => layout.rebalance(&usable, factor).ok()?,
            Goal::Drain(_) => layout.drain(&usable).ok()?,
        };
        Some((!layout.review(&usable, &moves, &BTreeMap::new()).losses.is_empty(), moves))
    });
    check_plan(session, goal, planned.as_ref()).map_err(|why| format!("plan: {why} [{goal:?}]"))?;
    let Some((_, mut moves)) = planned.filter(|_| !session.have_faults_ended()) else {
        return Ok(());
    };
    // Other workloads rely on the replicas of their topics.
    moves.retain(|it| own.contains(&it.part.topic.to_string()) || *it.part.topic == *OFFSETS_TOPIC);
    if moves.is_empty() || reassign::start(session, &moves).await.is_err() {
        return Ok(());
    }
    session.require_no_error(&[ApiKey::AlterPartitionReassignments])?;
    let expected = moves.into_iter().map(|it| (it.part, (it.from.len() != it.to.len(), it.to)));
    require("plan: the requested moves", requested(session), expected.collect())
}

/// The new replicas of each partition, and whether its replication factor may change.
fn requested(session: &Session) -> BTreeMap<TopicPartition, (bool, Vec<BrokerId>)> {
    let mut all = BTreeMap::new();
    for (_, request, _) in &session.exchanges {
        let Request::AlterPartitionReassignments(request) = request else { continue };
        for topic in &request.topics {
            all.extend(topic.partitions.iter().map(|it| {
                let part = TopicPartition::new(&*topic.name, it.partition_index.0);
                let replicas = it.replicas.clone().unwrap_or_default();
                (part, (request.allow_replication_factor_change, replicas))
            }));
        }
    }
    all
}

/// `planned` has whether the plan needs a confirmation, and its moves. `None` if it was refused.
fn check_plan(session: &Session, goal: Goal, planned: Option<&(bool, Vec<Move>)>) -> Outcome {
    session.require_no_error(&[ApiKey::ListPartitionReassignments])?;
    let [
        (.., Response::ListPartitionReassignments(ongoing)),
        (.., Response::Metadata(metadata)),
        ..,
    ] = &session.exchanges[..]
    else {
        return Err("it has not read the reassignments, and then the metadata".to_owned());
    };
    let mut before: Assignments = partitions(metadata)
        .map(|(topic, it)| (TopicPartition::new(topic, it.partition_index.0), it))
        .map(|(part, it)| (part, it.replica_nodes.clone()))
        .collect();
    for (topic, it) in ongoing.topics.iter().flat_map(|t| t.partitions.iter().map(move |p| (t, p)))
    {
        let target = it.replicas.iter().copied().filter(|id| !it.removing_replicas.contains(id));
        let part = TopicPartition::new(&*topic.name, it.partition_index.0);
        before.entry(part).and_modify(|replicas| *replicas = target.collect());
    }
    let stays = |id: &BrokerId| !matches!(goal, Goal::Drain(leaving) if leaving == *id);
    let usable = Vec::from_iter(metadata.brokers.iter().map(|it| it.node_id).filter(stays));
    let rack = |id: &BrokerId| metadata.brokers.iter().find(|it| it.node_id == *id)?.rack.as_ref();
    let spread =
        |ids: &[BrokerId]| BTreeSet::from_iter(ids.iter().map(|id| rack(id).ok_or(*id))).len();
    let wanted = |part: &TopicPartition| {
        let Goal::Rebalance(Factor { replicas, may_lower }) = goal else {
            return before[part].len();
        };
        let least = if part.topic.starts_with("__") { usable.len().min(3) } else { 0 };
        replicas.unwrap_or(0).max(least).max(if may_lower { 0 } else { before[part].len() })
    };
    let is_possible = partitions(metadata).all(|(_, it)| it.leader_id.0 >= 0)
        && before.values().flatten().all(|id| usable.contains(id) || !stays(id))
        && before.keys().all(|part| wanted(part) <= usable.len());
    require("whether there is a plan", planned.is_some(), is_possible)?;
    let Some((needs_confirmation, moves)) = planned else { return Ok(()) };
    let mut after = before.clone();
    after.extend(moves.iter().map(|it| (it.part.clone(), it.to.clone())));
    let load = |id| after.values().filter(|replicas| replicas.contains(id)).count();
    let leads = |id| after.values().filter(|replicas| replicas[0] == id).count();
    for (part, to) in &after {
        let (from, is_drain) = (&before[part], matches!(goal, Goal::Drain(_)));
        let racks = if is_drain { spread(from) } else { to.len() }.min(spread(&usable));
        let is_lighter = |id, old| rack(id) == rack(old) && load(id) + 1 < load(old);
        let mut others = usable.iter().filter(|id| !to.contains(id));
        let flaw = if usable.iter().filter(|id| to.contains(id)).count() != to.len() {
            "has a replica twice, or on a broker that is leaving or offline"
        } else if to.len() != wanted(part) {
            "has the wrong number of replicas"
        } else if spread(to) < racks {
            "is in too few racks"
        } else if (to.len() < from.len() || spread(to) < spread(from)) && !needs_confirmation {
            "loses a replica or a rack without a confirmation"
        } else if is_drain && from.iter().any(|id| stays(id) && !to.contains(id)) {
            "moves off a broker that stays"
        } else if !is_drain && others.any(|id| to.iter().any(|old| is_lighter(id, old))) {
            "could even out the replicas"
        } else if !is_drain && to.iter().any(|id| leads(*id) + 1 < leads(to[0])) {
            "could even out the preferred leaders"
        } else {
            continue;
        };
        return Err(format!("a partition {flaw} [{part} from {from:?} to {to:?}]"));
    }
    Ok(())
}
