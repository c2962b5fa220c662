//! Looks up offsets by timestamp, or the earliest and latest offsets, with one request per leader.

use klamm_protocol::collections::SortedMap;
use std::time::Duration;

use super::{CallContext, Consumer, Isolation, Position, Target};
use crate::links::Peer;
use crate::versions::Versions;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::probe;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::{Request, Response};

impl Consumer {
    pub(super) fn list_offsets(&mut self, now: Instant) {
        let mut by_leader: SortedMap<BrokerId, SortedMap<TopicPartition, (Target, LeaderEpoch)>> =
            SortedMap::new();
        let mut leaderless = false;
        for (part, state) in &self.parts {
            let Position::Lookup { target, requested: false, from, .. } = state.position else {
                continue;
            };
            if from > now {
                continue;
            }
            match self.cluster.metadata().leader(part) {
                Some((leader, epoch)) => {
                    by_leader.entry(leader).or_default().insert(part.clone(), (target, epoch));
                }
                None => leaderless = true,
            }
        }
        if leaderless {
            self.cluster.invalidate();
        }
        for (leader, wanted) in by_leader {
            self.list_offsets_from(now, leader, &wanted);
        }
    }

    fn list_offsets_from(
        &mut self,
        now: Instant,
        leader: BrokerId,
        wanted: &SortedMap<TopicPartition, (Target, LeaderEpoch)>,
    ) {
        let peer = Peer::Broker(leader);
        let Some(Ok(version)) = self.cluster.ready(now, peer, Versions::LIST_OFFSETS) else {
            return;
        };
        let mut topics: Vec<ListOffsetsTopic> = Vec::new();
        for (part, (target, epoch)) in wanted {
            if topics.last().is_none_or(|topic| *topic.name != *part.topic) {
                topics
                    .push(ListOffsetsTopic { name: part.topic.to_string(), ..Default::default() });
            }
            let timestamp = match target {
                Target::Earliest => Timestamp(-2),
                Target::Latest => Timestamp(-1),
                Target::At(time) => *time,
                Target::Offset(_) => unreachable!("an offset need not be looked up"),
            };
            let partition = ListOffsetsPartition {
                partition_index: part.partition,
                current_leader_epoch: *epoch,
                timestamp,
            };
            topics.last_mut().expect("one was just pushed").partitions.push(partition);
            if let Some(Position::Lookup { requested, .. }) =
                self.parts.get_mut(part).map(|state| &mut state.position)
            {
                *requested = true;
            }
        }
        let isolation_level = i8::from(self.config.isolation == Isolation::ReadCommitted);
        let request = ListOffsetsRequest {
            replica_id: BrokerId(-1),
            isolation_level,
            topics,
            ..Default::default()
        };
        let requested = wanted.iter().map(|(part, (target, _))| (part.clone(), *target)).collect();
        self.cluster.send(
            now,
            peer,
            version,
            Request::ListOffsets(request),
            Duration::ZERO,
            CallContext::Lookup { requested },
        );
    }

    pub(super) fn on_list_offsets_response(
        &mut self,
        now: Instant,
        requested: &SortedMap<TopicPartition, Target>,
        response: Option<&Response>,
    ) {
        let mut results: SortedMap<TopicPartition, &ListOffsetsPartitionResponse> =
            SortedMap::new();
        if let Some(Response::ListOffsets(response)) = response {
            for topic in &response.topics {
                let part = |p: &ListOffsetsPartitionResponse| TopicPartition {
                    topic: topic.name.as_str().into(),
                    partition: p.partition_index,
                };
                results.extend(topic.partitions.iter().map(|result| (part(result), result)));
            }
        }
        for (part, target) in requested {
            let result = results
                .get(part)
                .filter(|result| result.error_code == ErrorCode::NONE)
                .map(|result| result.offset);
            self.on_listed_offset(now, part, *target, result);
        }
    }

    fn on_listed_offset(
        &mut self,
        now: Instant,
        part: &TopicPartition,
        requested: Target,
        result: Option<Offset>,
    ) {
        let Some(state) = self.parts.get_mut(part) else { return };
        // The application may have issued another seek in the meantime.
        let Position::Lookup { target, failures, .. } = state.position else { return };
        if target != requested {
            return;
        }
        match (result, target) {
            (Some(offset), _) if offset >= Offset::ZERO => {
                state.seek(Position::At { next: offset })
            }
            (Some(_), Target::At(_)) => {
                probe!("consumer: no record at or after the target timestamp");
                state.seek(super::position_for(Target::Latest));
            }
            (Some(_) | None, _) => {
                let from = now.after(
                    self.config.common.retry_backoff.after(failures + 1, self.cluster.rng()),
                );
                state.position =
                    Position::Lookup { target, requested: false, from, failures: failures + 1 };
                self.cluster.invalidate();
            }
        }
    }
}
