//! The records that formatting leaves for the first active controller, in Kafka's
//! `bootstrap.checkpoint` (KIP-778, KIP-900).

use crate::controller::bootstrap::METADATA_VERSION;
use crate::controller::features::METADATA_FEATURE;
use crate::controller::record::{self, Record};
use bytes::Bytes;
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::control::{self, QuorumOf};
use klamm_protocol::wire::records::metadata::FeatureLevelRecord;

/// The file's name in the directory of the metadata log.
pub const BOOTSTRAP_FILE: &str = "bootstrap.checkpoint";

/// The contents of the file. Kafka requires the metadata version in it.
#[must_use]
pub fn bootstrap_checkpoint(records: Vec<Record>, time: Timestamp) -> Bytes {
    let version = Record::FeatureLevel(FeatureLevelRecord {
        name: METADATA_FEATURE.to_owned(),
        feature_level: METADATA_VERSION,
    });
    let records: Vec<Record> = [version].into_iter().chain(records).collect();
    control::checkpoint(&QuorumOf::default(), LeaderEpoch(0), time, [record::batch(&records, time)])
}

/// The SCRAM credentials in such a file.
///
/// # Errors
/// The file is corrupt.
pub fn bootstrap_records(file: &Bytes) -> Result<Vec<Record>, String> {
    control::quorum_of(file).map_err(|why| why.to_string())?;
    let mut records = Vec::new();
    let mut replayed = crate::security::Security::default();
    for batch in Batch::all(file).map_err(|why| why.to_string())? {
        for (_, record) in record::read(&batch)? {
            if let Record::UserScramCredential(credential) = &record {
                replayed.set_credential(credential)?;
                records.push(record);
            }
        }
    }
    Ok(records)
}
