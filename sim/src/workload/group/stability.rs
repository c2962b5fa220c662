//! After the cluster is healed, waits until every group is stable and has committed all records,
//! and checks the committed offsets meanwhile.
//!
//! Static members that changed their subscription are first removed from the group, as a Kafka
//! operator would have to do. A returning static member gets its instance's old assignment
//! regardless of its subscription, and no rebalance starts (KIP-345, `GroupMetadataManager`).

use super::ledger::Ledger;
use super::offset_monitor::offset_fetch_request;
use super::tap::Tap;
use crate::workload::connection::{Connection, ConnectionEvent, should_try_next_node};
use crate::workload::{SharedState, topic_partition_of};
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_checker::history::Key;
use klamm_explore::show;
use klamm_protocol::address::Address;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, PartitionIndex};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::describe_groups::DescribeGroupsRequest;
use klamm_protocol::wire::api::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use klamm_protocol::wire::api::offset_fetch::OffsetFetchResponse;
use klamm_protocol::{Request, Response};
use std::collections::BTreeSet;
use std::time::Duration;

/// The pause between rounds.
const PAUSE: Duration = Duration::from_millis(300);

/// The next request, with the index of its group.
#[derive(Clone, Copy, Debug)]
enum Step {
    Ends,
    /// Removes the static members that must rejoin.
    Removal(usize),
    Committed(usize),
    State(usize),
    /// Tries to delete the group, which must fail because it has members.
    Deletion(usize),
}

/// Watches all groups of a run.
pub struct StabilityMonitor {
    connection: Connection,
    shared: SharedState,
    groups: Vec<String>,
    keys: Vec<Key>,
    ends: SortedMap<TopicPartition, i64>,
    step: Step,
    /// Groups that are stable and have committed everything.
    settled: SortedSet<usize>,
    /// Whether all responses in this round were as expected.
    is_round_ok: bool,
    pause: Option<Instant>,
    taps: Vec<Tap>,
    calls: u64,
    done: bool,
}

impl StabilityMonitor {
    /// Waits for these groups to reach the end of these keys.
    #[must_use]
    pub fn new(at: Vec<Address>, groups: Vec<String>, keys: Vec<Key>, shared: SharedState) -> Self {
        Self {
            connection: Connection::new(at),
            shared,
            taps: vec![Tap::default(); groups.len()],
            groups,
            keys,
            ends: SortedMap::new(),
            step: Step::Ends,
            settled: SortedSet::new(),
            is_round_ok: true,
            pause: None,
            calls: 0,
            done: false,
        }
    }

    fn send_request(&mut self, now: Now) {
        self.pause = None;
        let (version, request) = match self.step {
            Step::Ends => (7, Request::ListOffsets(self.end_offsets_request())),
            Step::Removal(at) => (5, Request::LeaveGroup(self.leave_request(at))),
            Step::Committed(at) => {
                (7, Request::OffsetFetch(offset_fetch_request(&self.groups[at], &self.keys)))
            }
            Step::Deletion(at) => (
                2,
                Request::DeleteGroups(DeleteGroupsRequest {
                    groups_names: vec![self.groups[at].clone()],
                }),
            ),
            Step::State(at) if self.uses_consumer_protocol(at) => {
                // The group may have either type by now.
                (5, Request::ListGroups(ListGroupsRequest::default()))
            }
            Step::State(at) => (
                5,
                Request::DescribeGroups(DescribeGroupsRequest {
                    groups: vec![self.groups[at].clone()],
                    ..Default::default()
                }),
            ),
        };
        self.calls += 1;
        if let Step::Committed(at) = self.step {
            let tap = &mut self.taps[at];
            let call = CallId(self.calls);
            self.shared.borrow_mut().with_group(&self.groups[at], |ledger| {
                tap.on_request(now.at.0, call, "", &request, ledger);
                Ok(())
            });
        }
        self.connection.send_request(now, version, request);
    }

    fn end_offsets_request(&self) -> ListOffsetsRequest {
        let mut topics: Vec<ListOffsetsTopic> = Vec::new();
        for key in &self.keys {
            let (name, partition) = topic_partition_of(*key);
            if topics.last().is_none_or(|last| last.name != name) {
                topics.push(ListOffsetsTopic { name, ..Default::default() });
            }
            let wanted = ListOffsetsPartition {
                partition_index: PartitionIndex(partition),
                timestamp: Timestamp(-1),
                ..Default::default()
            };
            topics.last_mut().expect("pushed above").partitions.push(wanted);
        }
        ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() }
    }

    fn leave_request(&self, at: usize) -> LeaveGroupRequest {
        let changed = self.changed(at).into_iter();
        let members = changed
            .map(|instance| MemberIdentity {
                group_instance_id: Some(instance),
                ..Default::default()
            })
            .collect();
        LeaveGroupRequest { group_id: self.groups[at].clone(), members, ..Default::default() }
    }

    fn uses_consumer_protocol(&self, at: usize) -> bool {
        self.shared
            .borrow()
            .groups
            .get(&self.groups[at])
            .is_some_and(|ledger| ledger.ownership.is_some())
    }

    fn changed(&self, at: usize) -> BTreeSet<String> {
        self.shared
            .borrow()
            .groups
            .get(&self.groups[at])
            .map(|ledger| ledger.changed.clone())
            .unwrap_or_default()
    }

    fn on_response(&mut self, now: Now, response: &Response) {
        match (self.step, response) {
            (Step::Ends, Response::ListOffsets(response)) => self.on_end_offsets(response),
            (Step::Removal(at), Response::LeaveGroup(data)) => {
                self.is_round_ok = data.error_code == ErrorCode::NONE;
                if self.is_round_ok {
                    self.shared
                        .borrow_mut()
                        .groups
                        .entry(self.groups[at].clone())
                        .or_default()
                        .changed
                        .clear();
                }
                self.set_status(at, format!("removing members returned {}", data.error_code));
            }
            (Step::Committed(at), Response::OffsetFetch(data)) => {
                let tap = &mut self.taps[at];
                let call = CallId(self.calls);
                let record =
                    |ledger: &mut Ledger| tap.on_response(now.at.0, call, response, ledger);
                self.shared.borrow_mut().with_group(&self.groups[at], record);
                self.on_committed_offsets(at, data);
            }
            (Step::State(at), Response::DescribeGroups(response)) => {
                let state = response.groups.first().map(|group| {
                    (group.error_code, group.group_state.as_str(), group.members.len())
                });
                self.is_round_ok &= matches!(state, Some((ErrorCode::NONE, "Stable", 1..)));
                let state = state.map(|(error, state, members)| {
                    format!("{error}, state {state}, {members} members")
                });
                self.set_status(at, format!("DescribeGroups returned {}", show::or_none(state)));
            }
            (Step::State(at), Response::ListGroups(response)) => {
                let state = response
                    .groups
                    .iter()
                    .find(|group| group.group_id == self.groups[at])
                    .map(|group| &*group.group_state);
                self.is_round_ok &= state == Some("Stable");
                self.set_status(at, format!("ListGroups returned state {}", show::or_none(state)));
            }
            (Step::Deletion(at), Response::DeleteGroups(data)) => {
                let code = data.results.first().map(|result| result.error_code);
                if code == Some(ErrorCode::NONE) {
                    let what =
                        format!("group {} was deleted although it had members", self.groups[at]);
                    self.shared.borrow_mut().violations.push(what);
                }
                self.is_round_ok = code == Some(ErrorCode::NON_EMPTY_GROUP);
                self.set_status(at, format!("DeleteGroups returned {}", show::or_none(code)));
            }
            (
                Step::Ends
                | Step::Removal(_)
                | Step::Committed(_)
                | Step::State(_)
                | Step::Deletion(_),
                _,
            ) => {
                self.is_round_ok = false;
            }
        }
        self.next(now);
    }

    fn on_end_offsets(&mut self, response: &ListOffsetsResponse) {
        for topic in &response.topics {
            for result in &topic.partitions {
                if result.error_code == ErrorCode::NONE {
                    self.ends.insert(
                        TopicPartition::new(topic.name.as_str(), result.partition_index.0),
                        result.offset.0,
                    );
                }
            }
        }
    }

    fn on_committed_offsets(&mut self, at: usize, response: &OffsetFetchResponse) {
        let mut behind = Vec::new();
        for topic in &response.topics {
            for result in &topic.partitions {
                let part = TopicPartition::new(topic.name.as_str(), result.partition_index.0);
                let end = self.ends.get(&part).copied().unwrap_or(0);
                // An empty partition needs no commit.
                if result.committed_offset.0.max(0) < end {
                    behind.push(format!("{part} committed {} of {end}", result.committed_offset));
                }
            }
        }
        self.is_round_ok &= response.error_code == ErrorCode::NONE && behind.is_empty();
        // Only the coordinator's response is worth reporting.
        if !should_try_next_node(response.error_code) {
            self.set_status(
                at,
                format!(
                    "OffsetFetch returned {}, lagging partitions {}",
                    response.error_code,
                    show::list(&behind)
                ),
            );
        }
    }

    fn set_status(&self, at: usize, what: String) {
        self.shared.borrow_mut().group_statuses.insert(self.groups[at].clone(), what);
    }

    fn restart_round(&mut self, now: Now) {
        self.step = Step::Ends;
        self.pause = Some(now.at.after(PAUSE));
        self.connection.try_next_node(now);
    }

    /// Advances to the next request.
    fn next(&mut self, now: Now) {
        if !std::mem::replace(&mut self.is_round_ok, true) {
            return self.restart_round(now);
        }
        match self.step {
            // Each node returns the end offsets only of the partitions that it leads.
            Step::Ends if self.ends.len() < self.keys.len() => self.restart_round(now),
            Step::Ends => self.check_next_group(now),
            Step::Removal(at) => self.go_to(now, Step::Committed(at)),
            Step::Committed(at) => self.go_to(now, Step::State(at)),
            Step::State(at) => self.go_to(now, Step::Deletion(at)),
            Step::Deletion(at) => {
                self.settled.insert(at);
                self.check_next_group(now);
            }
        }
    }

    fn go_to(&mut self, now: Now, step: Step) {
        self.step = step;
        self.send_request(now);
    }

    /// Continues with the next group that has not settled. Groups may have different coordinators,
    /// so settled ones are not checked again.
    fn check_next_group(&mut self, now: Now) {
        match (0..self.groups.len()).find(|at| !self.settled.contains(at)) {
            Some(at) if self.changed(at).is_empty() => self.go_to(now, Step::Committed(at)),
            Some(at) => {
                if let Some(Ledger { changed, ownership: Some(ownership), .. }) =
                    self.shared.borrow_mut().groups.get_mut(&self.groups[at])
                {
                    for instance in changed.iter() {
                        ownership.on_removal_requested(now.at.0, instance);
                    }
                }
                self.go_to(now, Step::Removal(at));
            }
            None => {
                self.done = true;
                self.shared.borrow_mut().groups_settled = true;
                self.connection.close();
            }
        }
    }
}

impl Actor for StabilityMonitor {
    fn handle(&mut self, now: Now, input: ToClient) {
        if self.done {
            return;
        }
        match self.connection.handle(now, input) {
            ConnectionEvent::Nothing => {}
            ConnectionEvent::Ready => self.send_request(now),
            ConnectionEvent::Response(response) => self.on_response(now, &response),
            ConnectionEvent::RequestLost => self.step = Step::Ends,
        }
        if self.pause.is_some_and(|at| at <= now.at) && self.connection.is_ready() {
            self.send_request(now);
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.connection.poll()
    }

    fn deadline(&self) -> Option<Instant> {
        if self.done {
            return None;
        }
        self.connection
            .deadline()
            .into_iter()
            .chain(self.pause.filter(|_| self.connection.is_ready()))
            .min()
    }
}
