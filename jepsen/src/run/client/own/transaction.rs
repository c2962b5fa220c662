//! Runs the sends and polls of one operation in a transaction.
//!
//! As in Jepsen, the operation is `ok` if it committed, `fail` if it certainly did not, and `info`
//! if a commit was requested and its outcome is unknown. After a failure the consumer seeks back to
//! where the transaction began.

use super::writer::Writer;
use super::{Own, POLL_MAX, describe_rejection, drive, polled};
use crate::run::client::{Transactions, key};
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_checker::history::{Action, Completion, Key, Mop, Offset, Polled};
use klamm_client::consumer::{self, Target};
use klamm_client::producer::transactional::{self, Command, Event, TransactionError};
use klamm_client::{GroupOffsets, producer};
use klamm_protocol::id;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::topic::TopicPartition;
use klamm_sys::clock::Clock;
use rand::RngExt as _;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::timeout;

/// The time limit for the sends and polls, and again for the commit or abort. Together they stay
/// below the worker's limit.
const PHASE_MAX: Duration = Duration::from_secs(8);
/// `transaction.timeout.ms`. Longer faults make transactions time out.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);
/// One in so many transactions is aborted on purpose.
const ABORT_ONE_IN: u32 = 10;
/// One in so many transactions is left open, for the next producer with the same id to abort.
const ABANDON_ONE_IN: u32 = 100;

/// Creates the producers of one transactional id, and decides which transactions commit.
pub(super) struct Transactor {
    config: transactional::Config,
    clock: Clock,
    rng: Rng,
}

impl Transactor {
    /// The processes of a thread share an id, so each fences the one before it.
    pub(super) fn new(
        transactions: &Transactions,
        producer: producer::Config,
        process: u32,
        clock: Clock,
        seed: u64,
    ) -> Self {
        let mut config = transactional::Config::new(
            producer,
            format!("jepsen-{}", process % transactions.threads),
        );
        (config.transaction_timeout, config.allows_v2) =
            (TRANSACTION_TIMEOUT, transactions.allows_v2);
        Self { config, clock, rng: rng::stream(seed, "transactions") }
    }

    pub(super) fn producer(&mut self) -> Writer {
        Writer::transactional(self.config.clone(), self.clock.clone(), self.rng.random())
    }
}

/// What a transaction has done so far.
#[derive(Default)]
struct Progress {
    mops: Vec<Mop>,
    /// The offsets polled from the partitions that the consumer still has.
    polled: BTreeMap<TopicPartition, Range<id::Offset>>,
    rebalances: Vec<Vec<Key>>,
    /// A partition was revoked after it was polled, so another member may have read the same
    /// records.
    is_revoked: bool,
}

impl Own {
    pub(super) async fn transact(&mut self, mops: &[Mop]) -> Completion {
        let mut progress = Progress { mops: mops.to_vec(), ..Progress::default() };
        let performed = timeout(PHASE_MAX, self.perform(&mut progress))
            .await
            .unwrap_or_else(|_| Err(anyhow!("timed out")));
        let rng = &mut self.transactor().rng;
        let (is_abandoned, is_aborted) =
            (rng.random_ratio(1, ABANDON_ONE_IN), rng.random_ratio(1, ABORT_ONE_IN));
        let completion = match performed.and_then(|()| self.offsets(&mut progress)) {
            Ok(_) if is_abandoned => {
                self.producer = self.transactor().producer();
                self.rewind(&mut progress, "abandoned on purpose".to_owned())
            }
            Ok(_) if is_aborted => self.abort(&mut progress, "aborted on purpose".to_owned()).await,
            Ok(offsets) => self.commit_transaction(&mut progress, offsets).await,
            Err(why) => self.abort(&mut progress, format!("{why:#}")).await,
        };
        progress
            .rebalances
            .into_iter()
            .fold(completion.seeing(Action::micro(progress.mops)), Completion::rebalanced)
    }

    fn transactor(&mut self) -> &mut Transactor {
        self.transactor.as_mut().expect("the client is transactional")
    }

    /// Each send is acknowledged before the next step, so that a poll could see it.
    async fn perform(&mut self, progress: &mut Progress) -> Result<()> {
        for step in 0..progress.mops.len() {
            progress.mops[step] = match progress.mops[step] {
                Mop::Send { key, value, .. } => {
                    let written = self
                        .write(key, value)
                        .await
                        .map_err(|failure| anyhow!(describe_rejection(failure.why)))?;
                    Mop::Send { key, offset: written.base.map(|base| Offset(base.0)), value }
                }
                Mop::Poll(_) => Mop::Poll(Some(self.poll_in(progress).await?)),
            };
        }
        Ok(())
    }

    async fn poll_in(&mut self, progress: &mut Progress) -> Result<Polled> {
        self.hear_all(progress)?;
        timeout(POLL_MAX, self.wait_for_records()).await.unwrap_or(Ok(()))?;
        self.hear_all(progress)?;
        let records = std::mem::take(&mut self.records);
        for (part, records) in &records {
            let Some((first, last)) = records.first().zip(records.last()) else { continue };
            progress.polled.entry(part.clone()).or_insert(first.offset..first.offset).end =
                last.offset.plus(1);
        }
        Ok(polled(records))
    }

    /// Handles the consumer's queued events, so that `progress` agrees with its current assignment.
    fn hear_all(&mut self, progress: &mut Progress) -> Result<()> {
        let mut heard = Ok(());
        while let Some(event) = self.consumer.take_event() {
            heard = heard.and(self.on_event(event));
        }
        for keys in self.rebalances.drain(..) {
            let before = progress.polled.len();
            progress.polled.retain(|part, _| key(part).is_none_or(|key| !keys.contains(&key)));
            progress.is_revoked |= progress.polled.len() < before;
            progress.rebalances.push(keys);
        }
        heard
    }

    /// The offsets to commit. A consumer that assigns its own partitions has none: its commits
    /// would move the group's members.
    fn offsets(&mut self, progress: &mut Progress) -> Result<Option<GroupOffsets>> {
        self.hear_all(progress)?;
        if progress.is_revoked {
            bail!("partitions revoked");
        }
        if self.by_hand || progress.polled.is_empty() {
            return Ok(None);
        }
        let member = self.consumer.machine().group_offsets().context("partitions lost")?;
        Ok(Some(GroupOffsets {
            offsets: progress
                .polled
                .iter()
                .map(|(part, range)| (part.clone(), range.end))
                .collect(),
            ..member
        }))
    }

    async fn commit_transaction(
        &mut self,
        progress: &mut Progress,
        offsets: Option<GroupOffsets>,
    ) -> Completion {
        let commits = offsets
            .iter()
            .flat_map(|offsets| &offsets.offsets)
            .filter_map(|(part, next)| Some((key(part)?, Offset(next.0))));
        let commits = commits.collect();
        match self.end(Command::Commit(offsets)).await {
            Some(Ok(())) => {
                let completion =
                    Completion::ok(Action::micro(progress.mops.clone())).committed(commits);
                // The checker follows a member's partitions from poll to poll.
                if progress.mops.iter().any(|mop| matches!(mop, Mop::Poll(_))) {
                    self.with_holding(completion)
                } else {
                    completion
                }
            }
            Some(Err(error @ TransactionError::Aborted(_))) => {
                self.rewind(progress, error.to_string())
            }
            Some(Err(error @ TransactionError::Fatal(_))) => {
                Completion::info(error.to_string()).committed(commits)
            }
            None => Completion::info("the commit timed out").committed(commits),
        }
    }

    /// No commit was requested, so the transaction fails even if the abort does.
    async fn abort(&mut self, progress: &mut Progress, why: String) -> Completion {
        if self.end(Command::Abort).await != Some(Ok(())) {
            self.producer = self.transactor().producer();
        }
        self.rewind(progress, why)
    }

    /// `None` after a timeout.
    async fn end(&mut self, command: Command) -> Option<Result<(), TransactionError>> {
        self.producer.end(command);
        let ended = async {
            loop {
                tokio::select! {
                    biased;
                    event = self.producer.event() => if let Event::Ended(outcome) = event { return outcome },
                    _ = drive(&mut self.consumer) => {}
                }
            }
        };
        timeout(PHASE_MAX, ended).await.ok()
    }

    /// Fails the operation, and makes the consumer return its records again.
    fn rewind(&mut self, progress: &mut Progress, why: String) -> Completion {
        // The first error is the one to report.
        drop(self.hear_all(progress));
        self.records.retain(|(part, _)| !progress.polled.contains_key(part));
        for (part, range) in &progress.polled {
            self.consumer.tell(consumer::Command::Seek {
                part: part.clone(),
                to: Target::Offset(range.start),
            });
        }
        Completion::fail(why)
    }
}
