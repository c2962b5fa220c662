//! The steps of a rebalance, from its start to the new generation. Requests are handled elsewhere.

use super::{
    Context, Group, GroupResponse, InitialDelay, JoinError, JoinResult, JoinedMember, Member,
    MemberId, Preparing, State, SyncResult, Unsynced,
};
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe;
use std::time::Duration;

/// How long a new member's join may wait (Kafka's `classicGroupNewMemberJoinTimeoutMs`).
pub(super) const NEW_MEMBER_JOIN: Duration = Duration::from_secs(5 * 60);

impl Group {
    /// Starts a rebalance, or continues the one in progress.
    pub(super) fn rebalance(&mut self, ctx: &mut Context<'_>) {
        match self.state {
            State::Preparing(_) => self.try_complete_join_unless_delayed(ctx),
            State::Empty | State::Completing(_) | State::Stable(_) => self.prepare_rebalance(ctx),
        }
    }

    pub(super) fn prepare_rebalance(&mut self, ctx: &mut Context<'_>) {
        if matches!(self.state, State::Completing(_)) {
            self.abort_syncs(ctx);
        }
        let longest = self.members.max_rebalance_timeout();
        let initial = matches!(self.state, State::Empty).then(|| {
            let delay = ctx.config.initial_delay;
            InitialDelay { delay, remaining: longest.saturating_sub(delay), has_new_member: false }
        });
        let until = ctx.now.at.after(initial.as_ref().map_or(longest, |initial| initial.delay));
        let first = initial.is_some();
        self.enter(State::Preparing(Preparing { until, initial }), ctx.now);
        if !first && self.all_joined() {
            self.complete_join(ctx);
        }
    }

    /// Aborts a generation that has no assignment yet. Members with a waiting sync must rejoin.
    fn abort_syncs(&mut self, ctx: &mut Context<'_>) {
        for id in self.members.ids() {
            let token = self.members.change(&id.0, |member| {
                member.assignment = Bytes::new();
                member.syncing.take()
            });
            if let Some(token) = token.flatten() {
                ctx.out
                    .responses
                    .push((token, GroupResponse::Sync(Err(ErrorCode::REBALANCE_IN_PROGRESS))));
                self.extend_session(&id, ctx);
            }
        }
    }

    fn all_joined(&self) -> bool {
        self.members.len() == self.members.joining() && self.pending.is_empty()
    }

    /// Completes the join if all members have joined, except during the initial delay.
    pub(super) fn try_complete_join_unless_delayed(&mut self, ctx: &mut Context<'_>) {
        let State::Preparing(Preparing { initial: None, .. }) = self.state else { return };
        if self.all_joined() {
            self.complete_join(ctx);
        }
    }

    /// Completes the join if all members have joined, even during the initial delay. Called after a
    /// member has expired.
    pub(super) fn try_complete_join(&mut self, ctx: &mut Context<'_>) {
        if matches!(self.state, State::Preparing(_)) && self.all_joined() {
            self.complete_join(ctx);
        }
    }

    /// Handles the timeout of `Preparing`.
    pub(super) fn on_join_timeout(&mut self, ctx: &mut Context<'_>) {
        let State::Preparing(Preparing { until, initial }) = &mut self.state else { return };
        if let Some(initial) = initial
            && initial.has_new_member
            && !initial.remaining.is_zero()
        {
            initial.has_new_member = false;
            let delay = ctx.config.initial_delay.min(initial.remaining);
            initial.remaining = initial.remaining.saturating_sub(initial.delay);
            initial.delay = delay;
            *until = ctx.now.at.after(delay);
            return;
        }
        self.complete_join(ctx);
    }

    /// Removes the members that did not sync in time.
    pub(super) fn on_sync_timeout(&mut self, ctx: &mut Context<'_>) {
        let (State::Completing(unsynced) | State::Stable(unsynced)) = &mut self.state else {
            return;
        };
        probe!("members that never synced were removed");
        for id in std::mem::take(&mut unsynced.members) {
            self.remove_member(&id.0, ctx);
        }
        self.prepare_rebalance(ctx);
    }

    /// Ends `Preparing`: removes the dynamic members that have not joined, and starts a new
    /// generation.
    fn complete_join(&mut self, ctx: &mut Context<'_>) {
        let late = self.members.iter().filter(|(_, m)| m.joining.is_none() && m.instance.is_none());
        for id in late.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.remove_member(&id.0, ctx);
        }
        if !self.members.is_empty() && !self.elect_joined_leader() {
            probe!("a rebalance has only static members that have not rejoined");
            // The rebalance continues until they rejoin or their sessions expire.
            let until = ctx
                .now
                .at
                .after(self.members.max_rebalance_timeout().max(Duration::from_millis(1)));
            self.state = State::Preparing(Preparing { until, initial: None });
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(0);
        self.previous_epochs.clear();
        if self.members.is_empty() {
            self.protocol = None;
            self.subscribed = self.subscriptions();
            self.enter(State::Empty, ctx.now);
            ctx.out.store = true;
            return;
        }
        self.begin_generation(ctx);
    }

    /// Replaces a leader that has not joined with a member that has. Returns whether there is a
    /// joined leader.
    fn elect_joined_leader(&mut self) -> bool {
        let joined = |member: Option<&Member>| member.is_some_and(|m| m.joining.is_some());
        if self.leader.as_ref().is_some_and(|id| joined(self.members.get(&id.0))) {
            return true;
        }
        let Some((next, _)) = self.members.iter().find(|(_, m)| m.joining.is_some()) else {
            return false;
        };
        self.leader = Some(next.clone());
        true
    }

    fn begin_generation(&mut self, ctx: &mut Context<'_>) {
        self.protocol = Some(self.members.select_protocol());
        self.subscribed = self.subscriptions();
        let ids = self.members.ids();
        let until = ctx.now.at.after(self.members.max_rebalance_timeout());
        self.enter(
            State::Completing(Unsynced { members: ids.iter().cloned().collect(), until }),
            ctx.now,
        );
        for id in &ids {
            let token = self.members.change(&id.0, |member| {
                member.new = false;
                member.joining.take()
            });
            if let Some(token) = token.flatten() {
                ctx.out.responses.push((token, GroupResponse::Join(Ok(self.joined(id)))));
            }
            self.extend_session(id, ctx);
        }
    }

    /// The join response for `member`.
    pub(super) fn joined(&self, member: &MemberId) -> JoinResult {
        let leader = self.leader.clone().expect("a generation has a leader");
        let members = if leader == *member { self.joined_members() } else { Vec::new() };
        JoinResult {
            member: member.clone(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader,
            skip_assignment: false,
            members,
        }
    }

    fn joined_members(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol();
        let member = |(id, m): (&MemberId, &Member)| JoinedMember {
            id: id.clone(),
            instance: m.instance.clone(),
            metadata: m.metadata(protocol),
        };
        self.members.iter().map(member).collect()
    }

    pub(super) fn synced(&self, member: &Member) -> SyncResult {
        SyncResult {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: member.assignment.clone(),
        }
    }

    /// Removes a member or pending id, fails its waiting requests, and replaces it as leader. Does
    /// not start a rebalance.
    pub(super) fn remove_member(&mut self, id: &str, ctx: &mut Context<'_>) {
        self.sessions.cancel(id);
        self.pending.remove(id);
        if let State::Completing(unsynced) | State::Stable(unsynced) = &mut self.state {
            unsynced.members.remove(id);
        }
        let Some(member) = self.members.remove(id) else { return };
        // If its client is still alive, it rejoins as a new member.
        let rejection = JoinError { error: ErrorCode::UNKNOWN_MEMBER_ID, member: String::new() };
        ctx.out
            .responses
            .extend(member.joining.map(|token| (token, GroupResponse::Join(Err(rejection)))));
        ctx.out.responses.extend(
            member
                .syncing
                .map(|token| (token, GroupResponse::Sync(Err(ErrorCode::UNKNOWN_MEMBER_ID)))),
        );
        if self.is_leader(id) {
            self.leader = self.members.iter().next().map(|(next, _)| next.clone());
        }
    }

    /// Starts or continues the rebalance after a member's session has expired.
    pub(super) fn after_removal(&mut self, ctx: &mut Context<'_>) {
        match self.state {
            State::Completing(_) | State::Stable(_) => self.prepare_rebalance(ctx),
            State::Preparing(_) => self.try_complete_join(ctx),
            State::Empty => {}
        }
    }
}
