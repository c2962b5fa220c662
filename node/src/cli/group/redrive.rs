//! `klamm group redrive`: sends a share group's dead letters back to their source partitions.
//!
//! Each transaction holds some records, and the offset of their dead letters in a consumer group of
//! its own. So a run that is interrupted or repeated handles no dead letter twice.

mod fetch;
mod sources;
mod writer;

use super::{describe, share};
use crate::cli::configs::{self, GROUP};
use crate::cli::confirm::{self, Confirm};
use crate::cli::failure::fail_if_any;
use crate::cli::offsets::{self, Offsets};
use crate::cli::output::{outln, printable};
use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use fetch::fetch;
use klamm_client::producer::{NewRecord, Token};
use klamm_config::group_keys::{ERRORS_DEADLETTERQUEUE_TOPIC_NAME, SHARE_ISOLATION_LEVEL};
use klamm_net::client::admin::Admin;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::records::dead_letter::{DeadLetter, REDRIVE_GROUP_PREFIX};
use sources::{Obstacle, Sources};
use std::collections::BTreeSet;
use writer::Writer;

/// A transaction ends with the record that exceeds this.
const TRANSACTION_BYTES: usize = 8 << 20;

#[derive(Debug, Args)]
pub(super) struct Redrive {
    /// Group id
    #[arg(value_parser = crate::cli::ask::group_id)]
    group: String,
    /// Also send records to compacted topics, and copies that their source does not confirm
    #[arg(long)]
    force: bool,
    /// Skip a record that cannot be sent now, instead of stopping before it
    #[arg(long)]
    skip: bool,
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

        let id = format!("{REDRIVE_GROUP_PREFIX}{}", self.group);
        let positions = advance(admin, &id, &starts).await?;
        let count = offsets::distance(&positions, &ends);
        if count == 0 {
            outln!("sent 0 record(s) back to their source partitions");
            return Ok(());
        }
        let mut warnings = vec![format!(
            "{name}: this appends {} of {} to their source partitions, where every group reads \
             them again",
            confirm::records(Some(count)),
            printable(topic)
        )];
        if configs::value(&described, SHARE_ISOLATION_LEVEL.name) != Some("read_committed") {
            warnings.push(format!(
                "{name}: if this is interrupted, the group gets some records twice, unless it has \
                 share.isolation.level=read_committed"
            ));
        }
        let sources = Sources::new(admin, found.starts, self.force).await?;
        if !self.confirm.approve(&warnings)? {
            return Ok(());
        }
        let mut run = Run {
            writer: Writer::start(admin, &id, &sources, Compression::None).await?,
            // An earlier run's last transaction has ended only now.
            positions: advance(admin, &id, &positions).await?,
            group: self.group,
            id,
            sources,
            skips: self.skip,
            seen: BTreeSet::new(),
            sent: 0,
            skipped: 0,
            problems: Vec::new(),
        };
        for (part, end) in &ends {
            run.send_back(admin, part, *end).await?;
        }
        outln!("sent {} record(s) back to their source partitions", run.sent);
        if run.skipped > 0 {
            run.problems.push(format!(
                "skipped {} dead letter(s), which stay in {}",
                run.skipped,
                printable(topic)
            ));
        }
        fail_if_any(&run.problems)
    }
}

/// Where the dead letters from `starts` on begin that no run has handled.
async fn advance(admin: &mut Admin, id: &str, starts: &Offsets) -> Result<Offsets> {
    let committed = describe::find_committed(admin, id).await?;
    let position = |part, start: Offset| committed.get(part).map_or(start, |at| start.max(*at));
    Ok(starts.iter().map(|(part, start)| (part.clone(), position(part, *start))).collect())
}

struct Run {
    group: String,
    /// The transactional id, and the id of the consumer group.
    id: String,
    sources: Sources,
    skips: bool,
    writer: Writer,
    positions: Offsets,
    /// A broker that retries can write a dead letter twice.
    seen: BTreeSet<(TopicPartition, Option<Uuid>, Offset)>,
    sent: usize,
    skipped: usize,
    problems: Vec<String>,
}

/// What a transaction takes of the dead letters of one fetch.
struct Selection {
    records: Vec<NewRecord>,
    /// The dead letter before which it ends, and why.
    cut: Option<(Offset, Cut)>,
}

enum Cut {
    Full,
    NeedsCodec(Compression),
    Stopped(String),
}

impl Run {
    /// Handles the dead letters of one partition of the dead-letter topic, up to `end`.
    async fn send_back(
        &mut self,
        admin: &mut Admin,
        part: &TopicPartition,
        end: Offset,
    ) -> Result<()> {
        while self.positions[part] < end {
            let from = self.positions[part];
            let fetched = fetch(admin, part, from).await?;
            if fetched.next == from {
                bail!("{part} has no record at offset {from} any more; run the command again");
            }
            let records = fetched.records.into_iter().filter(|(offset, _)| *offset < end);
            let letters =
                records.filter_map(|(offset, it)| Some((offset, DeadLetter::decode(it)?)));
            let Selection { records, cut } = self.select(admin, letters.collect()).await?;
            let next = cut.as_ref().map_or(fetched.next.min(end), |(offset, _)| *offset);
            let (count, topics) = (records.len(), topics_of(&records));
            let offsets = Offsets::from([(part.clone(), next)]);
            self.writer.commit(&self.id, records, offsets).await.map_err(|error| {
                anyhow!(
                    "stopped after {} record(s), at offset {from} of {part}, writing to [{topics}]: \
                     {error}; the next run continues there",
                    self.sent
                )
            })?;
            self.sent += count;
            self.positions.insert(part.clone(), next);
            match cut {
                None | Some((_, Cut::Full)) => {}
                Some((_, Cut::NeedsCodec(codec))) => {
                    self.writer = Writer::start(admin, &self.id, &self.sources, codec).await?;
                    // Another run may have had the transactional id in between.
                    self.positions = advance(admin, &self.id, &self.positions).await?;
                }
                Some((offset, Cut::Stopped(why))) => {
                    self.problems.push(format!("stopped at offset {offset} of {part}: {why}"));
                    break;
                }
            }
        }
        Ok(())
    }

    async fn select(
        &mut self,
        admin: &mut Admin,
        letters: Vec<(Offset, DeadLetter)>,
    ) -> Result<Selection> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (at, letter) in letters {
            let identity = (letter.source.clone(), letter.topic_id, letter.offset);
            if letter.group != self.group || self.seen.contains(&identity) {
                continue;
            }
            let record =
                format!("offset {} of {}", letter.offset, printable(&letter.source.to_string()));
            let cut = match self.sources.judge(admin, &letter).await? {
                Ok(_) if bytes > TRANSACTION_BYTES => Cut::Full,
                Ok((_, codec)) if codec != self.writer.codec => Cut::NeedsCodec(codec),
                Ok((payload, _)) => {
                    bytes += payload.bytes_max();
                    let (topic, partition) = (letter.source.topic, Some(letter.source.partition));
                    records.push(NewRecord {
                        token: Token(0),
                        topic,
                        partition,
                        timestamp: None,
                        payload,
                    });
                    self.seen.insert(identity);
                    continue;
                }
                Err(Obstacle::Doubt(why)) if !self.skips => Cut::Stopped(format!(
                    "not sending {record}, because {why}; use --force or --skip"
                )),
                Err(Obstacle::Temporary(why)) if !self.skips => Cut::Stopped(format!(
                    "cannot send {record}, because {why}; change that, or use --skip"
                )),
                Err(Obstacle::Final(why) | Obstacle::Doubt(why) | Obstacle::Temporary(why)) => {
                    eprintln!("klamm: warning: skipping {record}: {why}");
                    self.skipped += 1;
                    continue;
                }
            };
            return Ok(Selection { records, cut: Some((at, cut)) });
        }
        Ok(Selection { records, cut: None })
    }
}

fn topics_of(records: &[NewRecord]) -> String {
    let topics: BTreeSet<&str> = records.iter().map(|record| &*record.topic).collect();
    Vec::from_iter(topics).join(", ")
}
