//! A transaction or a group membership ends by its timeout once its client has gone, whichever
//! coordinator has loaded it since.

use super::replay::Replay;
use super::transactions::{State, Status};
use bytes::Bytes;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::id::PartitionId;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::coordinator::CoordinatorRecord;
use klamm_protocol::wire::records::transaction;

/// For requests that were still in flight, and for the commit of the expiry.
const SLACK_MS: i64 = 3_000;

/// The longest session of a share or streams group's member.
const SESSION_MAX_MS: i64 = 60_000;

/// A committed record that a timeout must replace.
#[derive(Debug)]
struct Lease {
    partition: PartitionId,
    key: Bytes,
    offset: Offset,
    timeout_ms: i64,
    name: String,
}

#[derive(Debug, Default)]
pub(super) struct Abandoned {
    leases: Vec<Lease>,
    /// When a coordinator last loaded a partition, or a fault last ended.
    restarted_ms: i64,
}

impl Abandoned {
    /// The clients that wrote this partition of `topic` have gone. `consumer_session_ms` is the
    /// session timeout of KIP-848 members.
    pub(super) fn add(
        &mut self,
        (topic, partition): (&str, PartitionId),
        replay: &Replay,
        consumer_session_ms: i64,
    ) {
        for (key, offset, value) in replay.records() {
            let key = key.clone();
            let value = Some(value.clone());
            let lease = if topic == OFFSETS_TOPIC {
                membership(key.clone(), value, consumer_session_ms)
            } else {
                open_transaction(&Payload { key: Some(key.clone()), value, headers: Vec::new() })
            };
            self.leases.extend(lease.map(|(name, timeout_ms)| Lease {
                partition,
                key,
                offset,
                timeout_ms,
                name,
            }));
        }
    }

    pub(super) fn restart_timeouts(&mut self, now_ms: i64) {
        self.restarted_ms = now_ms;
    }

    pub(super) fn check(&self, now_ms: i64, replays: &SortedMap<PartitionId, Replay>) -> Verdict {
        let elapsed_ms = now_ms - self.restarted_ms;
        // A node's clock may be slow.
        let mut overdue =
            self.leases.iter().filter(|lease| elapsed_ms > lease.timeout_ms * 11 / 10 + SLACK_MS);
        overdue
            .find(|lease| replays[&lease.partition].offset_of(&lease.key) == Some(lease.offset))
            .map_or(Ok(()), |lease| {
                Err(format!(
                    "{} has outlived its client [for {elapsed_ms} ms, with a timeout of {} ms]",
                    lease.name, lease.timeout_ms
                ))
            })
    }
}

fn open_transaction(record: &Payload) -> Option<(String, i64)> {
    let (id, value) = transaction::decode(record).ok()?;
    let state = State::of(value);
    (state.status == Status::Ongoing)
        .then(|| (format!("the transaction of {id}"), state.value.transaction_timeout_ms.into()))
}

fn membership(key: Bytes, value: Option<Bytes>, consumer_session_ms: i64) -> Option<(String, i64)> {
    if let [0, kind @ (10 | 19), ..] = key[..] {
        return Some((
            format!("a member of a {} group", if kind == 10 { "share" } else { "streams" }),
            SESSION_MAX_MS,
        ));
    }
    let record = CoordinatorRecord::decode(key, value).ok()??;
    if let CoordinatorRecord::GroupMetadata(key, Some(group)) = &record {
        // One member's session ends, the others' pending joins complete a rebalance, and then their
        // sessions end.
        let timeouts = group
            .members
            .iter()
            .map(|it| 2 * i64::from(it.session_timeout) + i64::from(it.rebalance_timeout));
        return Some((format!("a member of group {}", key.group), timeouts.max()?));
    }
    let CoordinatorRecord::ConsumerGroupMemberMetadata(key, Some(member)) = record else {
        return None;
    };
    let classic_ms = member.classic_member_metadata.map_or(0, |it| it.session_timeout_ms.into());
    Some((format!("a member of group {}", key.group_id), consumer_session_ms.max(classic_ms)))
}
