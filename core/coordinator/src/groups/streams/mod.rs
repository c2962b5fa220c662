//! Streams groups (KIP-1071): the coordinator stores an application's topology, derives its
//! internal topics and tasks, and assigns the tasks.
//!
//! Epochs, sessions, reconciliation and commit fencing are those of `consumer::Group`, in which
//! tasks take the place of partitions: see `tasks`.

mod assignor;
mod describe;
mod endpoints;
mod heartbeat;
mod layout;
mod offsets;
mod reconcile;
pub(super) mod records;
mod requests;
mod tasks;
mod topology;

use super::capacity::ENTRY_BYTES;
use super::consumer::{self, Change, Epoch, State, Subscription};
use super::group::MemberId;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::Uuid;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::streams_group_heartbeat::{Endpoint, KeyValue};
use layout::Layout;
use offsets::TaskOffsets;
use std::sync::Arc;
use tasks::Role;
use topology::Topology;

/// The group epoch and assignment epoch before the first join. Member epoch 0 would mean a join.
const FIRST_EPOCH: i32 = 1;

/// A member's metadata, in addition to its `Subscription`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberDetails {
    topology_epoch: i32,
    /// The members of one process share a state directory.
    process: String,
    endpoint: Option<Endpoint>,
    tags: Vec<KeyValue>,
}

impl MemberDetails {
    fn bytes(&self) -> usize {
        let tags: usize =
            self.tags.iter().map(|tag| ENTRY_BYTES + tag.key.len() + tag.value.len()).sum();
        4 * ENTRY_BYTES
            + 2 * self.process.len()
            + self.endpoint.as_ref().map_or(0, |endpoint| endpoint.host.len())
            + tags
    }
}

/// What the assignment of a group epoch depends on, apart from the members and the topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AssignmentInputs {
    /// The topology's epoch, if the topics meet its requirements.
    validated_topology: Option<i32>,
    standby_replicas: Option<usize>,
    /// Separated by commas.
    rack_aware_tags: String,
    /// The topology epochs whose description Kafka's plugin has stored and has rejected (KIP-1331).
    /// They share the record, and are only kept for a return to Kafka.
    description_epochs: [Option<i32>; 2],
}

/// One record of a streams group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StreamsChange {
    Member(MemberId, Subscription, MemberDetails),
    Epoch(Epoch, AssignmentInputs),
    /// `None` is a tombstone.
    Topology(Option<Arc<Topology>>),
    /// An assignment, or a tombstone.
    Membership(Change),
}

impl StreamsChange {
    pub(super) fn is_tombstone(&self) -> bool {
        matches!(self, Self::Topology(None))
            || matches!(self, Self::Membership(change) if change.is_tombstone())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StreamsGroup {
    pub(super) members: consumer::Group,
    details: SortedMap<MemberId, MemberDetails>,
    /// The members by process.
    processes: SortedSet<(String, MemberId)>,
    offsets: SortedMap<MemberId, TaskOffsets>,
    /// Estimated memory of `details` and `offsets`.
    details_bytes: usize,
    inputs: AssignmentInputs,
    topology: Option<Arc<Topology>>,
    transient: Transient,
}

/// State that is in no record. It is dropped when the last member leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Transient {
    /// With the version of the topics for which it was computed.
    layout: Option<(u64, Arc<Layout>)>,
    /// The end of the initial rebalance delay.
    delayed_until: Option<Instant>,
    shutdown_requester: Option<MemberId>,
    /// `None` if it has to be computed again.
    endpoints_epoch: Option<i32>,
}

impl Default for StreamsGroup {
    fn default() -> Self {
        let mut members = consumer::Group::after(FIRST_EPOCH);
        members.replay(&Change::AssignmentEpoch(Some(FIRST_EPOCH)));
        let (details, processes, offsets, inputs, transient) = Default::default();
        Self {
            members,
            details,
            processes,
            offsets,
            details_bytes: 0,
            inputs,
            topology: None,
            transient,
        }
    }
}

impl StreamsGroup {
    pub(super) fn bytes(&self, group: &str) -> usize {
        self.members.bytes(group)
            + self.details_bytes
            + self.topology.as_ref().map_or(0, |topology| topology.bytes())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.members().is_empty()
    }

    pub(super) fn state_name(&self) -> &'static str {
        let is_ready = self
            .topology
            .as_ref()
            .is_some_and(|topology| self.inputs.validated_topology == Some(topology.epoch()));
        match self.members.state() {
            state if is_ready || state == State::Empty => state.name(),
            _ => "NotReady",
        }
    }

    /// The key under which members hold the partitions of `topic`. `None` if the topology does not
    /// read it.
    pub(super) fn key_of(&self, topic: &str) -> Option<Uuid> {
        Some(Role::Active.key(self.topology.as_ref()?.reader_of(topic)?))
    }

    /// In a compacted log the records may come in any order.
    pub(super) fn replay(&mut self, change: &StreamsChange) {
        self.transient.endpoints_epoch = None;
        match change {
            StreamsChange::Member(id, subscription, details) => {
                self.members.replay(&Change::Member(id.clone(), Some(subscription.clone())));
                self.set_details(id, Some(details));
            }
            StreamsChange::Epoch(epoch, inputs) => {
                self.members.replay(&Change::Epoch(Some(*epoch)));
                self.inputs.clone_from(inputs);
            }
            StreamsChange::Topology(topology) => {
                self.topology.clone_from(topology);
                self.transient.layout = None;
            }
            StreamsChange::Membership(change) => {
                self.members.replay(change);
                if let Change::Member(id, None) = change {
                    self.set_details(id, None);
                    self.set_offsets(id, None);
                }
            }
        }
        if self.is_empty() {
            self.transient = Transient::default();
        }
    }

    fn set_details(&mut self, id: &MemberId, details: Option<&MemberDetails>) {
        if let Some(old) = self.details.remove(id) {
            self.details_bytes -= old.bytes();
            self.processes.remove(&(old.process, id.clone()));
        }
        if let Some(new) = details {
            self.details_bytes += new.bytes();
            self.processes.insert((new.process.clone(), id.clone()));
            self.details.insert(id.clone(), new.clone());
        }
    }

    /// The changes that rebuild it.
    pub(super) fn dump(&self) -> impl Iterator<Item = StreamsChange> {
        let membership = self
            .members
            .dump()
            .into_iter()
            .filter(|change| *change != Change::AssignmentEpoch(Some(FIRST_EPOCH)));
        let details = |id: &MemberId| self.details.get(id).cloned().unwrap_or_default();
        let topology =
            self.topology.clone().map(|topology| StreamsChange::Topology(Some(topology)));
        membership.map(move |change| complete(change, &details, &self.inputs)).chain(topology)
    }

    /// The records that delete a group without members.
    fn tombstones(&self) -> Vec<StreamsChange> {
        std::iter::once(StreamsChange::Topology(None))
            .chain(self.members.tombstones().into_iter().map(StreamsChange::Membership))
            .collect()
    }
}

/// Adds what the record of a streams group has in addition to that of a consumer group.
fn complete(
    change: Change,
    details: &dyn Fn(&MemberId) -> MemberDetails,
    inputs: &AssignmentInputs,
) -> StreamsChange {
    if let Change::Member(id, Some(subscription)) = change {
        return StreamsChange::Member(id.clone(), subscription, details(&id));
    }
    if let Change::Epoch(Some(epoch)) = change {
        StreamsChange::Epoch(epoch, inputs.clone())
    } else {
        StreamsChange::Membership(change)
    }
}
