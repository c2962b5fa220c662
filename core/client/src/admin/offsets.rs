//! Finds the offsets at a position in the logs of some partitions.

use super::{Console, accept, call, leader, metadata};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use std::collections::BTreeMap;

/// An offset for each partition.
pub type Offsets = BTreeMap<TopicPartition, Offset>;
/// The log start offsets and the log end offsets.
pub type Bounds = (Offsets, Offsets);

/// Partitions in one request.
pub const BATCH: usize = 1000;

/// A position in a log, as a user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The same offset in every partition.
    Offset(Offset),
    /// A number of offsets after a base, or before it if negative.
    Relative(Base, i64),
    /// `+N`: after a group's offset, or after the log start if the command has no group.
    Forward(i64),
    /// `-N`: before the end. It is one forgotten unit away from a time.
    Backward(i64),
    /// The first record at or after this time.
    Time(Timestamp),
    /// A bare number that is a past time in milliseconds. It is ambiguous if a log has that offset.
    Millis(Timestamp),
}

/// What a relative position counts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// The committed offset of a group.
    Current,
}

/// The offset of each partition at `time`, which may be one of Kafka's special ones. Asks each
/// partition's leader.
async fn offsets_at<B: Console>(
    brokers: &mut B,
    parts: &[TopicPartition],
    time: Timestamp,
) -> Result<Offsets, B::Error> {
    list(brokers, parts, time, false).await
}

/// The offsets up to which a consumer can read. A new leader responds with an error until it knows
/// them (KIP-207).
pub async fn ends<B: Console>(
    brokers: &mut B,
    parts: &[TopicPartition],
    read_committed: bool,
) -> Result<Offsets, B::Error> {
    list(brokers, parts, Timestamp(-1), read_committed).await
}

async fn list<B: Console>(
    brokers: &mut B,
    parts: &[TopicPartition],
    time: Timestamp,
    read_committed: bool,
) -> Result<Offsets, B::Error> {
    let (leaders, mut problems) = by_leader(brokers, parts).await?;
    let mut found = Offsets::new();
    for (at, parts) in &leaders {
        problems.extend(ask_leader(brokers, at, parts, (time, read_committed), &mut found).await?);
    }
    problems.into_iter().next().map_or(Ok(found), |first| Err(B::error(first)))
}

/// Groups partitions by their leaders. Also returns a line for each partition without a leader.
pub async fn by_leader<B: Console>(
    brokers: &mut B,
    parts: &[TopicPartition],
) -> Result<(SortedMap<Address, Vec<TopicPartition>>, Vec<String>), B::Error> {
    let mut names = parts.iter().map(|part| part.topic.to_string()).collect::<Vec<_>>();
    names.dedup();
    let (metadata, mut leaders, mut problems) =
        (metadata(brokers, Some(&names)).await?, SortedMap::<_, Vec<_>>::new(), Vec::new());
    for part in parts {
        match leader(&metadata, part) {
            Ok(at) => leaders.entry(at).or_default().push(part.clone()),
            Err(why) => problems.push(why),
        }
    }
    Ok((leaders, problems))
}

/// Adds to `found`, and returns a line for each partition that has an error.
pub async fn ask_leader<B: Console>(
    brokers: &mut B,
    at: &Address,
    parts: &[TopicPartition],
    (timestamp, read_committed): (Timestamp, bool),
    found: &mut Offsets,
) -> Result<Vec<String>, B::Error> {
    let mut problems = Vec::new();
    for batch in parts.chunks(BATCH) {
        let topics = batch.chunk_by(|a, b| a.topic == b.topic).map(|parts| ListOffsetsTopic {
            name: parts[0].topic.to_string(),
            partitions: parts
                .iter()
                .map(|part| ListOffsetsPartition {
                    partition_index: part.partition,
                    timestamp,
                    ..Default::default()
                })
                .collect(),
        });
        let request = ListOffsetsRequest {
            replica_id: BrokerId(-1),
            isolation_level: read_committed.into(),
            topics: topics.collect(),
            ..Default::default()
        };
        let response = call(brokers, Some(at), request, 7).await?;
        for (topic, result) in response
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_str(), it)))
        {
            let part = TopicPartition::new(topic, result.partition_index.0);
            match accept::<B>(&part.to_string(), result.error_code, None) {
                Ok(()) => drop(found.insert(part, result.offset)),
                Err(why) => problems.push(format!("{why:#}")),
            }
        }
    }
    Ok(problems)
}

/// The bounds of these logs. It fails unless all their leaders respond.
pub async fn bounds<B: Console>(
    brokers: &mut B,
    parts: &[TopicPartition],
) -> Result<Bounds, B::Error> {
    Ok((
        offsets_at(brokers, parts, Timestamp(-2)).await?,
        offsets_at(brokers, parts, Timestamp(-1)).await?,
    ))
}

/// The number of offsets from `from` up to `to`, in the partitions that both have.
#[must_use]
pub fn distance(from: &Offsets, to: &Offsets) -> i64 {
    from.iter().filter_map(|(part, from)| Some(to.get(part)?.since(*from).max(0))).sum()
}

/// Reads a number of milliseconds as a time, unless a log has that offset.
pub fn settle<B: Console>(position: Position, ends: &Offsets) -> Result<Position, B::Error> {
    let Position::Millis(time) = position else { return Ok(position) };
    let number = time.0;
    if ends.values().any(|end| end.0 >= number) {
        return Err(B::error(format!(
            "{number} could be an offset or a Unix time; write `offset:{number}` or `@{number}`"
        )));
    }
    B::warn(&format!(
        "no partition has offset {number}; reading it as a time in milliseconds, {}",
        B::format_time(time)
    ));
    Ok(Position::Time(time))
}

/// The offsets at a position, which may be outside the logs. `current` has a group's offsets.
pub async fn resolve<B: Console>(
    brokers: &mut B,
    bounds: &Bounds,
    current: Option<&Offsets>,
    position: Position,
) -> Result<Offsets, B::Error> {
    let (starts, ends) = bounds;
    let (base, shift) = match position {
        Position::Offset(offset) => {
            return Ok(ends.keys().map(|part| (part.clone(), offset)).collect());
        }
        Position::Time(time) | Position::Millis(time) => {
            let found = offsets_at(brokers, &Vec::from_iter(ends.keys().cloned()), time).await?;
            // Without a record at or after the time, it is the end.
            let offset = |part, end| *found.get(part).filter(|offset| offset.0 >= 0).unwrap_or(end);
            return Ok(ends.iter().map(|(part, end)| (part.clone(), offset(part, end))).collect());
        }
        Position::Relative(Base::Earliest, shift) => (starts, shift),
        Position::Relative(Base::Latest, shift) => (ends, shift),
        Position::Relative(Base::Current, shift) => {
            let message = "`current` needs a group; write `earliest` or `latest`";
            (current.ok_or_else(|| B::error(message.to_owned()))?, shift)
        }
        Position::Forward(count) => (current.unwrap_or(starts), count),
        Position::Backward(count) => (ends, -count),
    };
    let shifted = |part: &TopicPartition| match base.get(part) {
        Some(offset) => Ok((part.clone(), Offset(offset.0.saturating_add(shift)))),
        None => Err(B::error(format!(
            "the group has no offset in {part} to count from; write `earliest+N` or `latest-N`"
        ))),
    };
    ends.keys().map(shifted).collect()
}

/// Moves each offset that is outside its log to the nearer end, with a warning. A consumer would
/// follow `auto.offset.reset` from there.
pub fn clamp<B: Console>(offsets: &mut Offsets, (starts, ends): &Bounds) {
    for (part, offset) in offsets {
        let (wanted, start, end) = (*offset, starts[part], ends[part]);
        *offset = wanted.min(end).max(start);
        if wanted != *offset {
            let side = if wanted < start { "before the start" } else { "beyond the end" };
            B::warn(&format!("{part}: the position is {side} of the log; using offset {offset}"));
        }
    }
}
