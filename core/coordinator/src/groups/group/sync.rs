//! `SyncGroup` and `Heartbeat`: members fetch their assignment and keep their session alive.
//! Neither starts a rebalance.

use super::{Context, Group, GroupResponse, MemberId, State};
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use std::collections::BTreeMap;

/// A request for an assignment. The leader's request contains the assignments of all members.
#[derive(Clone, Debug)]
pub(crate) struct Sync {
    /// Identifies the request, which is answered immediately or when the leader has synced.
    pub token: Token,
    pub member: String,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    pub generation: i32,
    /// The protocol type that the member expects, from version 5.
    pub protocol_type: Option<String>,
    /// The protocol that the member expects, from version 5.
    pub protocol: Option<String>,
    /// The assignments by member id. Only the leader sends any.
    pub assignments: BTreeMap<String, Bytes>,
}

impl Group {
    /// Handles a sync request.
    pub(crate) fn sync(&mut self, mut sync: Sync, ctx: &mut Context<'_>) {
        if let Err(error) = self.validate_sync(&sync) {
            return ctx.out.responses.push((sync.token, GroupResponse::Sync(Err(error))));
        }
        let (State::Completing(unsynced) | State::Stable(unsynced)) = &mut self.state else {
            unreachable!("validated: members have joined this generation");
        };
        unsynced.members.remove(sync.member.as_str());
        let before = self.members.change(&sync.member, |member| member.syncing.replace(sync.token));
        if let Some(token) = before.expect("validated above") {
            probe!("a member synced again while its sync waited");
            ctx.out
                .responses
                .push((token, GroupResponse::Sync(Err(ErrorCode::REBALANCE_IN_PROGRESS))));
        }
        match &self.state {
            State::Completing(unsynced) if self.is_leader(&sync.member) => {
                let unsynced = unsynced.clone();
                self.assign(&mut sync.assignments);
                self.enter(State::Stable(unsynced), ctx.now);
                ctx.out.store = true;
                let waiting = self.members.iter().filter(|(_, m)| m.syncing.is_some());
                for id in waiting.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
                    self.respond_to_sync(&id, ctx);
                }
            }
            State::Stable(_) => self.respond_to_sync(&MemberId::new(&sync.member), ctx),
            State::Empty | State::Preparing(_) | State::Completing(_) => {}
        }
    }

    fn validate_sync(&self, sync: &Sync) -> Result<(), ErrorCode> {
        self.validate_member(&sync.member, sync.instance.as_deref())?;
        if sync.generation != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        let differs = |sent: &Option<String>, is: &Option<String>| {
            sent.is_some() && is.is_some() && sent != is
        };
        if differs(&sync.protocol_type, &self.protocol_type)
            || differs(&sync.protocol, &self.protocol)
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        match self.state {
            State::Preparing(_) => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            State::Empty => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            State::Completing(_) | State::Stable(_) => Ok(()),
        }
    }

    /// Stores the leader's assignments. A member that it omitted gets an empty one.
    fn assign(&mut self, assignments: &mut BTreeMap<String, Bytes>) {
        for id in self.members.ids() {
            // A slice would keep the whole request alive.
            let assignment =
                Bytes::copy_from_slice(&assignments.remove(&*id.0).unwrap_or_default());
            self.members.change(&id.0, |member| member.assignment = assignment);
        }
    }

    fn respond_to_sync(&mut self, id: &MemberId, ctx: &mut Context<'_>) {
        let token = self
            .members
            .change(&id.0, |member| member.syncing.take())
            .flatten()
            .expect("the member has a waiting sync");
        let synced = self.synced(self.members.get(&id.0).expect("changed above"));
        ctx.out.responses.push((token, GroupResponse::Sync(Ok(synced))));
        // Its session timer may have fired, and been ignored, while it waited.
        self.extend_session(id, ctx);
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// `RebalanceInProgress` asks the member to rejoin. Any other error means that it is not a
    /// member of this generation.
    pub(crate) fn heartbeat(
        &mut self,
        member: &str,
        instance: Option<&str>,
        generation: i32,
        ctx: &Context<'_>,
    ) -> Result<(), ErrorCode> {
        self.validate_member(member, instance)?;
        if !self.is_current(member, generation) {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        self.extend_session(&MemberId::new(member), ctx);
        match self.state {
            State::Preparing(_) => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            State::Empty => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            State::Completing(_) | State::Stable(_) => Ok(()),
        }
    }

    /// Extends the session for an offset commit, unless the commit indicates that the member missed
    /// a rebalance.
    pub(crate) fn committed(&mut self, member: &str, ctx: &Context<'_>) {
        if matches!(self.state, State::Stable(_) | State::Preparing(_)) {
            self.extend_session(&MemberId::new(member), ctx);
        }
    }
}
