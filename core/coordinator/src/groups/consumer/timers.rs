//! The session and revocation timeouts of a consumer group. The caller supplies the time.

use super::member::STATIC_LEAVE_EPOCH;
use super::{Context, Group, MemberState};
use crate::groups::GroupConfig;
use crate::groups::group::MemberId;
use klamm_protocol::id::Uuid;
use klamm_protocol::time::Instant;
use klamm_protocol::{mutant, probe};
use std::time::Duration;

impl Group {
    /// When to call `take_expired` next.
    #[must_use]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        [self.sessions.first(), self.revocations.first()].into_iter().flatten().min()
    }

    /// Starts the sessions and revocation timeouts of a loaded group. The first sessions use the
    /// broker's default timeout.
    pub(crate) fn resume(&mut self, now: Instant, config: &GroupConfig) {
        self.check();
        self.start_timers(now, config);
    }

    fn start_timers(&mut self, now: Instant, config: &GroupConfig) {
        self.assignment_unsent = self.members.keys().cloned().collect();
        mutant!(SessionsUnresumed, return);
        let ids: Vec<(MemberId, MemberState)> =
            self.members.iter().map(|(id, member)| (id.clone(), member.current.state)).collect();
        for (id, state) in ids {
            self.extend_session(&id, now, config.consumer_session);
            if state == MemberState::Unrevoked {
                self.begin_revocation(&id, now);
            }
        }
    }

    /// Resumes a group whose own configs are not at hand. [`Self::apply_session_timeout`] must
    /// precede its next request or timer.
    pub(crate) fn on_loaded(
        &mut self,
        now: Instant,
        config: &GroupConfig,
        is_exclusive: fn(Uuid) -> bool,
    ) {
        self.check_with(is_exclusive);
        self.start_timers(now, config);
        self.loaded_at = Some(now);
    }

    /// Gives the sessions that began with a load the group's `consumer.session.timeout.ms` instead
    /// of the broker's.
    pub(crate) fn apply_session_timeout(&mut self, ctx: &Context<'_>) {
        let Some(loaded_at) = self.loaded_at.take() else { return };
        if ctx.session == ctx.config.consumer_session {
            return;
        }
        for (id, _) in
            self.members.iter().filter(|(_, member)| member.subscription.classic.is_none())
        {
            self.sessions.set(id.clone(), loaded_at.after(ctx.session).max(ctx.now.at));
        }
    }

    /// Removes and returns the members whose session or revocation timeout has expired.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<MemberId> {
        let mut expired = Vec::new();
        while let Some(id) = self.sessions.pop(now) {
            probe!("a consumer's session expired");
            self.revocations.cancel(&id.0);
            expired.push(id);
        }
        while let Some(id) = self.revocations.pop(now) {
            // A temporary leave has ended the revocation.
            if self.members.get(&id).is_some_and(|it| it.current.epoch == STATIC_LEAVE_EPOCH) {
                continue;
            }
            probe!("a consumer did not revoke its partitions in time");
            expired.push(id);
        }
        expired
    }

    /// Restarts a member's session. A classic member has its own session timeout.
    pub(super) fn extend_session(&mut self, id: &MemberId, now: Instant, session: Duration) {
        let Some(member) = self.members.get(id) else { return };
        let own =
            member.subscription.classic.as_ref().map(|classic| {
                Duration::from_millis(u64::try_from(classic.session_ms).unwrap_or(0))
            });
        self.sessions.set(id.clone(), now.after(own.unwrap_or(session)));
    }

    pub(super) fn begin_revocation(&mut self, id: &MemberId, now: Instant) {
        let Some(member) = self.members.get(id) else { return };
        let time =
            Duration::from_millis(u64::try_from(member.subscription.rebalance_ms).unwrap_or(0));
        self.revocations.set(id.clone(), now.after(time));
    }
}
