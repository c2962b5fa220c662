//! Checks JSON input against the topic that it goes to, so that a copy keeps its partitions and is
//! not deleted for its timestamps.

use super::{PartitionerArg, Produce, Timestamps};
use crate::cli::ask::{accept, reach};
use crate::cli::configs::{self, TOPIC};
use crate::cli::record_json::Input;
use crate::cli::time;
use anyhow::{Context as _, Result, bail};
use klamm_client::partitioner::{by_crc32, by_key};
use klamm_net::client::admin::Admin;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponseTopic,
};
use klamm_sys::poll_until;

#[derive(Debug)]
pub(super) struct Destination {
    name: String,
    partitions: u32,
    /// `None` if records do not expire by their timestamps, or that is not known.
    retention_ms: Option<i64>,
    /// The usual hash functions that have put each key so far into the partition that its line
    /// names.
    hashes: Vec<fn(&[u8], u32) -> PartitionIndex>,
    has_warned: bool,
}

impl Destination {
    /// Has the topic created, as the producer would.
    pub(super) async fn describe(admin: &mut Admin, name: &str) -> Result<Self> {
        let partitions = count_partitions(admin, name).await?;
        let settings = configs::describe(admin, None, TOPIC, name).await.unwrap_or_else(|why| {
            eprintln!(
                "klamm: warning: cannot check the timestamps against the topic's retention: {why:#}"
            );
            Vec::new()
        });
        let value = |key| configs::value(&settings, key).unwrap_or_default();
        let expires = value("cleanup.policy").contains("delete")
            && value("message.timestamp.type") == "CreateTime";
        let retention_ms = value("retention.ms").parse().ok().filter(|ms| expires && *ms >= 0);
        Ok(Self {
            name: name.to_owned(),
            partitions,
            retention_ms,
            hashes: vec![by_key, by_crc32],
            has_warned: false,
        })
    }

    /// Leaves the input's partition only if it is to be kept.
    pub(super) fn check(&mut self, options: &Produce, input: &mut Input) -> Result<()> {
        if let Some(timestamp) = input.timestamp.filter(|_| options.timestamps == Timestamps::Check)
        {
            self.check_age(timestamp, input.is_copy)?;
        }
        let is_placed = options.partition.is_some()
            || options.partitioner.is_some_and(|it| it != PartitionerArg::Input);
        input.partition = input.partition.filter(|_| !is_placed);
        let Some(partition) = input.partition else { return Ok(()) };
        let (name, choices) = (
            &self.name,
            "`--partitioner built-in` for Java's hash, or `--partitioner crc32` for librdkafka's",
        );
        if partition.0.unsigned_abs() >= self.partitions {
            bail!(
                "`{name}` has no partition {partition}; to keep the partitions, add some with \
                 `klamm topic grow`; to partition by key, add {choices}"
            );
        }
        if let Some(key) = input
            .payload
            .key
            .as_ref()
            .filter(|key| options.partitioner.is_none() && !key.is_empty())
        {
            self.hashes.retain(|hash| hash(key, self.partitions) == partition);
            if self.hashes.is_empty() {
                bail!(
                    "the record is from partition {partition}, but its key belongs to another one \
                     of `{name}`; add `--partitioner input` to keep the partitions, {choices}"
                );
            }
        }
        Ok(())
    }

    /// Refuses the copy of a record, because its original may be deleted next.
    fn check_age(&mut self, timestamp: Timestamp, is_copy: bool) -> Result<()> {
        let Some(ms) = self.retention_ms.filter(|ms| time::now().0 - timestamp.0 > *ms) else {
            return Ok(());
        };
        let (name, date) = (&self.name, time::format(timestamp));
        let problem = format!(
            "a record of {date} has expired in `{name}` (retention.ms={ms}), and would be deleted \
             within a day; run `klamm topic configure {name} --set retention.ms=-1` first, or add \
             `--timestamps now` or `--timestamps keep`"
        );
        if is_copy {
            bail!(problem);
        }
        if !std::mem::replace(&mut self.has_warned, true) {
            eprintln!("klamm: warning: {problem}");
        }
        Ok(())
    }
}

async fn count_partitions(admin: &mut Admin, name: &str) -> Result<u32> {
    let topic =
        poll_until!(reach(), look_up(admin, name).await?, |it| !it.error_code.is_retriable());
    accept(&format!("cannot produce to `{name}`"), topic.error_code, None)?;
    Ok(u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX))
}

async fn look_up(admin: &mut Admin, name: &str) -> Result<MetadataResponseTopic> {
    let topics =
        Some(vec![MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    let response = admin.call(request, 12).await?;
    let topic = response.topics.into_iter().next();
    topic.with_context(|| format!("the broker's response does not include `{name}`"))
}
