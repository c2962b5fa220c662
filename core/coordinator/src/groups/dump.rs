//! Exports a shard's state: its offsets for the bucket, and its records for the simulator to
//! compare with the log.

use super::consumers::consumer_events;
use super::entry::{AnyGroup, GroupEntry};
use super::group::State;
use super::offsets::Offsets;
use super::records::{self, Event};
use super::{Coordinator, share, streams};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{PartitionIndex, ProducerId, Uuid};
use klamm_protocol::wire::record::Payload;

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
        let mut events = Vec::new();
        let mut others = Vec::new();
        for (id, entry) in &shard.groups {
            match &entry.group {
                AnyGroup::Classic(group) => {
                    let value = matches!(group.state(), State::Empty | State::Stable(_))
                        .then(|| group.snapshot());
                    events.push(Event::Group { group: id.clone(), value });
                }
                AnyGroup::Consumer(group) => events.extend(consumer_events(id, group.dump())),
                AnyGroup::Share(group) => {
                    others.extend(group.dump().map(|it| share::records::encode(id, it)))
                }
                AnyGroup::Streams(group) => others.extend(streams::records::dump(id, group)),
            }
            for (topic, partitions) in entry.offsets.iter() {
                for (&partition, value) in partitions {
                    events.push(Event::Offset {
                        group: id.clone(),
                        topic: topic.to_owned(),
                        partition,
                        value: Some(value.clone()),
                    });
                }
            }
        }
        let events =
            events.into_iter().map(|event| (ProducerId::NONE, event)).chain(shard.pending.dump());
        Some(
            events
                .map(|(producer, event)| (producer, records::encode(&event)))
                .chain(others.into_iter().map(|it| (ProducerId::NONE, it)))
                .collect(),
        )
    }
}
