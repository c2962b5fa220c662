//! Exports a shard's state: its offsets for the bucket, and its records for the simulator to
//! compare with the log.

use super::consumers::consumer_events;
use super::entry::{AnyGroup, GroupEntry};
use super::group::{Group, State};
use super::offsets::{Committed, Offsets};
use super::records::{self, Event};
use super::shard::Shard;
use super::{Coordinator, share, streams};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{PartitionIndex, ProducerId, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::record::Payload;
use std::fmt::Debug;

impl Coordinator {
    /// The groups of a loaded shard, with their offsets and, for share groups, their topics.
    /// Offsets of open transactions are excluded.
    pub fn offsets_in(&self, at: PartitionIndex) -> Option<Vec<(&str, &Offsets, SortedSet<Uuid>)>> {
        let shard = self.runtime.active(at).ok()?;
        let shared =
            |entry: &GroupEntry| entry.share().map(share::ShareGroup::topics).unwrap_or_default();
        Some(
            shard.groups.iter().map(|(id, entry)| (&**id, &entry.offsets, shared(entry))).collect(),
        )
    }

    /// See `View::coordinator_records`.
    pub fn dump(&self, at: PartitionIndex) -> Option<Vec<(ProducerId, Payload)>> {
        let shard = self.runtime.active(at).ok()?;
        let mut all = Vec::new();
        for (id, entry) in &shard.groups {
            all.extend(events(id, entry).iter().map(records::encode));
            let shared = entry.share().into_iter().flat_map(share::ShareGroup::dump);
            all.extend(shared.map(|change| share::records::encode(id, change)));
            all.extend(entry.streams().into_iter().flat_map(|it| streams::records::dump(id, it)));
        }
        let pending =
            shard.pending.dump().map(|(producer, event)| (producer, records::encode(&event)));
        Some(all.into_iter().map(|record| (ProducerId::NONE, record)).chain(pending).collect())
    }

    /// See `View::lost_by_loading`.
    pub fn lost_by_loading(
        &self,
        at: PartitionIndex,
        records: &[(ProducerId, Payload)],
    ) -> Option<String> {
        let mut fresh = Shard::default();
        for (producer, record) in records {
            if fresh.load(Some(*producer).filter(|it| *it != ProducerId::NONE), record).is_err() {
                return Some(format!("{record:?}"));
            }
        }
        let live = self.runtime.active(at).ok()?;
        let mut written = live.groups.iter().filter(|(_, it)| it.classic().is_none_or(is_written));
        written.find_map(|(id, entry)| {
            let Some(loaded) = fresh.groups.get(id) else { return Some(format!("group {id}")) };
            lost(id, entry, loaded, |it| events(id, it))
                .or_else(|| lost(id, entry.share()?, loaded.share()?, |it| it.dump().collect()))
                .or_else(|| lost(id, entry.streams()?, loaded.streams()?, |it| it.dump().collect()))
        })
    }
}

/// The state of a classic group that rebalances is never written.
fn is_written(group: &Group) -> bool {
    matches!(group.state(), State::Empty | State::Stable(_))
}

/// The events that rebuild a group's offsets, and a classic or consumer group itself.
fn events(id: &str, entry: &GroupEntry) -> Vec<Event> {
    let mut events = match &entry.group {
        AnyGroup::Classic(group) => {
            let value = is_written(group).then(|| group.snapshot());
            vec![Event::Group { group: id.to_owned(), value }]
        }
        AnyGroup::Consumer(group) => consumer_events(id, group.dump()),
        AnyGroup::Share(_) | AnyGroup::Streams(_) => Vec::new(),
    };
    for (topic, partitions) in entry.offsets.iter() {
        events.extend(partitions.iter().map(|(&partition, value)| Event::Offset {
            group: id.to_owned(),
            topic: topic.to_owned(),
            partition,
            value: Some(storable(value)),
        }));
    }
    events
}

/// Kafka's record of an offset with its own expiry time has no topic id.
fn storable(offset: &Committed) -> Committed {
    let topic = if offset.expires == Timestamp::NONE { offset.topic } else { Uuid::ZERO };
    Committed { topic, ..offset.clone() }
}

/// Describes the first part of the live state that the loaded one lacks.
fn lost<S, T: Debug + PartialEq>(
    group: &str,
    live: &S,
    loaded: &S,
    parts: impl Fn(&S) -> Vec<T>,
) -> Option<String> {
    let mut loaded = parts(loaded).into_iter();
    let lost = parts(live).into_iter().find(|part| !loaded.any(|it| it == *part))?;
    Some(format!("{lost:?} of group {group}"))
}
