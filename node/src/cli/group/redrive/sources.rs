//! Finds the record of a dead letter, and decides whether it may go back to its partition.

use super::fetch::{Fetched, fetch};
use crate::cli::ask::refusal;
use crate::cli::configs;
use crate::cli::offsets::Offsets;
use anyhow::{Context as _, Result};
use klamm_config::topic_keys::{CLEANUP_POLICY, MAX_MESSAGE_BYTES};
use klamm_net::client::admin::Admin;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::records::dead_letter::DeadLetter;
use std::collections::BTreeMap;

/// Why a record is not sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// No later run could send it either.
    Final(&'static str),
    /// `--force` sends it.
    Doubt(&'static str),
    /// The operator can remove the cause.
    Temporary(&'static str),
}

/// A record, and a codec with which it fits into its topic.
pub(super) type Verdict = Result<(Payload, Compression), Obstacle>;

#[derive(Clone, Copy, Debug)]
struct Topic {
    batch_bytes_max: usize,
    is_compacted: bool,
}

pub(super) struct Sources {
    /// The partitions that the group consumes. Anyone who may write to the dead-letter topic could
    /// name others.
    partitions: Offsets,
    topics: BTreeMap<String, Topic>,
    is_forced: bool,
    /// The latest fetch.
    cache: Option<(TopicPartition, Fetched)>,
}

impl Sources {
    pub(super) async fn new(
        admin: &mut Admin,
        partitions: Offsets,
        is_forced: bool,
    ) -> Result<Self> {
        let mut names: Vec<String> = partitions.keys().map(|part| part.topic.to_string()).collect();
        names.dedup();
        let keys = [MAX_MESSAGE_BYTES.name, CLEANUP_POLICY.name];
        let mut topics = BTreeMap::new();
        for (name, described) in configs::describe_topics(admin, &names, &keys).await? {
            let described = described?;
            let [bytes, policy] =
                keys.map(|key| configs::value(&described, key).unwrap_or_default());
            let batch_bytes_max =
                bytes.parse().context("invalid max.message.bytes in a response")?;
            topics
                .insert(name, Topic { batch_bytes_max, is_compacted: policy.contains("compact") });
        }
        Ok(Self { partitions, topics, is_forced, cache: None })
    }

    /// The size of the largest batch that all of the topics accept.
    pub(super) fn batch_bytes_max(&self) -> usize {
        self.topics.values().map(|topic| topic.batch_bytes_max).min().unwrap_or(usize::MAX)
    }

    /// The source is read even if there is a copy: only it shows an abort, and Kafka's copies have
    /// no headers.
    pub(super) async fn judge(
        &mut self,
        admin: &mut Admin,
        letter: &DeadLetter,
    ) -> Result<Verdict> {
        let topic = self.topics.get(&*letter.source.topic).copied();
        let Some(topic) = topic.filter(|_| self.partitions.contains_key(&letter.source)) else {
            // Offsets are also missing if their topic may not be described.
            let metadata = admin.metadata(Some(&[letter.source.topic.to_string()])).await?;
            let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            if metadata.topics.iter().any(|topic| topic.error_code == denied) {
                return Err(refusal(&letter.source.to_string(), denied, None));
            }
            return Ok(Err(Obstacle::Temporary("the group has no offset in that partition")));
        };
        let is_usable = |(part, fetched): &(TopicPartition, Fetched)| {
            *part == letter.source && fetched.records.contains_key(&letter.offset)
        };
        let cached = match self.cache.take().filter(is_usable) {
            Some(cached) => cached,
            None => (letter.source.clone(), fetch(admin, &letter.source, letter.offset).await?),
        };
        let (_, fetched) = self.cache.insert(cached);
        Ok(verdict(letter, topic, fetched, self.is_forced))
    }
}

/// `fetched` is what the source has from the letter's offset on.
fn verdict(letter: &DeadLetter, topic: Topic, fetched: &Fetched, is_forced: bool) -> Verdict {
    let doubt = |is_doubtful: bool, why| {
        if is_doubtful && !is_forced { Err(Obstacle::Doubt(why)) } else { Ok(()) }
    };
    // A new topic with the same name has other records.
    let is_same_topic = letter.topic_id.is_none_or(|id| id == fetched.topic_id);
    if is_same_topic && fetched.aborted.contains(&letter.offset) {
        return Err(Obstacle::Final("its transaction was aborted"));
    }
    let original = fetched.records.get(&letter.offset).filter(|_| is_same_topic);
    let payload = match (original, &letter.copy) {
        (None, None) => {
            return Err(Obstacle::Final("the record is deleted, and its dead letter has no copy"));
        }
        (Some(original), Some(copy))
            if (&original.key, &original.value) != (&copy.key, &copy.value) =>
        {
            doubt(true, "the partition has another record there than the dead letter")?;
            copy
        }
        (Some(original), _) => original,
        (None, Some(copy)) => {
            doubt(!is_same_topic, "it is from a deleted topic with the same name")?;
            doubt(
                letter.may_be_aborted,
                "it is deleted, and its transaction may have been aborted",
            )?;
            copy
        }
    };
    if topic.is_compacted && payload.key.is_none() {
        return Err(Obstacle::Temporary("it has no key, and the topic is compacted"));
    }
    doubt(
        topic.is_compacted,
        "the topic is compacted, so it could replace newer values of its key",
    )?;
    let fits = |compression: &Compression| {
        let mut batch = BatchBuilder::new(*compression, None);
        batch.push(Timestamp(0), payload);
        batch.finish(Identity::NONE).header().bytes as usize <= topic.batch_bytes_max
    };
    let compression = [Compression::None, Compression::Zstd].into_iter().find(fits);
    let compression =
        compression.ok_or(Obstacle::Temporary("it exceeds the topic's max.message.bytes"))?;
    Ok((payload.clone(), compression))
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::{Offset, Uuid};

    const AT: Offset = Offset(4);
    const TOPIC: Topic = Topic { batch_bytes_max: 200, is_compacted: false };

    fn record(value: &str) -> Payload {
        Payload { key: Some("k".into()), value: Some(value.to_owned().into()), headers: Vec::new() }
    }

    fn letter(copy: &str) -> DeadLetter {
        DeadLetter {
            group: "g".to_owned(),
            source: TopicPartition::new("t", 0),
            topic_id: Some(Uuid([1; 16])),
            offset: AT,
            copy: Some(record(copy)),
            may_be_aborted: false,
        }
    }

    fn source(value: Option<&str>) -> Fetched {
        let records = value.map(|value| (AT, record(value))).into_iter().collect();
        Fetched { topic_id: Uuid([1; 16]), records, aborted: [].into(), next: AT.plus(1) }
    }

    #[test]
    fn a_doubtful_record_needs_force() {
        let sent = Ok((record("a"), Compression::None));
        for fetched in [source(Some("a")), source(None)] {
            assert_eq!(verdict(&letter("a"), TOPIC, &fetched, false), sent);
        }
        let uncommitted = DeadLetter { may_be_aborted: true, ..letter("a") };
        assert_eq!(verdict(&uncommitted, TOPIC, &source(Some("a")), false), sent);
        for (letter, topic, fetched) in [
            (letter("a"), TOPIC, source(Some("b"))),
            (letter("a"), TOPIC, Fetched { topic_id: Uuid([2; 16]), ..source(Some("a")) }),
            (letter("a"), Topic { is_compacted: true, ..TOPIC }, source(Some("a"))),
            (uncommitted, TOPIC, source(None)),
        ] {
            assert!(matches!(verdict(&letter, topic, &fetched, false), Err(Obstacle::Doubt(_))));
            assert_eq!(verdict(&letter, topic, &fetched, true), sent);
        }
    }

    #[test]
    fn an_aborted_record_is_never_sent() {
        let fetched = Fetched { aborted: [AT].into(), ..source(None) };
        assert!(matches!(verdict(&letter("a"), TOPIC, &fetched, true), Err(Obstacle::Final(_))));
    }

    #[test]
    fn a_record_is_compressed_only_if_it_must_be() {
        let large = letter(&"a".repeat(1000));
        let codec = |topic| verdict(&large, topic, &source(None), false).map(|(_, codec)| codec);
        assert_eq!(codec(Topic { batch_bytes_max: 2000, ..TOPIC }), Ok(Compression::None));
        assert_eq!(codec(TOPIC), Ok(Compression::Zstd));
        assert!(matches!(
            codec(Topic { batch_bytes_max: 70, ..TOPIC }),
            Err(Obstacle::Temporary(_))
        ));
    }
}
