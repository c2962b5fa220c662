//! The permissions that each extension API requires.

use super::Access;
use super::rules::{CLUSTER, GROUP, TOPIC, TRANSACTION, Verdict, reject_unless, require};
use crate::broker::api::connections::QueuedRequest;
use crate::broker::api::errors::{Rejected, standard_message};
use crate::controller::name;
use crate::error::ErrorCode;
use crate::security::acl::{Operation as Op, ResourceType};
use crate::wire::api::txn_offset_commit::TxnOffsetCommitRequest;
use crate::wire::extension::ExtensionRequest;

const UNKNOWN_TOPIC: ErrorCode = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;

pub(super) fn authorize(access: &mut Access<'_>, request: &mut QueuedRequest, rejected: &mut Rejected) -> Verdict {
    let (Some(extension), Some(mut body)) = (request.extension(), request.extension_body()) else { return Err(ErrorCode::INVALID_REQUEST) };
    let verdict = rule(access, extension.version(), &mut body, rejected);
    if !rejected.is_empty() {
        request.body = body.envelope(extension.version()).1;
    }
    verdict
}

fn rule(access: &mut Access<'_>, version: i16, request: &mut ExtensionRequest, rejected: &mut Rejected) -> Verdict {
    use ExtensionRequest as Request;
    match request {
        Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {}

        // Transactions.
        Request::AddPartitionsToTxn(_) if version >= 4 => require(access.cluster(Op::CLUSTER_ACTION), CLUSTER)?,
        Request::AddPartitionsToTxn(body) => {
            require(access.transactional_id(Op::WRITE, &body.v3_and_below_transactional_id), TRANSACTION)?;
            reject_unless!(rejected, body.v3_and_below_topics, TOPIC, None, |topic| access.topic(Op::WRITE, &topic.name));
            if !rejected.is_empty() {
                let image = access.metadata.image();
                reject_unless!(rejected, body.v3_and_below_topics, UNKNOWN_TOPIC, None, |topic| image.topic(&topic.name).is_some());
                return Err(ErrorCode::OPERATION_NOT_ATTEMPTED);
            }
        }
        Request::AddOffsetsToTxn(body) => {
            require(access.transactional_id(Op::WRITE, &body.transactional_id), TRANSACTION)?;
            require(access.group(Op::READ, &body.group_id), GROUP)?;
        }
        Request::EndTxn(body) => require(access.transactional_id(Op::WRITE, &body.transactional_id), TRANSACTION)?,
        Request::TxnOffsetCommit(body) => {
            require(access.transactional_id(Op::WRITE, &body.transactional_id), TRANSACTION)?;
            require(access.group(Op::READ, &body.group_id), GROUP)?;
            reject_unless!(rejected, body.topics, TOPIC, None, |topic| access.topic(Op::READ, &topic.name));
            require(!body.topics.is_empty() || rejected.is_empty(), TOPIC)?;
        }
        Request::WriteTxnMarkers(_) => require(access.allows_cluster(Op::ALTER) || access.cluster(Op::CLUSTER_ACTION), CLUSTER)?,
        Request::DescribeProducers(body) => {
            reject_unless!(rejected, body.topics, TOPIC, Some(standard_message(TOPIC)), |topic| {
                // The handler reports an invalid name.
                name::validate(&topic.name).is_err() || access.topic(Op::READ, &topic.name)
            });
        }
        Request::DescribeTransactions(body) => {
            reject_unless!(rejected, body.transactional_ids, TRANSACTION, None, |id| access.transactional_id(Op::DESCRIBE, id));
        }
        // The response is redacted.
        Request::ListTransactions(_) => {}

        // ACLs, users and quotas.
        Request::DescribeAcls(_) | Request::DescribeUserScramCredentials(_) => require(access.cluster(Op::DESCRIBE), CLUSTER)?,
        Request::CreateAcls(_) | Request::DeleteAcls(_) | Request::AlterUserScramCredentials(_) => {
            require(access.cluster(Op::ALTER), CLUSTER)?
        }
        Request::DescribeClientQuotas(_) => require(access.cluster(Op::DESCRIBE_CONFIGS), CLUSTER)?,
        Request::AlterClientQuotas(_) => require(access.cluster(Op::ALTER_CONFIGS), CLUSTER)?,
    }
    Ok(())
}

/// Whether the sender may use this transactional id for this group. The broker asks the transaction coordinator only then.
pub(crate) fn may_commit_offsets(access: &Access<'_>, body: &TxnOffsetCommitRequest) -> bool {
    access.allows(Op::WRITE, ResourceType::TRANSACTIONAL_ID, &body.transactional_id)
        && access.allows(Op::READ, ResourceType::GROUP, &body.group_id)
}
