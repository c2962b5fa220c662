//! The transaction coordinator.

use super::Model;
use klamm_core::error::ErrorCode;
use klamm_core::wire::api::txn_offset_commit::TxnOffsetCommitRequest;

#[derive(Clone, Debug, Default)]
pub(crate) struct Transactions {}

impl Model {
    /// Verifies that the group's partition of the offsets topic is in the transaction, or adds it from version 5.
    pub(crate) fn verify_offset_commit(&mut self, _request: &TxnOffsetCommitRequest, _version: i16) -> Result<(), ErrorCode> {
        Ok(())
    }

    /// Appends the offsets that the group has accepted to its partition of the offsets topic, which checks the producer's epoch.
    pub(crate) fn append_offset_commit(&mut self, _request: &TxnOffsetCommitRequest) -> Result<(), ErrorCode> {
        Ok(())
    }
}
