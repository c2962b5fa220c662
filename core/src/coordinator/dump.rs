//! A shard's state in the form of records, so that a simulator can compare it with its log.

use super::consumers::consumer_events;
use super::group::State;
use super::kept::AnyGroup;
use super::records::{self, Event};
use super::{Coordinator, Slot, share, streams};
use crate::id::{PartitionIndex, ProducerId};
use crate::wire::record::Payload;

impl Coordinator {
    /// See `View::coordinator_records`.
    pub(crate) fn dump(&self, at: PartitionIndex) -> Option<Vec<(ProducerId, Payload)>> {
        let Slot::Active(shard) = self.slots.get(&at)? else { return None };
        let (mut events, mut others) = (Vec::new(), Vec::new());
        for (id, kept) in &shard.groups {
            match &kept.group {
                AnyGroup::Classic(group) => {
                    let value = matches!(group.state(), State::Empty | State::Stable(_)).then(|| group.snapshot());
                    events.push(Event::Group { group: id.clone(), value });
                }
                AnyGroup::Consumer(group) => events.extend(consumer_events(id, group.dump())),
                AnyGroup::Share(group) => others.extend(group.dump().map(|it| share::records::encode(id, it))),
                AnyGroup::Streams(group) => others.extend(streams::records::dump(id, group)),
            }
            for (topic, partitions) in kept.offsets.iter() {
                for (&partition, value) in partitions {
                    events.push(Event::Offset { group: id.clone(), topic: topic.to_owned(), partition, value: Some(value.clone()) });
                }
            }
        }
        let events = events.into_iter().map(|event| (ProducerId::NONE, event)).chain(shard.pending.dump());
        Some(
            events
                .map(|(producer, event)| (producer, records::encode(&event)))
                .chain(others.into_iter().map(|it| (ProducerId::NONE, it)))
                .collect(),
        )
    }
}
