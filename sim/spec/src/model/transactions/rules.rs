//! The responses of the transaction coordinator.

use super::{NO_PRODUCER, State, without_fenced};
use crate::model::Model;
use crate::model::admin::{Operation, Resource};
use crate::model::cluster::OFFSETS_TOPIC;
use crate::model::differences::Difference;
use crate::model::rule::{
    Call, Expected, Rejection, Rule, broker_time, check, entry, order_like, require,
};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::add_offsets_to_txn::*;
use klamm_protocol::wire::api::add_partitions_to_txn::*;
use klamm_protocol::wire::api::describe_transactions::*;
use klamm_protocol::wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
use klamm_protocol::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::wire::api::list_transactions::{
    self, ListTransactionsRequest, ListTransactionsResponse,
};

const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// The error code for an API that has `PRODUCER_FENCED` from version `fenced_from`.
fn error_in(call: &Call, fenced_from: i16, error: Option<ErrorCode>) -> ErrorCode {
    error
        .map(|error| if call.version < fenced_from { without_fenced(error) } else { error })
        .unwrap_or_default()
}

impl Rule for InitProducerIdRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let id = self.transactional_id.as_deref().unwrap_or("");
        let known = &model.transactions;
        model.excuse_markers(id, actual.error_code)?;
        if actual.error_code == ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            && !known.by_id.contains_key(id)
        {
            return Err(Rejection::Transient("the broker is waiting for a block of producer ids"));
        }
        let is_taken = known.idempotent.contains(&actual.producer_id)
            || known
                .by_id
                .iter()
                .any(|(other, it)| other != id && it.producer.0 == actual.producer_id);
        let result = model.init_producer(self, call, actual);
        require!(
            !actual.error_code.is_none() || (actual.producer_id.0 >= 0 && !is_taken),
            "InitProducerId: the id is negative or in use"
        );
        let (producer_id, producer_epoch) = result.unwrap_or(NO_PRODUCER);
        Ok(InitProducerIdResponse {
            error_code: error_in(call, 4, result.err()),
            producer_id,
            producer_epoch,
            ..Default::default()
        })
    }
}

/// Up to version 3. Later versions are sent between brokers.
impl Rule for AddPartitionsToTxnRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let id = &self.v3_and_below_transactional_id;
        let shown = &actual.results_by_topic_v3_and_below;
        shown
            .iter()
            .flat_map(|it| &it.results_by_partition)
            .try_for_each(|it| model.excuse_markers(id, it.partition_error_code))?;
        let all: Vec<_> = self
            .v3_and_below_topics
            .iter()
            .flat_map(|it| it.partitions.iter().map(|index| (it.name.clone(), *index)))
            .collect();
        let own_error = |model: &Model, topic: &str, index| {
            model
                .authorize_transaction(Operation::Write, id)
                .and(model.access(Operation::Write, topic, index))
                .err()
        };
        let result = check(
            all.iter().all(|(topic, index)| own_error(model, topic, *index).is_none()),
            ErrorCode::OPERATION_NOT_ATTEMPTED,
        )
        .and(model.coordinates_transaction(call, id))
        .and_then(|()| {
            model.transactions.add(
                id,
                (self.v3_and_below_producer_id, self.v3_and_below_producer_epoch),
                all,
            )
        });
        let has_denial = self
            .v3_and_below_topics
            .iter()
            .any(|it| !model.allows(Operation::Write, Resource::Topic, &it.name));
        let mut topics = Vec::new();
        for topic in &self.v3_and_below_topics {
            let mut results = Vec::new();
            for &partition_index in &topic.partitions {
                let mut own = own_error(model, &topic.name, partition_index);
                let is_skipped = has_denial
                    && model.topics.contains_key(&topic.name)
                    && model.differs(Difference::DenialSkipsPartitions);
                own.take_if(|error| is_skipped && *error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                let partition_error_code = error_in(call, 2, own.or(result.err()));
                results.push(AddPartitionsToTxnPartitionResult {
                    partition_index,
                    partition_error_code,
                });
            }
            order_like(
                &mut results,
                &entry(shown, |it| it.name == topic.name).results_by_partition,
                |it| it.partition_index,
            );
            topics.push(AddPartitionsToTxnTopicResult {
                name: topic.name.clone(),
                results_by_partition: results,
            });
        }
        order_like(&mut topics, shown, |it| it.name.clone());
        Ok(AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: topics,
            ..Default::default()
        })
    }
}

impl Rule for AddOffsetsToTxnRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let id = &self.transactional_id;
        let partition = (OFFSETS_TOPIC.to_owned(), model.cluster.offsets_partition(&self.group_id));
        model.excuse_markers(id, actual.error_code)?;
        let result = model
            .authorize_transaction(Operation::Write, id)
            .and(model.authorize_group(Operation::Read, &self.group_id))
            .and(model.coordinates_transaction(call, id))
            .and_then(|()| {
                model.transactions.add(id, (self.producer_id, self.producer_epoch), vec![partition])
            });
        Ok(AddOffsetsToTxnResponse {
            error_code: error_in(call, 2, result.err()),
            ..Default::default()
        })
    }
}

impl Rule for EndTxnRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        model.excuse_markers(&self.transactional_id, actual.error_code)?;
        let result = model.end_transaction(
            &self.transactional_id,
            (self.producer_id, self.producer_epoch),
            self.committed,
            call,
        );
        let (producer_id, producer_epoch) = result.unwrap_or(NO_PRODUCER);
        Ok(EndTxnResponse {
            error_code: error_in(call, 2, result.err()),
            producer_id,
            producer_epoch,
            ..Default::default()
        })
    }
}

fn describe(
    model: &mut Model,
    call: &Call,
    id: &str,
    actual: &TransactionState,
) -> Result<TransactionState, ErrorCode> {
    model.authorize_transaction(Operation::Describe, id)?;
    model.coordinates_transaction(call, id)?;
    let transaction =
        model.transactions.by_id.get_mut(id).ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)?;
    transaction.has_markers_in_flight = false;
    let mut state = TransactionState {
        transaction_state: format!("{:?}", transaction.state),
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_start_time_ms: *transaction
            .started
            .get_or_insert(broker_time(call.sent.wall, actual.transaction_start_time_ms)),
        producer_id: transaction.producer.0,
        producer_epoch: transaction.producer.1,
        ..Default::default()
    };
    for chunk in
        Vec::from_iter(transaction.partitions.clone()).chunk_by(|one, other| one.0 == other.0)
    {
        let topic = chunk[0].0.clone();
        let mut partitions = Vec::from_iter(chunk.iter().map(|it| it.1));
        order_like(
            &mut partitions,
            &entry(&actual.topics, |it| it.topic == topic).partitions,
            |index| *index,
        );
        if topic == OFFSETS_TOPIC || model.may_describe(&topic) {
            state.topics.push(TopicData { topic, partitions });
        }
    }
    order_like(&mut state.topics, &actual.topics, |it| it.topic.clone());
    Ok(state)
}

impl Rule for DescribeTransactionsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut transaction_states = Vec::new();
        for id in &self.transactional_ids {
            let shown = entry(&actual.transaction_states, |it| it.transactional_id == *id);
            let is_commit = model
                .transactions
                .by_id
                .get(id)
                .is_some_and(|it| it.state == State::CompleteCommit);
            if shown.transaction_state == if is_commit { "PrepareCommit" } else { "PrepareAbort" } {
                model.excuse_markers(id, ErrorCode::CONCURRENT_TRANSACTIONS)?;
            }
            let state = describe(model, call, id, &shown)
                .unwrap_or_else(|error_code| TransactionState { error_code, ..Default::default() });
            transaction_states.push(TransactionState { transactional_id: id.clone(), ..state });
        }
        order_like(&mut transaction_states, &actual.transaction_states, |it| {
            it.transactional_id.clone()
        });
        Ok(DescribeTransactionsResponse { transaction_states, ..Default::default() })
    }
}

/// For a pattern that is a literal with an optional `.*` at its end, and a duration that is longer
/// than a sequence.
impl Rule for ListTransactionsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut listed: Vec<_> = actual
            .transaction_states
            .iter()
            .filter(|it| !model.owns(&it.transactional_id))
            .cloned()
            .collect();
        for (id, it) in &model.transactions.by_id {
            // An empty transaction has the start time -1, so it is older than any duration.
            let is_old_enough = self.duration_filter < 0 || it.state == State::Empty;
            if is_old_enough
                && model
                    .authorize_transaction(Operation::Describe, id)
                    .and(model.coordinates_transaction(call, id))
                    .is_ok()
            {
                let transactional_id = id.clone();
                let transaction_state = format!("{:?}", it.state);
                listed.push(list_transactions::TransactionState {
                    transactional_id,
                    producer_id: it.producer.0,
                    transaction_state,
                });
            }
        }
        let pattern =
            self.transactional_id_pattern.as_deref().filter(|it| !it.is_empty()).unwrap_or(".*");
        listed.retain(|it| {
            (self.state_filters.is_empty() || self.state_filters.contains(&it.transaction_state))
                && (self.producer_id_filters.is_empty()
                    || self.producer_id_filters.contains(&it.producer_id))
                && pattern.strip_suffix(".*").map_or(it.transactional_id == pattern, |start| {
                    it.transactional_id.starts_with(start)
                })
        });
        order_like(&mut listed, &actual.transaction_states, |it| it.transactional_id.clone());
        let unknown_state_filters = self
            .state_filters
            .iter()
            .filter(|it| !STATES.contains(&it.as_str()))
            .cloned()
            .collect();
        Ok(ListTransactionsResponse {
            unknown_state_filters,
            transaction_states: listed,
            ..Default::default()
        })
    }
}
