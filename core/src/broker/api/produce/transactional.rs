//! The transactional batches of a produce request, which the `Verifier` must let pass.

use super::Target;
use crate::broker::api::connections::QueuedRequest;
use crate::broker::api::transactions::verify::{Verifier, Writer};
use crate::broker::record_check::validate::{Refused, refused};
use crate::broker::replica::ReplicaManager;
use klamm_coordinator::transaction::Producer;
use klamm_log::log::Log;
use klamm_log::partition::Owner;
use klamm_metadata::controller::Image;
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{ConnId, Sequence};
use klamm_protocol::wire::batch::BatchHeader;

/// From this version on, a produce request adds its partitions to the transaction (KIP-890).
const ADDS_PARTITIONS: i16 = 12;
/// From this version on, clients know `TRANSACTION_ABORTABLE`.
const KNOWS_ABORTABLE: i16 = 11;

fn producer_of(header: &BatchHeader) -> Producer {
    Producer { id: header.producer_id, epoch: header.producer_epoch }
}

/// The producer of a request's first transactional batch, and the partitions that it writes to.
pub(crate) fn transactional_writes<'a>(
    image: &Image,
    replicas: &ReplicaManager,
    request: &'a QueuedRequest,
) -> Option<(Writer<'a>, Vec<PartitionId>)> {
    let Request::Produce(body) = &request.body else { return None };
    let (transactional_id, version) = (body.transactional_id.as_deref()?, request.header.version);
    let targets = body
        .topic_data
        .iter()
        .flat_map(|topic| topic.partition_data.iter().map(move |data| (topic, data.index)));
    let mut writes = (targets.zip(&request.batches))
        .filter_map(|((topic, index), batch)| {
            let header = Some(batch.as_ref().ok()?.batch.header())
                .filter(|header| header.is_transactional() && !header.is_control())?;
            let partition =
                replicas.get(Target::new(image, replicas, version, body, topic, index).id?)?;
            (partition.owner == Owner::Clients).then_some((producer_of(header), partition.id))
        })
        .peekable();
    let producer = writes.peek()?.0;
    let partitions = writes.filter(|(other, _)| *other == producer).map(|(_, id)| id).collect();
    Some((Writer { transactional_id, producer, adds: version >= ADDS_PARTITIONS }, partitions))
}

/// Whether a transactional batch may be appended, with the errors that clients of `version` know.
pub(super) fn check(
    verifier: &Verifier,
    conn: ConnId,
    version: i16,
    id: PartitionId,
    log: &Log,
    header: &BatchHeader,
) -> Result<(), Refused> {
    let producer = producer_of(header);
    verifier.verdict(conn, id, log, producer).map_err(|code| match code {
        ErrorCode::TRANSACTION_ABORTABLE if version < KNOWS_ABORTABLE => {
            refused(ErrorCode::INVALID_TXN_STATE, "the partition was not added to the transaction")
        }
        ErrorCode::CONCURRENT_TRANSACTIONS if version >= ADDS_PARTITIONS => code.into(),
        // Clients retry this error, and none of a coordinator's.
        ErrorCode::CONCURRENT_TRANSACTIONS | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => refused(
            ErrorCode::NOT_ENOUGH_REPLICAS,
            "the transaction coordinator cannot confirm the transaction yet",
        ),
        _ => code.into(),
    })?;
    // An unknown producer may continue at any sequence, since its state may have expired. In
    // version 2, every transaction starts at zero.
    let must_start_at_zero = version >= ADDS_PARTITIONS || verifier.has_failed(conn, producer);
    if must_start_at_zero
        && header.base_sequence != Sequence(0)
        && log.producers().get(producer.id).is_none()
    {
        return Err(Refused {
            start: log.start(),
            ..ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER.into()
        });
    }
    Ok(())
}
