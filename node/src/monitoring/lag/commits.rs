//! Tails `__consumer_offsets` to get each offset commit with its timestamp.

use klamm_client::consumer::{Command, Config, Consumer, Event, Isolation, Reset, Target};
use klamm_client::io::Common;
use klamm_net::client::Connector;
use klamm_net::client::driver::Client;
use klamm_protocol::address::Address;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::record::Record;
use klamm_protocol::wire::records::coordinator::CoordinatorRecord;
use klamm_sys::clock::Clock;
use std::collections::BTreeSet;

/// Records taken at once.
const RECORDS_AT_ONCE: usize = 5000;
/// How long a topic is left alone after a fetch was denied. Each attempt adds to the broker's audit
/// log.
pub(super) const DENIED_PAUSE: std::time::Duration = std::time::Duration::from_mins(10);

/// An offset that a group has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Committed {
    pub(super) group: String,
    pub(super) part: TopicPartition,
    pub(super) offset: Offset,
    pub(super) at: Timestamp,
}

/// The log of commits of one cluster.
#[derive(Debug)]
pub(super) struct Commits {
    client: Client<Consumer>,
    /// After a denied fetch, when to try again.
    paused_until: Option<tokio::time::Instant>,
}

impl Commits {
    /// Reads all `partitions` of the topic from their beginning, which the cleaner keeps small: who
    /// commits rarely is there with the time at which he did.
    pub(super) fn new(
        servers: Vec<Address>,
        connector: Connector,
        partitions: usize,
        clock: Clock,
    ) -> Self {
        let mut seed = [0; 8];
        getrandom::fill(&mut seed).expect("the system gives random bytes");
        let common = Common { client_id: "klamm-lag".to_owned(), ..Common::new(servers) };
        // The offsets of an aborted transaction were never the group's.
        let config = Config {
            reset: Reset::Earliest,
            isolation: Isolation::ReadCommitted,
            ..Config::new(common)
        };
        let mut client = Client::with_connector(
            Consumer::new(config, u64::from_le_bytes(seed)),
            clock,
            "klamm-lag",
            connector,
        );
        let parts: BTreeSet<_> =
            (0_i32..).take(partitions).map(|n| TopicPartition::new(OFFSETS_TOPIC, n)).collect();
        client.tell(Command::Assign { parts: parts.clone() });
        parts
            .into_iter()
            .for_each(|part| client.tell(Command::Seek { part, to: Target::Earliest }));
        client.tell(Command::Poll { max_records: RECORDS_AT_ONCE });
        Self { client, paused_until: None }
    }

    /// Works until something was read, or may have been. May be dropped at any time.
    pub(super) async fn read(&mut self) -> Vec<Committed> {
        if let Some(until) = self.paused_until {
            tokio::time::sleep_until(until).await;
            self.paused_until = None;
        }
        let Some(event) = self.client.take_event() else {
            self.client.turn().await;
            return Vec::new();
        };
        match event {
            Event::Records { records } => {
                self.client.tell(Command::Poll { max_records: RECORDS_AT_ONCE });
                records.into_iter().flat_map(|(_, records)| records).filter_map(committed).collect()
            }
            // What cannot be read is passed over: its groups are asked for in any case.
            Event::Corrupt { part, at } => {
                self.client.tell(Command::Seek { part, to: Target::Offset(at.plus(1)) });
                Vec::new()
            }
            Event::Refused { error } => {
                tracing::warn!(
                    "cannot read `{OFFSETS_TOPIC}` ({}); allow Read on it, or commits between two \
                     polls are missed",
                    error.name()
                );
                self.paused_until = Some(tokio::time::Instant::now() + DENIED_PAUSE);
                Vec::new()
            }
            Event::NoPosition { .. }
            | Event::Assigned { .. }
            | Event::Revoked { .. }
            | Event::Lost { .. }
            | Event::Committed { .. }
            | Event::Closed => Vec::new(),
        }
    }

    /// Everything that there was when it was last asked for has been handed on.
    pub(super) fn is_at_end(&self) -> bool {
        let machine = self.client.machine();
        self.paused_until.is_some()
            || machine.positions().all(|(part, position)| {
                position.zip(machine.high_watermark(part)).is_some_and(|(at, high)| at >= high)
            })
    }
}

/// The offset commit in a record. Deletions are learned from the coordinator, and other records are
/// not needed.
fn committed(record: Record) -> Option<Committed> {
    let record = CoordinatorRecord::decode(record.payload.key?, record.payload.value).ok()??;
    let CoordinatorRecord::OffsetCommit(key, Some(value)) = record else { return None };
    let part = TopicPartition::new(key.topic.as_str(), key.partition.0);
    Some(Committed { group: key.group, part, offset: value.offset, at: value.commit_timestamp })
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
        assert_eq!(committed(record(made)), Some(expected));
        assert_eq!(
            committed(record(CoordinatorRecord::OffsetCommit(key, None).encode())),
            None,
            "it was deleted"
        );
        assert_eq!(
            committed(record((bytes::Bytes::from_static(b"\x7f\0"), None))),
            None,
            "of a kind that nobody knows"
        );
    }
}
