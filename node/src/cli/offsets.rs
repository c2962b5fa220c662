//! Finds the partitions and offsets that a command's arguments name.

use super::ask::{accept, briefly};
use crate::brokers::Connected;
use anyhow::{Result, anyhow, bail};
use klamm_client::admin::offsets::{self, Position};
pub(super) use klamm_client::admin::offsets::{BATCH, Bounds, Offsets, distance};
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use std::collections::BTreeSet;

/// See [`offsets::ends`].
pub(super) async fn ends(
    admin: &mut Admin,
    parts: &[TopicPartition],
    read_committed: bool,
) -> Result<Offsets> {
    offsets::ends(&mut Connected(admin), parts, read_committed).await
}

/// See [`offsets::bounds`].
pub(super) async fn bounds(admin: &mut Admin, parts: &[TopicPartition]) -> Result<Bounds> {
    offsets::bounds(&mut Connected(admin), parts).await
}

/// The offsets at a position that does not depend on a group. They may be outside the logs.
pub(super) async fn resolve(
    admin: &mut Admin,
    bounds: &Bounds,
    position: Position,
) -> Result<Offsets> {
    offsets::resolve(&mut Connected(admin), bounds, None, position).await
}

/// Like [`bounds`], but warns about the partitions whose leaders do not respond at once, and leaves
/// them out.
pub(super) async fn known_bounds(admin: &mut Admin, parts: &[TopicPartition]) -> Result<Bounds> {
    let brokers = &mut Connected(admin);
    let (leaders, mut problems) = offsets::by_leader(brokers, parts).await?;
    let (mut starts, mut ends) = (Offsets::new(), Offsets::new());
    for (at, parts) in &leaders {
        let both = async {
            offsets::ask_leader(brokers, at, parts, (Timestamp(-2), false), &mut starts).await?;
            offsets::ask_leader(brokers, at, parts, (Timestamp(-1), false), &mut ends).await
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
