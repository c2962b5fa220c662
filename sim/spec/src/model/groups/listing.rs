//! FindCoordinator, ListGroups and DeleteGroups.

use super::classic::CONSUMER;
use super::code;
use crate::model::Model;
use crate::model::admin::{Operation, Resource};
use crate::model::rule::{Call, Expected, Rule, check, entry, message, order_like};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::delete_groups::*;
use klamm_protocol::wire::api::find_coordinator::*;
use klamm_protocol::wire::api::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use std::collections::BTreeSet;

impl Rule for FindCoordinatorRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        if call.version < 4 {
            let Coordinator { node_id, host, port, error_code, .. } =
                coordinator(model, call, self.key_type, &self.key, actual.node_id);
            // In these versions, Kafka sends the name of error code 0 as the message of a success.
            let error_message = actual
                .error_message
                .clone()
                .filter(|it| it == "NONE")
                .or(message(error_code, &actual.error_message));
            return Ok(FindCoordinatorResponse {
                error_code,
                error_message,
                node_id,
                host,
                port,
                ..Default::default()
            });
        }
        let mut coordinators = Vec::new();
        for key in &self.coordinator_keys {
            let actual = entry(&actual.coordinators, |it| it.key == *key);
            let found = coordinator(model, call, self.key_type, key, actual.node_id);
            coordinators.push(Coordinator {
                key: key.clone(),
                error_message: message(found.error_code, &actual.error_message),
                ..found
            });
        }
        order_like(&mut coordinators, &actual.coordinators, |it| it.key.clone());
        Ok(FindCoordinatorResponse { coordinators, ..Default::default() })
    }
}

fn coordinator(
    model: &Model,
    call: &Call,
    key_type: i8,
    key: &str,
    actual: BrokerId,
) -> Coordinator {
    let found = match key_type {
        0 => model
            .authorize_group(Operation::Describe, key)
            .map(|()| model.cluster.group_coordinator(key)),
        1 if model.allows(Operation::Describe, Resource::TransactionalId, key) => {
            Ok(model.cluster.transaction_coordinator(key))
        }
        1 => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        _ => Err(ErrorCode::INVALID_REQUEST),
    };
    let brokers = &model.cluster.brokers;
    let moved = brokers.get(&actual).filter(|_| call.after_fault);
    match found
        .and_then(|id| moved.or(brokers.get(&id)).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE))
    {
        Ok(broker) => Coordinator {
            node_id: broker.node_id,
            host: broker.host.clone(),
            port: broker.port,
            ..Default::default()
        },
        Err(error_code) => {
            Coordinator { error_code, node_id: BrokerId(-1), port: -1, ..Default::default() }
        }
    }
}

/// The client may describe the cluster, so the ACLs of groups hide nothing.
impl Rule for ListGroupsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut groups: Vec<_> =
            actual.groups.iter().filter(|it| !model.owns(&it.group_id)).cloned().collect();
        let mut list = |id: &String, protocol_type: &str, group_state: String, group_type: &str| {
            let has_state = self.states_filter.is_empty()
                || self.states_filter.iter().any(|it| it.trim().eq_ignore_ascii_case(&group_state));
            let has_type = self.types_filter.is_empty()
                || self.types_filter.iter().any(|it| it.eq_ignore_ascii_case(group_type));
            if has_state && has_type && model.cluster.group_coordinator(id) == call.broker {
                groups.push(ListedGroup {
                    group_id: id.clone(),
                    protocol_type: protocol_type.into(),
                    group_state,
                    group_type: group_type.into(),
                });
            }
        };
        for (id, it) in &model.groups.classic {
            list(id, &it.protocol_type, format!("{:?}", it.state), "classic");
        }
        for (id, it) in &model.groups.consumer {
            list(id, CONSUMER, it.state().into(), "consumer");
        }
        let mut missing = groups
            .iter()
            .filter(|group| actual.groups.iter().all(|it| it.group_id != group.group_id));
        missing.try_for_each(|group| model.await_new_group(&group.group_id))?;
        order_like(&mut groups, &actual.groups, |it| it.group_id.clone());
        Ok(ListGroupsResponse { groups, ..Default::default() })
    }
}

impl Rule for DeleteGroupsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut results = Vec::new();
        for id in BTreeSet::from_iter(&self.groups_names) {
            let result = model
                .admit_to_group(Operation::Delete, id, call)
                .and(check(model.groups.exists(id), ErrorCode::GROUP_ID_NOT_FOUND))
                .and(check(!model.groups.is_active(id), ErrorCode::NON_EMPTY_GROUP));
            if result.is_ok() {
                model.groups.remove(id);
            }
            results.push(DeletableGroupResult {
                group_id: id.clone(),
                error_code: code(&result),
                ..Default::default()
            });
        }
        order_like(&mut results, &actual.results, |it| it.group_id.clone());
        Ok(DeleteGroupsResponse { results, ..Default::default() })
    }
}
