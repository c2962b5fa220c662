//! The records of a dead-letter topic (KIP-1191). Their headers name a record that a share group
//! has given up.

use crate::id::{Offset, Uuid};
use crate::topic::TopicPartition;
use crate::wire::record::{Header, Payload};
use bytes::Bytes;

/// Precedes a share group's id in that of the consumer group which records how far its dead letters
/// were sent back. Those offsets do not expire, or the next run would send every record again.
pub const REDRIVE_GROUP_PREFIX: &str = "klamm.redrive.";

const PREFIXES: [&str; 2] = ["__dlq.errors.", "__dlq.klamm."];
const TOPIC: &str = "__dlq.errors.topic";
const PARTITION: &str = "__dlq.errors.partition";
const OFFSET: &str = "__dlq.errors.offset";
const GROUP: &str = "__dlq.errors.group";
const DELIVERY_COUNT: &str = "__dlq.errors.delivery.count";
const MESSAGE: &str = "__dlq.errors.message";
const TOPIC_ID: &str = "__dlq.klamm.topic.id";
const UNCOMMITTED: &str = "__dlq.klamm.uncommitted";

/// Why a record was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A member has rejected it.
    Rejected,
    /// It has reached `share.delivery.count.limit`.
    DeliveryLimit,
}

/// A dead letter, without the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The share group.
    pub group: String,
    /// The partition of the record.
    pub source: TopicPartition,
    /// Kafka does not write it.
    pub topic_id: Option<Uuid>,
    /// The offset of the record.
    pub offset: Offset,
    /// The record, if `errors.deadletterqueue.copy.record.enable` was set.
    pub copy: Option<Payload>,
    /// The copy is from a transaction, and the group did not wait for its outcome.
    pub may_be_aborted: bool,
}

impl DeadLetter {
    /// The record to write. The headers of the copy come first.
    #[must_use]
    pub fn encode(self, deliveries: u8, cause: Cause) -> Payload {
        let message = match cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let headers = [
            (TOPIC, self.source.topic.to_string()),
            (PARTITION, self.source.partition.to_string()),
            (OFFSET, self.offset.to_string()),
            (GROUP, self.group),
            (DELIVERY_COUNT, deliveries.to_string()),
            (MESSAGE, message.to_owned()),
        ];
        let topic_id = self.topic_id.map(|id| (TOPIC_ID, id.to_string()));
        let uncommitted = self.may_be_aborted.then(|| (UNCOMMITTED, "true".to_owned()));
        let mut payload = self.copy.unwrap_or_default();
        payload.headers.retain(|header| !is_own(header));
        for (name, text) in headers.into_iter().chain(topic_id).chain(uncommitted) {
            payload.headers.push(Header { name: Bytes::from(name), value: Some(text.into()) });
        }
        payload
    }

    /// `None` if the record is not a dead letter.
    #[must_use]
    pub fn decode(mut payload: Payload) -> Option<Self> {
        let own: Vec<Header> = payload.headers.extract_if(.., |header| is_own(header)).collect();
        let text = |name: &str| {
            let header = own.iter().rfind(|header| header.name == name)?;
            str::from_utf8(header.value.as_ref()?).ok()
        };
        Some(Self {
            group: text(GROUP)?.to_owned(),
            source: TopicPartition::new(text(TOPIC)?, text(PARTITION)?.parse().ok()?),
            topic_id: text(TOPIC_ID).and_then(Uuid::parse),
            offset: Offset(text(OFFSET)?.parse().ok()?),
            may_be_aborted: text(UNCOMMITTED).is_some(),
            copy: (payload != Payload::default()).then_some(payload),
        })
    }
}

fn is_own(header: &Header) -> bool {
    PREFIXES.iter().any(|prefix| header.name.starts_with(prefix.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn letter(copy: Option<Payload>) -> DeadLetter {
        DeadLetter {
            group: "workers".to_owned(),
            source: TopicPartition::new("jobs", 2),
            topic_id: Some(Uuid([7; 16])),
            offset: Offset(41),
            copy,
            may_be_aborted: false,
        }
    }

    #[test]
    fn a_dead_letter_is_read_back_with_and_without_a_copy() {
        let trace = Header { name: "__dlq.trace".into(), value: None };
        let copy = Payload { key: None, value: Some("job".into()), headers: vec![trace] };
        let uncommitted = DeadLetter { may_be_aborted: true, ..letter(Some(copy.clone())) };
        for letter in [letter(None), letter(Some(copy.clone())), uncommitted] {
            assert_eq!(DeadLetter::decode(letter.clone().encode(1, Cause::Rejected)), Some(letter));
        }
        assert_eq!(DeadLetter::decode(copy), None);
    }

    #[test]
    fn a_record_cannot_choose_the_headers_of_its_dead_letter() {
        let forged = Header { name: TOPIC.into(), value: Some("payments".into()) };
        let copy = Payload { headers: vec![forged], ..Payload::default() };
        assert_eq!(
            letter(Some(copy)).encode(5, Cause::DeliveryLimit),
            letter(None).encode(5, Cause::DeliveryLimit)
        );
    }
}
