//! Actions of transactional producers. Each request draws its version, so one producer mixes both
//! versions of the protocol.

use super::{Action, TRANSACTIONAL_IDS, actions, by_topic, produce};
use crate::client::{Client, Failure, Outcome, To};
use crate::model::admin::{Operation, Resource};
use crate::model::differences::Difference;
use crate::model::transactions::{NO_PRODUCER, Producer, State};
use crate::model::{Model, TopicPartition};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ProducerEpoch, ProducerId};
use klamm_protocol::wire::api::add_offsets_to_txn::AddOffsetsToTxnRequest;
use klamm_protocol::wire::api::add_partitions_to_txn::*;
use klamm_protocol::wire::api::describe_transactions::DescribeTransactionsRequest;
use klamm_protocol::wire::api::end_txn::EndTxnRequest;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::list_transactions::ListTransactionsRequest;
use klamm_protocol::wire::api::txn_offset_commit::TxnOffsetCommitRequest;

pub(super) const ACTIONS: &[Action] = actions![
    3 InitProducerId init_producer,
    2 AddPartitionsToTxn add_partitions,
    12 Produce write_transactionally,
    8 EndTxn end_transaction,
    2 DescribeTransactions describe_transactions,
    1 ListTransactions list_transactions,
];

/// No cluster has assigned this id.
const UNKNOWN_PRODUCER: Producer = (ProducerId(1 << 60), ProducerEpoch(0));

/// Whether the client may both end a transaction and observe its completion.
pub(super) fn can_end(client: &Client<'_>, id: &str) -> bool {
    [Operation::Write, Operation::Describe]
        .iter()
        .all(|it| client.model().allows(*it, Resource::TransactionalId, id))
}

/// Whether a request could start writing markers for which the client cannot wait.
fn is_unobservable(client: &Client<'_>, id: &str) -> bool {
    client.model().allows(Operation::Write, Resource::TransactionalId, id) && !can_end(client, id)
}

/// Without verification, an invalid write would open a transaction that nothing ends, even in the
/// offsets topic.
fn verifies_writes(client: &Client<'_>) -> bool {
    client.model().cluster.setting("transaction.partition.verification.enable") != Some("false")
}

/// Draws a version. Those from `version_2_from` need transaction version 2.
fn version(client: &Client<'_>, api: ApiKey, version_2_from: i16) -> i16 {
    client.version(api).min(if client.model().cluster.feature("transaction.version") >= 2 {
        i16::MAX
    } else {
        version_2_from - 1
    })
}

fn coordinator(client: &Client<'_>, id: &str) -> To {
    client.usually(To::Transaction(id.to_owned()))
}

fn init_request(client: &Client<'_>, id: &str) -> InitProducerIdRequest {
    let transaction_timeout_ms =
        client.model().cluster.number("transaction.max.timeout.ms", 900_000).min(900_000) as i32;
    InitProducerIdRequest {
        transactional_id: Some(id.to_owned()),
        transaction_timeout_ms,
        ..Default::default()
    }
}

/// Draws the id and epoch of a producer, which is usually initialized and current.
async fn producer(client: &mut Client<'_>, id: &str) -> Outcome<Producer> {
    if client.draw.chance(95) && !client.model().transactions.by_id.contains_key(id) {
        client.send(To::Transaction(id.to_owned()), init_request(client, id)).await?;
    }
    let (producer, epoch) =
        client.model().transactions.by_id.get(id).map_or(UNKNOWN_PRODUCER, |it| it.producer);
    let shifted = |by: i16| (producer, ProducerEpoch((epoch.0 + by).max(0)));
    Ok(client
        .draw
        .mostly(shifted(0), &[shifted(-1), shifted(-1), shifted(-2), shifted(1), UNKNOWN_PRODUCER]))
}

async fn init_producer(client: &mut Client<'_>) -> Outcome {
    let id = client.transactional_id();
    if is_unobservable(client, &id) {
        return Ok(());
    }
    let claimed = if client.draw.chance(60) { producer(client, &id).await? } else { NO_PRODUCER };
    let (producer_id, producer_epoch) =
        client.draw.mostly(claimed, &[(claimed.0, ProducerEpoch(-1))]);
    let mut request =
        InitProducerIdRequest { producer_id, producer_epoch, ..init_request(client, &id) };
    request.transaction_timeout_ms +=
        client.draw.mostly(0, &[1, -1, -request.transaction_timeout_ms]);
    let version = client.version(ApiKey::InitProducerId);
    for _ in 0..client.draw.pick(&[1, 2, 3]) {
        client.call(coordinator(client, &id), version, request.clone()).await?;
    }
    await_markers(client, &id).await
}

async fn add_partitions(client: &mut Client<'_>) -> Outcome {
    let id = client.transactional_id();
    let producer = producer(client, &id).await?;
    add_as(client, &id, producer, client.partitions().1, coordinator(client, &id)).await
}

async fn add_as(
    client: &mut Client<'_>,
    id: &str,
    producer: Producer,
    partitions: Vec<TopicPartition>,
    to: To,
) -> Outcome {
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: id.to_owned(),
        v3_and_below_producer_id: producer.0,
        v3_and_below_producer_epoch: producer.1,
        v3_and_below_topics: by_topic(partitions, |name, partitions| AddPartitionsToTxnTopic {
            name,
            partitions,
        }),
        ..Default::default()
    };
    client.call(to, client.version(ApiKey::AddPartitionsToTxn).min(3), request).await.map(drop)
}

async fn write_transactionally(client: &mut Client<'_>) -> Outcome {
    if !verifies_writes(client) {
        return Ok(());
    }
    let (id, version, (to, partitions)) =
        (client.transactional_id(), version(client, ApiKey::Produce, 12), client.partitions());
    let producer = producer(client, &id).await?;
    if version < 12 && client.draw.chance(85) {
        add_as(client, &id, producer, partitions.clone(), coordinator(client, &id)).await?;
    }
    // Outside a transaction, nothing would stop a wrong epoch from fencing the coordinator's
    // markers.
    let is_transactional = client.draw.chance(95)
        || client.model().transactions.by_id.get(&id).is_none_or(|it| it.producer != producer);
    let batches = partitions
        .iter()
        .map(|it| (it.clone(), produce::sequenced(client, it, producer, is_transactional)))
        .collect();
    let before = client.model().clone();
    produce::send(client, to, version, client.draw.chance(98).then(|| id.clone()), batches).await?;
    for it in partitions {
        // Adding the partition removes the doubt.
        let is_added = |model: &Model| {
            model.transactions.by_id.get(&id).is_some_and(|known| known.partitions.contains(&it))
        };
        let is_rejected =
            before.partition(&it.0, it.1).is_some_and(|old| old.log.end() == client.log(&it).end());
        if is_rejected
            && !is_added(&before)
            && is_added(client.model())
            && before.differs(Difference::InvalidBatchMayNotEnlist)
        {
            add_as(client, &id, producer, vec![it], To::Transaction(id.clone())).await?;
        }
    }
    Ok(())
}

/// Ends a transaction, and sometimes begins the next one while the markers are being written.
async fn end_transaction(client: &mut Client<'_>) -> Outcome {
    let ongoing = client
        .model()
        .transactions
        .by_id
        .iter()
        .filter(|(_, it)| it.state == State::Ongoing)
        .map(|(id, _)| id.clone());
    let id =
        client.draw.any(ongoing.chain([client.transactional_id()])).expect("there is at least one");
    if is_unobservable(client, &id) {
        return Ok(());
    }
    let producer = producer(client, &id).await?;
    end_as(client, &id, producer, coordinator(client, &id)).await?;
    let next = client
        .model()
        .transactions
        .by_id
        .get(&id)
        .filter(|it| it.has_markers_in_flight)
        .map(|it| it.producer);
    if let Some(next) = next.filter(|_| client.draw.chance(30)) {
        let partition = client.partition();
        if next == producer {
            add_as(client, &id, next, vec![partition], coordinator(client, &id)).await?;
        } else {
            let batches =
                vec![(partition.clone(), produce::bytes(&produce::smallest(client, next)))];
            let (to, version) = (produce::leader(&partition), client.newest(ApiKey::Produce));
            produce::send(client, to, version, Some(id.clone()), batches).await?;
        }
    }
    await_markers(client, &id).await
}

/// Commits or aborts, and sometimes repeats the request.
pub(super) async fn end_as(
    client: &mut Client<'_>,
    id: &str,
    (producer_id, producer_epoch): Producer,
    to: To,
) -> Outcome {
    let request = EndTxnRequest {
        transactional_id: id.to_owned(),
        producer_id,
        producer_epoch,
        committed: client.draw.chance(50),
    };
    let version = version(client, ApiKey::EndTxn, 5);
    for _ in 0..client.draw.mostly(1, &[2]) {
        client.call(to.clone(), version, request.clone()).await?;
    }
    Ok(())
}

pub(super) async fn await_markers(client: &mut Client<'_>, id: &str) -> Outcome {
    if client.model().transactions.by_id.get(id).is_some_and(|it| it.has_markers_in_flight) {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.to_owned()] };
        client.call(To::Transaction(id.to_owned()), 0, request).await?;
    }
    Ok(())
}

pub(super) async fn describe_transactions(client: &mut Client<'_>) -> Outcome {
    let transactional_ids = TRANSACTIONAL_IDS.map(|it| client.name(it)).into();
    let request = DescribeTransactionsRequest { transactional_ids };
    client.send(To::Transaction(client.transactional_id()), request).await.map(drop)
}

async fn list_transactions(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let states = ["Empty", "Ongoing", "CompleteCommit", "CompleteAbort", "ongoing"];
    let request = ListTransactionsRequest {
        state_filters: states.into_iter().filter(|_| draw.chance(20)).map(String::from).collect(),
        producer_id_filters: client
            .model()
            .transactions
            .by_id
            .values()
            .filter(|_| draw.chance(40))
            .map(|it| it.producer.0)
            .collect(),
        duration_filter: draw.mostly(-1, &[24 * 3_600_000]),
        transactional_id_pattern: draw.pick(&[
            None,
            Some(client.name(".*")),
            Some(client.name("p")),
            Some(client.transactional_id()),
        ]),
    };
    client.send(To::Transaction(client.transactional_id()), request).await.map(drop)
}

/// Draws a producer for a transactional offset commit, and usually prepares its transaction.
/// Returns the version to use, and a request with the group, the transactional id, and the
/// producer's id and epoch.
pub(super) async fn prepare_offset_commit(
    client: &mut Client<'_>,
    group: &str,
) -> Outcome<Option<(i16, TxnOffsetCommitRequest)>> {
    if !verifies_writes(client) {
        return Ok(None);
    }
    let id = client.transactional_id();
    let version = version(client, ApiKey::TxnOffsetCommit, 5);
    let (producer_id, producer_epoch) = producer(client, &id).await?;
    if version < 5 && client.draw.chance(85) {
        let request = AddOffsetsToTxnRequest {
            transactional_id: id.clone(),
            producer_id,
            producer_epoch,
            group_id: group.to_owned(),
        };
        client.send(coordinator(client, &id), request).await?;
    }
    Ok(Some((
        version,
        TxnOffsetCommitRequest {
            transactional_id: id,
            group_id: group.to_owned(),
            producer_id,
            producer_epoch,
            ..Default::default()
        },
    )))
}

/// Aborts open transactions. No API deletes a transactional id: it expires.
pub(super) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    let since = client.now().at;
    for id in client.model().transactions.by_id.clone().into_keys() {
        loop {
            let request = init_request(client, &id);
            match client.unchecked(To::Transaction(id.clone()), 1, request).await?.error_code {
                ErrorCode::NONE => break,
                ErrorCode::CONCURRENT_TRANSACTIONS => {
                    client.back_off(since, "transaction markers are being written").await?
                }
                code => {
                    return Err(Failure::Undecided(format!(
                        "a transaction of {id} may stay open until it times out: {code}"
                    )));
                }
            }
        }
    }
    Ok(())
}
