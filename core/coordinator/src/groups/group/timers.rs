//! The timeouts of a classic group: a session per member, and the deadline of the current state.
//! The caller supplies the time.

use super::rebalance::NEW_MEMBER_JOIN;
use super::{Context, Group, MemberId, State};
use crate::groups::capacity::ENTRY_BYTES;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// The deadline of each member or pending member id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::groups) struct Sessions {
    by_member: SortedMap<MemberId, Instant>,
    by_time: SortedSet<(Instant, MemberId)>,
    id_bytes: usize,
}

impl Sessions {
    pub(in crate::groups) fn set(&mut self, member: MemberId, until: Instant) {
        if let Some(before) = self.by_member.insert(member.clone(), until) {
            self.by_time.remove(&(before, member.clone()));
        } else {
            self.id_bytes += member.0.len();
        }
        self.by_time.insert((until, member));
    }

    pub(in crate::groups) fn cancel(&mut self, member: &str) {
        if let Some((member, until)) = self.by_member.remove_entry(member) {
            self.id_bytes -= member.0.len();
            self.by_time.remove(&(until, member));
        }
    }

    pub(in crate::groups) fn has(&self, member: &str) -> bool {
        self.by_member.contains_key(member)
    }

    pub(in crate::groups) fn first(&self) -> Option<Instant> {
        self.by_time.first().map(|(until, _)| *until)
    }

    pub(in crate::groups) fn pop(&mut self, now: Instant) -> Option<MemberId> {
        if self.first()? > now {
            return None;
        }
        let (_, member) = self.by_time.pop_first().expect("checked above");
        self.by_member.remove(&member);
        self.id_bytes -= member.0.len();
        Some(member)
    }

    /// Estimated memory: each id is in both collections here, and in the group's members or pending
    /// ids.
    pub(super) fn bytes(&self) -> usize {
        self.by_member.len() * 3 * ENTRY_BYTES + self.id_bytes
    }
}

impl Group {
    /// When to call `tick` next.
    #[must_use]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let state = match &self.state {
            State::Empty => None,
            State::Preparing(preparing) => Some(preparing.until),
            State::Completing(unsynced) | State::Stable(unsynced) => {
                (!unsynced.members.is_empty()).then_some(unsynced.until)
            }
        };
        [state, self.sessions.first()].into_iter().flatten().min()
    }

    /// Handles the expired timeouts.
    pub(crate) fn tick(&mut self, ctx: &mut Context<'_>) {
        while let Some(member) = self.sessions.pop(ctx.now.at) {
            self.on_session_timeout(&member, ctx);
        }
        match &self.state {
            State::Preparing(preparing) if preparing.until <= ctx.now.at => {
                self.on_join_timeout(ctx)
            }
            State::Completing(unsynced) | State::Stable(unsynced)
                if !unsynced.members.is_empty() && unsynced.until <= ctx.now.at =>
            {
                self.on_sync_timeout(ctx);
            }
            State::Empty | State::Preparing(_) | State::Completing(_) | State::Stable(_) => {}
        }
    }

    /// Starts the sessions of a restored group. A group that exceeds its size limit rebalances, so
    /// that members can commit before they are removed.
    pub(crate) fn resume(&mut self, ctx: &mut Context<'_>) {
        for id in self.members.ids() {
            self.extend_session(&id, ctx);
        }
        if self.members.len() > ctx.config.max_size {
            probe!("a loaded group was over its limit");
            self.prepare_rebalance(ctx);
        }
    }

    /// Starts a rebalance after a downgrade from a consumer group. Until they have rejoined, the
    /// members commit with their old member epochs.
    pub(crate) fn resume_after_downgrade(
        &mut self,
        epochs: BTreeMap<String, i32>,
        ctx: &mut Context<'_>,
    ) {
        self.previous_epochs = epochs;
        for id in self.members.ids() {
            self.extend_session(&id, ctx);
        }
        self.prepare_rebalance(ctx);
    }

    /// Restarts a member's session.
    pub(crate) fn extend_session(&mut self, member: &MemberId, ctx: &Context<'_>) {
        let Some(found) = self.members.get(&member.0) else { return };
        self.sessions.set(member.clone(), ctx.now.at.after(found.session));
    }

    /// A new member cannot send heartbeats before it knows its id, so its join gets a long but
    /// finite timeout.
    pub(super) fn begin_new_session(&mut self, member: MemberId, ctx: &Context<'_>) {
        self.sessions.set(member, ctx.now.at.after(NEW_MEMBER_JOIN));
    }

    pub(super) fn begin_pending_session(
        &mut self,
        member: MemberId,
        session: Duration,
        ctx: &Context<'_>,
    ) {
        self.sessions.set(member, ctx.now.at.after(session));
    }

    fn on_session_timeout(&mut self, member: &MemberId, ctx: &mut Context<'_>) {
        if self.pending.remove(member) {
            probe!("a pending member expired");
            return self.try_complete_join(ctx);
        }
        let Some(found) = self.members.get(&member.0) else { return };
        // Its session restarts when its request is answered.
        if found.is_waiting() {
            return;
        }
        probe!("a member's session expired");
        self.remove_member(&member.0, ctx);
        self.after_removal(ctx);
    }
}
