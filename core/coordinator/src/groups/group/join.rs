//! `JoinGroup`: admits members and assigns their ids. `rebalance` completes the join.

use super::{
    Context, Group, GroupResponse, JoinError, JoinResult, Member, MemberId, Preparing, Protocol,
    State,
};
use crate::groups::Client;
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::request::Token;
use klamm_protocol::rng::Rng;
use klamm_protocol::wire::primitive::STRING_MAX;
use klamm_protocol::{mutant, probe};
use rand::RngExt as _;
use std::time::Duration;

/// A request to join.
#[derive(Clone, Debug)]
pub(crate) struct Join {
    /// Identifies the request, which is answered immediately or when the join completes.
    pub token: Token,
    /// The request version, which determines the features that the client supports.
    pub version: i16,
    pub client: Client,
    /// The member id. Empty in the first join.
    pub member: String,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    /// The session timeout.
    pub session: Duration,
    /// The rebalance timeout.
    pub rebalance: Duration,
    pub protocol_type: String,
    /// The supported protocols, in order of preference.
    pub protocols: Vec<Protocol>,
}

impl Join {
    /// KIP-394: a dynamic member must rejoin with the id that it is issued, so a client that
    /// disappears leaves no member behind.
    fn requires_known_member_id(&self) -> bool {
        self.version >= 4
    }

    /// KIP-814
    fn supports_skip_assignment(&self) -> bool {
        self.version >= 9
    }

    fn into_member(self) -> Member {
        Member {
            instance: self.instance,
            client: self.client,
            session: self.session,
            rebalance: self.rebalance,
            protocols: self.protocols,
            assignment: Bytes::new(),
            joining: Some(self.token),
            syncing: None,
            new: true,
        }
    }
}

impl Group {
    /// Handles a join request.
    pub(crate) fn join(&mut self, join: Join, ctx: &mut Context<'_>) {
        if !self.has_capacity_for(&join.member, ctx) {
            probe!("a join was rejected because the group is full");
            self.remove_member(&join.member, ctx);
            self.try_complete_join_unless_delayed(ctx);
            return reject(&join, ErrorCode::GROUP_MAX_SIZE_REACHED, "", ctx);
        }
        if !self.accepts(&join) {
            return reject(&join, ErrorCode::INCONSISTENT_GROUP_PROTOCOL, &join.member, ctx);
        }
        if join.member.is_empty() { self.join_new(join, ctx) } else { self.join_known(join, ctx) }
    }

    /// Whether the group has room for the member. During a rebalance only members that have
    /// rejoined count, so the last to rejoin are rejected.
    fn has_capacity_for(&self, member: &str, ctx: &Context<'_>) -> bool {
        let found = self.members.get(member);
        match self.state {
            State::Empty => true,
            State::Preparing(_) => {
                found.is_some_and(|m| m.joining.is_some())
                    || self.members.joining() < ctx.config.max_size
            }
            State::Completing(_) | State::Stable(_) => {
                found.is_some() || self.members.len() < ctx.config.max_size
            }
        }
    }

    /// Whether the join has the group's protocol type, and a protocol that all members support.
    fn accepts(&self, join: &Join) -> bool {
        if self.state == State::Empty {
            return !join.protocol_type.is_empty() && !join.protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(&join.protocol_type)
            && join.protocols.iter().any(|p| self.members.all_support(&p.name))
    }

    fn join_new(&mut self, join: Join, ctx: &mut Context<'_>) {
        let id = new_id(join.instance.as_deref().unwrap_or(&join.client.id), ctx.rng);
        if let Some(instance) = &join.instance {
            return match self.members.owner(instance).cloned() {
                Some(old) => {
                    mutant!(StaticNotFenced, let id = old.clone());
                    self.replace_static(&old, id, join, ctx)
                }
                None => self.add(id, join, ctx),
            };
        }
        if !join.requires_known_member_id() {
            return self.add(id, join, ctx);
        }
        self.pending.insert(id.clone());
        self.begin_pending_session(id.clone(), join.session, ctx);
        reject(&join, ErrorCode::MEMBER_ID_REQUIRED, &id.0, ctx);
    }

    fn join_known(&mut self, join: Join, ctx: &mut Context<'_>) {
        let id = MemberId::new(&join.member);
        // Only dynamic members are given an id before they join.
        if join.instance.is_none() && self.pending.contains(&id) {
            return self.add(id, join, ctx);
        }
        if let Err(error) = self.validate_member(&join.member, join.instance.as_deref()) {
            return reject(&join, error, &join.member, ctx);
        }
        let member = self.members.get(&id.0).expect("validated above");
        let changed = member.protocols != join.protocols;
        let keeps_generation = match self.state {
            State::Preparing(_) => false,
            // Its join response was lost.
            State::Completing(_) => !changed,
            // The leader rejoins to trigger a new assignment, because topics have changed.
            State::Stable(_) => !changed && !self.is_leader(&id.0),
            State::Empty => unreachable!("an empty group has no members, so validation failed"),
        };
        if keeps_generation {
            let joined = self.joined(&id);
            return ctx.out.responses.push((join.token, GroupResponse::Join(Ok(joined))));
        }
        self.update(&id, join, ctx);
        self.rebalance(ctx);
    }

    fn add(&mut self, id: MemberId, join: Join, ctx: &mut Context<'_>) {
        if let State::Preparing(Preparing { initial: Some(initial), .. }) = &mut self.state {
            initial.has_new_member = true;
        }
        if self.members.is_empty() {
            self.protocol_type = Some(join.protocol_type.clone());
        }
        self.leader.get_or_insert_with(|| id.clone());
        self.pending.remove(&id);
        self.begin_new_session(id.clone(), ctx);
        self.members.insert(id, join.into_member());
        self.rebalance(ctx);
    }

    /// Updates a member from its join request, which then waits.
    fn update(&mut self, id: &MemberId, join: Join, ctx: &mut Context<'_>) {
        let before = self.members.change(&id.0, |member| {
            member.session = join.session;
            member.rebalance = join.rebalance;
            member.protocols = join.protocols;
            member.joining.replace(join.token)
        });
        if let Some(token) = before.expect("the caller found it") {
            probe!("a member joined again while its join waited");
            let rejection =
                JoinError { error: ErrorCode::REBALANCE_IN_PROGRESS, member: id.to_string() };
            ctx.out.responses.push((token, GroupResponse::Join(Err(rejection))));
        }
    }

    /// Replaces a static member that rejoined without its member id (KIP-345). It gets a new id,
    /// and the old one is fenced.
    fn replace_static(&mut self, old: &MemberId, id: MemberId, join: Join, ctx: &mut Context<'_>) {
        probe!("a static member rejoined with a new member id");
        let previous_leader = self.leader.clone().expect("a group with members has a leader");
        self.rename_member(old, &id, &join.client, ctx);
        let token = join.token;
        let skips = join.supports_skip_assignment();
        self.update(&id, join, ctx);
        match self.state {
            State::Stable(_) if self.protocol == Some(self.members.select_protocol()) => {}
            State::Stable(_) | State::Completing(_) => return self.prepare_rebalance(ctx),
            State::Preparing(_) => return self.try_complete_join_unless_delayed(ctx),
            State::Empty => unreachable!("an empty group has no static members"),
        }
        // Nothing has changed for the other members, so there is no rebalance.
        self.members.change(&id.0, |member| member.joining.take());
        self.subscribed = self.subscriptions();
        ctx.out.store = true;
        let joined = self.joined(&id);
        let is_leader = joined.leader == id;
        // An old client would compute an assignment as the leader, and be rejected. So it gets the
        // previous leader's id.
        let joined = if skips {
            JoinResult { skip_assignment: is_leader, ..joined }
        } else {
            JoinResult { leader: previous_leader, members: Vec::new(), ..joined }
        };
        ctx.out.responses.push((token, GroupResponse::Join(Ok(joined))));
    }

    fn rename_member(
        &mut self,
        old: &MemberId,
        new: &MemberId,
        client: &Client,
        ctx: &mut Context<'_>,
    ) {
        let mut member =
            self.members.remove(&old.0).expect("the owner of an instance id is a member");
        let rejection = JoinError { error: ErrorCode::FENCED_INSTANCE_ID, member: old.to_string() };
        ctx.out.responses.extend(
            member.joining.take().map(|token| (token, GroupResponse::Join(Err(rejection)))),
        );
        ctx.out.responses.extend(
            member
                .syncing
                .take()
                .map(|token| (token, GroupResponse::Sync(Err(ErrorCode::FENCED_INSTANCE_ID)))),
        );
        member.client = client.clone();
        self.members.insert(new.clone(), member);
        if self.is_leader(&old.0) {
            self.leader = Some(new.clone());
        }
        if let State::Completing(unsynced) | State::Stable(unsynced) = &mut self.state
            && unsynced.members.remove(old)
        {
            unsynced.members.insert(new.clone());
        }
        self.sessions.cancel(&old.0);
        self.extend_session(new, ctx);
    }
}

fn reject(join: &Join, error: ErrorCode, member: &str, ctx: &mut Context<'_>) {
    ctx.out.responses.push((
        join.token,
        GroupResponse::Join(Err(JoinError { error, member: member.to_owned() })),
    ));
}

/// Generates a member id in Kafka's format: the client or instance id, a dash, and a random UUID
/// (version 4) in hex.
fn new_id(prefix: &str, rng: &mut Rng) -> MemberId {
    let mut uuid = Uuid(rng.random());
    uuid.0[6] = uuid.0[6] & 0x0f | 0x40;
    uuid.0[8] = uuid.0[8] & 0x3f | 0x80;
    // Truncate the prefix so that the id fits into a protocol string.
    let mut id = format!("{}-", &prefix[..prefix.floor_char_boundary(STRING_MAX - 37)]);
    for (i, byte) in uuid.0.iter().enumerate() {
        let dash = if matches!(i, 4 | 6 | 8 | 10) { "-" } else { "" };
        id.push_str(&format!("{dash}{byte:02x}"));
    }
    MemberId::new(&id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id is written to a record, however long the client id is.
    #[test]
    fn member_id_fits_into_a_string_for_any_client_id() {
        let mut rng = klamm_protocol::rng::stream(1, "ids");
        for name in ["c".repeat(STRING_MAX), "é".repeat(STRING_MAX / 2)] {
            assert!((STRING_MAX - 1..=STRING_MAX).contains(&new_id(&name, &mut rng).0.len()));
        }
    }
}
