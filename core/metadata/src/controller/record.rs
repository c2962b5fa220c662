//! Encodes metadata records into batches, choosing the version of each, and decodes them.
//!
//! The record schemas are in `wire`; the image interprets them.

use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Records};
pub use klamm_protocol::wire::records::metadata::MetadataRecord as Record;

/// The maximum uncompressed size of the records in one batch of the metadata log.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// The version to write for a record: the lowest that has all of its fields.
fn version(record: &Record) -> i16 {
    match record {
        Record::RegisterBroker(_) => 3,
        Record::BrokerRegistrationChange(_) => 2,
        Record::Partition(p) => {
            elr_version(p.eligible_leader_replicas.is_some() || p.last_known_elr.is_some())
        }
        Record::PartitionChange(p) => {
            elr_version(p.eligible_leader_replicas.is_some() || p.last_known_elr.is_some())
        }
        Record::UnregisterBroker(_)
        | Record::Topic(_)
        | Record::Config(_)
        | Record::FenceBroker(_)
        | Record::UnfenceBroker(_)
        | Record::RemoveTopic(_)
        | Record::FeatureLevel(_)
        | Record::ProducerIds(_)
        | Record::NoOp(_)
        | Record::BeginTransaction(_)
        | Record::EndTransaction(_)
        | Record::AbortTransaction(_)
        | Record::RegisterController(_)
        | Record::UnregisterController(_)
        | Record::ClearElr(_)
        | Record::UserScramCredential(_)
        | Record::RemoveUserScramCredential(_)
        | Record::ClientQuota(_)
        | Record::AccessControlEntry(_)
        | Record::RemoveAccessControlEntry(_)
        | Record::DelegationToken(_)
        | Record::RemoveDelegationToken(_)
        | Record::ZkMigrationState(_) => 0,
    }
}

/// Version 2 is for partitions with an ELR (KIP-966). Version 1 is equivalent for the others.
fn elr_version(has_elr: bool) -> i16 {
    if has_elr { 2 } else { 1 }
}

/// Encodes `records` as one batch, so that they take effect atomically.
///
/// # Panics
/// If `records` is empty.
#[must_use]
pub fn batch(records: &[Record], at: Timestamp) -> Batch {
    assert!(!records.is_empty(), "a batch has records");
    let mut builder = BatchBuilder::new(Compression::None, None);
    for record in records {
        let value = Some(record.encode(version(record)));
        builder.push(at, &Payload { key: None, value, headers: Vec::new() });
    }
    builder.finish(Identity::NONE)
}

/// The records of a metadata batch, with their offsets. Empty for a control batch.
///
/// # Errors
/// The batch cannot be decoded. The message is for the operator.
pub fn read(batch: &Batch) -> Result<Vec<(Offset, Record)>, String> {
    if batch.header().is_control() {
        return Ok(Vec::new());
    }
    let base = batch.header().base_offset;
    let records = Records::of(batch, BATCH_BYTES_MAX)
        .map_err(|bad| format!("the batch at offset {base}: {bad}"))?;
    let mut all = Vec::new();
    for record in records {
        let record = record.map_err(|bad| format!("the batch at offset {base}: {bad}"))?;
        let value = record
            .payload
            .value
            .ok_or_else(|| format!("the record at offset {} has no value", record.offset))?;
        let decoded = Record::decode(value)
            .map_err(|why| format!("the record at offset {}: {why}", record.offset))?;
        all.push((record.offset, decoded));
    }
    Ok(all)
}
