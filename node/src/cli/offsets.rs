//! Finds the partitions and offsets that a command's arguments name.

use super::ask::{accept, leader};
use super::time;
use crate::client::admin::{Admin, unexpected_response};
use crate::clock::Clock;
use klamm_core::client::TopicPartition;
use klamm_core::collections::SharedSort as _;
use klamm_core::id::Offset;
use klamm_core::protocol::{Request, Response};
use klamm_core::time::Timestamp;
use klamm_core::wire::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use std::collections::BTreeMap;

pub(super) type Offsets = BTreeMap<TopicPartition, Offset>;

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
    let mut names = parts.iter().map(|part| part.topic.to_string()).collect::<Vec<_>>();
    names.dedup();
    let metadata = admin.metadata(Some(&names)).await?;
    let mut found = BTreeMap::new();
    for part in parts {
        let at = leader(&metadata, part)?;
        let partitions = vec![ListOffsetsPartition { partition_index: part.partition, timestamp: time, ..ListOffsetsPartition::default() }];
        let topics = vec![ListOffsetsTopic { name: part.topic.to_string(), partitions }];
        let request = ListOffsetsRequest {
            replica_id: klamm_core::id::BrokerId(-1),
            isolation_level: read_committed.into(),
            topics,
            ..ListOffsetsRequest::default()
        };
        let response = admin.send_to(&at, Request::ListOffsets(request), 7).await?;
        let Response::ListOffsets(response) = response else { return Err(unexpected_response(&response)) };
        for answer in response.topics.iter().flat_map(|topic| &topic.partitions) {
            accept(&part.to_string(), answer.error_code, None)?;
            found.insert(part.clone(), answer.offset);
        }
    }
    Ok(found)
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
        (.., None) => Err(format!("`{option} {position}`: expected earliest, latest, an offset, or a time such as 2026-11-23T08:00:00Z")),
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
