//! Drives the Raft state machine (`klamm_metadata::quorum`): gives it the state of the log, and
//! carries out its actions.

use super::{Call, MetadataEvent, MetadataManager, Operation};
use crate::broker::context::{Context, Deadline, StoreOutcome};
use crate::broker::replica::{METADATA, ReplicaManager};
use klamm_log::log::Log;
use klamm_log::store::StoreOp;
use klamm_metadata::quorum::io::Action;
use klamm_metadata::quorum::{Quorum, Tail, Voter, Voters};
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::probe;
use klamm_protocol::time::Now;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::records::control::ControlRecord;
use klamm_protocol::wire::records::raft::{
    KRaftVersionRecord, LeaderChangeMessage, Voter as VoterName,
};

/// Kafka's file with the newest election, in the metadata log's folder.
pub(super) const ELECTION_FILE: &str = "__cluster_metadata-0/quorum-state";

impl MetadataManager {
    /// Gives the quorum an input. Does nothing while the log is being truncated, since no `Tail`
    /// would be true; `on_log_reopened` catches up.
    pub(crate) fn with_quorum(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        input: impl FnOnce(&mut Quorum, Now, Tail),
    ) {
        if replicas.log(METADATA).is_none() {
            return;
        }
        let tail = self.tail(replicas);
        if let Some(quorum) = &mut self.quorum {
            input(quorum, cx.own_clock(), tail);
            cx.set_controller(quorum.leader());
        }
    }

    pub(super) fn tail(&self, replicas: &ReplicaManager) -> Tail {
        replicas.log(METADATA).map_or_else(Tail::default, |log| Tail {
            end: log.end(),
            epoch: self.last_epoch(log).unwrap_or(LeaderEpoch(0)),
            durable: log.durable(),
        })
    }

    /// The epoch of the log's last record, or of the snapshot that an empty log follows.
    pub(super) fn last_epoch(&self, log: &Log) -> Option<LeaderEpoch> {
        log.epochs().latest().or_else(|| {
            self.snapshots.ids().rev().find(|id| id.end == log.end()).map(|id| id.epoch)
        })
    }

    /// The epoch of the last applied record, unless the log is closed.
    pub(crate) fn applied_epoch(&self, replicas: &ReplicaManager) -> Option<LeaderEpoch> {
        let snapshot = self.snapshots.ids().find(|id| id.end == self.applied());
        snapshot
            .map(|id| id.epoch)
            .or_else(|| replicas.log(METADATA)?.epochs().at(self.applied().plus(-1)))
    }

    pub(crate) fn quorum_deadline(&self, replicas: &ReplicaManager) -> Deadline {
        self.quorum()?
            .deadline()
            .filter(|_| replicas.log(METADATA).is_some())
            .map(|at| (at, "metadata quorum timeout"))
    }

    pub(crate) fn tick_quorum(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        if self.quorum().and_then(Quorum::deadline).is_some_and(|at| at <= cx.now()) {
            self.with_quorum(cx, replicas, |quorum, now, tail| quorum.tick(now.at, tail));
        }
    }

    /// Carries out one action of the quorum, and returns whether there was one. Its events must be
    /// delivered before the next.
    pub(crate) fn step_quorum(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) -> bool {
        let Some(action) = self.quorum.as_mut().and_then(Quorum::poll_action) else { return false };
        match action {
            Action::Save { number, election } => {
                let save = StoreOp::Save {
                    dir: cx.quorum_config().dir,
                    name: ELECTION_FILE.to_owned(),
                    bytes: election.encode().into(),
                };
                self.operations.submit(cx, save, Operation::SaveElection { number });
            }
            Action::Call { call, to, body } => self.calls.send(
                cx,
                to,
                body,
                cx.quorum_config().request_timeout,
                Call::Quorum(call),
            ),
            Action::Cancel { call } => self.calls.cancel(cx, &Call::Quorum(call)),
            Action::Reply { token, body } => cx.reply(token, body),
            Action::Lead { epoch, granting } => self.become_leader(
                cx,
                replicas,
                epoch,
                granting.iter().map(Voter::replica).collect(),
            ),
            Action::Follow { epoch, leader } => self.become_follower(cx, replicas, epoch, leader),
            Action::HighWatermark(high) => self.on_high_watermark(cx, replicas, high),
            Action::AppendVoters { epoch, voters } => {
                if replicas.leader(METADATA).is_some_and(|leader| leader.epoch == epoch) {
                    let was_static =
                        self.quorum().is_some_and(|quorum| quorum.voters().is_static());
                    let upgrade =
                        was_static.then_some(ControlRecord::KRaftVersion(KRaftVersionRecord {
                            version: 0,
                            k_raft_version: 1,
                        }));
                    let voters =
                        ControlRecord::KRaftVoters(voters.to_record(cx.controller_listener()));
                    self.append_control(
                        cx,
                        replicas,
                        &upgrade.into_iter().chain([voters]).collect::<Vec<_>>(),
                    );
                }
            }
        }
        true
    }

    /// The log's directory is stalled, so another voter should lead.
    pub(crate) fn hand_over(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        let mut has_resigned = false;
        self.with_quorum(cx, replicas, |quorum, now, _| has_resigned = quorum.hand_over(now.at));
        if has_resigned {
            probe!("a controller resigns because its metadata log is stalled");
        }
    }

    /// Turns a static quorum into a dynamic one. When this returns, the records are in the log, but
    /// not committed.
    pub(crate) fn upgrade_kraft_version(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        validate_only: bool,
    ) -> Result<(), String> {
        self.quorum
            .as_mut()
            .expect("the active controller leads the quorum")
            .upgrade_kraft_version(cx.now(), validate_only)?;
        while self.step_quorum(cx, replicas) {}
        Ok(())
    }

    pub(super) fn on_election_saved(
        &mut self,
        cx: &mut Context,
        number: u64,
        outcome: &StoreOutcome,
    ) {
        if let Err(fault) = outcome {
            return cx.halt_on_metadata(format!(
                "cannot save the election state of the metadata log: {fault}"
            ));
        }
        if let Some(quorum) = &mut self.quorum {
            quorum.on_election_saved(cx.now(), number);
            cx.set_controller(quorum.leader());
        }
    }

    fn become_leader(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        epoch: LeaderEpoch,
        granting: Vec<(BrokerId, Uuid)>,
    ) {
        probe!("this node leads the metadata quorum");
        self.leader_watch.on_elected(cx, epoch);
        cx.expire_calls_to_previous_controllers(cx.me());
        if !replicas.lead_metadata_log(cx, epoch) {
            return;
        }
        let voters = self
            .quorum
            .iter()
            .flat_map(|quorum| quorum.voters().iter().map(Voter::replica))
            .collect();
        let names = |voters: Vec<(BrokerId, Uuid)>| {
            voters
                .into_iter()
                .map(|(voter_id, voter_directory_id)| VoterName { voter_id, voter_directory_id })
                .collect()
        };
        // Kafka's `DumpLogSegments` always reads this record as version 0. The directory ids of
        // version 1 are in `KRaftVoters`.
        let change = LeaderChangeMessage {
            version: 0,
            leader_id: cx.me(),
            voters: names(voters),
            granting_voters: names(granting),
        };
        self.append_control(cx, replicas, &[ControlRecord::LeaderChange(change)]);
    }

    fn become_follower(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
    ) {
        if let Some(leader) = leader {
            cx.expire_calls_to_previous_controllers(leader);
        }
        self.events.push_back(MetadataEvent::Following { has_leader: leader.is_some() });
        if replicas.log(METADATA).is_none() {
            return;
        }
        replicas.become_follower(cx, METADATA, epoch, leader);
        self.calls.cancel(cx, &Call::Fetch);
        self.calls.cancel(cx, &Call::FetchSnapshot);
        // Another leader may not have the same snapshot. A complete one is already being saved.
        self.receiver.take_if(|receiver| !receiver.is_complete());
    }

    /// The quorum, which this node leads, has committed up to `high`.
    fn on_high_watermark(&mut self, cx: &mut Context, replicas: &mut ReplicaManager, high: Offset) {
        let Some(epoch_start) = replicas.leader(METADATA).map(|leader| leader.epoch_start) else {
            return;
        };
        if !replicas.commit_metadata_log(high) {
            return;
        }
        self.apply_committed(cx, replicas, high);
        // This leader's first record commits everything that earlier leaders left.
        if high > epoch_start && !self.is_active() && self.applied() == self.end() {
            self.events.push_back(MetadataEvent::ReadyToActivate);
        }
    }

    /// The log is online again after a truncation, or after a snapshot has replaced it.
    pub(super) fn on_log_reopened(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        let end = replicas.log(METADATA).expect("the log has just been opened").end();
        let is_restoring = self.snapshots.pending_restore().is_some();
        if !is_restoring {
            let lost = self.images.truncate(end);
            if !lost.is_empty() {
                probe!("a new controller does not have what a former one proposed");
            }
            self.events.push_back(MetadataEvent::ProposalsLost(lost));
        }
        let Some(quorum) = self.quorum() else { return };
        replicas.become_follower(cx, METADATA, quorum.epoch(), quorum.leader().map(|(id, _)| id));
        if is_restoring {
            return self.continue_from_snapshot(cx, replicas, end);
        }
        self.with_quorum(cx, replicas, |quorum, now, tail| {
            quorum.on_log_changed(now.at, tail);
            quorum.on_truncation(now.at, end);
        });
    }

    fn append_control(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        records: &[ControlRecord],
    ) {
        let batch =
            ControlRecord::batch(records, Offset::ZERO, LeaderEpoch(-1), cx.time().trusted());
        if let Some(appended) = self.append(cx, replicas, &batch) {
            let epoch = self.tail(replicas).epoch;
            self.read_control_records(
                cx,
                replicas,
                batch.stamp(appended.base, epoch).header(),
                records,
            );
        }
    }

    /// Reads a batch that is now in the log, committed or not.
    pub(super) fn read_batch(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        batch: &Batch,
    ) -> Result<(), String> {
        let header = batch.header();
        self.read_time(cx, batch);
        if !header.is_control() {
            return self.images.append(batch);
        }
        let records = ControlRecord::all(batch).map_err(|why| {
            format!("cannot decode the control batch at offset {}: {why}", header.base_offset)
        })?;
        self.read_control_records(cx, replicas, header, &records);
        Ok(())
    }

    /// A voter change takes effect as soon as it is in the log (KIP-853).
    fn read_control_records(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        header: &BatchHeader,
        records: &[ControlRecord],
    ) {
        self.images.append_control(header);
        for record in records {
            if matches!(record, ControlRecord::LeaderChange(_)) {
                self.history.on_leader_change(header);
            }
            let ControlRecord::KRaftVoters(record) = record else { continue };
            let Some(voters) = Voters::from_record(record, cx.controller_listener()) else {
                continue;
            };
            if self.quorum.is_none() {
                self.startup.add_log_voters(header.base_offset, voters);
            } else {
                self.with_quorum(cx, replicas, |quorum, now, _| {
                    quorum.on_voters_record(now.at, header.base_offset, voters)
                });
            }
        }
    }
}
