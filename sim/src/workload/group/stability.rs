//! After the cluster is healed, waits until every group is stable and has committed all records,
//! and checks the committed offsets meanwhile.
//!
//! Static members that changed their subscription are first removed from the group, as a Kafka
//! operator would have to do. A returning static member gets its instance's old assignment
//! regardless of its subscription, and no rebalance starts (KIP-345, `GroupMetadataManager`).

use super::offset_monitor::fetch_offsets;
use crate::workload::script::requests::{self, LATEST, NO_EPOCH};
use crate::workload::script::{Client, Outcome, require, should_try_next_node};
use crate::workload::topic_partition_of;
use klamm_checker::history::Key;
use klamm_explore::show;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::describe_groups::DescribeGroupsRequest;
use klamm_protocol::wire::api::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use std::collections::VecDeque;
use std::time::Duration;

/// The pause between rounds.
const PAUSE: Duration = Duration::from_millis(300);

/// Waits for these groups to reach the end of these keys.
pub(crate) async fn run(client: Client, groups: Vec<String>, keys: Vec<Key>) {
    let mut monitor = Monitor { client, keys, ends: SortedMap::new() };
    let mut unsettled = groups.into();
    while monitor.check_round(&mut unsettled).await.is_err() {
        monitor.client.try_next_node();
    }
    monitor.client.shared().borrow_mut().groups_settled = true;
}

struct Monitor {
    client: Client,
    keys: Vec<Key>,
    ends: SortedMap<TopicPartition, i64>,
}

impl Monitor {
    /// Groups may have different coordinators, so settled ones are not checked again.
    async fn check_round(&mut self, unsettled: &mut VecDeque<String>) -> Outcome {
        self.client.turn(PAUSE).await;
        self.update_ends().await?;
        while let Some(group) = unsettled.front() {
            self.remove_changed_members(group).await?;
            self.check_committed(group).await?;
            self.check_state(group).await?;
            self.check_deletion(group).await?;
            unsettled.pop_front();
        }
        Ok(())
    }

    /// Each node returns the end offsets only of the partitions that it leads.
    async fn update_ends(&mut self) -> Outcome {
        let partitions = self.keys.iter().copied().map(topic_partition_of);
        let request = requests::list_offsets(partitions, LATEST, NO_EPOCH);
        for topic in self.client.call(request).await?.topics {
            for result in topic.partitions.iter().filter(|result| result.error_code.is_none()) {
                let part = TopicPartition::new(topic.name.as_str(), result.partition_index.0);
                self.ends.insert(part, result.offset.0);
            }
        }
        require("the number of known end offsets", self.ends.len(), self.keys.len())
    }

    /// Removes the static members that must rejoin.
    async fn remove_changed_members(&mut self, group: &str) -> Outcome {
        let mut members = Vec::new();
        if let Some(ledger) = self.client.shared().borrow_mut().groups.get_mut(group) {
            for instance in &ledger.changed {
                if let Some(ownership) = &mut ledger.ownership {
                    ownership.on_removal_requested(self.client.now().0, instance);
                }
                let group_instance_id = Some(instance.clone());
                members.push(MemberIdentity { group_instance_id, ..Default::default() });
            }
        }
        if members.is_empty() {
            return Ok(());
        }
        let request = LeaveGroupRequest { group_id: group.into(), members, ..Default::default() };
        let code = self.client.call_with_version(5, request).await?.error_code;
        self.report(group, code.is_none(), format!("removing members returned {code}"))?;
        self.client.shared().borrow_mut().groups.entry(group.into()).or_default().changed.clear();
        Ok(())
    }

    async fn check_committed(&mut self, group: &str) -> Outcome {
        let response = fetch_offsets(&mut self.client, group, &self.keys).await?;
        let code = response.error_code;
        // Only the coordinator's response is worth reporting.
        require("the node is the coordinator", !should_try_next_node(code), true)?;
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
        let status =
            format!("OffsetFetch returned {code}, lagging partitions {}", show::list(&behind));
        self.report(group, code.is_none() && behind.is_empty(), status)
    }

    async fn check_state(&mut self, group: &str) -> Outcome {
        let ledger =
            self.client.shared().borrow().groups.get(group).map(|it| it.ownership.is_some());
        let uses_consumer_protocol = ledger == Some(true);
        if uses_consumer_protocol {
            // The group may have either type by now.
            let listed = self.client.call(ListGroupsRequest::default()).await?.groups;
            let state = listed.iter().find(|it| it.group_id == group).map(|it| &*it.group_state);
            let status = format!("ListGroups returned state {}", show::or_none(state));
            return self.report(group, state == Some("Stable"), status);
        }
        let request = DescribeGroupsRequest { groups: vec![group.into()], ..Default::default() };
        let found = requests::first("DescribeGroups", self.client.call(request).await?.groups)?;
        let (code, state, members) = (found.error_code, found.group_state, found.members.len());
        let status = format!("DescribeGroups returned {code}, state {state}, {members} members");
        self.report(group, code.is_none() && state == "Stable" && members > 0, status)
    }

    /// Tries to delete the group, which must fail because it has members.
    async fn check_deletion(&mut self, group: &str) -> Outcome {
        let request = DeleteGroupsRequest { groups_names: vec![group.to_owned()] };
        let results = self.client.call(request).await?.results;
        let code = requests::first("DeleteGroups", results)?.error_code;
        if code.is_none() {
            self.client.violation(format!("group {group} was deleted although it had members"));
        }
        let status = format!("DeleteGroups returned {code}");
        self.report(group, code == ErrorCode::NON_EMPTY_GROUP, status)
    }

    /// Records the status of a group, and ends the round unless it is as expected.
    fn report(&self, group: &str, is_expected: bool, status: String) -> Outcome {
        self.client.shared().borrow_mut().group_statuses.insert(group.to_owned(), status.clone());
        if is_expected { Ok(()) } else { Err(status) }
    }
}
