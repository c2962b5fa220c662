//! Encodes metadata records into batches, choosing the version of each, and decodes them.
//!
//! The record schemas are in `wire`; the image interprets them.

use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::primitive::Malformed;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Records};
pub use klamm_protocol::wire::records::metadata::MetadataRecord as Record;
use klamm_protocol::wire::records::metadata::{PreservedRecord, SecurityRecord};

/// The maximum uncompressed size of the records in one batch of the metadata log.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// A record of any kind. [`Record`] is exhaustive and has only the kinds of the first release.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    /// Brokers, topics, configs and features.
    Cluster(Record),
    /// ACLs, SCRAM credentials and quotas.
    Security(SecurityRecord),
    /// Features that klamm does not serve.
    Preserved(PreservedRecord),
}

impl From<Record> for Entry {
    fn from(record: Record) -> Self {
        Self::Cluster(record)
    }
}

impl From<SecurityRecord> for Entry {
    fn from(record: SecurityRecord) -> Self {
        Self::Security(record)
    }
}

impl Entry {
    /// Decodes a record's value.
    ///
    /// # Errors
    /// The value is malformed, or of an unknown type.
    pub fn decode(value: &Bytes) -> Result<Self, Malformed> {
        Record::decode(value.clone())
            .map(Self::Cluster)
            .or_else(|why| SecurityRecord::decode(value.clone()).map(Self::Security).or(Err(why)))
            .or_else(|why| PreservedRecord::decode(value.clone()).map(Self::Preserved).or(Err(why)))
    }

    fn encode(&self) -> Bytes {
        match self {
            Self::Cluster(record) => record.encode(version(record)),
            Self::Security(record) => record.encode(0),
            Self::Preserved(record) => record.encode(0),
        }
    }
}

/// The record version to write at `metadata.version` 4.3-IV0: the lowest that has all of the
/// record's fields.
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
        | Record::ClearElr(_) => 0,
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
    batch_of(records.iter().map(|record| record.encode(version(record))), at)
}

/// Like [`batch`], for records of any kind.
pub(crate) fn entry_batch(entries: &[Entry], at: Timestamp) -> Batch {
    batch_of(entries.iter().map(Entry::encode), at)
}

fn batch_of(values: impl ExactSizeIterator<Item = Bytes>, at: Timestamp) -> Batch {
    assert!(values.len() > 0, "a batch has records");
    let mut builder = BatchBuilder::new(Compression::None, None);
    values.for_each(|value| {
        builder.push(at, &Payload { key: None, value: Some(value), headers: Vec::new() })
    });
    builder.finish(Identity::NONE)
}

/// The records of a metadata batch, with their offsets. Empty for a control batch.
///
/// # Errors
/// The batch cannot be decoded. The message is for the operator.
pub fn read(batch: &Batch) -> Result<Vec<(Offset, Record)>, String> {
    read_with(batch, Record::decode)
}

/// Like [`read`], for records of any kind.
///
/// # Errors
/// The batch cannot be decoded. The message is for the operator.
pub fn read_entries(batch: &Batch) -> Result<Vec<(Offset, Entry)>, String> {
    read_with(batch, |value| Entry::decode(&value))
}

fn read_with<T>(
    batch: &Batch,
    decode: fn(Bytes) -> Result<T, Malformed>,
) -> Result<Vec<(Offset, T)>, String> {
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
        let decoded = decode(value)
            .map_err(|why| format!("the record at offset {}: {why}", record.offset))?;
        all.push((record.offset, decoded));
    }
    Ok(all)
}
