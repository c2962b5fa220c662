//! Translates the requests for the transaction coordinator into its operations, and their results
//! into responses.

use crate::broker::api::Origin;
use crate::broker::context::Context;
use crate::broker::coordination::{TransactionRuntime, is_transaction_v2, transaction_partition};
use crate::broker::replica::ReplicaManager;
use klamm_coordinator::Topics as _;
use klamm_coordinator::groups::partition_for;
use klamm_coordinator::transaction::{Operation, Part, Partitions, Producer, Reply};
use klamm_metadata::controller::Image;
use klamm_protocol::Response;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::ConnId;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId};
use klamm_protocol::request::Token;
use klamm_protocol::topic::name;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::api::add_offsets_to_txn::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse,
};
use klamm_protocol::wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
};
use klamm_protocol::wire::api::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};
use klamm_protocol::wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
use klamm_protocol::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use std::time::Duration;

/// How long a client's operation waits for the previous transaction to complete.
const CLIENT_PATIENCE: Duration = Duration::from_millis(500);
/// The same for a broker's, whose request also carries the operations of other producers.
const BROKER_PATIENCE: Duration = Duration::from_millis(20);

type Outcome = Result<Reply, ErrorCode>;

/// A request for the transaction coordinator.
#[derive(Clone, Debug)]
pub(crate) enum CoordinatorRequest {
    Init(InitProducerIdRequest),
    AddPartitions(Vec<AddPartitionsToTxnTransaction>),
    AddOffsets(AddOffsetsToTxnRequest),
    End(EndTxnRequest),
    Describe(Vec<String>),
}

impl CoordinatorRequest {
    pub(crate) fn add_partitions(version: i16, body: AddPartitionsToTxnRequest) -> Self {
        if version >= 4 {
            return Self::AddPartitions(body.transactions);
        }
        Self::AddPartitions(vec![AddPartitionsToTxnTransaction {
            transactional_id: body.v3_and_below_transactional_id,
            producer_id: body.v3_and_below_producer_id,
            producer_epoch: body.v3_and_below_producer_epoch,
            verify_only: false,
            topics: body.v3_and_below_topics,
        }])
    }

    /// An id is described once, however often it is named.
    pub(crate) fn describe(mut body: DescribeTransactionsRequest) -> Self {
        let mut seen = SortedSet::new();
        body.transactional_ids.retain(|id| seen.insert(id.clone()));
        Self::Describe(body.transactional_ids)
    }

    /// Whether the coordinator may need a new producer id for it.
    pub(crate) fn may_need_id(&self) -> bool {
        matches!(self, Self::Init(_) | Self::End(_))
    }

    /// Its operations, each with its transactional id.
    fn operations(&self, image: &Image, version: i16) -> Vec<(&str, Result<Operation, ErrorCode>)> {
        match self {
            Self::Init(body) => {
                let current = Producer { id: body.producer_id, epoch: body.producer_epoch };
                let operation =
                    match (current.id == ProducerId::NONE, current.epoch == ProducerEpoch(-1)) {
                        (true, true) => Ok(None),
                        (false, false) => Ok(Some(current)),
                        _ => Err(ErrorCode::INVALID_REQUEST),
                    };
                let operation = operation.map(|current| Operation::Init {
                    timeout_ms: body.transaction_timeout_ms,
                    current,
                });
                vec![(body.transactional_id.as_deref().unwrap_or_default(), operation)]
            }
            Self::AddPartitions(all) => all
                .iter()
                .map(|txn| (txn.transactional_id.as_str(), add_operation(image, version, txn)))
                .collect(),
            Self::AddOffsets(body) => {
                let producer = Producer { id: body.producer_id, epoch: body.producer_epoch };
                let operation = image
                    .by_name(OFFSETS_TOPIC)
                    .ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
                    .map(|(_, count)| {
                        let partitions = [(
                            OFFSETS_TOPIC.to_owned(),
                            [partition_for(&body.group_id, count)].into(),
                        )]
                        .into();
                        Operation::Add { producer, partitions, is_v2: false }
                    });
                vec![(&body.transactional_id, operation)]
            }
            Self::End(body) => {
                let producer = Producer { id: body.producer_id, epoch: body.producer_epoch };
                vec![(
                    &body.transactional_id,
                    Ok(Operation::End { producer, is_commit: body.committed, is_v2: version >= 5 }),
                )]
            }
            Self::Describe(ids) => {
                ids.iter().map(|id| (id.as_str(), Ok(Operation::Describe))).collect()
            }
        }
    }

    fn response(self, image: &Image, version: i16, outcomes: Vec<Outcome>) -> Response {
        // Older versions do not know the error.
        let code = |code: ErrorCode, since: i16| {
            if code == ErrorCode::PRODUCER_FENCED && version < since {
                ErrorCode::INVALID_PRODUCER_EPOCH
            } else {
                code
            }
        };
        let (error_code, Producer { id: producer_id, epoch: producer_epoch }) =
            match outcomes.first() {
                Some(Ok(Reply::Producer(producer))) => (ErrorCode::NONE, *producer),
                other => {
                    let error = other
                        .and_then(|outcome| outcome.as_ref().err())
                        .copied()
                        .unwrap_or(ErrorCode::NONE);
                    (error, Producer { id: ProducerId::NONE, epoch: ProducerEpoch(-1) })
                }
            };
        match self {
            Self::Init(_) => InitProducerIdResponse {
                error_code: code(error_code, 4),
                producer_id,
                producer_epoch,
                ..Default::default()
            }
            .into(),
            Self::AddOffsets(_) => {
                AddOffsetsToTxnResponse { error_code: code(error_code, 2), throttle_time_ms: 0 }
                    .into()
            }
            Self::End(_) => EndTxnResponse {
                error_code: code(error_code, 2),
                producer_id,
                producer_epoch,
                throttle_time_ms: 0,
            }
            .into(),
            Self::AddPartitions(all) => {
                let outcomes =
                    outcomes.into_iter().map(|outcome| outcome.map_err(|error| code(error, 2)));
                let mut results: Vec<_> = all
                    .into_iter()
                    .zip(outcomes)
                    .map(|(txn, outcome)| add_result(image, version, txn, &outcome))
                    .collect();
                let only = results
                    .pop_if(|_| version < 4)
                    .map(|result| result.topic_results)
                    .unwrap_or_default();
                AddPartitionsToTxnResponse {
                    results_by_transaction: results,
                    results_by_topic_v3_and_below: only,
                    ..Default::default()
                }
                .into()
            }
            Self::Describe(ids) => {
                let transaction_states = ids
                    .into_iter()
                    .zip(outcomes)
                    .map(|(id, outcome)| description(id, outcome))
                    .collect();
                DescribeTransactionsResponse { transaction_states, throttle_time_ms: 0 }.into()
            }
        }
    }
}

/// The requests whose operations are in progress. The coordinator completes every operation, so
/// they need no timeout.
#[derive(Clone, Debug, Default)]
pub(crate) struct CoordinatorHandler {
    pending: SortedMap<Token, Pending>,
}

#[derive(Clone, Debug)]
struct Pending {
    request: CoordinatorRequest,
    version: i16,
    outcomes: Vec<Outcome>,
    waiting: usize,
}

impl CoordinatorHandler {
    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        transactions: &mut TransactionRuntime,
        Origin { token, version, .. }: Origin,
        request: CoordinatorRequest,
    ) {
        let patience = if matches!(request, CoordinatorRequest::AddPartitions(_)) && version >= 4 {
            BROKER_PATIENCE
        } else {
            CLIENT_PATIENCE
        };
        let (mut outcomes, mut waiting) = (Vec::new(), 0);
        transactions.run(cx, image, replicas, |coordinator, now| {
            coordinator.set_v2(is_transaction_v2(image));
            for (at, (id, operation)) in request.operations(image, version).into_iter().enumerate()
            {
                // No shard has this index, so the coordinator validates the operation and rejects
                // it.
                let shard = transaction_partition(image, id)
                    .map_or(PartitionIndex(-1), |partition| partition.index);
                let submitted = operation.map(|operation| {
                    coordinator.submit(now, Part { token, at }, (shard, id), operation, patience)
                });
                waiting += usize::from(submitted.is_ok());
                outcomes.push(Err(submitted.err().unwrap_or(ErrorCode::NONE)));
            }
        });
        if waiting == 0 {
            return cx.reply(token, request.response(image, version, outcomes));
        }
        self.pending.insert(token, Pending { request, version, outcomes, waiting });
    }

    /// Handles `transaction::Event::Completed`.
    pub(crate) fn on_completed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        part: Part,
        outcome: Outcome,
    ) {
        let pending = self
            .pending
            .get_mut(&part.token)
            .expect("a request stays until its operations are complete");
        pending.outcomes[part.at] = outcome;
        pending.waiting -= 1;
        if pending.waiting == 0 {
            let Pending { request, version, outcomes, .. } =
                self.pending.remove(&part.token).expect("found above");
            cx.reply(part.token, request.response(image, version, outcomes));
        }
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.pending.keys().map(|token| token.conn)
    }
}

/// Why a partition cannot be in a transaction. Only brokers add partitions of internal topics.
fn partition_error(
    image: &Image,
    version: i16,
    topic: &str,
    index: PartitionIndex,
) -> Option<ErrorCode> {
    if version < 4 && name::is_internal(topic) {
        return Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }
    image
        .topic(topic)
        .is_none_or(|topic| !topic.partitions.contains_key(&index))
        .then_some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}

fn add_operation(
    image: &Image,
    version: i16,
    txn: &AddPartitionsToTxnTransaction,
) -> Result<Operation, ErrorCode> {
    let mut partitions = Partitions::new();
    for topic in txn.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        if topic
            .partitions
            .iter()
            .any(|index| partition_error(image, version, &topic.name, *index).is_some())
        {
            return Err(ErrorCode::OPERATION_NOT_ATTEMPTED);
        }
        partitions.entry(topic.name.clone()).or_default().extend(&topic.partitions);
    }
    let producer = Producer { id: txn.producer_id, epoch: txn.producer_epoch };
    Ok(if txn.verify_only {
        Operation::Verify { producer, partitions }
    } else {
        Operation::Add { producer, partitions, is_v2: version >= 4 }
    })
}

fn add_result(
    image: &Image,
    version: i16,
    txn: AddPartitionsToTxnTransaction,
    outcome: &Outcome,
) -> AddPartitionsToTxnResult {
    let code = |topic: &str, index| match outcome {
        Ok(Reply::Missing(missing))
            if missing.get(topic).is_some_and(|indexes| indexes.contains(&index)) =>
        {
            ErrorCode::TRANSACTION_ABORTABLE
        }
        Ok(_) => ErrorCode::NONE,
        Err(code @ ErrorCode::OPERATION_NOT_ATTEMPTED) => {
            partition_error(image, version, topic, index).unwrap_or(*code)
        }
        Err(code) => *code,
    };
    let topic = |topic: AddPartitionsToTxnTopic| {
        let result = |index| AddPartitionsToTxnPartitionResult {
            partition_index: index,
            partition_error_code: code(&topic.name, index),
        };
        AddPartitionsToTxnTopicResult {
            results_by_partition: topic.partitions.iter().copied().map(result).collect(),
            name: topic.name,
        }
    };
    AddPartitionsToTxnResult {
        transactional_id: txn.transactional_id,
        topic_results: txn.topics.into_iter().map(topic).collect(),
    }
}

fn description(transactional_id: String, outcome: Outcome) -> TransactionState {
    let Ok(Reply::Description(txn)) = outcome else {
        return TransactionState {
            transactional_id,
            error_code: outcome.err().unwrap_or(ErrorCode::NONE),
            ..Default::default()
        };
    };
    TransactionState {
        error_code: ErrorCode::NONE,
        transactional_id,
        transaction_state: txn.status.name().to_owned(),
        transaction_timeout_ms: txn.timeout_ms,
        transaction_start_time_ms: txn.started,
        producer_id: txn.producer.id,
        producer_epoch: txn.producer.epoch,
        topics: txn
            .partitions
            .into_iter()
            .map(|(topic, indexes)| TopicData { topic, partitions: indexes.into_iter().collect() })
            .collect(),
    }
}
