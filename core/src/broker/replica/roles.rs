//! Makes an online replica leader or follower, as the committed metadata says.

use super::events::{Leadership, ReplicaEvent};
use super::{METADATA, ReplicaManager};
use crate::broker::context::Context;
use klamm_config::TopicConfig;
use klamm_log::log::Log;
use klamm_log::partition::follower::Follower;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::{Commit, Leader, ProduceWait};
use klamm_log::partition::{Loss, Owner, Partition, PreviousLeadership, Role};
use klamm_metadata::controller::{Image, directory, image};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionId};
use klamm_protocol::request::Token;
use klamm_protocol::{guard, mutant, probe, required};

impl ReplicaManager {
    /// Brings a replica's role in line with the metadata. Does nothing if it is up to date.
    pub(super) fn update_role(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        self.clear_risk_if_in_sync(cx, image, id);
        self.open_without_snapshots_if_last(cx, image, id);
        self.accept_repair_if_leader(cx, image, id);
        let (Some(state), Some(partition), me) = (image.partition(id), self.get(id), cx.me())
        else {
            return;
        };
        let is_written_off = guard!(GivenUpFollows, state.directory(me) == Some(directory::LOST));
        let is_unusable = partition.has_corruption()
            || (partition.open_log().is_some() && self.is_repair_superseded(cx, image, id));
        if is_written_off && is_unusable && state.leader.is_some() {
            // The metadata can arrive before the controller's response. If the replica followed
            // with its corrupt log, it would rejoin the ISR.
            return self.on_written_off(cx, image, id);
        }
        let current = self.current_leader(id, state);
        if current.epoch > state.leader_epoch {
            if partition.follower().is_none_or(|follower| follower.epoch != current.epoch) {
                self.become_follower(cx, id, current.epoch, None);
            }
            return;
        }
        let leader = state
            .leader
            .filter(|leader| *leader != me || required!(FormerLifeLeads, is_registered(cx, image)));
        let leader =
            leader.filter(|leader| *leader != me || !self.remote.awaits_manifest(image, id));
        // A follower without a directory assignment does not fetch, so nothing is committed on its
        // account. Nor does one that is written off, so its log has records only if it is the old
        // one.
        let may_fetch =
            is_assigned_to_dir(state, me) && !is_written_off && !self.states.is_repaired(id);
        let (leads, followed) = (leader == Some(me), leader.filter(|_| may_fetch));
        match &partition.role {
            Role::Offline { loss: Loss::Replaceable, .. } if state.leader.is_none() => {
                self.resume_written_off_log(cx, image, id)
            }
            Role::Offline { loss: Loss::Replaceable, .. } => {
                self.replace_lost_replica(cx, image, id)
            }
            Role::Opening
            | Role::Offline { loss: Loss::Log | Loss::DiskFull | Loss::Directory, .. } => {}
            Role::Leader(leader) if leads && leader.epoch == state.leader_epoch => {
                self.update_isr_from_metadata(cx, image, id, state)
            }
            Role::Follower(follower)
                if !leads
                    && (follower.epoch, follower.leader) == (state.leader_epoch, followed) => {}
            Role::Leader(_) | Role::Follower(_) if leads => {
                self.become_leader(cx, image, id, state)
            }
            Role::Leader(_) | Role::Follower(_) => {
                self.become_follower(cx, id, state.leader_epoch, followed)
            }
        }
        self.check_assignment(cx, image, id);
    }

    fn become_leader(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        state: &image::Partition,
    ) {
        let Some((partition, log)) = self.step_down(cx, id) else { return };
        let mut isr = match partition.previous_leadership.take() {
            Some(PreviousLeadership { epoch, mut isr, until }) if epoch == state.leader_epoch => {
                probe!("a leader resumes with its ISR after its log was reopened");
                isr.exclude_pause(cx.now().since(until));
                isr.on_partition_state(
                    &state.replicas,
                    &state.isr,
                    state.partition_epoch,
                    cx.now(),
                );
                isr
            }
            Some(_) | None => {
                Isr::new(cx.me(), &state.replicas, &state.isr, state.partition_epoch, cx.now())
            }
        };
        isr.set_min(min_isr(&partition.config));
        isr.set_dir_assigned(is_assigned_to_dir(state, cx.me()));
        isr.set_has_elr(!state.elr.is_empty() || !state.last_known_elr.is_empty());
        let (has_proposal, end) = (isr.proposed().is_some(), log.end());
        partition.role = Role::Leader(Box::new(Leader::new(
            state.leader_epoch,
            log,
            partition.high_watermark,
            Commit::Isr(isr),
        )));
        self.table.record_election(id);
        if state.leader_epoch > LeaderEpoch(0) && image.brokers().len() > 1 {
            self.expect_retries(id);
        }
        self.notify_coordinator(id, Leadership::Gained);
        self.advance_high_watermark(cx, id);
        if has_proposal {
            // Its response was dropped while the log was closed.
            self.events.push_back(ReplicaEvent::IsrProposed { id, is_repeat: true });
        } else if state.is_recovering {
            let folder = self.table[&id].folder();
            if self.remote.is_first_restored_epoch(id, state.leader_epoch) {
                cx.info(format!("{folder}: restored from the bucket up to offset {end}"));
            } else {
                cx.warn(format!(
                    "{folder}: became leader by an unclean election; any committed records at or \
                     above offset {end} are lost"
                ));
            }
            // KIP-704: the proposal tells the controller that recovery is complete.
            self.propose_isr(id, state.isr.iter().copied().collect());
        }
        self.confirm_isr(image, id);
        self.sync_if_under_min_isr(cx, id);
    }

    /// Leads the metadata log, whose high watermark the quorum decides. Returns `false` if the log
    /// is not online.
    pub(crate) fn lead_metadata_log(&mut self, cx: &Context, epoch: LeaderEpoch) -> bool {
        let Some((partition, log)) = self.step_down(cx, METADATA) else { return false };
        partition.role = Role::Leader(Box::new(Leader::new(
            epoch,
            log,
            partition.high_watermark,
            Commit::Quorum,
        )));
        true
    }

    /// Does nothing if the log is not online.
    pub(crate) fn become_follower(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
    ) {
        let Some((partition, log)) = self.step_down(cx, id) else { return };
        let (high, end) = (partition.high_watermark, log.end());
        partition.previous_leadership = None;
        partition.role = Role::Follower(Box::new(Follower::new(epoch, leader, log, high)));
        if let Some(leader) = leader
            && id != METADATA
        {
            self.events.push_back(ReplicaEvent::StartedFollowing { id, leader });
            mutant!(TruncToHw, (high < end).then(|| self.truncate(cx, id, high)));
        }
    }

    /// Ends the role of an online replica. The caller must give the log to the next role.
    fn step_down(&mut self, cx: &Context, id: PartitionId) -> Option<(&mut Partition, Log)> {
        self.log(id)?;
        self.remember_leadership(cx, id);
        let log = self.end_role(id, Role::Opening, ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        Some((self.table.get_mut(id)?, log))
    }

    /// Saves a leader's ISR in case it resumes in the same epoch: the controller may still accept
    /// its last proposal.
    pub(super) fn remember_leadership(&mut self, cx: &Context, id: PartitionId) {
        if let Some(partition) = self.table.get_mut(id) {
            partition.previous_leadership =
                partition.role.leadership(cx.now()).or(partition.previous_leadership.take());
        }
    }

    /// Replaces a replica's role with `next`. Produce requests that wait for it fail with `code`,
    /// and delayed fetches are woken. Returns the log if the replica was leader or follower.
    pub(super) fn end_role(&mut self, id: PartitionId, next: Role, code: ErrorCode) -> Option<Log> {
        let partition = self.table.get_mut(id)?;
        partition.high_watermark = partition.high_watermark();
        match std::mem::replace(&mut partition.role, next) {
            Role::Leader(leader) => {
                let Leader {
                    mut until_written,
                    mut until_durable,
                    until_committed: mut until_high,
                    fetches,
                    replica_fetches,
                    log,
                    ..
                } = *leader;
                let waits: Vec<ProduceWait> =
                    [until_written.fail(), until_durable.fail(), until_high.fail()].concat();
                if !waits.is_empty() {
                    probe!("a leader steps down while produce requests wait");
                }
                mutant!(AckAfterStepdown, let code = ErrorCode::NONE);
                self.notify_coordinator(id, Leadership::Lost);
                self.events.extend(
                    waits.into_iter().map(|wait| ReplicaEvent::ProduceCompleted { wait, code }),
                );
                self.events.push_back(ReplicaEvent::LowWatermarksChanged);
                self.events.extend(
                    fetches.into_iter().chain(replica_fetches).map(ReplicaEvent::FetchWoken),
                );
                Some(log)
            }
            Role::Follower(follower) => {
                self.events.extend(
                    follower.leader.map(|leader| ReplicaEvent::StoppedFollowing { id, leader }),
                );
                self.events.extend(follower.fetches.into_iter().map(ReplicaEvent::FetchWoken));
                Some(follower.log)
            }
            Role::Opening | Role::Offline { .. } => None,
        }
    }

    pub(super) fn notify_coordinator(&mut self, id: PartitionId, change: Leadership) {
        if let Some(partition) =
            self.table.get(&id).filter(|partition| partition.owner == Owner::Coordinator)
        {
            self.events.push_back(ReplicaEvent::Coordinator {
                topic: partition.topic.clone(),
                id,
                change,
            });
        }
    }

    /// Starts or stops raising `ReplicaEvent::FetchWoken` for a delayed fetch. The watch ends with
    /// the replica's role.
    pub(crate) fn watch_fetch(
        &mut self,
        id: PartitionId,
        token: Token,
        is_from_replica: bool,
        is_watching: bool,
    ) {
        let watchers = match self.table.get_mut_unreported(id).map(|partition| &mut partition.role)
        {
            Some(Role::Leader(leader)) if is_from_replica => &mut leader.replica_fetches,
            Some(Role::Leader(leader)) => &mut leader.fetches,
            Some(Role::Follower(follower)) => &mut follower.fetches,
            Some(Role::Opening | Role::Offline { .. }) | None => return,
        };
        if is_watching {
            watchers.insert(token);
        } else {
            watchers.remove(&token);
        }
    }
}

/// Whether the metadata has the registration of this process. Earlier records elected a previous
/// incarnation. If that one lost the tail of a log, this one would write different records with the
/// same offsets and leader epoch. The new registration ends all earlier leaderships (KIP-966).
pub(super) fn is_registered(cx: &Context, image: &Image) -> bool {
    image
        .brokers()
        .get(&cx.me())
        .is_some_and(|registration| registration.incarnation == cx.status().incarnation())
}

/// Whether the controller knows the directory of a replica. Until then nothing may be committed on
/// it: its disk could be replaced without anyone noticing that the log is a new one
/// (docs/internals/adr/0006).
pub(super) fn is_assigned_to_dir(state: &image::Partition, replica: BrokerId) -> bool {
    required!(UntoldCounts, state.directory(replica) != Some(directory::UNASSIGNED))
}

pub(super) fn min_isr(config: &TopicConfig) -> usize {
    usize::try_from(config.min_insync_replicas).unwrap_or(usize::MAX)
}
