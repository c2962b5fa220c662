//! The members of a classic group, and the counts that are maintained over them. Rebalances are
//! driven elsewhere.

use super::size::Size;
use crate::groups::Client;
use crate::groups::group::SnapshotMember;
use bytes::{Buf as _, Bytes};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::request::Token;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A member's id within its group. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub Arc<str>);

impl MemberId {
    /// Copies the text of an id.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self(text.into())
    }
}

impl Borrow<str> for MemberId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An assignment protocol that a member supports. Its metadata is opaque here.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Protocol {
    /// Its name, such as `range`.
    pub name: String,
    /// The member's subscription, for the leader.
    pub metadata: Bytes,
}

/// A member: the fields of its latest `JoinGroup`, and its waiting requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    /// Its `group.instance.id`, if it is static.
    pub instance: Option<String>,
    pub client: Client,
    /// The session timeout.
    pub session: Duration,
    /// The rebalance timeout.
    pub rebalance: Duration,
    /// The supported protocols, in order of preference.
    pub protocols: Vec<Protocol>,
    /// Its assignment from the leader in the last generation.
    pub assignment: Bytes,
    /// Its `JoinGroup` request, while that waits for the join to complete.
    pub joining: Option<Token>,
    /// Its `SyncGroup` request, while that waits for the leader's.
    pub syncing: Option<Token>,
    /// It was added in this rebalance, so its client may not know its id yet.
    pub new: bool,
}

impl Member {
    /// Its metadata for `protocol`. Empty if it does not support the protocol.
    #[must_use]
    pub(crate) fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|p| p.name == protocol)
            .map_or_else(Bytes::new, |p| p.metadata.clone())
    }

    /// Whether it needs no heartbeats now, because one of its requests is waiting.
    #[must_use]
    pub(crate) fn is_waiting(&self) -> bool {
        // A new member's client may have disconnected without learning its id, so it can expire
        // even while its join waits.
        !self.new && (self.joining.is_some() || self.syncing.is_some())
    }

    fn names(&self) -> SortedSet<&str> {
        self.protocols.iter().map(|p| p.name.as_str()).collect()
    }
}

/// The members of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Members {
    all: BTreeMap<MemberId, Member>,
    /// The static members, by instance id.
    static_members: SortedMap<String, MemberId>,
    /// The number of members that support each protocol. No count is zero.
    support: BTreeMap<String, usize>,
    /// The number of members with a waiting join.
    joining: usize,
    size: Size,
    /// The number of ids of each length. No count is zero.
    id_lengths: SortedMap<usize, usize>,
}

impl Members {
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The number of members with a waiting join.
    #[must_use]
    pub(crate) fn joining(&self) -> usize {
        self.joining
    }

    pub(super) fn size(&self) -> Size {
        self.size
    }

    /// The length of the longest member id.
    pub(super) fn longest_id(&self) -> usize {
        self.id_lengths.last_key_value().map_or(0, |(length, _)| *length)
    }

    #[must_use]
    pub(crate) fn get(&self, id: &str) -> Option<&Member> {
        self.all.get(id)
    }

    /// Iterates over the members in id order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&MemberId, &Member)> {
        self.all.iter()
    }

    /// All ids, in order.
    #[must_use]
    pub(crate) fn ids(&self) -> Vec<MemberId> {
        self.all.keys().cloned().collect()
    }

    /// The member that owns an instance id.
    #[must_use]
    pub(crate) fn owner(&self, instance: &str) -> Option<&MemberId> {
        self.static_members.get(instance)
    }

    /// Adds a member.
    ///
    /// # Panics
    /// If its id or instance id is taken.
    pub(crate) fn insert(&mut self, id: MemberId, member: Member) {
        if let Some(instance) = &member.instance {
            let before = self.static_members.insert(instance.clone(), id.clone());
            assert!(before.is_none(), "instance {instance} is held by {before:?}");
        }
        self.count(&id, &member);
        *self.id_lengths.entry(id.0.len()).or_default() += 1;
        let before = self.all.insert(id, member);
        assert!(before.is_none(), "a member is added once");
    }

    /// Removes a member and returns it, including the tokens of its waiting requests.
    pub(crate) fn remove(&mut self, id: &str) -> Option<Member> {
        let (id, member) = self.all.remove_entry(id)?;
        if let Some(instance) = &member.instance {
            self.static_members.remove(instance);
        }
        self.discount(&id, &member);
        self.id_lengths.entry(id.0.len()).and_modify(|count| *count -= 1);
        self.id_lengths.retain(|_, count| *count > 0);
        Some(member)
    }

    /// Changes a member in place, keeping the counts right. `None` if there is no such member.
    pub(crate) fn change<T>(
        &mut self,
        id: &str,
        change: impl FnOnce(&mut Member) -> T,
    ) -> Option<T> {
        let mut member = self.all.remove_entry(id)?;
        self.discount(&member.0, &member.1);
        let instance = member.1.instance.clone();
        let result = change(&mut member.1);
        assert!(member.1.instance == instance, "a member keeps its instance id");
        self.count(&member.0, &member.1);
        self.all.insert(member.0, member.1);
        Some(result)
    }

    /// The longest rebalance timeout of any member.
    #[must_use]
    pub(crate) fn max_rebalance_timeout(&self) -> Duration {
        self.all.values().map(|m| m.rebalance).max().unwrap_or_default()
    }

    /// Whether all members support `protocol`.
    #[must_use]
    pub(crate) fn all_support(&self, protocol: &str) -> bool {
        self.support.get(protocol).copied().unwrap_or(0) == self.len()
    }

    /// The protocol with the most votes. Each member votes for the first protocol in its list that
    /// all members support. Ties go to the name that sorts first.
    ///
    /// # Panics
    /// If the members have no protocol in common, which `Group::join` prevents.
    #[must_use]
    pub(crate) fn select_protocol(&self) -> String {
        let mut votes: SortedMap<&str, usize> = SortedMap::new();
        for member in self.all.values() {
            let vote = member.protocols.iter().find(|p| self.all_support(&p.name));
            *votes
                .entry(
                    &vote.expect("each member was accepted for a protocol that all support").name,
                )
                .or_default() += 1;
        }
        let most = votes.values().copied().max().expect("the group has members");
        let (winner, _) = votes
            .into_iter()
            .find(|(_, count)| *count == most)
            .expect("a protocol has the most votes");
        winner.to_owned()
    }

    fn count(&mut self, id: &MemberId, member: &Member) {
        self.size.add(Size::of(id, member));
        self.joining += usize::from(member.joining.is_some());
        for name in member.names() {
            match self.support.get_mut(name) {
                Some(count) => *count += 1,
                None => drop(self.support.insert(name.to_owned(), 1)),
            }
        }
    }

    fn discount(&mut self, id: &MemberId, member: &Member) {
        self.size.subtract(Size::of(id, member));
        self.joining -= usize::from(member.joining.is_some());
        for name in member.names() {
            let count = self.support.get_mut(name).expect("counted when it was added");
            *count -= 1;
            if *count == 0 {
                self.support.remove(name);
            }
        }
    }
}

impl Member {
    pub(super) fn restore(member: &SnapshotMember, protocol: Option<&str>) -> Self {
        let ms = |ms: i32| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
        let rebalance_ms =
            if member.rebalance_ms < 0 { member.session_ms } else { member.rebalance_ms };
        let protocol =
            protocol.map(|name| Protocol::detached(name.to_owned(), &member.subscription));
        Self {
            instance: member.instance.clone(),
            client: member.client.clone(),
            session: ms(member.session_ms),
            rebalance: ms(rebalance_ms),
            protocols: protocol.into_iter().collect(),
            assignment: Bytes::copy_from_slice(&member.assignment),
            joining: None,
            syncing: None,
            new: false,
        }
    }

    pub(super) fn snapshot(&self, id: &MemberId, protocol: &str) -> SnapshotMember {
        let ms = |duration: Duration| i32::try_from(duration.as_millis()).unwrap_or(i32::MAX);
        SnapshotMember {
            id: id.to_string(),
            instance: self.instance.clone(),
            client: self.client.clone(),
            rebalance_ms: ms(self.rebalance),
            session_ms: ms(self.session),
            subscription: self.metadata(protocol),
            assignment: self.assignment.clone(),
        }
    }
}

/// Parses the topics of a consumer's subscription: a version, then an array of strings (version 0,
/// which is a prefix of all later ones). `None` if it is malformed.
pub(super) fn subscribed_topics(metadata: &[u8]) -> Option<BTreeSet<String>> {
    let mut rest = metadata;
    rest.try_get_i16().ok()?;
    let count = rest.try_get_i32().ok()?;
    let mut topics = BTreeSet::new();
    for _ in 0..count {
        let length = usize::try_from(rest.try_get_i16().ok()?).ok()?;
        let name = rest.get(..length)?;
        rest = &rest[length..];
        topics.insert(String::from_utf8(name.to_vec()).ok()?);
    }
    Some(topics)
}
