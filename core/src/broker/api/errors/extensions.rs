//! The error responses of the extension APIs.

use super::{Failure, each, with};
use crate::wire::extension::{ExtensionRequest as Request, ExtensionResponse as Response};
use std::collections::BTreeSet;

pub(super) fn fail(request: &Request, failure: Failure<'_>) -> Option<Response> {
    fail_transactions(request, failure).or_else(|| fail_security(request, failure))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_transactions(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    Some(match request {
        Request::AddPartitionsToTxn(body) => with!(add_partitions_to_txn::AddPartitionsToTxnResponse {
            error_code,
            results_by_topic_v3_and_below: each(&body.v3_and_below_topics, |t| {
                with!(add_partitions_to_txn::AddPartitionsToTxnTopicResult { name: t.name.clone(), results_by_partition: each(&t.partitions, |p| {
                    with!(add_partitions_to_txn::AddPartitionsToTxnPartitionResult { partition_index: *p, partition_error_code: error_code })
                }) })
            }),
        }).into(),
        Request::AddOffsetsToTxn(_) => with!(add_offsets_to_txn::AddOffsetsToTxnResponse { error_code }).into(),
        Request::EndTxn(_) => with!(end_txn::EndTxnResponse { error_code }).into(),
        Request::TxnOffsetCommit(body) => with!(txn_offset_commit::TxnOffsetCommitResponse { topics: each(&body.topics, |t| {
            with!(txn_offset_commit::TxnOffsetCommitResponseTopic { name: t.name.clone(), partitions: each(&t.partitions, |p| {
                with!(txn_offset_commit::TxnOffsetCommitResponsePartition { partition_index: p.partition_index, error_code })
            }) })
        }) }).into(),
        Request::WriteTxnMarkers(body) => with!(write_txn_markers::WriteTxnMarkersResponse { markers: each(&body.markers, |m| {
            with!(write_txn_markers::WritableTxnMarkerResult { producer_id: m.producer_id, topics: each(&m.topics, |t| {
                with!(write_txn_markers::WritableTxnMarkerTopicResult { name: t.name.clone(), partitions: each(&t.partition_indexes, |p| {
                    with!(write_txn_markers::WritableTxnMarkerPartitionResult { partition_index: *p, error_code })
                }) })
            }) })
        }) }).into(),
        Request::DescribeProducers(body) => with!(describe_producers::DescribeProducersResponse { topics: each(&body.topics, |t| {
            with!(describe_producers::TopicResponse { name: t.name.clone(), partitions: each(&t.partition_indexes, |p| {
                with!(describe_producers::PartitionResponse { partition_index: *p, error_code, error_message: message.map(str::to_owned) })
            }) })
        }) }).into(),
        Request::DescribeTransactions(body) => with!(describe_transactions::DescribeTransactionsResponse {
            transaction_states: each(&body.transactional_ids, |id| {
                with!(describe_transactions::TransactionState { transactional_id: id.clone(), error_code })
            }),
        }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_security(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    let text = || message.map(str::to_owned);
    Some(match request {
        Request::DescribeAcls(_) => with!(describe_acls::DescribeAclsResponse { error_code, error_message: text() }).into(),
        Request::CreateAcls(body) => with!(create_acls::CreateAclsResponse {
            results: each(&body.creations, |_| with!(create_acls::AclCreationResult { error_code, error_message: text() })),
        }).into(),
        Request::DeleteAcls(body) => with!(delete_acls::DeleteAclsResponse {
            filter_results: each(&body.filters, |_| with!(delete_acls::DeleteAclsFilterResult { error_code, error_message: text() })),
        }).into(),
        Request::DescribeClientQuotas(_) => {
            with!(describe_client_quotas::DescribeClientQuotasResponse { error_code, error_message: None, entries: None }).into()
        }
        Request::AlterClientQuotas(body) => with!(alter_client_quotas::AlterClientQuotasResponse {
            entries: each(&body.entries, |e| with!(alter_client_quotas::EntryResult { error_code, error_message: text(), entity: e.entity.clone() })),
        }).into(),
        Request::DescribeUserScramCredentials(body) => with!(describe_user_scram_credentials::DescribeUserScramCredentialsResponse {
            error_code, error_message: None,
            results: each(body.users.as_deref().unwrap_or_default(), |_| {
                with!(describe_user_scram_credentials::DescribeUserScramCredentialsResult { error_code, error_message: None })
            }),
        }).into(),
        Request::AlterUserScramCredentials(body) => {
            let users: BTreeSet<_> = body.deletions.iter().map(|it| &it.name).chain(body.upsertions.iter().map(|it| &it.name)).collect();
            let result = |user: &String| {
                with!(alter_user_scram_credentials::AlterUserScramCredentialsResult { user: user.clone(), error_code, error_message: text() })
            };
            with!(alter_user_scram_credentials::AlterUserScramCredentialsResponse { results: users.into_iter().map(result).collect() }).into()
        }
        _ => return None,
    })
}

/// Appends the entries of `errors` to a response of the same API.
pub(super) fn append(response: &mut Response, errors: Response) {
    match (response, errors) {
        (Response::AddPartitionsToTxn(to), Response::AddPartitionsToTxn(from)) => {
            to.results_by_topic_v3_and_below.extend(from.results_by_topic_v3_and_below);
        }
        (Response::TxnOffsetCommit(to), Response::TxnOffsetCommit(from)) => to.topics.extend(from.topics),
        (Response::DescribeProducers(to), Response::DescribeProducers(from)) => to.topics.extend(from.topics),
        (Response::DescribeTransactions(to), Response::DescribeTransactions(from)) => to.transaction_states.extend(from.transaction_states),
        _ => {}
    }
}
