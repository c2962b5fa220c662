//! Actions on transactions.

use super::{Action, actions};
use crate::client::{Client, Outcome};

pub(super) const ACTIONS: &[Action] = actions![];

pub(super) async fn clean_up(_client: &mut Client<'_>) -> Outcome {
    Ok(())
}

/// Draws a producer for a transactional offset commit, and usually prepares its transaction. Returns the version to use, and a request
/// with the group, the transactional id, and the producer's id and epoch.
pub(super) async fn prepare_offset_commit(
    _client: &mut Client<'_>,
    _group: &str,
) -> Outcome<Option<(i16, klamm_core::wire::api::txn_offset_commit::TxnOffsetCommitRequest)>> {
    Ok(None)
}
