//! The supported metadata versions, and the allocation of producer id blocks.

use super::plan::{Plan, Planner};
use super::record::Record;
use klamm_protocol::id::{BrokerId, ProducerId};
use klamm_protocol::wire::api::allocate_producer_ids::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse,
};
use klamm_protocol::wire::records::metadata::ProducerIdsRecord;

/// The highest `metadata.version`, and the default of a new cluster: Kafka's 4.4-IV2.
pub const METADATA_VERSION: i16 = 33;
/// The lowest `metadata.version` that has the directory ids which klamm writes: 3.7-IV2.
pub const METADATA_VERSION_OF_DIRECTORIES: i16 = 17;
/// The lowest `metadata.version` that klamm reads: 3.3-IV3, as in Kafka 4.
pub(crate) const METADATA_VERSION_MIN: i16 = 7;
/// Producer ids in a block (Kafka's `ProducerIdsBlock.PRODUCER_ID_BLOCK_SIZE`).
pub(crate) const PRODUCER_ID_BLOCK: i64 = 1000;

impl Planner<'_> {
    /// Plans AllocateProducerIds (KIP-730): allocates the next block if the broker epoch is
    /// current.
    pub fn allocate_producer_ids(
        &mut self,
        request: &AllocateProducerIdsRequest,
    ) -> Plan<AllocateProducerIdsResponse> {
        if let Err(error_code) = self.check_broker_epoch(request.broker_id, request.broker_epoch) {
            return Plan {
                records: Vec::new(),
                response: AllocateProducerIdsResponse { error_code, ..Default::default() },
            };
        }
        let Plan { records, response: (first, next) } = self.producer_ids(request.broker_id);
        let producer_id_len = i32::try_from(next.0 - first.0).expect("a block is small");
        Plan {
            records,
            response: AllocateProducerIdsResponse {
                producer_id_start: first,
                producer_id_len,
                ..Default::default()
            },
        }
    }

    /// Allocates the next block of producer ids to `broker`. The block is handed out only once the
    /// record is committed, so it is never allocated twice.
    pub(super) fn producer_ids(&mut self, broker: BrokerId) -> Plan<(ProducerId, ProducerId)> {
        let first = self.image.next_producer_id();
        let next = ProducerId(
            first.0.checked_add(PRODUCER_ID_BLOCK).expect("2^63 producer ids are never used up"),
        );
        let broker_epoch = self.image.brokers().get(&broker).map_or(-1, |b| b.epoch);
        let record = ProducerIdsRecord { broker_id: broker, broker_epoch, next_producer_id: next };
        Plan { records: vec![Record::ProducerIds(record)], response: (first, next) }
    }
}
