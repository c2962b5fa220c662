//! `ListTransactions` and `DescribeProducers` (KIP-664). Both show the current state without
//! waiting for it to be committed.

use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_coordinator::transaction::{Status, TransactionCoordinator};
use klamm_log::log::producers::Producers;
use klamm_log::partition::Role;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex, Sequence};
use klamm_protocol::pattern::Matcher;
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};
use klamm_protocol::wire::api::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use std::collections::BTreeSet;

pub(crate) fn list_transactions(
    cx: &Context,
    coordinator: &TransactionCoordinator,
    body: ListTransactionsRequest,
) -> ListTransactionsResponse {
    try_list(cx, coordinator, body)
        .unwrap_or_else(|error_code| ListTransactionsResponse { error_code, ..Default::default() })
}

fn try_list(
    cx: &Context,
    coordinator: &TransactionCoordinator,
    body: ListTransactionsRequest,
) -> Result<ListTransactionsResponse, ErrorCode> {
    if coordinator.is_loading_any() {
        return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
    let pattern = body.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    let mut matcher = pattern
        .map(|pattern| Matcher::new(&pattern, 1))
        .transpose()
        .map_err(|_| ErrorCode::INVALID_REGULAR_EXPRESSION)?;
    let producers: SortedSet<_> = body.producer_id_filters.into_iter().collect();
    let (states, unknown_state_filters): (BTreeSet<String>, BTreeSet<String>) = body
        .state_filters
        .iter()
        .cloned()
        .partition(|state| Status::NAMES.contains(&state.as_str()));
    let mut transaction_states = Vec::new();
    for (id, txn) in coordinator.transactions() {
        let is_listed = (body.state_filters.is_empty() || states.contains(txn.status.name()))
            && (producers.is_empty() || producers.contains(&txn.producer.id))
            && (body.duration_filter < 0
                || cx.wall().0.saturating_sub(txn.started.0) > body.duration_filter);
        let matches = |matcher: &mut Matcher| matcher.is_text_match(id);
        if is_listed
            && matcher
                .as_mut()
                .map_or(Some(true), matches)
                .ok_or(ErrorCode::INVALID_REGULAR_EXPRESSION)?
        {
            let transaction_state = txn.status.name().to_owned();
            transaction_states.push(TransactionState {
                transactional_id: id.to_owned(),
                producer_id: txn.producer.id,
                transaction_state,
            });
        }
    }
    Ok(ListTransactionsResponse {
        unknown_state_filters: unknown_state_filters.into_iter().collect(),
        transaction_states,
        ..Default::default()
    })
}

/// Followers respond too. A partition is described once, however often it is named.
pub(crate) fn describe_producers(
    image: &Image,
    replicas: &ReplicaManager,
    body: &DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut seen = SortedSet::new();
    let topics = body.topics.iter().map(|topic| {
        let indexes = topic
            .partition_indexes
            .iter()
            .filter(|index| seen.insert((topic.name.as_str(), **index)));
        let partitions = indexes.map(|&partition_index| {
            match producers_of(image, replicas, &topic.name, partition_index) {
                Ok(producers) => PartitionResponse {
                    partition_index,
                    active_producers: describe(producers),
                    ..Default::default()
                },
                Err(error_code) => {
                    let is_about_topic =
                        [ErrorCode::INVALID_TOPIC_EXCEPTION, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]
                            .contains(&error_code);
                    let error_message = is_about_topic.then(|| error_code.message().to_owned());
                    PartitionResponse {
                        partition_index,
                        error_code,
                        error_message,
                        ..Default::default()
                    }
                }
            }
        });
        TopicResponse { name: topic.name.clone(), partitions: partitions.collect() }
    });
    DescribeProducersResponse { topics: topics.collect(), throttle_time_ms: 0 }
}

fn producers_of<'a>(
    image: &Image,
    replicas: &'a ReplicaManager,
    topic: &str,
    index: PartitionIndex,
) -> Result<&'a Producers, ErrorCode> {
    name::validate(topic).map_err(|_| ErrorCode::INVALID_TOPIC_EXCEPTION)?;
    let partition = replicas.hosted(
        image,
        replicas.resolve(image, topic, index),
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    )?;
    let code = if matches!(partition.role, Role::Offline { .. }) {
        ErrorCode::KAFKA_STORAGE_ERROR
    } else {
        ErrorCode::NOT_LEADER_OR_FOLLOWER
    };
    Ok(partition.open_log().ok_or(code)?.producers())
}

fn describe(producers: &Producers) -> Vec<ProducerState> {
    let known = producers.ids().filter_map(|id| Some((id, producers.get(id)?)));
    known
        .map(|(id, producer)| ProducerState {
            producer_id: id,
            producer_epoch: producer.epoch.0.into(),
            last_sequence: producer
                .batches
                .back()
                .map_or(Sequence(-1), |batch| batch.last_sequence),
            last_timestamp: producers.last_timestamp(id),
            coordinator_epoch: producers.transactions().coordinator_epoch(id),
            current_txn_start_offset: producers
                .transactions()
                .first_offset(id)
                .unwrap_or(Offset::UNKNOWN),
        })
        .collect()
}
