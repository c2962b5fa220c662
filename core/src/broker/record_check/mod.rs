//! The validation stages of a produce request's batches, and the CPU-heavy part of that validation.
//!
//! ```text
//! Unread ── structure of the records ──► Read ── the topic's rules, recompression ──► Done
//! ```
//!
//! The connection runs the first step within a small budget ([`ProduceBatches`]). The broker runs
//! the second step inline if it reads no records. Everything else is a [`RecordCheck`], which the
//! broker issues only for batches whose topic, leader and size it has accepted.

pub(crate) mod validate;

use klamm_config::TopicConfig;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::mutant;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::batch::{BadBatch, Batch};
use klamm_protocol::wire::scan::finished;
use klamm_protocol::wire::structure::{PLAIN_BYTES_MAX, Summary, summarize};
use klamm_protocol::wire::work::{OverBudget, Work};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use validate::{Refused, Rules, of_bad_batch, refused, unreadable};

/// The batches of one request may decompress to `PLAIN_BYTES_MAX` plus this multiple of their own
/// size.
const REQUEST_RATIO_MAX: usize = 32;
/// A batch gets its own memory if the buffer it arrived in is more than this multiple of its size.
const SHARED_RATIO_MAX: usize = 16;

/// The batch of one partition in a produce request, or its rejection.
pub(crate) type Submitted = Result<Candidate, Refused>;

/// A batch with a valid checksum that has not been rejected so far.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) batch: Batch,
    pub(crate) progress: Progress,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Progress {
    Unread,
    /// The records are well formed. There is no summary if the driver checked that by itself.
    Read(Option<Summary>),
    /// The batch is in the form in which it will be stored.
    Done,
}

impl Candidate {
    /// Whether completing it reads records.
    pub(crate) fn is_expensive(&self, rules: Rules<'_>) -> bool {
        match &self.progress {
            Progress::Unread => true,
            Progress::Read(summary) => rules.reads_records(self.batch.header(), summary.as_ref()),
            Progress::Done => false,
        }
    }

    /// Runs all remaining steps.
    pub(crate) fn complete(self, rules: Rules<'_>, start: Offset) -> Result<Batch, Refused> {
        if !self.is_expensive(rules) {
            return Ok(self.batch);
        }
        let work = &mut Work::unlimited();
        let read = self.read(PLAIN_BYTES_MAX, work).expect("the budget is unlimited")?;
        Ok(read.apply(rules, start, work).expect("the budget is unlimited")?.batch)
    }

    /// The first step. The records may decompress to `limit` bytes.
    fn read(&self, limit: usize, work: &mut Work) -> Result<Submitted, OverBudget> {
        if !matches!(self.progress, Progress::Unread) {
            return Ok(Ok(self.clone()));
        }
        let summary = finished(summarize(&self.batch, limit, work))?.map_err(unreadable);
        Ok(summary.map(|summary| Self {
            batch: summary.correct(self.batch.clone()),
            progress: Progress::Read(Some(summary)),
        }))
    }

    /// The second step. `start` is the log start offset, which a rejection reports.
    fn apply(
        &self,
        rules: Rules<'_>,
        start: Offset,
        work: &mut Work,
    ) -> Result<Submitted, OverBudget> {
        let Progress::Read(summary) = &self.progress else { return Ok(Ok(self.clone())) };
        let applied = rules.apply(&self.batch, summary.as_ref(), work)?;
        Ok(applied
            .map(|batch| Self { batch, progress: Progress::Done })
            .map_err(|refused| Refused { start, ..refused }))
    }
}

/// The batches of a produce request, one for each partition in the request's order. All
/// produce requests of a connection must use the same constructor.
#[derive(Clone, Debug, Default)]
pub struct ProduceBatches {
    pub(crate) submitted: Vec<Submitted>,
    /// Whether the driver runs the remaining checks.
    pub(crate) is_offloaded: bool,
}

impl ProduceBatches {
    /// Wraps batches whose checksums and records are verified, as by
    /// [`batches_of`](crate::broker::batches_of). The broker applies the topic's rules itself.
    #[must_use]
    pub fn checked(batches: Vec<Result<Batch, BadBatch>>) -> Self {
        let read = |batch| Candidate { batch, progress: Progress::Read(None) };
        let submitted = batches.into_iter().map(|batch| batch.map(read).map_err(of_bad_batch));
        Self { submitted: submitted.collect(), is_offloaded: false }
    }

    /// Moves the batches out of `request`, verifies their checksums, and checks their records until
    /// `work` runs out. The broker never reads or compresses these records: it asks the driver to,
    /// with [`Effect::CheckRecords`](crate::broker::Effect::CheckRecords).
    ///
    /// `buffer_bytes` is the size of the buffer that the request was decoded from. The newest
    /// batches of a log stay in memory, so one that is a small part of the buffer is copied.
    #[must_use]
    pub fn take(request: &mut ProduceRequest, buffer_bytes: usize, work: &mut Work) -> Self {
        mutant!(DecompressionUnbounded, *work = Work::unlimited());
        let mut submitted = |records: Option<Records>| {
            // KIP-98: a produce request holds exactly one batch for each partition.
            let bytes = records
                .and_then(|records| records.bytes())
                .filter(|bytes| !bytes.is_empty())
                .ok_or(BadBatch::NotOne);
            let batch = bytes.and_then(|bytes| Batch::produced(&bytes)).map_err(of_bad_batch)?;
            let is_small_part =
                (batch.header().bytes as usize).saturating_mul(SHARED_RATIO_MAX) < buffer_bytes;
            let unread = Candidate {
                batch: if is_small_part { batch.detached() } else { batch },
                progress: Progress::Unread,
            };
            unread.read(PLAIN_BYTES_MAX, work).unwrap_or(Ok(unread))
        };
        let partitions = request.topic_data.iter_mut().flat_map(|topic| &mut topic.partition_data);
        let submitted = partitions.map(|partition| submitted(partition.records.take())).collect();
        Self { submitted, is_offloaded: true }
    }

    /// The total size of the batches.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.submitted
            .iter()
            .flatten()
            .map(|candidate| candidate.batch.header().bytes as usize)
            .sum()
    }
}

impl Hash for ProduceBatches {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.submitted.iter().for_each(|submitted| hash_submitted(submitted, state));
    }
}

fn hash_submitted(submitted: &Submitted, state: &mut impl Hasher) {
    submitted
        .as_ref()
        .map(|candidate| &candidate.batch)
        .map_err(|refused| refused.code)
        .hash(state);
}

/// One batch of a [`RecordCheck`].
#[derive(Clone, Debug)]
pub(crate) struct Item {
    /// Its position among the request's batches.
    pub(crate) at: usize,
    pub(crate) candidate: Candidate,
    pub(crate) config: Arc<TopicConfig>,
    pub(crate) start: Offset,
}

/// Decompression, validation and recompression that a produce request waits for. The driver runs it
/// on any thread and returns it through
/// [`Input::RecordsChecked`](crate::broker::Input::RecordsChecked).
#[derive(Clone, Debug)]
pub struct RecordCheck {
    open: VecDeque<Item>,
    done: Vec<(usize, Submitted)>,
    wall: Timestamp,
    /// What all batches together may decompress to, and how much of it is used.
    limit: usize,
    decompressed: usize,
}

impl Hash for RecordCheck {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.done.iter().for_each(|(_, submitted)| hash_submitted(submitted, state));
    }
}

impl RecordCheck {
    pub(crate) fn new(items: Vec<Item>, wall: Timestamp) -> Self {
        let bytes: usize =
            items.iter().map(|item| item.candidate.batch.header().bytes as usize).sum();
        let limit = bytes.saturating_mul(REQUEST_RATIO_MAX).saturating_add(PLAIN_BYTES_MAX);
        Self { open: items.into(), done: Vec::new(), wall, limit, decompressed: 0 }
    }

    /// Checks the remaining batches.
    ///
    /// # Errors
    /// `work` ran out. Finished steps are kept: call again with a larger budget.
    pub fn run(&mut self, work: &mut Work) -> Result<(), OverBudget> {
        while let Some(item) = self.open.front_mut() {
            let left = self.limit.saturating_sub(self.decompressed);
            let before = work.decompressed();
            let read = item.candidate.read(left.min(PLAIN_BYTES_MAX), work)?;
            self.decompressed += work.decompressed() - before;
            let outcome = match read {
                Ok(read) => {
                    item.candidate = read;
                    item.candidate.apply(
                        Rules { config: &item.config, wall: self.wall },
                        item.start,
                        work,
                    )?
                }
                Err(rejection)
                    if rejection.code == ErrorCode::MESSAGE_TOO_LARGE && left < PLAIN_BYTES_MAX =>
                {
                    Err(refused(
                        rejection.code,
                        format!(
                            "the batches of this request decompress to more than {} bytes, the \
                             limit for a request of its size",
                            self.limit
                        ),
                    ))
                }
                Err(rejection) => Err(rejection),
            };
            self.done.push((item.at, outcome));
            self.open.pop_front();
        }
        Ok(())
    }

    /// The outcomes so far, each with its position among the request's batches.
    pub(crate) fn into_outcomes(self) -> Vec<(usize, Submitted)> {
        self.done
    }
}
