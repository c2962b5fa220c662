//! `QuorumController`: what only the active controller does. It proposes metadata records, responds
//! once they are committed and applied, tracks broker sessions, and runs automatic leader
//! elections.
//!
//! Which records a request needs is decided by the planners in `klamm_metadata::controller`.

mod demotions;
mod elections;
mod handovers;
mod sessions;

pub(crate) use handovers::PlannedChange;

use super::context::{Calls, Context, Deadline, Phase, TimerKind, Timers};
use super::metadata::MetadataManager;
use super::replica::ReplicaManager;
use klamm_metadata::controller::image::ResourceKind;
use klamm_metadata::controller::{Change, CommitId, Demotions, LogEnds, Plan, Planner, Record};
use klamm_metadata::quorum::{Quorum, State};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::ConnId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch};
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use klamm_protocol::{ApiKey, Response};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a client waits for the outcome of a proposal after this node has stopped being the
/// active controller.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControllerEvent {
    Activated,
    /// This node cannot complete the request. Its sender has to find the active controller.
    Abandoned {
        token: Token,
        api: ApiKey,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    ExpireSessions,
    ProbeBroker(BrokerId),
    /// Abandons the proposals up to `last`. Those of a later term have their own timer.
    AbandonProposals {
        last: CommitId,
    },
    ElectPreferredLeaders,
    ElectUncleanLeaders,
    RetryPlannedChanges,
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        match self {
            Self::ExpireSessions => "broker session timeout",
            Self::ProbeBroker(_) => "probe of a disconnected broker",
            Self::AbandonProposals { .. } => "timeout of a former controller's proposals",
            Self::ElectPreferredLeaders => "leader imbalance check",
            Self::ElectUncleanLeaders => "unclean leader election check",
            Self::RetryPlannedChanges => "leader change that waits for a handover",
        }
    }
}

/// A response that is ready but must not be sent yet.
#[derive(Clone, Debug)]
struct HeldResponse {
    token: Token,
    body: Box<Response>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct QuorumController {
    /// `Some` while this node is the active controller.
    sessions: Option<sessions::Sessions>,
    log_ends: LogEnds,
    demotions: Demotions,
    handovers: handovers::Handovers,
    awaiting_commit: SortedMap<CommitId, HeldResponse>,
    /// Committed requests that wait for these local logs to be created.
    awaiting_logs: Vec<(SortedSet<PartitionId>, HeldResponse)>,
    /// Probes of brokers that may be down.
    calls: Calls<BrokerId>,
    timers: Timers<Timer>,
    events: VecDeque<ControllerEvent>,
}

impl QuorumController {
    /// Handles `MetadataEvent::ReadyToActivate`.
    pub(crate) fn activate(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        probe!("a controller becomes active");
        cx.info(format!(
            "this node is now the active controller (epoch {})",
            metadata.quorum().map_or(LeaderEpoch(-1), Quorum::epoch)
        ));
        metadata.activate(cx, replicas);
        (self.sessions, self.demotions) =
            (Some(sessions::Sessions::new(cx, metadata)), Demotions::new(cx.now()));
        let mut records = Vec::new();
        if metadata.planned().features().is_empty() {
            match metadata.bootstrap() {
                Ok(bootstrap) => {
                    records = cx.planner(metadata.planned()).activate(&bootstrap.levels);
                    records.extend(bootstrap.credentials);
                }
                Err(why) => return cx.halt_on_metadata(why),
            }
        }
        records.extend(metadata.planned().close_remote_series());
        metadata.propose(cx, replicas, records);
        self.expire_sessions(cx, metadata, replicas);
        self.start_elections(cx);
        // A broker that died before this election has no connection here whose closing could be
        // noticed.
        for (id, _) in metadata.image().brokers().iter().filter(|(_, broker)| !broker.is_fenced) {
            self.probe_broker(cx, metadata.image(), *id);
        }
        self.events.push_back(ControllerEvent::Activated);
    }

    /// Handles `MetadataEvent::Following`. The outcome of uncommitted proposals is now unknown.
    /// Nodes are redirected at once, since the next controller knows the outcome. A client's retry
    /// could fail because its own topic already exists, so its request waits for the outcome.
    pub(crate) fn deactivate(&mut self, cx: &mut Context, metadata: &mut MetadataManager) {
        if self.sessions.take().is_none() {
            return;
        }
        probe!("a controller is no longer active");
        cx.info(format!(
            "this node is no longer the active controller: {}",
            resignation_reason(cx, metadata.quorum())
        ));
        metadata.deactivate();
        self.log_ends = LogEnds::default();
        for timer in
            [Timer::ExpireSessions, Timer::ElectPreferredLeaders, Timer::ElectUncleanLeaders]
        {
            self.timers.cancel_all(timer);
        }
        self.abandon_planned_changes();
        self.abandon(|_, api| is_internal_controller_api(api));
        if let Some((last, _)) = self.awaiting_commit.last_key_value() {
            self.timers.set(cx, OUTCOME_TIMEOUT, Timer::AbandonProposals { last: *last });
        }
    }

    /// Plans the records of a request, proposes them, and responds when they are committed and
    /// applied.
    pub(crate) fn handle<R: Into<Response>>(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        token: Token,
        plan: impl FnOnce(&mut Planner<'_>) -> Plan<R>,
    ) {
        let plan = plan(&mut cx.planner(metadata.planned()));
        self.propose(cx, metadata, replicas, token, plan);
    }

    fn propose<R: Into<Response>>(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        token: Token,
        plan: Plan<R>,
    ) {
        self.propose_records(cx, metadata, replicas, token, plan.records, plan.response.into());
    }

    /// Proposes records, and sends `response` when they are committed and applied.
    pub(crate) fn propose_records(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        token: Token,
        records: Vec<Record>,
        response: Response,
    ) {
        let id = metadata.propose(cx, replicas, records);
        self.awaiting_commit.insert(id, HeldResponse { token, body: Box::new(response) });
    }

    /// Handles `MetadataEvent::Committed`. `creating` are the partitions whose local logs are not
    /// there yet.
    pub(crate) fn on_committed(
        &mut self,
        cx: &mut Context,
        changes: &[Change],
        proposals: &[CommitId],
        creating: &SortedSet<PartitionId>,
    ) {
        let may_allow_unclean = |change: &Change| matches!(change, Change::Configured { resource } if matches!(resource.kind, ResourceKind::Topic | ResourceKind::Broker));
        if self.sessions.is_some() && changes.iter().any(may_allow_unclean) {
            self.timers.reset(cx, Duration::ZERO, Timer::ElectUncleanLeaders);
        }
        for held in proposals.iter().filter_map(|id| self.awaiting_commit.remove(id)) {
            if self.sessions.is_none() {
                probe!("another controller commits what a former one proposed");
            }
            if creating.is_empty() {
                cx.reply(held.token, *held.body);
            } else {
                self.awaiting_logs.push((creating.clone(), held));
            }
        }
    }

    /// Handles `ReplicaEvent::CreationFinished`.
    pub(crate) fn on_log_created(&mut self, cx: &mut Context, id: PartitionId) {
        for (_, held) in
            self.awaiting_logs.extract_if(.., |(logs, _)| logs.remove(&id) && logs.is_empty())
        {
            cx.reply(held.token, *held.body);
        }
    }

    /// Handles `MetadataEvent::ProposalsLost`.
    pub(crate) fn on_proposals_lost(&mut self, lost: &[CommitId]) {
        self.abandon(|id, _| lost.contains(&id));
    }

    fn abandon(&mut self, is_affected: impl Fn(CommitId, ApiKey) -> bool) {
        let abandoned =
            self.awaiting_commit.extract_if(.., |id, held| is_affected(*id, held.body.api()));
        self.events.extend(abandoned.map(|(_, held)| ControllerEvent::Abandoned {
            token: held.token,
            api: held.body.api(),
        }));
    }

    pub(crate) fn poll_event(&mut self) -> Option<ControllerEvent> {
        self.events.pop_front()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        match self.timers.pop_expired(cx) {
            Some(Timer::ExpireSessions) => self.expire_sessions(cx, metadata, replicas),
            Some(Timer::ProbeBroker(broker)) => self.probe_again(cx, metadata.image(), broker),
            // This node may be cut off from the others, which do know the outcome.
            Some(Timer::AbandonProposals { last }) => self.abandon(|id, _| id <= last),
            Some(Timer::ElectPreferredLeaders) => {
                self.change_leaders(cx, metadata, replicas, PlannedChange::Balance)
            }
            Some(Timer::RetryPlannedChanges) => self.retry_planned_changes(cx, metadata, replicas),
            Some(Timer::ElectUncleanLeaders) => self.elect_unclean_leaders(cx, metadata, replicas),
            None => {}
        }
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        let held =
            self.awaiting_commit.values().chain(self.awaiting_logs.iter().map(|(_, held)| held));
        held.map(|held| held.token).chain(self.handovers.tokens()).map(|token| token.conn)
    }
}

/// Whether nodes send this to the active controller on their own behalf. They look for another one
/// after `NOT_CONTROLLER`.
pub(crate) fn is_internal_controller_api(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::BrokerRegistration
            | ApiKey::BrokerHeartbeat
            | ApiKey::AlterPartition
            | ApiKey::AllocateProducerIds
            | ApiKey::ControllerRegistration
            | ApiKey::AssignReplicasToDirs
    )
}

fn resignation_reason(cx: &Context, quorum: Option<&Quorum>) -> String {
    match quorum.map(|quorum| (quorum.role(), quorum.epoch(), quorum.is_voter())) {
        _ if cx.phase() == Phase::Stopping => "it is shutting down".to_owned(),
        _ if cx.is_metadata_stalled() => "the directory of its metadata log is stalled".to_owned(),
        Some((State::Resigned, _, false)) => "it was removed from the voters".to_owned(),
        Some((State::Resigned, ..)) => {
            "too few of the other voters are fetching from it".to_owned()
        }
        Some((_, epoch, _)) => format!("epoch {epoch} has begun"),
        None => "it is not part of the quorum".to_owned(),
    }
}

#[cfg(test)]
mod tests;
