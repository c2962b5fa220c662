//! Estimated memory of a classic group and of the requests that grow it; see
//! `coordinator::capacity`.

use super::{CONSUMER, Group, Join, Member, MemberId, Protocol, State, Sync};
use crate::groups::capacity::{ENTRY_BYTES, MEMBER_BYTES};
use bytes::{Buf as _, Bytes};

/// The length that a generated member id adds to the client or instance id: a dash and a UUID.
const ID_SUFFIX: usize = 37;

impl Protocol {
    /// Copies the metadata: a slice would keep the whole request or batch that it came in alive.
    pub(in crate::groups) fn detached(name: String, metadata: &[u8]) -> Self {
        Self { name, metadata: Bytes::copy_from_slice(metadata) }
    }

    pub(in crate::groups) fn bytes(&self) -> usize {
        2 * (ENTRY_BYTES + self.name.len()) + self.metadata.len()
    }

    /// Memory of the topics in the metadata once it is parsed as a consumer's subscription.
    fn topic_bytes(&self) -> usize {
        let count =
            self.metadata.get(2..).and_then(|mut rest| rest.try_get_u32().ok()).unwrap_or(0);
        // Each topic takes at least its two length bytes; with a larger count it is no
        // subscription, but is parsed up to its end.
        usize::try_from(count).unwrap_or(usize::MAX).min(self.metadata.len() / 2) * ENTRY_BYTES
    }
}

/// The estimated bytes of members, in two parts: the metadata of other protocol types than
/// `consumer` is never parsed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Size {
    plain: usize,
    topics: usize,
}

impl Size {
    pub(super) fn of(id: &MemberId, member: &Member) -> Self {
        let size = Self::joined(
            id.0.len(),
            &member.client.id,
            member.instance.as_deref(),
            &member.protocols,
        );
        Self { plain: size.plain + member.assignment.len(), ..size }
    }

    fn joined(
        id_bytes: usize,
        client: &str,
        instance: Option<&str>,
        protocols: &[Protocol],
    ) -> Self {
        let texts = id_bytes + client.len() + 2 * instance.map_or(0, str::len);
        Self {
            plain: MEMBER_BYTES + texts + protocols.iter().map(Protocol::bytes).sum::<usize>(),
            // Only the elected protocol is parsed.
            topics: protocols.iter().map(Protocol::topic_bytes).max().unwrap_or(0),
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        *self = Self { plain: self.plain + other.plain, topics: self.topics + other.topics };
    }

    pub(super) fn subtract(&mut self, other: Self) {
        *self = Self { plain: self.plain - other.plain, topics: self.topics - other.topics };
    }

    fn bytes(self, protocol_type: &str) -> usize {
        self.plain + if protocol_type == CONSUMER { self.topics } else { 0 }
    }
}

impl Group {
    /// Estimated bytes of its members and pending member ids.
    pub(in crate::groups) fn bytes(&self) -> usize {
        // Each member's response has a copy of the protocol type and of the leader's id.
        let copied = self.protocol_type().len() + self.members.longest_id();
        self.members.size().bytes(self.protocol_type())
            + self.members.len() * copied
            + self.sessions.bytes()
            + self.protocol_type().len()
    }

    /// By how many bytes a join grows it. A member that rejoins as it was adds nothing.
    pub(in crate::groups) fn growth_by_join(&self, join: &Join) -> usize {
        let id_bytes = match join.member.len() {
            0 => join.instance.as_ref().unwrap_or(&join.client.id).len() + ID_SUFFIX,
            given => given,
        };
        let new =
            Size::joined(id_bytes, &join.client.id, join.instance.as_deref(), &join.protocols)
                .bytes(&join.protocol_type);
        let id = join
            .instance
            .as_deref()
            .and_then(|instance| self.members.owner(instance))
            .map_or(join.member.as_str(), |id| &*id.0);
        if let Some(old) = self.members.get(id) {
            let old =
                Size::joined(id.len(), &old.client.id, old.instance.as_deref(), &old.protocols);
            return new.saturating_sub(old.bytes(self.protocol_type()));
        }
        new + join.protocol_type.len()
            + id_bytes
            + self.members.len() * id_bytes.saturating_sub(self.members.longest_id())
    }

    /// By how many bytes the leader's assignments grow it. Those of any other sync are ignored.
    pub(in crate::groups) fn growth_by_sync(&self, sync: &Sync) -> usize {
        if !matches!(self.state, State::Completing(_)) || !self.is_leader(&sync.member) {
            return 0;
        }
        let new: usize = self
            .members
            .iter()
            .filter_map(|(id, _)| sync.assignments.get(&*id.0))
            .map(Bytes::len)
            .sum();
        new.saturating_sub(self.members.iter().map(|(_, member)| member.assignment.len()).sum())
    }
}
