//! `klamm group redrive`: sends a share group's dead letters back to their source partitions.
//!
//! Each transaction holds some records, and the offset of their dead letters in a consumer group of
//! its own. So a run that is interrupted or repeated sends nothing twice.

use super::{describe, share};
use crate::cli::ask::{accept, leader, refusal};
use crate::cli::configs::{self, GROUP};
use crate::cli::confirm::{self, Confirm};
use crate::cli::offsets::{self, Offsets};
use crate::cli::output::{outln, printable};
use crate::cli::produce::seed;
use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use klamm_client::io::Common;
use klamm_client::producer::transactional::{
    self, Command, Event, GroupOffsets, TransactionError, TransactionalProducer,
};
use klamm_client::producer::{self, NewRecord, Token};
use klamm_config::group_keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME;
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::Client;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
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
        let sources = found.with_context(|| format!("there is no share group `{name}`"))?.starts;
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
        let mut run = Run::new(admin, self.group, id, sources);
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
    /// A leader change can write a dead letter twice.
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
                    bytes += record.payload.value.as_ref().map_or(0, |value| value.len());
                    records.push(record);
                }
            }
            self.commit(records, Offsets::from([(part.clone(), from)])).await?;
        }
        Ok(())
    }

    /// The record to send for a record of the dead-letter topic, if there is one.
    async fn resolve(&mut self, admin: &mut Admin, payload: Payload) -> Result<Option<NewRecord>> {
        let Some(mut letter) = DeadLetter::decode(payload).filter(|it| it.group == self.group)
        else {
            return Ok(None);
        };
        if !self.seen.insert((letter.source.clone(), letter.topic_id, letter.offset)) {
            return Ok(None);
        }
        let payload = if !self.sources.contains_key(&letter.source) {
            Err("the group has no offset in that partition")
        } else if let Some(copy) = letter.copy.take() {
            Ok(copy)
        } else {
            let original = self.read_source(admin, &letter).await?;
            original.ok_or("the record is deleted, and its dead letter has no copy")
        };
        let DeadLetter { source, offset, .. } = letter;
        if let Err(why) = payload {
            eprintln!(
                "klamm: warning: skipping offset {offset} of {}: {why}",
                printable(&source.to_string())
            );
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

    async fn read_source(
        &mut self,
        admin: &mut Admin,
        letter: &DeadLetter,
    ) -> Result<Option<Payload>> {
        let is_usable = |(part, fetched): &(TopicPartition, Fetched)| {
            *part == letter.source && fetched.records.contains_key(&letter.offset)
        };
        let (part, fetched) = match self.cache.take().filter(is_usable) {
            Some(cached) => cached,
            None => (letter.source.clone(), fetch(admin, &letter.source, letter.offset).await?),
        };
        // A new topic with the same name has other records.
        let is_same_topic = letter.topic_id.is_none_or(|id| id == fetched.topic_id);
        let payload = fetched.records.get(&letter.offset).filter(|_| is_same_topic).cloned();
        self.cache = Some((part, fetched));
        Ok(payload)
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
    /// The offset to fetch next.
    next: Offset,
}

/// Some records from `from` on. There are none if that is outside the log.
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
    let mut fetched = Fetched { topic_id, records: BTreeMap::new(), next: from };
    if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
        return Ok(fetched);
    }
    accept(&what, data.error_code, None)?;
    let bytes = data.records.and_then(|records| records.bytes()).unwrap_or_default();
    let (batches, _) = Batch::readable(&bytes);
    if batches.is_empty() && from < data.high_watermark {
        bail!("{what}: the broker has returned no record; run the command again");
    }
    let mut plain_bytes = 0;
    for batch in batches {
        if plain_bytes > TRANSACTION_BYTES {
            break;
        }
        fetched.next = batch.header().next_offset();
        if batch.header().is_control() {
            continue;
        }
        let records =
            Records::of(&batch, PLAIN_BYTES_MAX).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        for record in records.map_err(|_| anyhow!("{what}: a batch cannot be decoded"))? {
            plain_bytes += record.payload.value.as_ref().map_or(0, |value| value.len());
            if record.offset >= from {
                fetched.records.insert(record.offset, record.payload);
            }
        }
    }
    Ok(fetched)
}
