//! `LeaveGroup`: members leave, or an admin client removes static members. The request never waits
//! in the group.

use super::{Context, Group, State};
use klamm_protocol::error::ErrorCode;

impl Group {
    /// Removes members, each identified by a member id, an instance id or both. Returns the results
    /// in the same order.
    pub(crate) fn leave(
        &mut self,
        leaving: &[(String, Option<String>)],
        ctx: &mut Context<'_>,
    ) -> Vec<Result<(), ErrorCode>> {
        let outcomes: Vec<_> = leaving
            .iter()
            .map(|(member, instance)| self.leave_one(member, instance.as_deref(), ctx))
            .collect();
        if outcomes.iter().any(Result::is_ok) {
            match self.state {
                State::Stable(_) | State::Completing(_) => self.prepare_rebalance(ctx),
                State::Preparing(_) => self.try_complete_join_unless_delayed(ctx),
                State::Empty => {}
            }
        }
        outcomes
    }

    fn leave_one(
        &mut self,
        member: &str,
        instance: Option<&str>,
        ctx: &mut Context<'_>,
    ) -> Result<(), ErrorCode> {
        if member.is_empty() {
            // An operator removes a static member without knowing its id.
            let id = instance
                .and_then(|i| self.members.owner(i))
                .cloned()
                .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            self.remove_member(&id.0, ctx);
            return Ok(());
        }
        if !self.pending.contains(member) {
            self.validate_member(member, instance)?;
        }
        self.remove_member(member, ctx);
        Ok(())
    }
}
