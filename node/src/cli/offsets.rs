//! Finds the partitions and offsets that a command's arguments name.

use super::ask::{accept, briefly, leader};
use super::position::{Base, Position};
use super::time;
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) type Offsets = BTreeMap<TopicPartition, Offset>;
/// The log start offsets and the log end offsets.
pub(super) type Bounds = (Offsets, Offsets);

/// Partitions in one request.
pub(super) const BATCH: usize = 1000;

/// The offset of each partition at `time`, which may be one of Kafka's special ones. Asks each
/// partition's leader.
async fn offsets_at(
    admin: &mut Admin,
    parts: &[TopicPartition],
    time: Timestamp,
) -> Result<Offsets> {
    list(admin, parts, time, false).await
}

/// The offsets up to which a consumer can read. A new leader responds with an error until it knows
/// them (KIP-207).
pub(super) async fn ends(
    admin: &mut Admin,
    parts: &[TopicPartition],
    read_committed: bool,
) -> Result<Offsets> {
    list(admin, parts, Timestamp(-1), read_committed).await
}

async fn list(
    admin: &mut Admin,
    parts: &[TopicPartition],
    time: Timestamp,
    read_committed: bool,
) -> Result<Offsets> {
    let (leaders, mut problems) = by_leader(admin, parts).await?;
    let mut found = Offsets::new();
    for (at, parts) in &leaders {
        problems.extend(ask_leader(admin, at, parts, (time, read_committed), &mut found).await?);
    }
    problems.into_iter().next().map_or(Ok(found), |first| Err(anyhow!(first)))
}

/// Like [`bounds`], but warns about the partitions whose leaders do not respond at once, and leaves
/// them out.
pub(super) async fn known_bounds(admin: &mut Admin, parts: &[TopicPartition]) -> Result<Bounds> {
    let (leaders, mut problems) = by_leader(admin, parts).await?;
    let (mut starts, mut ends) = (Offsets::new(), Offsets::new());
    for (at, parts) in &leaders {
        let both = async {
            ask_leader(admin, at, parts, (Timestamp(-2), false), &mut starts).await?;
            ask_leader(admin, at, parts, (Timestamp(-1), false), &mut ends).await
        };
        problems.extend(briefly(both).await.unwrap_or_else(|why| {
            vec![format!(
                "cannot list the offsets of {} partition(s) at {at}: {why:#}",
                parts.len()
            )]
        }));
    }
    problems.iter().for_each(|problem| eprintln!("klamm: warning: {problem}"));
    Ok((starts, ends))
}

/// Also returns a line for each partition without a leader.
pub(super) async fn by_leader(
    admin: &mut Admin,
    parts: &[TopicPartition],
) -> Result<(SortedMap<Address, Vec<TopicPartition>>, Vec<String>)> {
    let mut names = parts.iter().map(|part| part.topic.to_string()).collect::<Vec<_>>();
    names.dedup();
    let (metadata, mut leaders, mut problems) =
        (admin.metadata(Some(&names)).await?, SortedMap::<_, Vec<_>>::new(), Vec::new());
    for part in parts {
        match leader(&metadata, part) {
            Ok(at) => leaders.entry(at).or_default().push(part.clone()),
            Err(why) => problems.push(format!("{why:#}")),
        }
    }
    Ok((leaders, problems))
}

/// Adds to `found`, and returns a line for each partition that has an error.
async fn ask_leader(
    admin: &mut Admin,
    at: &Address,
    parts: &[TopicPartition],
    (timestamp, read_committed): (Timestamp, bool),
    found: &mut Offsets,
) -> Result<Vec<String>> {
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
        let response = admin.call_at(at, request, 7).await?;
        for (topic, result) in response
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_str(), it)))
        {
            let part = TopicPartition::new(topic, result.partition_index.0);
            match accept(&part.to_string(), result.error_code, None) {
                Ok(()) => drop(found.insert(part, result.offset)),
                Err(why) => problems.push(format!("{why:#}")),
            }
        }
    }
    Ok(problems)
}

/// The partitions that several arguments name.
pub(super) async fn partitions_of_all(
    admin: &mut Admin,
    places: &[String],
) -> Result<BTreeSet<TopicPartition>> {
    let mut parts = BTreeSet::new();
    for place in places {
        parts.extend(partitions(admin, place).await?);
    }
    Ok(parts)
}

/// The partitions that `TOPIC` or `TOPIC:PARTITION` names.
pub(super) async fn partitions(admin: &mut Admin, place: &str) -> Result<Vec<TopicPartition>> {
    let (name, only) = match place.rsplit_once(':') {
        Some((name, number)) => (
            name,
            Some(
                number
                    .parse::<i32>()
                    .map_err(|_| anyhow!("`{place}`: expected TOPIC or TOPIC:PARTITION"))?,
            ),
        ),
        None => (place, None),
    };
    let mut parts = Vec::new();
    for topic in admin.metadata(Some(&[name.to_owned()])).await?.topics {
        accept(&format!("`{name}`"), topic.error_code, None)?;
        parts.extend(
            topic.partitions.iter().map(|p| TopicPartition::new(name, p.partition_index.0)),
        );
    }
    parts.retain(|part| only.is_none_or(|only| part.partition.0 == only));
    if let Some(only) = only.filter(|_| parts.is_empty()) {
        bail!(
            "`{name}` has no partition {only}; run `klamm topic describe {name}` to see its \
             partitions"
        );
    }
    parts.shared_sort();
    Ok(parts)
}

pub(super) async fn bounds(admin: &mut Admin, parts: &[TopicPartition]) -> Result<Bounds> {
    Ok((
        offsets_at(admin, parts, Timestamp(-2)).await?,
        offsets_at(admin, parts, Timestamp(-1)).await?,
    ))
}

/// The number of offsets from `from` up to `to`, in the partitions that both have.
pub(super) fn distance(from: &Offsets, to: &Offsets) -> i64 {
    from.iter().filter_map(|(part, from)| Some(to.get(part)?.since(*from).max(0))).sum()
}

/// Reads a number of milliseconds as a time, unless a log has that offset.
pub(super) fn settle(position: Position, ends: &Offsets) -> Result<Position> {
    let Position::Millis(time) = position else { return Ok(position) };
    let number = time.0;
    if ends.values().any(|end| end.0 >= number) {
        bail!("{number} could be an offset or a Unix time; write `offset:{number}` or `@{number}`");
    }
    eprintln!(
        "klamm: warning: no partition has offset {number}; reading it as a time in milliseconds, \
         {}",
        time::format(time)
    );
    Ok(Position::Time(time))
}

/// The offsets at a position, which may be outside the logs. `current` has a group's offsets.
pub(super) async fn resolve(
    admin: &mut Admin,
    bounds: &Bounds,
    current: Option<&Offsets>,
    position: Position,
) -> Result<Offsets> {
    let (starts, ends) = bounds;
    let (base, shift) = match position {
        Position::Offset(offset) => {
            return Ok(ends.keys().map(|part| (part.clone(), offset)).collect());
        }
        Position::Time(time) | Position::Millis(time) => {
            let found = offsets_at(admin, &Vec::from_iter(ends.keys().cloned()), time).await?;
            // Without a record at or after the time, it is the end.
            let offset = |part, end| *found.get(part).filter(|offset| offset.0 >= 0).unwrap_or(end);
            return Ok(ends.iter().map(|(part, end)| (part.clone(), offset(part, end))).collect());
        }
        Position::Relative(Base::Earliest, shift) => (starts, shift),
        Position::Relative(Base::Latest, shift) => (ends, shift),
        Position::Relative(Base::Current, shift) => {
            (current.context("`current` needs a group; write `earliest` or `latest`")?, shift)
        }
        Position::Forward(count) => (current.unwrap_or(starts), count),
        Position::Backward(count) => (ends, -count),
    };
    let shifted = |part: &TopicPartition| match base.get(part) {
        Some(offset) => Ok((part.clone(), Offset(offset.0.saturating_add(shift)))),
        None => Err(anyhow!(
            "the group has no offset in {part} to count from; write `earliest+N` or `latest-N`"
        )),
    };
    ends.keys().map(shifted).collect()
}

/// Moves each offset that is outside its log to the nearer end, with a warning. A consumer would
/// follow `auto.offset.reset` from there.
pub(super) fn clamp(offsets: &mut Offsets, (starts, ends): &Bounds) {
    for (part, offset) in offsets {
        let (wanted, start, end) = (*offset, starts[part], ends[part]);
        *offset = wanted.min(end).max(start);
        if wanted != *offset {
            let side = if wanted < start { "before the start" } else { "beyond the end" };
            eprintln!(
                "klamm: warning: {part}: the position is {side} of the log; using offset {offset}"
            );
        }
    }
}
