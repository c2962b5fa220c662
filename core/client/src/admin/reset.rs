//! Plans and commits new offsets for a group.

use super::offsets::{self, Bounds, Offsets, Position};
use super::{Console, accept, call, undated};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::wire::api::offset_fetch::OffsetFetchRequest;
use klamm_protocol::{guard, probe};

/// Where the new offsets come from.
#[derive(Clone, Debug)]
pub enum Source {
    /// A position in these partitions, which are sorted.
    Position(Position, Vec<TopicPartition>),
    /// Another group, or a file.
    Copy(Offsets),
}

/// A planned reset.
#[derive(Debug)]
pub struct Reset {
    /// The new offsets, which are within their logs.
    pub offsets: Offsets,
    /// The number of records that the group has not consumed, and will not after the reset.
    pub skipped: i64,
}

/// Plans the reset of a group. `old` has its offsets, and is `None` if there is no such group.
pub async fn plan<B: Console>(
    brokers: &mut B,
    old: Option<&Offsets>,
    source: Source,
) -> Result<Reset, B::Error> {
    let (wanted, (starts, _)) = match source {
        Source::Position(position, parts) => {
            let bounds = offsets::bounds(brokers, &parts).await?;
            (at_position(brokers, &bounds, old.unwrap_or(&Offsets::new()), position).await?, bounds)
        }
        Source::Copy(mut copied) => {
            let bounds = offsets::bounds(brokers, &Vec::from_iter(copied.keys().cloned())).await?;
            offsets::clamp::<B>(&mut copied, &bounds);
            (copied, bounds)
        }
    };
    // An existing group has yet to read a partition for which it has no offset.
    let unread = starts.into_iter().filter_map(|(part, start)| {
        let next = old?.get(&part).map_or(start, |old| start.max(*old));
        Some((part, next))
    });
    Ok(Reset { skipped: offsets::distance(&unread.collect(), &wanted), offsets: wanted })
}

async fn at_position<B: Console>(
    brokers: &mut B,
    bounds: &Bounds,
    old: &Offsets,
    position: Position,
) -> Result<Offsets, B::Error> {
    let (starts, ends) = bounds;
    let position = offsets::settle::<B>(position, ends)?;
    let mut wanted = offsets::resolve(brokers, bounds, Some(old), position).await?;
    guard!(ResetUnclamped, offsets::clamp::<B>(&mut wanted, bounds));
    let Position::Time(time) = position else { return Ok(wanted) };
    for (part, offset) in &wanted {
        if let Some(old) = old.get(part)
            && let Some(record) =
                undated::first(brokers, part, starts[part].max(*old)..*offset).await?
        {
            return Err(B::error(format!(
                "{part}: the group has not consumed the record at offset {}, whose timestamp {} \
                 does not tell its age; reset to an offset instead",
                record.offset, record.timestamp.0
            )));
        }
        if *offset == ends[part] {
            B::warn(&format!(
                "{part}: no record at or after {}; using the end offset {offset}",
                B::format_time(time)
            ));
        }
    }
    Ok(wanted)
}

/// A group's committed offsets, from its coordinator.
pub async fn committed<B: Console>(
    brokers: &mut B,
    at: &Address,
    group: &str,
) -> Result<Offsets, B::Error> {
    let request = OffsetFetchRequest {
        group_id: group.to_owned(),
        topics: None,
        ..OffsetFetchRequest::default()
    };
    let response = call(brokers, Some(at), request, 7).await?;
    accept::<B>(&format!("cannot fetch the offsets of `{group}`"), response.error_code, None)?;
    let all = response
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |p| (&topic.name, p)));
    Ok(all
        .filter(|(_, p)| p.committed_offset.0 >= 0)
        .map(|(name, p)| {
            (TopicPartition::new(name.as_str(), p.partition_index.0), p.committed_offset)
        })
        .collect())
}

/// Commits as administrators do: without being a member, which only an empty group allows.
pub async fn commit<B: Console>(
    brokers: &mut B,
    at: &Address,
    group: &str,
    offsets: &Offsets,
) -> Result<(), B::Error> {
    let mut topics = SortedMap::<String, Vec<(PartitionIndex, Offset)>>::new();
    for (part, offset) in offsets {
        topics.entry(part.topic.to_string()).or_default().push((part.partition, *offset));
    }
    let partition = |(partition_index, committed_offset)| OffsetCommitRequestPartition {
        partition_index,
        committed_offset,
        ..OffsetCommitRequestPartition::default()
    };
    let topics = topics.into_iter().map(|(name, parts)| OffsetCommitRequestTopic {
        name,
        partitions: parts.into_iter().map(partition).collect(),
        ..OffsetCommitRequestTopic::default()
    });
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: -1,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    };
    let response = call(brokers, Some(at), request, 8).await?;
    for answer in response
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .filter(|answer| answer.error_code != ErrorCode::NONE)
    {
        accept::<B>(&format!("cannot reset `{group}`"), answer.error_code, None)?;
    }
    probe!("command: commits the offsets of a reset");
    Ok(())
}
