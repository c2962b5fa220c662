//! A group with its offsets, of whichever type: what does not depend on the protocol that its
//! members speak.

use super::capacity::GROUP_BYTES;
use super::consumer;
use super::group::{Age, CONSUMER, Group, State};
use super::offsets::Offsets;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use super::{Mark, Token};
use crate::groups::group::Answer;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::time::{Instant, Timestamp};

/// A group with its offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Kept {
    pub(super) group: AnyGroup,
    pub(super) offsets: Offsets,
    /// The newest append that touched it.
    pub(super) touched: Mark,
    /// The group's deadline, as it stands in the coordinator's timers.
    pub(super) due: Option<Instant>,
    /// When a look for expired offsets first found it without members, and nobody had used it since
    /// the look before: of a consumer group the log does not tell since when it has none.
    empty_since: Option<Timestamp>,
}

/// A group, by the protocol of its members. One that only keeps offsets counts as classic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AnyGroup {
    Classic(Group),
    Consumer(consumer::Group),
    Share(Box<ShareGroup>),
    Streams(Box<StreamsGroup>),
}

impl Kept {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            group: AnyGroup::Classic(Group::new(now)),
            offsets: Offsets::default(),
            touched: Mark::LOADED,
            due: None,
            empty_since: None,
        }
    }

    /// Estimated memory of the group named `group`. The name is also in the coordinator's timers.
    pub(super) fn bytes(&self, group: &str) -> usize {
        GROUP_BYTES + 2 * group.len() + self.group.bytes(group) + self.offsets.bytes(group)
    }

    /// Takes note of whether anybody is there, as a look for expired offsets finds it.
    pub(super) fn looked_at(&mut self, now: Timestamp) {
        self.empty_since = self.group.is_empty().then(|| self.empty_since.unwrap_or(now));
    }

    /// Somebody joined or committed, perhaps between two looks: its offsets are kept for as long as
    /// those of one that was in use until now.
    pub(super) fn was_used(&mut self) {
        self.empty_since = None;
    }

    /// Since when offsets may expire: `None` while they may not at all.
    pub(super) fn offsets_age(&self) -> Option<Age> {
        match &self.group {
            AnyGroup::Classic(group) => group.offsets_age(),
            AnyGroup::Consumer(_) | AnyGroup::Streams(_) if self.group.is_empty() => {
                self.empty_since.map(Age::Since)
            }
            AnyGroup::Consumer(_) | AnyGroup::Streams(_) => Some(Age::OfCommit),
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
    /// Kafka's name of its type.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Classic(_) => "classic",
            Self::Consumer(_) => "consumer",
            Self::Share(_) => "share",
            Self::Streams(_) => "streams",
        }
    }

    /// How far it is, as Kafka's tools print it.
    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state().name(),
            Self::Consumer(group) => group.state().name(),
            Self::Share(group) => group.state_name(),
            Self::Streams(group) => group.state_name(),
        }
    }

    /// What kind of members it has; empty where it only keeps offsets.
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

    /// No members, and none that may be about to come.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_idle(),
            // As in Kafka, a share group never expires.
            Self::Share(_) => false,
            Self::Consumer(_) | Self::Streams(_) => self.is_empty(),
        }
    }

    /// Whether it is known what its members read, so that offsets of other topics may be deleted.
    pub(super) fn is_of_consumers(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_of_consumers(),
            Self::Consumer(_) | Self::Streams(_) => true,
            Self::Share(_) => false,
        }
    }

    /// Those of `topics` that it reads now, or may read.
    pub(super) fn read_among<'a>(&self, mut topics: SortedSet<&'a str>) -> SortedSet<&'a str> {
        match self {
            Self::Classic(group) => {
                topics.retain(|topic| group.reads(topic));
                topics
            }
            Self::Consumer(group) => group.read_among(&topics),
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

    /// When it must be looked at.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Classic(group) => group.deadline(),
            Self::Consumer(group) => group.deadline(),
            Self::Share(group) => group.members.deadline(),
            Self::Streams(group) => group.members.deadline(),
        }
    }

    /// Every request that waits in it. In a consumer group none does.
    pub(super) fn waiting(&self) -> Vec<(Token, Answer)> {
        match self {
            Self::Classic(group) => group.waiting(),
            Self::Consumer(_) | Self::Share(_) | Self::Streams(_) => Vec::new(),
        }
    }
}
