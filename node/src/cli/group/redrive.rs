//! `klamm group redrive`: sends a share group's dead letters back to their source partitions.
//!
//! Each transaction holds some records, and the offset of their dead letters in a consumer group of
//! its own. So a run that is interrupted or repeated handles no dead letter twice.

use super::{describe, share};
use crate::cli::ask::{accept, leader, refusal};
use crate::cli::configs::{self, GROUP};
use crate::cli::confirm::{self, Confirm};
use crate::cli::offsets::{self, Offsets};
use crate::cli::output::{outln, printable};
use crate::cli::produce::seed;
use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use klamm_client::GroupOffsets;
use klamm_client::io::Common;
use klamm_client::producer::transactional::{
    self, Command, Event, TransactionError, TransactionalProducer,
};
use klamm_client::producer::{self, NewRecord, Token};
use klamm_config::group_keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME;
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::Client;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::fetch::{
    AbortedTransaction, FetchPartition, FetchRequest, FetchTopic,
};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{Payload, Records};
use klamm_protocol::wire::records::dead_letter::DeadLetter;
use klamm_protocol::wire::structure::PLAIN_BYTES_MAX;
use klamm_sys::clock::Clock;
use std::collections::{BTreeMap, BTreeSet};

const FETCH_BYTES: i32 = 1 << 20;
/// Long enough for a download from the bucket.
const FETCH_WAIT_MS: i32 = 10_000;
/// A transaction ends with the record that exceeds this.
const TRANSACTION_BYTES: usize = 8 << 20;

#[derive(Debug, Args)]
pub(super) struct Redrive {
    /// Group id
    #[arg(value_parser = crate::cli::ask::group_id)]
    group: String,
    #[command(flatten)]
    confirm: Confirm,
}

impl Redrive {
    pub(super) async fn run(self, admin: &mut Admin) -> Result<()> {
        let name = printable(&self.group);
        let at = admin.coordinator(&self.group).await?;
        let found = share::find(admin, &at, &self.group).await?;
        let found = found.with_context(|| format!("there is no share group `{name}`"))?;
        if found.is_incomplete {
            bail!("cannot list all partitions of `{name}`; try again in a moment");
        }
        let key = ERRORS_DEADLETTERQUEUE_TOPIC_NAME.name;
        let described = configs::describe(admin, None, GROUP, &self.group).await?;
        let topic = configs::value(&described, key).filter(|topic| !topic.is_empty());
        let topic = topic.with_context(|| format!("`{name}` has no {key}"))?;
        let parts = offsets::partitions(admin, topic).await?;
        let (starts, ends) = offsets::bounds(admin, &parts).await?;

        let id = format!("klamm.redrive.{}", self.group);
        let count = offsets::distance(&positions(admin, &id, &starts).await?, &ends);
        let warning = format!(
            "{name}: this appends {} of {} to their source partitions, where every group reads \
             them again",
            confirm::records(Some(count)),
            printable(topic)
        );
        if count > 0 && !self.confirm.approve(&[warning])? {
            return Ok(());
        }
        let mut run = Run::new(admin, self.group, id, found.starts);
        if count > 0 {
            run.begin().await?;
            // An earlier run's last transaction has ended only now.
            for (part, from) in positions(admin, &run.id, &starts).await? {
                run.send_back(admin, &part, from, ends[&part]).await?;
            }
        }
        outln!("sent {} record(s) back to their source partitions", run.sent);
        if run.skipped > 0 {
            bail!("skipped {} dead letter(s), which stay in {}", run.skipped, printable(topic));
        }
        Ok(())
    }
}

/// Where the dead letters begin that no run has seen.
async fn positions(admin: &mut Admin, id: &str, starts: &Offsets) -> Result<Offsets> {
    let committed = describe::find_committed(admin, id).await?;
    let position = |part, start: Offset| committed.get(part).map_or(start, |at| start.max(*at));
    Ok(starts.iter().map(|(part, start)| (part.clone(), position(part, *start))).collect())
}

struct Run {
    group: String,
    /// The transactional id, and the id of the consumer group.
    id: String,
    /// The partitions that the group consumes. Anyone who may write to the dead-letter topic could
    /// name others.
    sources: Offsets,
    producer: Client<TransactionalProducer>,
    /// A broker that retries can write a dead letter twice.
    seen: BTreeSet<(TopicPartition, Option<Uuid>, Offset)>,
    /// The latest fetch from a source partition.
    cache: Option<(TopicPartition, Fetched)>,
    sent: usize,
    skipped: usize,
}

impl Run {
    fn new(admin: &Admin, group: String, id: String, sources: Offsets) -> Self {
        let config = producer::Config {
            // A record may fit into its topic only when it is compressed.
            compression: Compression::Gzip,
            max_request_size: PLAIN_BYTES_MAX,
            buffer_memory: 2 * PLAIN_BYTES_MAX,
            ..producer::Config::new(Common::new(admin.bootstrap().to_vec()))
        };
        let machine = TransactionalProducer::new(transactional::Config::new(config, &id), seed());
        let connector = admin.connector().clone();
        let producer = Client::with_connector(machine, Clock::new(), "klamm-redrive", connector);
        Self {
            group,
            id,
            sources,
            producer,
            seen: BTreeSet::new(),
            cache: None,
            sent: 0,
            skipped: 0,
        }
    }

    async fn begin(&mut self) -> Result<()> {
        if let Event::Failed(code) = self.producer.event().await {
            return Err(refusal(
                &format!("cannot begin a transaction as `{}`", self.id),
                code,
                None,
            ));
        }
        Ok(())
    }

    /// Handles the dead letters in a range of one partition of the dead-letter topic.
    async fn send_back(
        &mut self,
        admin: &mut Admin,
        part: &TopicPartition,
        mut from: Offset,
        end: Offset,
    ) -> Result<()> {
        while from < end {
            let mut fetched = fetch(admin, part, from).await?;
            if fetched.next == from {
                bail!("{part} has no record at offset {from} any more; run the command again");
            }
            fetched.records.retain(|offset, _| *offset < end);
            from = fetched.next.min(end);
            let (mut records, mut bytes) = (Vec::new(), 0);
            for (offset, payload) in fetched.records {
                if bytes > TRANSACTION_BYTES {
                    from = offset;
                    break;
                }
                if let Some(record) = self.resolve(admin, payload).await? {
                    bytes += record.payload.bytes_max();
                    records.push(record);
                }
            }
            self.commit(records, Offsets::from([(part.clone(), from)])).await?;
        }
        Ok(())
    }

    /// The record to send for a record of the dead-letter topic, if there is one.
    async fn resolve(&mut self, admin: &mut Admin, payload: Payload) -> Result<Option<NewRecord>> {
        let Some(letter) = DeadLetter::decode(payload).filter(|it| it.group == self.group) else {
            return Ok(None);
        };
        if !self.seen.insert((letter.source.clone(), letter.topic_id, letter.offset)) {
            return Ok(None);
        }
        let payload = self.find_record(admin, &letter).await?;
        let DeadLetter { source, offset, .. } = letter;
        if let Err(why) = payload {
            let source = printable(&source.to_string());
            eprintln!("klamm: warning: skipping offset {offset} of {source}: {why}");
            self.skipped += 1;
        }
        Ok(payload.ok().map(|payload| NewRecord {
            token: Token(0),
            topic: source.topic,
            partition: Some(source.partition),
            timestamp: None,
            payload,
        }))
    }

    /// The inner error says why no later run could send the record either. The source is read even
    /// if there is a copy: only it shows an abort, and Kafka's copies have no headers.
    async fn find_record(
        &mut self,
        admin: &mut Admin,
        letter: &DeadLetter,
    ) -> Result<Result<Payload, &'static str>> {
        if !self.sources.contains_key(&letter.source) {
            // Offsets are also missing if their topic may not be described.
            let metadata = admin.metadata(Some(&[letter.source.topic.to_string()])).await?;
            let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            if metadata.topics.iter().any(|topic| topic.error_code == denied) {
                return Err(refusal(&letter.source.to_string(), denied, None));
            }
            return Ok(Err("the group has no offset in that partition"));
        }
        let is_usable = |(part, fetched): &(TopicPartition, Fetched)| {
            *part == letter.source && fetched.records.contains_key(&letter.offset)
        };
        let cached = match self.cache.take().filter(is_usable) {
            Some(cached) => cached,
            None => (letter.source.clone(), fetch(admin, &letter.source, letter.offset).await?),
        };
        let (_, fetched) = self.cache.insert(cached);
        // A new topic with the same name has other records.
        let is_same_topic = letter.topic_id.is_none_or(|id| id == fetched.topic_id);
        if is_same_topic && fetched.aborted.contains(&letter.offset) {
            return Ok(Err("its transaction was aborted"));
        }
        let is_copied = |it: &Payload, copy: &Payload| it.key == copy.key && it.value == copy.value;
        let original = fetched.records.get(&letter.offset).filter(|it| {
            is_same_topic && letter.copy.as_ref().is_none_or(|copy| is_copied(it, copy))
        });
        let record = original.or(letter.copy.as_ref()).cloned();
        Ok(record.ok_or("the record is deleted, and its dead letter has no copy"))
    }

    async fn commit(&mut self, records: Vec<NewRecord>, offsets: Offsets) -> Result<()> {
        let count = records.len();
        for record in records {
            self.producer.tell(Command::Send(record));
        }
        let failed = |error: TransactionError| {
            anyhow!("stopped after {} record(s): {error}; run the command again", self.sent)
        };
        // A rejected record is not part of the transaction, which would commit without it.
        while let Some(event) = self.producer.take_event() {
            if let Event::Records(producer::Event::Rejected { why, .. }) = event {
                return Err(failed(TransactionError::Aborted(why)));
            }
        }
        self.producer.tell(Command::Commit(Some(GroupOffsets {
            group: self.id.clone(),
            member: String::new(),
            instance: None,
            generation: -1,
            offsets,
        })));
        loop {
            match self.producer.event().await {
                Event::Ended(outcome) => break outcome.map_err(failed)?,
                Event::Failed(code) => return Err(failed(TransactionError::Fatal(code))),
                Event::Ready | Event::Records(_) => {}
            }
        }
        self.sent += count;
        Ok(())
    }
}

struct Fetched {
    topic_id: Uuid,
    records: BTreeMap<Offset, Payload>,
    /// The offsets of aborted records, which `records` lacks.
    aborted: BTreeSet<Offset>,
    /// The offset to fetch next.
    next: Offset,
}

/// Some stable records from `from` on. There are none if that is outside the log.
async fn fetch(admin: &mut Admin, part: &TopicPartition, from: Offset) -> Result<Fetched> {
    let metadata = admin.metadata(Some(&[part.topic.to_string()])).await?;
    let at = leader(&metadata, part)?;
    let partitions = vec![FetchPartition {
        partition: part.partition,
        fetch_offset: from,
        partition_max_bytes: FETCH_BYTES,
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: FETCH_WAIT_MS,
        min_bytes: 1,
        isolation_level: 1,
        max_bytes: FETCH_BYTES,
        topics: vec![FetchTopic {
            topic: part.topic.to_string(),
            partitions,
            ..Default::default()
        }],
        ..Default::default()
    };
    let what = format!("cannot read {part} at offset {from}");
    let response = admin.call_at(&at, request, 12).await?;
    let mut all = response.responses.into_iter().flat_map(|topic| topic.partitions);
    let data = all.next().with_context(|| format!("{what}: the response is empty"))?;
    let topic_id = metadata.topics.first().map_or(Uuid::ZERO, |topic| topic.topic_id);
    let mut fetched =
        Fetched { topic_id, records: BTreeMap::new(), aborted: BTreeSet::new(), next: from };
    if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
        return Ok(fetched);
    }
    accept(&what, data.error_code, None)?;
    let bytes = data.records.and_then(|records| records.bytes()).unwrap_or_default();
    let (batches, _) = Batch::readable(&bytes);
    if batches.is_empty() && from < data.high_watermark {
        bail!("{what}: it may be in an open transaction; run the command again");
    }
    let mut plain_bytes = 0;
    let mut aborts = data.aborted_transactions.unwrap_or_default();
    for batch in batches {
        if plain_bytes > TRANSACTION_BYTES {
            break;
        }
        let header = batch.header();
        fetched.next = header.next_offset();
        let has_begun = |txn: &AbortedTransaction| {
            txn.producer_id == header.producer_id && txn.first_offset <= header.base_offset
        };
        if header.is_control() {
            aborts.retain(|txn| !has_begun(txn));
            continue;
        }
        let is_aborted = header.is_transactional() && aborts.iter().any(has_begun);
        let records =
            Records::of(&batch, PLAIN_BYTES_MAX).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        for record in records.map_err(|_| anyhow!("{what}: a batch cannot be decoded"))? {
            plain_bytes += record.payload.bytes_max();
            if is_aborted {
                fetched.aborted.insert(record.offset);
            } else if record.offset >= from {
                fetched.records.insert(record.offset, record.payload);
            }
        }
    }
    Ok(fetched)
}
