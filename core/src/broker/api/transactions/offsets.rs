//! `TxnOffsetCommit`: a transactional write to the group's partition of `__consumer_offsets`, which
//! is verified like a produce request.

use super::verify::{Verifier, Writer};
use crate::broker::api::Origin;
use crate::broker::context::Context;
use crate::broker::coordination::GroupRuntime;
use crate::broker::replica::ReplicaManager;
use klamm_coordinator::groups::{Caller, Client};
use klamm_coordinator::transaction::Producer;
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::txn_offset_commit::TxnOffsetCommitRequest;

pub(crate) fn writer(version: i16, body: &TxnOffsetCommitRequest) -> Writer<'_> {
    Writer {
        transactional_id: &body.transactional_id,
        producer: Producer { id: body.producer_id, epoch: body.producer_epoch },
        adds: version >= 5,
    }
}

pub(crate) fn commit(
    cx: &mut Context,
    image: &Image,
    replicas: &mut ReplicaManager,
    groups: &mut GroupRuntime,
    verifier: &mut Verifier,
    Origin { token, version, .. }: Origin,
    body: TxnOffsetCommitRequest,
) {
    let leader = groups
        .loaded_partition(image, &body.group_id)
        .and_then(|id| Some((id, replicas.leader(id)?)));
    let verified = leader.ok_or(ErrorCode::NOT_COORDINATOR).and_then(|(id, leader)| {
        verifier.verdict(token.conn, id, &leader.log, writer(version, &body).producer)
    });
    verifier.on_handled(token.conn);
    let caller = Caller { token, version, client: Client::default() };
    groups.run(cx, image, replicas, |groups, now| {
        groups.commit_in_transaction(now, &caller, body, verified, image)
    });
}
