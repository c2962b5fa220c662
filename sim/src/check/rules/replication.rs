//! Each leader epoch has one leader, which commits only what all of its ISR has. So every electable
//! replica has all committed records.

use crate::check::Facts;
use crate::check::facts::{is_in_known_directory, node_of};
use crate::check::replica::Replica;
use crate::check::rule::{Node, PartitionChange, ReplicaChange, Rule};
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::{Image, directory};
use klamm_metadata::invariant::{self, Verdict};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionId};

#[derive(Debug, Default)]
pub(crate) struct Replication {
    leaders: SortedMap<(PartitionId, LeaderEpoch), u32>,
}

impl Rule for Replication {
    fn on_partition(&mut self, facts: &Facts, change: &PartitionChange<'_>) -> Verdict {
        check_electable(facts, change.id)?;
        check_counted(facts, change.id)
    }

    fn after_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let id = change.partition.id;
        if let Some((leader, isr)) = change.leader() {
            let epoch = leader.epoch;
            let first = *self.leaders.entry((id, epoch)).or_insert(node.id);
            if first != node.id {
                return Err(format!("two leaders in epoch {epoch}: {first} and {}", node.id));
            }
            check_counted(node.facts, id)?;
            check_high_watermark(node.facts, id, leader, isr)?;
        }
        if change.has_committed && id != View::METADATA {
            check_electable(node.facts, id)?;
        }
        Ok(())
    }
}

/// The leader must count every member of the ISR in the newest known metadata.
fn check_counted(facts: &Facts, id: PartitionId) -> Verdict {
    let Some(state) = facts.image.partition(id) else { return Ok(()) };
    let led = state.leader.and_then(|leader| facts.broker(leader)?.process.led.get(&id));
    let led = led.filter(|led| led.epoch == state.leader_epoch);
    led.map_or(Ok(()), |led| invariant::leader_waits_for_isr(&state.isr, &led.counted))
}

fn check_high_watermark(facts: &Facts, id: PartitionId, leader: &Leader, isr: &Isr) -> Verdict {
    let Some(state) = facts.image.partition(id) else { return Ok(()) };
    // A replica that the controller has removed meanwhile no longer counts.
    let members = isr.confirmed().iter().filter(|member| state.isr.contains(member));
    // The controller rejects the proposals of a deposed leader, and those with a replica that has
    // given up its log or has restarted (KIP-903). A leader cannot know that immediately.
    let proposed = isr.proposed().filter(|_| state.leader_epoch == leader.epoch);
    let joining = proposed.into_iter().flatten().filter(|member| {
        !isr.confirmed().contains(member)
            && state.directory(**member) != Some(directory::LOST)
            && !has_stale_broker_epoch(&facts.image, isr, **member)
    });
    let holders = members
        .chain(joining)
        .filter(|it| state.replicas.contains(it) && !facts.has_lost(**it, id));
    let ends = holders.filter_map(|it| Some((*it, facts.replica(node_of(*it), id)?.durable)));
    invariant::committed_by_all(leader.high_watermark(), ends)
}

/// Whether a leader proposes a broker with a stale broker epoch.
pub(super) fn has_stale_broker_epoch(image: &Image, isr: &Isr, member: BrokerId) -> bool {
    let broker = image.brokers().get(&member);
    broker.is_some_and(|broker| (0..broker.epoch).contains(&isr.proposed_epoch(member)))
}

/// Every electable replica has all committed records.
fn check_electable(facts: &Facts, id: PartitionId) -> Verdict {
    let known = facts.image.partition(id).zip(facts.committed_logs.get(&id));
    let Some((state, committed)) = known.filter(|_| !facts.may_lose(id)) else { return Ok(()) };
    let none = Replica::default();
    for &member in state.isr.iter().chain(&state.elr) {
        let Some(node) = facts.broker(member) else { continue };
        // A replica in a directory that its broker no longer has cannot be elected.
        let is_gone = node.losses.replicas.contains(&id)
            && !is_in_known_directory(&facts.image, state, member);
        // An old copy is elected only if no other member has a longer log.
        let is_old = node.losses.has_old_disks && state.unverified.contains(&member);
        if is_gone || is_old || facts.has_lost(member, id) {
            continue;
        }
        let held = committed
            .check_durable_on(node.replicas.get(&id).unwrap_or(&none))
            .and_then(|()| invariant::has_assigned_directory(state, member, committed.high));
        if let Err(what) = held {
            let [isr, elr] = [&state.isr, &state.elr].map(show::list);
            return Err(format!("broker {member} is electable (ISR {isr}, ELR {elr}): {what}"));
        }
    }
    Ok(())
}
