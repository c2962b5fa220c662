//! Ends the faults, and waits until the cluster counts as healed
//! (docs/internals/simulator-checks.md#phases-of-a-run).

use super::tier::{Exit, Tier};
use super::{POLL, Phases, ProgressDeadline, REPLICAS_LIMIT, SNAPSHOTS_LIMIT, UP_LIMIT};
use crate::check::{Oracle, Progress};
use crate::plan::SECOND;
use crate::run::injection;
use crate::workload::script::Client;
use crate::workload::{clients, elect};
use crate::world::actor::ClientId;
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_log::partition::{Loss, Partition, Role};
use klamm_protocol::id::{BrokerId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The time for connections to be established again after the last fault.
const HEALED_AFTER: u64 = 6 * SECOND;
/// How long clients continue on the healed cluster.
const HEALED_LOAD: u64 = 2 * SECOND;
/// How long replicas are rebuilt under full load, before producers slow down.
const FULL_SPEED: u64 = 10 * SECOND;
/// When an operator restores a corrupt replica that is online, but that no other can replace.
const OPERATOR_AFTER: u64 = 20 * SECOND;
/// The client that requests unclean elections of partitions with records.
const OPERATOR: ClientId = ClientId(461);
/// The clients that request those that lose nothing, one after the other.
const OTHER_OPERATORS: Range<u32> = 462..470;

type Replicas = BTreeSet<(PartitionId, BrokerId)>;
type NodeState = fn(&mut Oracle, View<'_>, &[Disk]) -> bool;

impl<T: Tier> Phases<'_, T> {
    pub(crate) async fn heal(&mut self) -> Option<()> {
        self.report([])?;
        self.tier.oracle(Oracle::end_load);
        let may_be_stranded = self.tier.end_faults().await;
        self.restart_as_needed().await;
        self.require_success(u64::MAX);
        let healed = self.tier.now() + HEALED_AFTER;
        self.await_snapshots(healed).await?;
        self.await_start().await?;
        // A node that was still starting may have met the end of a disk fault.
        if self.restart_as_needed().await {
            self.await_start().await?;
        }
        self.await_registration().await?;
        self.await_re_replication(may_be_stranded).await?;
        if self.is_stranded {
            return Some(());
        }
        let calm = self.tier.now().max(healed);
        self.require_success(calm);
        self.tier.advance_to(calm + HEALED_LOAD).await
    }

    /// An operator elects leaders for the stranded partitions. Clients may then miss records and
    /// offsets, so only the cluster's convergence is checked.
    pub(super) fn elect_uncleanly(&mut self) {
        self.tier.remove_clients(|client| !clients::is_operator(client));
        let stranded = self.tier.oracle(|oracle| oracle.unelectable_partitions());
        self.tier.oracle(|oracle| stranded.keys().for_each(|id| oracle.accept_data_loss(*id)));
        self.elect(OPERATOR, stranded);
    }

    /// Restarts the running nodes that a disk fault has left with offline logs. Returns whether
    /// there was one.
    async fn restart_as_needed(&mut self) -> bool {
        let mut has_restarted = false;
        for node in self.plan.nodes() {
            if self.tier.inspect(node, |_, _, _| ()).await.is_some()
                && self.tier.take_restart_request(node)
            {
                self.tier.restart(node, Exit::Shutdown, SECOND / 10);
                has_restarted = true;
            }
        }
        has_restarted
    }

    /// Runs until `healed`, and beyond that while a node fetches a snapshot. In chunks of 50 bytes
    /// that takes seconds.
    async fn await_snapshots(&mut self, healed: u64) -> Option<()> {
        self.tier.advance_to(healed - HEALED_AFTER / 2).await?;
        for until in (healed..healed + SNAPSHOTS_LIMIT).step_by(HEALED_AFTER as usize / 2) {
            let before = self.tier.oracle(|oracle| oracle.snapshot_fetches());
            self.tier.advance_to(until).await?;
            if self.tier.oracle(|oracle| oracle.snapshot_fetches()) == before {
                break;
            }
        }
        Some(())
    }

    async fn await_start(&mut self) -> Option<()> {
        self.await_nodes(
            self.plan.nodes().collect(),
            UP_LIMIT,
            |_, view, _| !view.is_on_its_way_down(),
            "a node is still down",
        )
        .await
    }

    /// As in Kafka, a process on a new disk can register only after the session of its predecessor,
    /// which a new controller renews once.
    async fn await_registration(&mut self) -> Option<()> {
        let is_wiped = self.plan.faults.iter().any(|(_, fault)| fault.destroys_disk());
        let session = if is_wiped { self.plan.session_ms * 1_000_000 } else { SECOND };
        let brokers = self.plan.brokers().collect();
        let limit = 2 * session + HEALED_AFTER;
        self.await_nodes(
            brokers,
            limit,
            |_, view, _| view.broker_epoch().is_some(),
            "a broker is still unregistered",
        )
        .await
    }

    async fn await_nodes(
        &mut self,
        nodes: Vec<u32>,
        limit: u64,
        is_ready: NodeState,
        otherwise: &str,
    ) -> Option<()> {
        let began = self.tier.now();
        for until in (began..=began + limit).step_by(POLL as usize).skip(1) {
            self.tier.advance_to(until).await?;
            if self.all(&nodes, is_ready).await {
                return Some(());
            }
        }
        self.report([format!("liveness: {otherwise} long after all faults ended")])
    }

    /// False if one of the nodes is not running.
    async fn all(&mut self, nodes: &[u32], holds: NodeState) -> bool {
        for node in nodes {
            if self.tier.inspect(*node, holds).await != Some(true) {
                return false;
            }
        }
        true
    }

    /// Until lost and corrupt replicas are rebuilt, an ISR may be below `min.insync.replicas`.
    /// Corruption that no node has found yet is left to a later phase.
    ///
    /// With small fetch sizes, or a segment for each record, a follower might never catch up under
    /// full load, so producers slow down after a while.
    async fn await_re_replication(&mut self, may_be_stranded: bool) -> Option<()> {
        let (brokers, mut elected): (Vec<u32>, _) =
            (self.plan.brokers().collect(), Elections::default());
        let (began, mut until) = (self.tier.now(), self.tier.now());
        let mut deadline = ProgressDeadline::new(began, REPLICAS_LIMIT);
        let mut progress = self.tier.oracle(|it| Progress::with_goals(it.ends()));
        loop {
            self.elect_without_loss(&mut elected, until > began + OPERATOR_AFTER);
            self.is_stranded = may_be_stranded
                && self.tier.oracle(|oracle| {
                    oracle.unelectable_partitions().keys().any(|id| !oracle.is_empty(*id))
                });
            let is_stalled = until
                >= deadline.until(until, self.tier.oracle(|oracle| progress.update(oracle.ends())));
            if is_stalled && !self.is_stranded {
                let incomplete = self.tier.oracle(|oracle| oracle.incomplete(&brokers));
                self.report(
                    incomplete
                        .iter()
                        .map(|what| format!("liveness: long after all faults ended, {what}")),
                )?;
            }
            let is_done = self.is_stranded
                || is_stalled
                || !self.plan.may_re_replicate()
                || self.is_repaired(&brokers).await;
            let rolls_always = self
                .plan
                .producers
                .iter()
                .any(|it| it.record_bytes > self.plan.segment_bytes as usize);
            let is_slowed = !is_done
                && (self.plan.fetchers.is_some() || rolls_always)
                && until > began + FULL_SPEED;
            let rest = if is_slowed { Duration::from_secs(1) } else { Duration::ZERO };
            self.workloads().for_each(|workload| workload.borrow_mut().extra_pause = rest);
            if is_done {
                return Some(());
            }
            until += POLL;
            self.tier.advance_to(until).await?;
            self.restore_replicas(&brokers, until > began + OPERATOR_AFTER).await;
        }
    }

    /// The operator restores the corrupt replicas that no other can replace. Later that includes
    /// those that are online, and one of several eligible replicas if none of them opens.
    async fn restore_replicas(&mut self, brokers: &[u32], is_late: bool) {
        let mut offline = Replicas::new();
        if is_late {
            for node in brokers {
                offline
                    .extend(self.tier.inspect(*node, offline_replicas).await.unwrap_or_default());
            }
        }
        for node in brokers {
            let offline = offline.clone();
            let restore = move |_: &mut Oracle, view: View<'_>, disks: &[Disk]| {
                restore_last_copies(view, disks, is_late, &offline)
            };
            if self.tier.inspect(*node, restore).await == Some(true) {
                self.tier.log_action(
                    *node,
                    "restored the corrupt files of partitions that have no other replica",
                );
                self.tier.restart(*node, Exit::Shutdown, SECOND / 10);
            } else if self.tier.inspect(*node, has_replaceable_stray).await == Some(true) {
                self.tier.restart(*node, Exit::Shutdown, SECOND / 10);
            }
        }
    }

    async fn is_repaired(&mut self, brokers: &[u32]) -> bool {
        // A misdirected read leaves nothing on the disk, and the metadata shows it only when the
        // controller has given up that replica.
        let is_intact: NodeState = |_, view, disks| {
            !disks.iter().any(Disk::is_rotten) && !view.partitions().any(|it| it.has_corruption())
        };
        self.tier.oracle(|oracle| oracle.incomplete(brokers).is_empty())
            && self.all(brokers, is_intact).await
    }

    /// An unclean election loses nothing if a topic was created just after its only live replica
    /// lost its disk. Nor does one that stops waiting for a destroyed replica.
    fn elect_without_loss(&mut self, elected: &mut Elections, is_late: bool) {
        let mut partitions: BTreeMap<PartitionId, String> = self.tier.oracle(|oracle| {
            oracle
                .unelectable_partitions()
                .into_iter()
                .filter(|(id, _)| oracle.is_empty(*id))
                .collect()
        });
        if is_late {
            partitions.extend(self.tier.oracle(|oracle| oracle.awaiting_destroyed()));
        }
        if partitions.keys().any(|id| !elected.partitions.contains(id)) {
            elected.partitions.extend(partitions.keys());
            self.tier.remove_clients(|client| OTHER_OPERATORS.contains(&client.0));
            self.elect(
                ClientId(OTHER_OPERATORS.start + elected.count % OTHER_OPERATORS.len() as u32),
                partitions,
            );
            elected.count += 1;
        }
    }

    fn elect(&mut self, operator: ClientId, partitions: BTreeMap<PartitionId, String>) {
        if !partitions.is_empty() {
            let partitions = partitions.into_iter().map(|(id, topic)| (topic, id.index)).collect();
            let main = |it| elect::run(it, partitions);
            self.tier.add_client(operator, Client::actor(&self.addresses, &self.workload, main));
        }
    }
}

/// The unclean elections that were requested where they lose nothing.
#[derive(Default)]
struct Elections {
    partitions: BTreeSet<PartitionId>,
    count: u32,
}

/// The replicas of a node whose logs do not open.
fn offline_replicas(_: &mut Oracle, view: View<'_>, _: &[Disk]) -> Replicas {
    view.partitions().filter(|it| is_offline(it)).map(|it| (it.id, view.id())).collect()
}

fn is_offline(partition: &Partition) -> bool {
    matches!(partition.role, Role::Offline { loss: Loss::Log | Loss::Replaceable, .. })
}

/// A log with a corrupt topic id is set aside only at a start, and only if another replica is in
/// sync.
fn has_replaceable_stray(_: &mut Oracle, view: View<'_>, _: &[Disk]) -> bool {
    let is_stray = |it: &Partition| matches!(&it.role, Role::Offline { why, .. } if why.contains("belongs to no topic"));
    let has_other_leader = |id| {
        view.image()
            .partition(id)
            .is_some_and(|decided| decided.leader.is_some_and(|leader| leader != view.id()))
    };
    !view.is_on_its_way_down()
        && view.partitions().any(|it| is_stray(it) && has_other_leader(it.id))
}

/// A corrupt replica can become the last one (docs/internals/simulator-faults.md#fault-bounds). If
/// it does not open, or no follower gets past the corrupt batch, the operator restores its segments
/// from a backup. If all eligible replicas are `offline`, that is done for the lowest broker id.
/// Returns whether the node needs a restart.
fn restore_last_copies(view: View<'_>, disks: &[Disk], is_late: bool, offline: &Replicas) -> bool {
    injection::delete_corrupt_files(&disks[0]);
    let is_stuck = |it: &Partition| is_offline(it) || (is_late && it.has_corruption());
    let is_last = |id| {
        view.image().partition(id).is_some_and(|decided| {
            let eligible = || decided.isr.iter().chain(&decided.elr);
            let is_first_of_offline = eligible().min() == Some(&view.id())
                && eligible().all(|member| offline.contains(&(id, *member)));
            !decided.is_held_by_others(view.id()) || is_first_of_offline
        })
    };
    let stuck = view.partitions().filter(|it| is_stuck(it) && is_last(it.id));
    let mut has_restored = false;
    for partition in stuck {
        has_restored |= disks[0].restore(&(partition.folder() + "/"));
    }
    has_restored
}
