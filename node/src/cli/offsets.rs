//! Finds the partitions and offsets that a command's arguments name.

use super::ask::{accept, briefly, leader};
use super::time;
use crate::client::admin::{Admin, unexpected_response};
use crate::clock::Clock;
use klamm_core::client::TopicPartition;
use klamm_core::client::io::Address;
use klamm_core::collections::{SharedSort as _, SortedMap};
use klamm_core::id::{BrokerId, Offset};
use klamm_core::protocol::{Request, Response};
use klamm_core::time::Timestamp;
use klamm_core::wire::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use std::collections::{BTreeMap, BTreeSet};

pub(super) type Offsets = BTreeMap<TopicPartition, Offset>;

/// Partitions in one request.
const BATCH: usize = 1000;
/// The start of 2011 in milliseconds. No smaller number is taken for a time.
const PLAUSIBLE_TIME_MIN: i64 = 1_293_840_000_000;

/// The offset of each partition at `time`, which may be one of Kafka's special ones. Asks each partition's leader.
async fn offsets_at(admin: &mut Admin, parts: &[TopicPartition], time: Timestamp) -> Result<Offsets, String> {
    list(admin, parts, time, false).await
}

/// The offsets up to which a consumer can read. A new leader responds with an error until it knows them (KIP-207).
pub(super) async fn ends(admin: &mut Admin, parts: &[TopicPartition], read_committed: bool) -> Result<Offsets, String> {
    list(admin, parts, Timestamp(-1), read_committed).await
}

async fn list(admin: &mut Admin, parts: &[TopicPartition], time: Timestamp, read_committed: bool) -> Result<Offsets, String> {
    let (leaders, mut problems) = by_leader(admin, parts).await?;
    let mut found = Offsets::new();
    for (at, parts) in &leaders {
        problems.extend(ask_leader(admin, at, parts, (time, read_committed), &mut found).await?);
    }
    problems.into_iter().next().map_or(Ok(found), Err)
}

/// Like [`bounds`], but warns about the partitions whose leaders do not respond at once, and leaves them out.
pub(super) async fn known_bounds(admin: &mut Admin, parts: &[TopicPartition]) -> Result<(Offsets, Offsets), String> {
    let (leaders, mut problems) = by_leader(admin, parts).await?;
    let (mut starts, mut ends) = (Offsets::new(), Offsets::new());
    for (at, parts) in &leaders {
        let both = async {
            ask_leader(admin, at, parts, (Timestamp(-2), false), &mut starts).await?;
            ask_leader(admin, at, parts, (Timestamp(-1), false), &mut ends).await
        };
        problems.extend(
            briefly(both)
                .await
                .unwrap_or_else(|why| vec![format!("cannot list the offsets of {} partition(s) at {at}: {why}", parts.len())]),
        );
    }
    problems.iter().for_each(|problem| eprintln!("klamm: warning: {problem}"));
    Ok((starts, ends))
}

/// Also returns a line for each partition without a leader.
async fn by_leader(admin: &mut Admin, parts: &[TopicPartition]) -> Result<(SortedMap<Address, Vec<TopicPartition>>, Vec<String>), String> {
    let mut names = parts.iter().map(|part| part.topic.to_string()).collect::<Vec<_>>();
    names.dedup();
    let (metadata, mut leaders, mut problems) = (admin.metadata(Some(&names)).await?, SortedMap::<_, Vec<_>>::new(), Vec::new());
    for part in parts {
        match leader(&metadata, part) {
            Ok(at) => leaders.entry(at).or_default().push(part.clone()),
            Err(why) => problems.push(why),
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
) -> Result<Vec<String>, String> {
    let mut problems = Vec::new();
    for batch in parts.chunks(BATCH) {
        let topics = batch.chunk_by(|a, b| a.topic == b.topic).map(|parts| ListOffsetsTopic {
            name: parts[0].topic.to_string(),
            partitions: parts
                .iter()
                .map(|part| ListOffsetsPartition { partition_index: part.partition, timestamp, ..Default::default() })
                .collect(),
        });
        let request = ListOffsetsRequest {
            replica_id: BrokerId(-1),
            isolation_level: read_committed.into(),
            topics: topics.collect(),
            ..Default::default()
        };
        let response = admin.send_to(at, Request::ListOffsets(request), 7).await?;
        let Response::ListOffsets(response) = response else { return Err(unexpected_response(&response)) };
        for (topic, result) in response.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_str(), it))) {
            let part = TopicPartition::new(topic, result.partition_index.0);
            match accept(&part.to_string(), result.error_code, None) {
                Ok(()) => drop(found.insert(part, result.offset)),
                Err(why) => problems.push(why),
            }
        }
    }
    Ok(problems)
}

/// The partitions that several arguments name.
pub(super) async fn partitions_of_all(admin: &mut Admin, places: &[String]) -> Result<BTreeSet<TopicPartition>, String> {
    let mut parts = BTreeSet::new();
    for place in places {
        parts.extend(partitions(admin, place).await?);
    }
    Ok(parts)
}

/// The partitions that `TOPIC` or `TOPIC:PARTITION` names.
pub(super) async fn partitions(admin: &mut Admin, place: &str) -> Result<Vec<TopicPartition>, String> {
    if let Some((topic, partition)) = place.rsplit_once(':') {
        let partition = partition.parse().map_err(|_| format!("`{place}`: expected TOPIC or TOPIC:PARTITION"))?;
        return Ok(vec![TopicPartition::new(topic, partition)]);
    }
    let metadata = admin.metadata(Some(&[place.to_owned()])).await?;
    let mut parts = Vec::new();
    for topic in &metadata.topics {
        accept(&format!("`{place}`"), topic.error_code, None)?;
        parts.extend(topic.partitions.iter().map(|p| TopicPartition::new(place, p.partition_index.0)));
    }
    parts.shared_sort();
    Ok(parts)
}

/// The log start offsets and the log end offsets.
pub(super) async fn bounds(admin: &mut Admin, parts: &[TopicPartition]) -> Result<(Offsets, Offsets), String> {
    Ok((offsets_at(admin, parts, Timestamp(-2)).await?, offsets_at(admin, parts, Timestamp(-1)).await?))
}

/// The offsets that the value of `option` names: `earliest`, `latest`, an offset, which is returned as it is, or a time.
pub(super) async fn resolve(
    admin: &mut Admin,
    (starts, ends): &(Offsets, Offsets),
    option: &str,
    position: &str,
) -> Result<Offsets, String> {
    match (position, position.parse::<i64>(), time::parse(position)) {
        ("earliest", ..) => Ok(starts.clone()),
        ("latest", ..) => Ok(ends.clone()),
        (_, Ok(offset), _) => Ok(ends.keys().map(|part| (part.clone(), Offset(offset))).collect()),
        // Negative times have special meanings.
        (.., Some(time)) => {
            let found = offsets_at(admin, &Vec::from_iter(ends.keys().cloned()), time.max(Timestamp(0))).await?;
            // Without a record at or after the time, it is the end.
            Ok(ends.iter().map(|(part, end)| (part.clone(), *found.get(part).filter(|offset| offset.0 >= 0).unwrap_or(end))).collect())
        }
        (.., None) => {
            Err(format!("`{option} {position}`: expected earliest, latest, an offset, or a time such as 2026-11-23T08:00:00Z or -1h"))
        }
    }
}

/// Like [`resolve`], for a position to read from. `-N` counts back from the end. A position outside a log moves to its nearer end, with a warning.
pub(super) async fn read_positions(
    admin: &mut Admin,
    bounds: &(Offsets, Offsets),
    option: &str,
    position: &str,
) -> Result<Offsets, String> {
    let (starts, ends) = bounds;
    let is_time =
        |number: &i64| (PLAUSIBLE_TIME_MIN..=Clock::new().now().wall.0).contains(number) && ends.values().all(|end| end.0 < *number);
    let as_time = position.parse().ok().filter(is_time).map(|millis| time::format(Timestamp(millis)));
    if let Some(time) = &as_time {
        eprintln!("klamm: warning: no partition has offset {position}; reading it as a time in milliseconds, {time}");
    }
    let position = as_time.as_deref().unwrap_or(position);
    let is_by_time = position.parse::<i64>().is_err() && time::parse(position).is_some();
    let mut offsets = resolve(admin, bounds, option, position).await?;
    for (part, offset) in &mut offsets {
        let (start, end) = (starts[part], ends[part]);
        let wanted = if offset.0 < 0 { Offset(end.0.saturating_add(offset.0)) } else { *offset };
        *offset = wanted.min(end).max(start);
        if wanted != *offset {
            let side = if wanted < start { "before the start" } else { "beyond the end" };
            eprintln!("klamm: warning: {part}: `{option} {position}` is {side} of the log; using offset {offset}");
        } else if is_by_time && wanted == end {
            eprintln!("klamm: warning: {part}: no record at or after {position}; using the end offset {end}");
        }
    }
    Ok(offsets)
}
