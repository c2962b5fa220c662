//! The offset commits in `__consumer_offsets`.

use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::record::Record;
use klamm_protocol::wire::records::coordinator::CoordinatorRecord;

/// An offset that a group has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The group's id.
    pub group: String,
    /// The partition.
    pub part: TopicPartition,
    /// The next offset that the group reads.
    pub offset: Offset,
    /// The commit's timestamp.
    pub at: Timestamp,
}

impl Committed {
    /// The offset commit in a record. Deletions are learned from the coordinator, and other records are
    /// not needed.
    #[must_use]
    pub fn decode(record: Record) -> Option<Self> {
        let record =
            CoordinatorRecord::decode(record.payload.key?, record.payload.value).ok()??;
        let CoordinatorRecord::OffsetCommit(key, Some(value)) = record else { return None };
        let part = TopicPartition::new(key.topic.as_str(), key.partition.0);
        Some(Self { group: key.group, part, offset: value.offset, at: value.commit_timestamp })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::PartitionIndex;
    use klamm_protocol::wire::record::Payload;
    use klamm_protocol::wire::records::coordinator::{OffsetCommitKey, OffsetCommitValue};

    fn record((key, value): (bytes::Bytes, Option<bytes::Bytes>)) -> Record {
        Record {
            offset: Offset(1),
            timestamp: Timestamp(1),
            payload: Payload { key: Some(key), value, ..Payload::default() },
        }
    }

    #[test]
    fn only_commits_are_read() {
        let key = OffsetCommitKey {
            group: "g".to_owned(),
            topic: "t".to_owned(),
            partition: PartitionIndex(3),
        };
        let value = OffsetCommitValue {
            offset: Offset(7),
            commit_timestamp: Timestamp(99),
            ..OffsetCommitValue::default()
        };
        let made = CoordinatorRecord::OffsetCommit(key.clone(), Some(value)).encode();
        let expected = Committed {
            group: "g".to_owned(),
            part: TopicPartition::new("t", 3),
            offset: Offset(7),
            at: Timestamp(99),
        };
        assert_eq!(Committed::decode(record(made)), Some(expected));
        assert_eq!(
            Committed::decode(record(CoordinatorRecord::OffsetCommit(key, None).encode())),
            None,
            "it was deleted"
        );
        assert_eq!(
            Committed::decode(record((bytes::Bytes::from_static(b"\x7f\0"), None))),
            None,
            "an unknown record type"
        );
    }
}
