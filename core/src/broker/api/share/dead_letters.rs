//! Writes the dead letters of the share partitions that this broker leads (KIP-1191).
//!
//! ```text
//!   Queued ──► read the records, if they are copied ──► produce ──► written
//!                              └──────── Waiting ◄─────────┘
//! ```
//!
//! A share partition has one attempt at a time. It starts the next one itself, for as long as it
//! has records that are archiving. So no failure here archives a record.

use super::Components;
use crate::broker::context::{
    Alert, CallOutcome, Calls, Context, Deadline, Operations, StoreOutcome, broker_peer,
};
use crate::broker::io::{Lane, Peer};
use crate::broker::replica::RemoteRead;
use klamm_config::share::{copies_records, dead_letter_topic, reads_committed};
use klamm_config::{keys, topic_keys};
use klamm_coordinator::Topics as _;
use klamm_coordinator::share::{FailedRecord, ShareKey};
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{CallId, Offset, PartitionId, PartitionIndex, Ticket};
use klamm_protocol::time::Instant;
use klamm_protocol::topic::{TopicPartition, name};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Records};
use klamm_protocol::wire::records::dead_letter::DeadLetter;
use klamm_protocol::wire::structure::PLAIN_BYTES_MAX;
use klamm_protocol::{Response, mutant, probe};
use std::collections::VecDeque;
use std::time::Duration;

/// Attempts that read or produce at the same time.
const RUNNING_MAX: usize = 16;
/// An attempt loads about this much of the log, and at least one batch.
const LOAD_BYTES: u32 = 256 << 10;
/// It decodes and sends about this much, and at least one record.
const COPY_BYTES: usize = 1 << 20;
const PRODUCE_TIMEOUT_MS: i32 = 5000;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Longer than a leader election or the creation of a topic takes.
const ALERT_AFTER: Duration = Duration::from_secs(15);

/// An attempt's share partition, and its number.
type AttemptId = (ShareKey, u64);
/// The records of the source partition by offset. It lacks those that were deleted.
type Copies = SortedMap<Offset, Copied>;

struct Copied {
    payload: Payload,
    is_transactional: bool,
}

#[derive(Clone, Debug)]
struct Attempt {
    number: u64,
    /// In ascending order. Each step may leave the last ones to the next attempt.
    records: Vec<FailedRecord>,
    /// How many of those that it has sent lack the copy that the group asks for.
    uncopied: i64,
}

/// The result of an attempt.
#[derive(Clone, Debug)]
pub(super) struct Ended {
    pub(super) key: ShareKey,
    /// The records whose dead letters are written.
    pub(super) written: Vec<FailedRecord>,
    pub(super) uncopied: i64,
}

/// Where the dead letters of a share partition go.
struct Destination {
    topic: String,
    id: PartitionId,
    leader: Peer,
    batch_bytes_max: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct DeadLetterWriter {
    attempts: SortedMap<ShareKey, Attempt>,
    last_number: u64,
    queue: VecDeque<AttemptId>,
    reads: Operations<AttemptId>,
    calls: Calls<AttemptId>,
    backoffs: SortedSet<(Instant, AttemptId)>,
    ended: VecDeque<Ended>,
    /// When each share partition's attempts began to fail.
    failing: SortedMap<ShareKey, Instant>,
    /// The latest reason of those that have failed for `ALERT_AFTER`.
    stuck: SortedMap<ShareKey, String>,
    missing_topics: SortedSet<String>,
}

impl DeadLetterWriter {
    /// Starts an attempt, unless the share partition has one.
    pub(super) fn write(&mut self, key: &ShareKey, records: Vec<FailedRecord>) {
        // The records of an attempt that has ended are not archived yet.
        let has_ended = self.ended.iter().any(|ended| ended.key == *key);
        if records.is_empty() || has_ended || self.attempts.contains_key(key) {
            return;
        }
        self.last_number += 1;
        self.attempts
            .insert(key.clone(), Attempt { number: self.last_number, records, uncopied: 0 });
        self.queue.push_back((key.clone(), self.last_number));
    }

    /// Forgets a share partition. What has been sent may still be written.
    pub(super) fn remove(&mut self, cx: &mut Context, key: &ShareKey) {
        self.attempts.remove(key);
        self.ended.retain(|ended| ended.key != *key);
        self.failing.remove(key);
        if self.stuck.remove(key).is_some() {
            self.update_alert(cx);
        }
    }

    pub(super) fn poll_ended(&mut self) -> Option<Ended> {
        self.ended.pop_front()
    }

    /// A dead-letter topic to create.
    pub(super) fn poll_missing_topic(&mut self) -> Option<String> {
        self.missing_topics.pop_first()
    }

    /// Runs one queued attempt, and returns whether there was one.
    pub(super) fn run_next(&mut self, with: &mut Components<'_>) -> bool {
        if self.reads.len() + self.calls.len() >= RUNNING_MAX {
            return false;
        }
        let Some(id) = self.queue.pop_front() else { return false };
        self.step(with, &id, |this, with| this.read(with, &id));
        true
    }

    /// Runs a step of an attempt that still exists, and backs off if it fails.
    fn step(
        &mut self,
        with: &mut Components<'_>,
        id: &AttemptId,
        step: impl FnOnce(&mut Self, &mut Components<'_>) -> Result<(), String>,
    ) {
        if self.is_current(id)
            && let Err(why) = step(self, with)
        {
            self.back_off(with, id, &why);
        }
    }

    fn is_current(&self, (key, number): &AttemptId) -> bool {
        self.attempts.get(key).is_some_and(|attempt| attempt.number == *number)
    }

    fn attempt(&mut self, (key, _): &AttemptId) -> &mut Attempt {
        self.attempts.get_mut(key).expect("`step` has found it")
    }

    fn records(&mut self, id: &AttemptId) -> &mut Vec<FailedRecord> {
        &mut self.attempt(id).records
    }

    fn read(&mut self, with: &mut Components<'_>, id: &AttemptId) -> Result<(), String> {
        let (key, _) = id;
        self.destination(with, key)?;
        if !copies_records(with.image().group_config(&key.group)) {
            return self.produce(with, id, Copies::new());
        }
        let leader = with.replicas.leader(key.id).ok_or("its log is being opened")?;
        let (from, until) = (self.records(id)[0].offset, leader.high_watermark());
        if from >= until {
            return Err("its high watermark has not reached the records".to_owned());
        }
        if from >= leader.log.start() {
            let op = StoreOp::Load { log: leader.log.id(), from, until, max_bytes: LOAD_BYTES };
            self.reads.submit(with.cx, op, id.clone());
            return Ok(());
        }
        let remote = with.replicas.remote();
        match remote.read(key.id, &leader.log, from) {
            RemoteRead::Cached(block) => {
                let copies = copy(self.records(id), block.batches(from, until))?;
                self.produce(with, id, copies)
            }
            RemoteRead::Deleted => {
                let start = remote.log_start(key.id, &leader.log).unwrap_or_default();
                self.records(id).retain(|record| record.offset < start);
                self.produce(with, id, Copies::new())
            }
            RemoteRead::Pending | RemoteRead::Gap => {
                with.replicas.remote_mut().request(with.cx, key.id, from);
                Err(format!("offset {from} has not been downloaded from the bucket"))
            }
        }
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.reads.contains(ticket)
    }

    pub(super) fn on_read(
        &mut self,
        with: &mut Components<'_>,
        ticket: Ticket,
        mut outcome: StoreOutcome,
    ) {
        let Some(id) = self.reads.take(ticket) else { return };
        let source = id.0.id;
        if with.replicas.leader(source).is_some() {
            outcome = outcome.and_then(|stored| with.replicas.verify_loaded(source, stored));
        }
        if let Err(fault) = &outcome {
            with.replicas.on_read_fault(with.cx, with.metadata.image(), source, fault);
        }
        self.step(with, &id, |this, with| {
            let stored = outcome.map_err(|fault| fault.to_string())?;
            let Stored::Loaded(batches) = stored else { unreachable!("it has loaded batches") };
            let copies = copy(this.records(&id), batches.into_iter())?;
            this.produce(with, &id, copies)
        });
    }

    /// Sends as many of the attempt's dead letters as fit into one batch.
    fn produce(
        &mut self,
        with: &mut Components<'_>,
        id: &AttemptId,
        mut copies: Copies,
    ) -> Result<(), String> {
        let (key, _) = id;
        let (image, destination) = (with.image(), self.destination(with, key)?);
        let source = source_of(image, key).ok_or("its topic is deleted")?;
        let bytes_max = destination.batch_bytes_max.min(COPY_BYTES);
        let mut batch = BatchBuilder::new(Compression::None, None);
        let config = image.group_config(&key.group);
        let attempt = self.attempt(id);
        for record in &attempt.records {
            let copied = copies.remove(&record.offset);
            let is_uncopied = copied.is_none() && copies_records(config);
            let letter = DeadLetter {
                group: key.group.to_string(),
                source: source.clone(),
                topic_id: Some(key.id.topic),
                offset: record.offset,
                may_be_aborted: copied.as_ref().is_some_and(|it| it.is_transactional)
                    && !reads_committed(config),
                copy: copied.map(|it| it.payload),
            };
            let payload = letter.encode(record.deliveries, record.cause);
            let bytes = batch.bytes_with(&payload);
            if batch.records() > 0 && bytes > bytes_max {
                break;
            }
            // The record may have fitted into its own topic only because it was compressed.
            if bytes > destination.batch_bytes_max {
                batch = BatchBuilder::new(Compression::Zstd, None);
            }
            batch.push(with.cx.wall(), &payload);
            attempt.uncopied += i64::from(is_uncopied);
        }
        attempt.records.truncate(batch.records() as usize);
        let batch = batch.finish(Identity::NONE);
        if batch.header().bytes as usize > destination.batch_bytes_max {
            return Err(format!(
                "a dead letter has {} bytes; raise max.message.bytes of {}",
                batch.header().bytes,
                destination.topic
            ));
        }
        let (peer, request) = (destination.leader.clone(), destination.request(&batch));
        self.calls.send(with.cx, peer, request, CALL_TIMEOUT, id.clone());
        Ok(())
    }

    /// Fails with the reason if the topic may not get dead letters.
    fn destination(
        &mut self,
        with: &Components<'_>,
        key: &ShareKey,
    ) -> Result<Destination, String> {
        let image = with.image();
        let topic = dead_letter_topic(image.group_config(&key.group)).ok_or(
            "the group has no errors.deadletterqueue.topic.name any more; set it again, or reset \
             the group's offsets",
        )?;
        name::validate(topic).map_err(|why| why.escape_debug().to_string())?;
        let prefix = with.cx.property(image, keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX);
        if !topic.starts_with(&prefix) {
            return Err(format!(
                "{topic} does not start with errors.deadletterqueue.topic.name.prefix ({prefix})"
            ));
        }
        let Some(found) = image.topic(topic) else {
            if with.cx.property(image, keys::ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE) {
                self.missing_topics.insert(topic.to_owned());
            }
            return Err(format!("topic {topic} does not exist; create it with {ENABLE}=true"));
        };
        let config = image.topic_config(topic, with.cx.config());
        if !config.takes_dead_letters {
            return Err(format!("topic {topic} lacks {ENABLE}=true"));
        }
        if config.cleanup.compact {
            return Err(format!(
                "compaction of {topic} would delete dead letters; set cleanup.policy=delete"
            ));
        }
        let index = PartitionIndex(key.id.index.0 % found.partition_count().max(1));
        let id = PartitionId { topic: found.id, index };
        let leader = image
            .partition(id)
            .and_then(|partition| broker_peer(with.cx, image, partition.leader?, Lane::DeadLetters))
            .ok_or_else(|| format!("{topic}-{index} has no leader"))?;
        let batch_bytes_max = config.max_message_bytes as usize;
        Ok(Destination { topic: topic.to_owned(), id, leader, batch_bytes_max })
    }

    pub(super) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(super) fn on_response(
        &mut self,
        with: &mut Components<'_>,
        call: CallId,
        outcome: CallOutcome,
    ) {
        let Some(id) = self.calls.take(call) else { return };
        self.step(with, &id, |this, with| {
            let Ok(Response::Produce(response)) = outcome else {
                let why = "the leader of the dead-letter topic does not respond, or a produce quota delays this broker";
                return Err(why.to_owned());
            };
            let mut results = response.responses.iter().flat_map(|it| &it.partition_responses);
            let code = results.next().ok_or("the produce response is empty")?.error_code;
            if !code.is_none() {
                return Err(format!("the dead-letter topic refuses them with {}", code.name()));
            }
            probe!("dead letters are written");
            this.finish(with.cx, &id);
            Ok(())
        });
    }

    fn finish(&mut self, cx: &mut Context, id: &AttemptId) {
        let written = std::mem::take(self.records(id));
        let uncopied = self.attempt(id).uncopied;
        self.remove(cx, &id.0);
        self.ended.push_back(Ended { key: id.0.clone(), written, uncopied });
    }

    fn back_off(&mut self, with: &mut Components<'_>, id: &AttemptId, why: &str) {
        probe!("dead letters cannot be written");
        let (key, now) = (&id.0, with.cx.now());
        let failed_for = now.since(*self.failing.entry(key.clone()).or_insert(now));
        mutant!(
            ShareArchivesUnwritten,
            if !failed_for.is_zero() {
                return self.finish(with.cx, id);
            }
        );
        let backoff = (failed_for / 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.backoffs.insert((now.after(backoff), id.clone()));
        if failed_for >= ALERT_AFTER
            && let Some(source) = source_of(with.image(), key)
        {
            let message = format!(
                "share group {:?} cannot write the dead letters of {source}, and holds back their \
                 records: {why}",
                key.group
            );
            // The alert names only one.
            if !self.stuck.is_empty() && !self.stuck.contains_key(key) {
                with.cx.warn(message.clone());
            }
            self.stuck.insert(key.clone(), message);
            self.update_alert(with.cx);
        }
    }

    fn update_alert(&self, cx: &mut Context) {
        let message = self.stuck.values().next().map(|first| match self.stuck.len() - 1 {
            0 => first.clone(),
            others => format!("{first} (and {others} more share partitions)"),
        });
        cx.set_alert(Alert::DeadLetters, message);
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.backoffs.first().map(|(at, _)| (*at, "retry of dead letters"))
    }

    pub(super) fn on_timer(&mut self, now: Instant) {
        while self.backoffs.first().is_some_and(|(at, _)| *at <= now) {
            let (_, id) = self.backoffs.pop_first().expect("it has a first");
            if self.is_current(&id) {
                self.attempts.remove(&id.0);
                self.ended.push_back(Ended { key: id.0, written: Vec::new(), uncopied: 0 });
            }
        }
    }
}

const ENABLE: &str = topic_keys::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE.name;

impl Destination {
    fn request(self, batch: &Batch) -> ProduceRequest {
        let records = Some(batch.pieces().cloned().collect());
        let partition_data = vec![PartitionProduceData { index: self.id.index, records }];
        let topic = TopicProduceData { name: self.topic, topic_id: self.id.topic, partition_data };
        ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: PRODUCE_TIMEOUT_MS,
            topic_data: vec![topic],
        }
    }
}

fn source_of(image: &Image, key: &ShareKey) -> Option<TopicPartition> {
    Some(TopicPartition::new(image.topic_by_id(key.id.topic)?.name.clone(), key.id.index.0))
}

/// Finds `records` in `batches`, which begin at the first of them, and removes those beyond the
/// batches that it has read. If there is no batch, compaction has removed them all.
fn copy(
    records: &mut Vec<FailedRecord>,
    batches: impl Iterator<Item = Batch>,
) -> Result<Copies, String> {
    let (mut copies, mut bytes, mut until) = (Copies::new(), 0, Offset(i64::MAX));
    let position = |offset| records.partition_point(|record| record.offset < offset);
    for batch in batches {
        let header = *batch.header();
        until = header.next_offset();
        let wanted = &records[position(header.base_offset)..position(until)];
        if wanted.is_empty() || header.is_control() {
            continue;
        }
        let unreadable = |_| {
            format!(
                "the batch at offset {} cannot be decoded; unset \
                 errors.deadletterqueue.copy.record.enable",
                header.base_offset
            )
        };
        for record in Records::of(&batch, PLAIN_BYTES_MAX).map_err(unreadable)? {
            let record = record.map_err(unreadable)?;
            bytes += record.payload.bytes_max();
            if wanted.binary_search_by_key(&record.offset, |it| it.offset).is_ok() {
                let is_transactional = header.is_transactional();
                copies.insert(record.offset, Copied { payload: record.payload, is_transactional });
            }
        }
        if bytes >= COPY_BYTES {
            break;
        }
    }
    records.retain(|record| record.offset < until);
    if records.is_empty() {
        return Err("its log has returned the wrong batches".to_owned());
    }
    Ok(copies)
}
