//! A group of any type with its offsets, and the operations that do not depend on the group
//! protocol.

use super::Token;
use super::capacity::GROUP_BYTES;
use super::consumer;
use super::group::{CONSUMER, ExpirationBase, Group, State};
use super::offsets::Offsets;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use crate::groups::group::GroupResponse;
use crate::runtime::Mark;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::time::{Instant, Timestamp};

/// A group with its offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupEntry {
    pub(super) group: AnyGroup,
    pub(super) offsets: Offsets,
    /// The latest append that changed the group.
    pub(super) last_append: Mark,
    /// The deadline that is registered for the group in the coordinator's timers.
    pub(super) due: Option<Instant>,
    /// When an expiration check first found the group empty and unused since the previous check.
    /// The log does not record when a consumer group became empty.
    empty_since: Option<Timestamp>,
}

/// A group, by type. A group that only stores offsets is classic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AnyGroup {
    Classic(Group),
    Consumer(consumer::Group),
    Share(Box<ShareGroup>),
    Streams(Box<StreamsGroup>),
}

impl GroupEntry {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            group: AnyGroup::Classic(Group::new(now)),
            offsets: Offsets::default(),
            last_append: Mark::LOADED,
            due: None,
            empty_since: None,
        }
    }

    /// Estimated memory of the group named `group`. The name is also in the coordinator's timers.
    pub(super) fn bytes(&self, group: &str) -> usize {
        GROUP_BYTES + 2 * group.len() + self.group.bytes(group) + self.offsets.bytes(group)
    }

    /// Records whether the group is empty at an expiration check.
    pub(super) fn on_expiration_check(&mut self, now: Timestamp) {
        self.empty_since = self.group.is_empty().then(|| self.empty_since.unwrap_or(now));
    }

    /// Restarts the retention period after a join or commit, which may have happened between two
    /// expiration checks.
    pub(super) fn mark_used(&mut self) {
        self.empty_since = None;
    }

    /// The point from which offset retention is measured. `None` if the offsets cannot expire now.
    pub(super) fn expiration_base(&self) -> Option<ExpirationBase> {
        match &self.group {
            AnyGroup::Classic(group) => group.expiration_base(),
            AnyGroup::Consumer(_) | AnyGroup::Streams(_) if self.group.is_empty() => {
                self.empty_since.map(ExpirationBase::EmptySince)
            }
            AnyGroup::Consumer(_) | AnyGroup::Streams(_) => Some(ExpirationBase::CommitTime),
            AnyGroup::Share(_) => None,
        }
    }

    pub(super) fn classic(&self) -> Option<&Group> {
        match &self.group {
            AnyGroup::Classic(group) => Some(group),
            AnyGroup::Consumer(_) | AnyGroup::Share(_) | AnyGroup::Streams(_) => None,
        }
    }

    pub(super) fn consumer(&self) -> Option<&consumer::Group> {
        match &self.group {
            AnyGroup::Classic(_) | AnyGroup::Share(_) | AnyGroup::Streams(_) => None,
            AnyGroup::Consumer(group) => Some(group),
        }
    }

    pub(super) fn share(&self) -> Option<&ShareGroup> {
        if let AnyGroup::Share(group) = &self.group { Some(group) } else { None }
    }

    pub(super) fn streams(&self) -> Option<&StreamsGroup> {
        if let AnyGroup::Streams(group) = &self.group { Some(group) } else { None }
    }

    /// The members of a consumer or streams group, whose epochs fence their commits.
    pub(super) fn members(&self) -> Option<&consumer::Group> {
        self.consumer().or_else(|| Some(&self.streams()?.members))
    }
}

impl AnyGroup {
    /// Kafka's name for the group type.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Classic(_) => "classic",
            Self::Consumer(_) => "consumer",
            Self::Share(_) => "share",
            Self::Streams(_) => "streams",
        }
    }

    /// The group state, as Kafka's tools print it.
    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state().name(),
            Self::Consumer(group) => group.state().name(),
            Self::Share(group) => group.state_name(),
            Self::Streams(group) => group.state_name(),
        }
    }

    /// The protocol type. Empty if the group only stores offsets.
    pub(super) fn protocol_type(&self) -> &str {
        match self {
            Self::Classic(group) => group.protocol_type(),
            Self::Consumer(_) => CONSUMER,
            Self::Share(_) => "share",
            Self::Streams(_) => "streams",
        }
    }

    /// Whether it has no members.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Classic(group) => matches!(group.state(), State::Empty),
            Self::Share(group) => group.is_empty(),
            Self::Streams(group) => group.is_empty(),
            Self::Consumer(group) => group.members().is_empty(),
        }
    }

    pub(super) fn member_count(&self) -> usize {
        match self {
            Self::Classic(group) => group.members().len(),
            Self::Consumer(group) => group.members().len(),
            Self::Share(group) => group.members.members().len(),
            Self::Streams(group) => group.members.members().len(),
        }
    }

    /// Whether it has neither members nor pending members.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_idle(),
            // As in Kafka, a share group never expires.
            Self::Share(_) => false,
            Self::Consumer(_) | Self::Streams(_) => self.is_empty(),
        }
    }

    /// Whether its subscriptions are known, so that offsets of other topics may be deleted.
    pub(super) fn has_consumer_protocol(&self) -> bool {
        match self {
            Self::Classic(group) => group.has_consumer_protocol(),
            Self::Consumer(_) | Self::Streams(_) => true,
            Self::Share(_) => false,
        }
    }

    /// The subset of `topics` that the group is or may be subscribed to.
    pub(super) fn filter_subscribed<'a>(
        &self,
        mut topics: SortedSet<&'a str>,
    ) -> SortedSet<&'a str> {
        match self {
            Self::Classic(group) => {
                topics.retain(|topic| group.is_subscribed_to(topic));
                topics
            }
            Self::Consumer(group) => group.filter_subscribed(&topics),
            Self::Share(_) => topics,
            Self::Streams(group) => {
                topics.retain(|topic| !group.is_empty() && group.key_of(topic).is_some());
                topics
            }
        }
    }

    /// Estimated memory of the members of the group named `group`.
    pub(super) fn bytes(&self, group: &str) -> usize {
        match self {
            Self::Classic(classic) => classic.bytes(),
            Self::Consumer(consumers) => consumers.bytes(group),
            Self::Share(share) => share.bytes(group),
            Self::Streams(streams) => streams.bytes(group),
        }
    }

    /// When its next timeout expires.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Classic(group) => group.deadline(),
            Self::Consumer(group) => group.deadline(),
            Self::Share(group) => group.members.deadline(),
            Self::Streams(group) => group.members.deadline(),
        }
    }

    /// The error responses for all requests that wait in the group. Only classic groups have any.
    pub(super) fn waiting(&self) -> Vec<(Token, GroupResponse)> {
        match self {
            Self::Classic(group) => group.waiting(),
            Self::Consumer(_) | Self::Share(_) | Self::Streams(_) => Vec::new(),
        }
    }
}
