//! The group coordinator: groups of both protocols, and their offsets.

pub(crate) mod classic;
mod classic_rules;
pub(crate) mod consumer;
pub(crate) mod consumer_rules;
mod listing;
mod offsets;
#[cfg(test)]
mod tests;

use super::Model;
use super::admin::{Operation, Resource};
use super::rule::{Call, check, code};
use classic::{ClassicGroup, Replies, State};
use consumer::ConsumerGroup;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {
    /// No group is in both maps.
    pub classic: BTreeMap<String, ClassicGroup>,
    pub consumer: BTreeMap<String, ConsumerGroup>,
    pub replies: Replies,
    /// The groups with a write that no response has waited for. Only an OffsetFetch for stable
    /// offsets is sure to see it.
    pub uncommitted: BTreeSet<String>,
    /// The classic groups that may have been loaded from their records. Descriptions do not show
    /// all that this changes.
    pub uncertain: BTreeSet<String>,
    /// Set by a request that the rules do not cover. The generator tries each request on a copy of
    /// the model, and omits these.
    pub unspecified: Option<Unspecified>,
    offsets: BTreeMap<String, offsets::Offsets>,
    /// The heartbeat of each consumer group whose check the next description completes.
    unverified: BTreeMap<String, consumer_rules::Heartbeat>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Unspecified {
    /// The group would have members of both protocols.
    MixedGroup,
    /// Kafka resolves a regular expression in the background.
    RegexSubscription,
    /// The group has as many members as the broker allows.
    FullGroup,
    /// Kafka never answers a waiting JoinGroup if its member sends another.
    SupersededJoin,
    /// Whether a returning static member causes a rebalance depends on how the broker breaks a tie
    /// between protocols.
    TiedVote,
    /// An existing or pending member id comes with a different instance id. Kafka fails internally,
    /// or keeps both.
    ChangedInstanceId,
    /// Kafka creates or removes the group without writing a record, so reads see the change at an
    /// arbitrary time.
    UnwrittenChange,
    /// A member without a subscription joins while a target assignment is due. Kafka can then give
    /// it partitions, which are unused.
    EmptySubscription,
    /// A member's vote makes or breaks a tie between assignors. Whether that changes the assignor,
    /// and so begins an epoch, depends on the order of a hash map in Kafka.
    TiedAssignors,
    /// After a fault, a join may wait in one possible state and be answered in another.
    UncertainGroup,
    /// The ACLs deny the description from which the model learns the broker's choices.
    Unobservable,
}

impl Groups {
    fn exists(&self, id: &str) -> bool {
        self.classic.contains_key(id) || self.consumer.contains_key(id)
    }

    fn is_active(&self, id: &str) -> bool {
        self.classic.get(id).is_some_and(|it| it.state != State::Empty)
            || self.consumer.get(id).is_some_and(|it| !it.members.is_empty())
    }

    fn remove(&mut self, id: &str) {
        self.classic.remove(id);
        self.consumer.remove(id);
        self.offsets.remove(id);
    }

    fn exclude_if(&mut self, condition: bool, reason: Unspecified) {
        self.unspecified = self.unspecified.or(condition.then_some(reason));
    }
}

impl Model {
    /// The state after the coordinator's periodic check has deleted a group, which it does if the
    /// group has no members and no offsets.
    pub(crate) fn with_group_expired(&self, id: &str) -> Option<Model> {
        let is_idle = self.groups.exists(id)
            && !self.groups.is_active(id)
            && self.groups.offsets.get(id).is_none_or(|it| it.is_empty());
        let mut next = is_idle.then(|| self.clone())?;
        next.groups.remove(id);
        Some(next)
    }

    /// The state after a rebalance that waits only for pending ids has timed out. Without members,
    /// its timeout is zero.
    pub(crate) fn with_empty_rebalance_ended(&self, id: &str) -> Option<Model> {
        self.groups
            .classic
            .get(id)
            .filter(|it| it.state == State::PreparingRebalance && it.members.is_empty())?;
        let mut next = self.clone();
        next.groups.classic.get_mut(id)?.next_generation(&mut next.groups.replies);
        Some(next)
    }

    /// The state after the oldest session of a consumer group has expired, if that can happen by
    /// the given time.
    pub(crate) fn with_session_expired(&self, id: &str, by: Instant) -> Option<Model> {
        let default = self.cluster.number("group.consumer.session.timeout.ms", 45_000);
        let timeout =
            Duration::from_millis(self.cluster.group_session_ms.unwrap_or(default) as u64);
        let (member, oldest) =
            self.groups.consumer.get(id)?.members.iter().min_by_key(|(_, it)| it.last_heartbeat)?;
        let mut next = (oldest.last_heartbeat.after(timeout) <= by).then(|| self.clone())?;
        next.groups
            .consumer
            .get_mut(id)?
            .remove(std::slice::from_ref(member), self.topic_metadata());
        Some(next)
    }

    /// The state after a coordinator has loaded a group. Offsets and consumer groups lose nothing
    /// that a response has shown.
    pub(crate) fn with_group_reloaded(&self, id: &str) -> Model {
        let mut next = self.clone();
        if let Some(group) = next.groups.classic.get_mut(id) {
            group.reload();
        }
        if let Some(group) = next.groups.consumer.get_mut(id) {
            for member in group.members.values_mut() {
                member.is_unconfirmed = false;
            }
        }
        next
    }

    pub(super) fn authorize_group(&self, operation: Operation, id: &str) -> Result<(), ErrorCode> {
        check(self.allows(operation, Resource::Group, id), ErrorCode::GROUP_AUTHORIZATION_FAILED)
    }

    fn check_group_coordinator(&self, id: &str, call: &Call) -> Result<(), ErrorCode> {
        check(self.cluster.group_coordinator(id) == call.broker, ErrorCode::NOT_COORDINATOR)
    }

    /// The checks that precede a request to a group. The generator sends an empty id only with the
    /// APIs that refuse it.
    fn admit_to_group(&self, operation: Operation, id: &str, call: &Call) -> Result<(), ErrorCode> {
        self.authorize_group(operation, id)?;
        check(!id.is_empty(), ErrorCode::INVALID_GROUP_ID)?;
        self.check_group_coordinator(id, call)
    }

    fn group_operations(&self, id: &str, are_requested: bool) -> i32 {
        if are_requested { self.authorized_operations(Resource::Group, id) } else { i32::MIN }
    }
}

/// The client does not know the address from which the broker sees it, so only the form is checked.
fn client_host(actual: &str) -> String {
    let is_address =
        actual.rsplit_once('/').is_some_and(|(_, address)| address.parse::<IpAddr>().is_ok());
    if is_address { actual } else { "/<IP address>" }.to_owned()
}

/// The names with the most votes. The broker breaks a tie as it likes.
fn most_voted(votes: &[&String]) -> Vec<String> {
    let count = |name: &String| votes.iter().filter(|it| **it == name).count();
    let most = votes.iter().map(|it| count(it)).max();
    let winners: BTreeSet<String> =
        votes.iter().copied().filter(|it| Some(count(it)) == most).cloned().collect();
    winners.into_iter().collect()
}
