//! `DescribeShareGroupOffsets`: asks the share coordinators for the start offsets, and then the
//! partition leaders for the end offsets, which give the lag (KIP-1226).

use super::{Components, ShareHandler};
use crate::broker::api::authorization::Access;
use crate::broker::api::delayed::tokens_of;
use crate::broker::coordination::{Persister, Requester, Results};
use klamm_config::share::GROUP_ID_MAX;
use klamm_coordinator::groups::Coordinator;
use klamm_coordinator::share::{ShareKey, StateOp};
use klamm_metadata::security::Identity;
use klamm_metadata::security::acl::Operation;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{ConnId, Offset, PartitionIndex, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup as AskedGroup,
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic, KlammCount,
};
use std::sync::Arc;

/// The partitions of one response.
const PARTITIONS_MAX: usize = 100_000;

/// A partition that is being looked up.
#[derive(Clone, Debug)]
struct Lookup {
    key: ShareKey,
    /// Of its group, topic and partition in the response.
    position: (usize, usize, usize),
    /// The complete records above its start offset, once they are known.
    completed: Option<i32>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ShareOffsetsHandler {
    pending: SortedMap<Token, (Vec<Group>, Vec<Lookup>)>,
}

impl ShareOffsetsHandler {
    pub(crate) fn handle(
        &mut self,
        with: &mut Components<'_>,
        (coordinator, share): (&Coordinator, &ShareHandler),
        (token, restricted): (Token, Option<&Identity>),
        body: DescribeShareGroupOffsetsRequest,
    ) {
        let (mut groups, mut lookups, mut room) = (Vec::new(), Vec::new(), PARTITIONS_MAX);
        for asked in body.groups {
            let group = Arc::<str>::from(asked.group_id.as_str());
            let topics = list(with, coordinator, restricted, asked, &mut room);
            for (t, topic) in topics
                .iter()
                .flatten()
                .enumerate()
                .filter(|(_, topic)| topic.topic_id != Uuid::ZERO)
            {
                lookups.extend(topic.partitions.iter().enumerate().map(|(p, partition)| {
                    let key = ShareKey {
                        id: PartitionId { topic: topic.topic_id, index: partition.partition_index },
                        group: group.clone(),
                    };
                    Lookup { key, position: (groups.len(), t, p), completed: None }
                }));
            }
            let error_code = topics.as_ref().err().copied().unwrap_or(ErrorCode::NONE);
            groups.push(Group {
                group_id: group.to_string(),
                topics: topics.unwrap_or_default(),
                error_code,
                error_message: None,
                klamm_counts: if body.klamm_wants_counts {
                    counts(share, &group)
                } else {
                    Vec::new()
                },
            });
        }
        self.look_up(with, token, (groups, lookups), &StateOp::Summary);
    }

    fn look_up(
        &mut self,
        with: &mut Components<'_>,
        token: Token,
        (groups, lookups): (Vec<Group>, Vec<Lookup>),
        op: &StateOp,
    ) {
        if lookups.is_empty() {
            return with
                .cx
                .reply(token, DescribeShareGroupOffsetsResponse { groups, ..Default::default() });
        }
        let ops = lookups.iter().map(|lookup| (lookup.key.clone(), op.clone())).collect();
        with.persister.submit(with.cx, with.metadata.image(), Requester::Describe(token), ops);
        self.pending.insert(token, (groups, lookups));
    }

    /// Handles the results of `Requester::Describe`.
    pub(crate) fn on_results(&mut self, with: &mut Components<'_>, token: Token, results: Results) {
        let Some((mut groups, lookups)) = self.pending.remove(&token) else { return };
        let mut next = Vec::new();
        for (lookup, (_, result)) in lookups.into_iter().zip(results) {
            let (g, t, p) = lookup.position;
            let partition = &mut groups[g].topics[t].partitions[p];
            match (result, lookup.completed) {
                (Ok(end), Some(completed)) => {
                    partition.lag = end
                        .start
                        .since(partition.start_offset)
                        .saturating_sub(completed.into())
                        .max(0)
                }
                (Ok(state), None) => {
                    (partition.start_offset, partition.leader_epoch) =
                        (state.start, state.leader_epoch);
                    let is_known = state.start >= Offset::ZERO && state.completed >= 0;
                    next.extend(
                        is_known.then_some(Lookup { completed: Some(state.completed), ..lookup }),
                    );
                }
                (Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION), _) => {}
                (Err(code), _) => {
                    (partition.error_code, partition.error_message) =
                        (code, Some(code.message().to_owned()))
                }
            }
        }
        self.look_up(with, token, (groups, next), &StateOp::EndOffset);
    }

    pub(crate) fn on_closed(&mut self, persister: &mut Persister, conn: ConnId) {
        for (token, _) in self.pending.extract_if(tokens_of(conn), |_, _| true) {
            persister.cancel(&Requester::Describe(token));
        }
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.pending.keys().map(|token| token.conn)
    }
}

fn counts(share: &ShareHandler, group: &str) -> Vec<KlammCount> {
    let own = share.archiving().filter(|(other, _)| ***other == *group);
    let archiving = ("archiving", own.map(|(_, records)| records as i64).sum());
    let all = share.counts().of(group).by_outcome().into_iter().chain([archiving]);
    all.map(|(outcome, records)| KlammCount { outcome: outcome.to_owned(), records }).collect()
}

/// The topics of one group in the response, without offsets. Those that are unknown or denied have
/// no id.
fn list(
    with: &mut Components<'_>,
    coordinator: &Coordinator,
    restricted: Option<&Identity>,
    asked: AskedGroup,
    room: &mut usize,
) -> Result<Vec<Topic>, ErrorCode> {
    if !(1..=GROUP_ID_MAX).contains(&asked.group_id.len()) {
        return Err(ErrorCode::INVALID_GROUP_ID);
    }
    let (image, is_all) = (with.image(), asked.topics.is_none());
    let named: Vec<(String, Vec<PartitionIndex>)> = match asked.topics {
        Some(topics) => {
            topics.into_iter().map(|topic| (topic.topic_name, topic.partitions)).collect()
        }
        None => {
            let all: Vec<_> =
                coordinator.initialized_partitions(&asked.group_id)?.take(*room + 1).collect();
            let topic = |same: &[PartitionId]| {
                Some((
                    image.topic_by_id(same[0].topic)?.name.to_string(),
                    same.iter().map(|id| id.index).collect(),
                ))
            };
            all.chunk_by(|a, b| a.topic == b.topic).filter_map(topic).collect()
        }
    };
    let left = room.checked_sub(named.iter().map(|(_, indexes)| indexes.len()).sum());
    *room = left.unwrap_or(0);
    left.ok_or(ErrorCode::INVALID_REQUEST)?;
    let mut access = restricted
        .map(|identity| Access::new(with.cx, with.metadata, identity, "DescribeShareGroupOffsets"));
    let topic = |(topic_name, indexes): (String, Vec<PartitionIndex>)| {
        let is_allowed = access.as_mut().is_none_or(|it| {
            if is_all {
                it.may_see_topic(&topic_name)
            } else {
                it.topic(Operation::DESCRIBE, &topic_name)
            }
        });
        let error_code =
            if is_allowed { ErrorCode::NONE } else { ErrorCode::TOPIC_AUTHORIZATION_FAILED };
        let topic_id =
            image.topic(&topic_name).filter(|_| is_allowed).map_or(Uuid::ZERO, |topic| topic.id);
        let partition = |partition_index| Partition {
            partition_index,
            start_offset: Offset::UNKNOWN,
            error_code,
            error_message: (!is_allowed).then(|| error_code.message().to_owned()),
            ..Default::default()
        };
        (is_allowed || !is_all).then(|| Topic {
            topic_name,
            topic_id,
            partitions: indexes.into_iter().map(partition).collect(),
        })
    };
    Ok(named.into_iter().filter_map(topic).collect())
}
