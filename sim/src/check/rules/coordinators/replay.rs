//! What a coordinator's log says: the last record of each key. Of the broker's code this uses only
//! the codec.

use bytes::Bytes;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::coordinator::{
    ConsumerGroupMetadataKey, CoordinatorRecord, GroupMetadataKey,
};
use klamm_protocol::wire::records::marker::Marker;
use klamm_protocol::wire::records::transaction;
use klamm_spec::reads::records_of;

/// By key, and by the producer whose open transaction has the record, or `ProducerId::NONE`.
#[derive(Clone, Debug, Default)]
pub(super) struct Replay(SortedMap<(Bytes, ProducerId), (Offset, Bytes)>);

impl Replay {
    /// Returns the keys that the batch deletes.
    pub(super) fn apply(&mut self, batch: &Batch) -> Vec<Bytes> {
        let mut deleted = Vec::new();
        if let Some(marker) = Marker::of(batch) {
            let ended: Vec<_> =
                self.0.extract_if(.., |(_, producer), _| *producer == marker.producer).collect();
            if marker.is_commit {
                for ((key, _), (offset, value)) in ended {
                    self.set(key, offset, Some(value));
                }
            }
            return deleted;
        }
        for record in records_of(batch) {
            let (key, value) = (record.payload.key.unwrap_or_default(), record.payload.value);
            if batch.header().is_transactional() {
                self.0.insert(
                    (key, batch.header().producer_id),
                    (record.offset, value.unwrap_or_default()),
                );
            } else {
                if value.is_none() {
                    deleted.push(key.clone());
                }
                self.set(key, record.offset, value);
            }
        }
        deleted
    }

    /// A record takes effect. It replaces the earlier ones of its key, also those in open
    /// transactions.
    fn set(&mut self, key: Bytes, offset: Offset, value: Option<Bytes>) {
        let of_key = (key.clone(), ProducerId::NONE)..=(key.clone(), ProducerId(i64::MAX));
        self.0.extract_if(of_key, |_, (earlier, _)| *earlier < offset).for_each(drop);
        if let Some(value) = value {
            self.0.insert((key, ProducerId::NONE), (offset, value));
        }
    }

    /// The key, offset and value of each record that has taken effect.
    pub(super) fn records(&self) -> impl Iterator<Item = (&Bytes, Offset, &Bytes)> {
        self.0
            .iter()
            .filter(|((_, producer), _)| *producer == ProducerId::NONE)
            .map(|((key, _), (offset, value))| (key, *offset, value))
    }

    pub(super) fn offset_of(&self, key: &Bytes) -> Option<Offset> {
        self.0.get(&(key.clone(), ProducerId::NONE)).map(|(offset, _)| *offset)
    }

    /// The group that has ended with the deletion of this key. One that changes its protocol
    /// continues under another key.
    pub(super) fn deleted_group(&self, key: Bytes) -> Option<String> {
        use CoordinatorRecord::{ConsumerGroupMetadata, GroupMetadata};
        let (GroupMetadata(GroupMetadataKey { group }, _)
        | ConsumerGroupMetadata(ConsumerGroupMetadataKey { group_id: group }, _)) =
            CoordinatorRecord::decode(key, None).ok()??
        else {
            return None;
        };
        let classic = GroupMetadata(GroupMetadataKey { group: group.clone() }, None);
        let consumer =
            ConsumerGroupMetadata(ConsumerGroupMetadataKey { group_id: group.clone() }, None);
        [classic, consumer]
            .iter()
            .all(|record| !self.0.contains_key(&(record.encode().0, ProducerId::NONE)))
            .then_some(group)
    }

    /// Compares it with `View::coordinator_records` of a partition of `topic`.
    pub(super) fn compare(&self, topic: &str, state: Vec<(ProducerId, Payload)>) -> Verdict {
        let state: SortedMap<_, _> = state
            .into_iter()
            .map(|(producer, it)| ((it.key.unwrap_or_default(), producer), it.value))
            .collect();
        let missing = self.0.keys().filter(|key| !state.contains_key(*key)).map(|key| (key, None));
        let present = state.iter().filter_map(|(key, value)| Some((key, Some(value.as_ref()?))));
        for (entry @ (key, producer), held) in missing.chain(present) {
            let logged = self.0.get(entry).map(|(_, value)| value);
            if held != logged
                && !(topic == OFFSETS_TOPIC && logged.is_none() && is_implicit(key, held))
            {
                let scope = if *producer == ProducerId::NONE {
                    String::new()
                } else {
                    format!(" for producer {}", producer.0)
                };
                let (held, logged) = (describe(topic, key, held), describe(topic, key, logged));
                return Err(format!(
                    "the coordinator's state differs from its log{scope}: it has [{held}], but \
                     the log has [{logged}]"
                ));
            }
        }
        Ok(())
    }
}

/// Whether this state needs no record: a group that has only offsets, or that has no target
/// assignment yet.
fn is_implicit(key: &Bytes, value: Option<&Bytes>) -> bool {
    match CoordinatorRecord::decode(key.clone(), value.cloned()) {
        Ok(Some(CoordinatorRecord::GroupMetadata(_, Some(group)))) => {
            group.generation == 0 && group.members.is_empty()
        }
        Ok(Some(CoordinatorRecord::ConsumerGroupTargetAssignmentMetadata(_, Some(target)))) => {
            target.assignment_epoch == 0
        }
        _ => false,
    }
}

fn describe(topic: &str, key: &Bytes, value: Option<&Bytes>) -> String {
    let (key, Some(value)) = (key.clone(), value.cloned()) else { return "nothing".to_owned() };
    let text = if topic == OFFSETS_TOPIC {
        CoordinatorRecord::decode(key, Some(value))
            .ok()
            .flatten()
            .map(|record| format!("{record:?}"))
    } else {
        transaction::decode(&Payload { key: Some(key), value: Some(value), headers: Vec::new() })
            .ok()
            .map(|record| format!("{record:?}"))
    };
    text.unwrap_or_else(|| "an unreadable record".to_owned())
}
