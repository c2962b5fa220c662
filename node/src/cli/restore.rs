//! `klamm restore`: gives a running cluster the topics, records and group offsets that a lost one
//! left in the bucket.

use super::ask::{self, Bootstrap, check_connection};
use super::failure::Problems;
use super::output::{Output, Table, outln, printable};
use super::{configs, format, time};
use anyhow::{Context as _, Result};
use clap::Args;
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use klamm_config::remote::{Owner, URL};
use klamm_log::remote::Manifest;
use klamm_net::client::admin::Admin;
use klamm_server::remote::restore::{self, Error, Options, Plan, Topic};
use klamm_server::remote::{self, Bucket};
use klamm_sys::clock::Clock;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Restore a lost cluster's topics, records and group offsets from the bucket of tiered storage
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm restore server.properties --dry-run            show what \
                        the bucket holds, and check the cluster
  klamm restore server.properties                      \
                        restore everything
  klamm restore --url file:///mnt/tiered -t orders     restore one topic
  klamm restore server.properties -c retention.ms=-1   keep records that have expired since

The new cluster must be running, with the same remote.log.storage.url. The old cluster's objects \
                        are copied, and never changed.
To resume a restore that failed or was interrupted, run the command again.")]
pub(super) struct Restore {
    /// A node's properties file, for `remote.log.storage.url` and `rsm.config.*`
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Set a property, overriding the file
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// The bucket, overriding `remote.log.storage.url`
    #[arg(long)]
    url: Option<String>,
    /// The old cluster's folder in the bucket; needed only if there are several
    #[arg(long, value_name = "FOLDER", value_parser = owner)]
    from: Option<Owner>,
    /// Restore only this topic; may be repeated
    #[arg(short = 't', long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Replication factor [default: that of each old topic]
    #[arg(short = 'R', long, alias = "replication-factor", value_name = "COUNT", value_parser = clap::value_parser!(i16).range(1..))]
    replicas: Option<i16>,
    /// Replace a config of the tiered topics that it creates; may be repeated
    #[arg(short = 'c', long = "config", value_name = "KEY=VALUE", value_parser = configs::pair)]
    configs: Vec<(String, String)>,
    /// Show what would be restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Succeed even if a partition lacks records that the source has or had
    #[arg(long)]
    accept_incomplete: bool,
    /// Succeed even if a committed transaction may be restored only in part
    #[arg(long)]
    accept_split_transactions: bool,
    /// Do not download the segments first. Corrupt segments and split transactions then go
    /// unnoticed
    #[arg(long)]
    skip_verify: bool,
    /// How long to wait for the cluster at each step
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u32,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

fn owner(text: &str) -> Result<Owner, &'static str> {
    Owner::parse(text).ok_or(
        "expected the 16 hexadecimal digits of a top folder in the bucket; without --from, the \
         command lists them",
    )
}

impl Restore {
    pub(super) fn run(&self) -> Result<()> {
        let ((bucket, url), mut admin) = (self.bucket()?, self.bootstrap.admin()?);
        let options = Options {
            from: self.from,
            topics: self.topics.clone(),
            replication_factor: self.replicas,
            configs: self.configs.iter().cloned().collect(),
            url: Some(url),
            skips_verification: self.skip_verify,
            timeout: Duration::from_secs(self.timeout.into()),
        };
        ask::run(async {
            check_connection(&mut admin).await?;
            let restored = self.restore(&*bucket, &mut admin, &options).await;
            Ok(restored.map_err(|error| {
                Problems(lines(error).iter().map(|line| printable(line)).collect())
            })?)
        })
    }

    fn bucket(&self) -> Result<(Arc<dyn Bucket>, String)> {
        let options: Vec<String> = self
            .options
            .iter()
            .cloned()
            .chain(self.url.iter().map(|url| format!("{URL}={url}")))
            .collect();
        let config = format::load(self.file.as_ref(), &options, false, |_| {})?.config;
        let missing =
            || format!("no bucket is named; give a properties file that sets `{URL}`, or --url");
        let (url, options) = remote::settings(&config).with_context(missing)?;
        Ok((remote::connect(&url, &options)?, url))
    }

    async fn restore(
        &self,
        bucket: &dyn Bucket,
        admin: &mut Admin,
        options: &Options,
    ) -> Result<()> {
        let mut plan = restore::plan(bucket, admin, &Clock::new(), options).await?;
        plan.warnings
            .iter()
            .for_each(|warning| eprintln!("klamm: warning: {}", printable(warning)));
        if !self.dry_run {
            // Draws on a terminal only.
            let style = ProgressStyle::with_template(
                "{bar:40} {bytes}/{total_bytes} {bytes_per_sec} {eta}",
            )
            .expect("a valid template");
            let bar = ProgressBar::new(plan.pending_bytes())
                .with_style(style)
                .with_finish(ProgressFinish::AndClear);
            bar.tick();
            plan = restore::run(plan, bucket, admin, options, &|bytes| bar.inc(bytes))
                .await
                .map_err(|error| {
                    let mut lines = lines(error);
                    lines.push(
                        "the restore is incomplete; run the command again to resume it".to_owned(),
                    );
                    Error { lines }
                })?;
        }
        self.print(&plan);
        let mut lines = Vec::new();
        for (problems, is_accepted, remedy) in [
            (
                plan.shortfalls,
                self.accept_incomplete,
                "the result differs from the source, so keep the source; --accept-incomplete \
                 accepts that",
            ),
            (
                plan.splits,
                self.accept_split_transactions,
                "transactions may be restored only in part; --accept-split-transactions accepts \
                 that",
            ),
        ] {
            if is_accepted {
                problems
                    .iter()
                    .for_each(|problem| eprintln!("klamm: warning: {}", printable(problem)));
            } else if !problems.is_empty() {
                lines.extend(problems.into_iter().chain([remedy.to_owned()]));
            }
        }
        Ok(Error::unless_empty(lines)?)
    }

    fn print(&self, plan: &Plan) {
        let table = Table::new(
            ["TOPIC", "PARTITION", "START", "END", "BYTES", "NEWEST TIMESTAMP"],
            plan.topics.iter().flat_map(rows),
        );
        let empty: Vec<&str> = plan
            .topics
            .iter()
            .filter(|it| it.entry.remote.is_none())
            .map(|it| it.entry.name.as_str())
            .collect();
        let bytes: u64 =
            plan.topics.iter().flat_map(|topic| &topic.manifests).map(Manifest::bytes).sum();
        let (source, time, groups) =
            (plan.source.to_string(), time::format(plan.time), plan.groups());
        if self.output.json {
            let object = json!({
                "source": source, "cluster_id": plan.cluster, "catalog_time": time, "dry_run": self.dry_run, "partitions": table.to_json(),
                "empty_topics": empty, "groups": groups, "bytes": bytes,
            });
            return outln!("{object}");
        }
        outln!("source {source}: cluster id {}, catalog of {time}", printable(&plan.cluster));
        self.output.list(&table, "no tiered topics");
        if !empty.is_empty() {
            outln!("not tiered, so without records: {}", printable(&empty.join(", ")));
        }
        let verb = if self.dry_run { "would restore" } else { "restored" };
        outln!(
            "{verb} {} topic(s) with {}, and the offsets of {groups} group(s)",
            plan.topics.len(),
            HumanBytes(bytes)
        );
    }
}

fn rows(topic: &Topic) -> impl Iterator<Item = [Value; 6]> {
    topic.manifests.iter().enumerate().map(|(partition, manifest)| {
        let newest =
            manifest.segments().iter().map(|segment| segment.max_timestamp).max().map(time::format);
        [
            json!(topic.entry.name),
            json!(partition),
            json!(manifest.start().0),
            json!(manifest.end().0),
            json!(manifest.bytes()),
            json!(newest),
        ]
    })
}

/// The problems that have stopped a restore. They may quote the bucket.
fn lines(error: anyhow::Error) -> Vec<String> {
    match error.downcast() {
        Ok(Error { lines }) => lines,
        Err(error) => vec![format!("{error:#}")],
    }
}
