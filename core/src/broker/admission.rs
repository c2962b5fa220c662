//! Refuses requests that would grow producer state or metadata beyond its limits. Limits on groups are in `coordinator::capacity`.

use super::io::Level;
use super::{Broker, forward};
use crate::config::Properties;
use crate::config::limits::Limits;
use crate::error::ErrorCode;
use crate::partition::{Partition, PartitionId};
use crate::time::{Instant, Throttle};
use crate::wire::api::incremental_alter_configs::AlterableConfig;
use crate::wire::batch::BatchHeader;
use crate::wire::{Request, Response};
use std::time::Duration;

/// A partition accepts this many producers even at the broker's limit, so that a flood on some partitions does not lock out the others.
const PRODUCERS_RESERVED: usize = 32;
/// How long a count of all producers is used. Counting reads every partition.
const RECOUNT: Duration = Duration::from_secs(1);
/// Config changes or reassignments in one request (Kafka's `MAX_RECORDS_PER_USER_OP`).
const CHANGES_MAX: usize = 10_000;
/// Estimated memory of the dynamic configs of all topics, groups and brokers.
const CONFIG_BYTES_MAX: usize = 32 << 20;
/// Estimated memory of one dynamic config, without its strings.
const CONFIG_OVERHEAD: usize = 256;
/// The `config_operation` that removes a config.
const DELETE: i8 = 1;

#[derive(Clone, Debug)]
pub(super) struct Admission {
    limits: Limits,
    /// Producers of all local replicas at the last count, plus those admitted since.
    producers: usize,
    recount_at: Instant,
    warnings: Throttle,
}

impl Admission {
    pub(super) fn new(fixed: &Properties) -> Self {
        Self { limits: Limits::of(fixed), producers: 0, recount_at: Instant::default(), warnings: Throttle::default() }
    }
}

impl Broker {
    /// Whether a leader has room for the producer of this batch. Known producers are never evicted: their retries would be appended twice.
    ///
    /// # Errors
    /// `THROTTLING_QUOTA_EXCEEDED`, as in KIP-936: the client retries, and succeeds when idle producers have expired.
    pub(super) fn admit_producer(&mut self, id: PartitionId, header: &BatchHeader) -> Result<(), ErrorCode> {
        if !header.is_idempotent() {
            return Ok(());
        }
        let Some(log) = self.partitions.get(&id).and_then(Partition::leader).map(|leader| &leader.log) else { return Ok(()) };
        if log.producers().get(header.producer_id).is_some() {
            return Ok(());
        }
        let (admission, here) = (&mut self.admission, log.producers().len());
        if here >= PRODUCERS_RESERVED && admission.recount_at <= self.now.at {
            admission.producers = self.partitions.values().filter_map(Partition::open_log).map(|log| log.producers().len()).sum();
            admission.recount_at = self.now.at.after(RECOUNT);
        }
        let (key, limit) = if here >= admission.limits.partition_producers {
            ("producer.id.max.per.partition", admission.limits.partition_producers)
        } else if here >= PRODUCERS_RESERVED && admission.producers >= admission.limits.broker_producers {
            ("producer.id.max.per.broker", admission.limits.broker_producers)
        } else {
            admission.producers += 1;
            return Ok(());
        };
        let advice = "reuse producers, lower producer.id.expiration.ms or raise the limit";
        self.warn_of_limit(format!("{}: rejecting new producer ids: {key} ({limit}) reached; {advice}", log.name()));
        Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED)
    }

    /// The response to a request that asks the controller for too many changes, or for more configs than fit.
    pub(super) fn refuse_excess(&mut self, request: &Request) -> Option<Response> {
        let Changes { count, bytes } = Changes::of(request);
        let why = if count > CHANGES_MAX {
            format!("it has {count} changes, and the limit is {CHANGES_MAX}")
        } else if bytes > 0 && self.config_bytes() + bytes > CONFIG_BYTES_MAX {
            format!("dynamic configs would exceed {CONFIG_BYTES_MAX} bytes; delete configs that are no longer needed")
        } else {
            return None;
        };
        self.warn_of_limit(format!("rejecting {} request: {why}", request.api().name()));
        forward::refused(request, ErrorCode::POLICY_VIOLATION)
    }

    fn config_bytes(&self) -> usize {
        let image = self.planned();
        let configs = image.configured().flat_map(|resource| image.properties(resource).iter().map(move |config| (resource, config)));
        configs.map(|(resource, (name, value))| config_bytes(&resource.name, name, value)).sum()
    }

    fn warn_of_limit(&mut self, text: String) {
        if self.admission.warnings.allows(self.now.at) {
            self.note(Level::Warn, text);
        }
    }
}

/// What a request asks the controller to write.
#[derive(Default)]
struct Changes {
    count: usize,
    /// Of the configs that it sets.
    bytes: usize,
}

impl Changes {
    fn of(request: &Request) -> Self {
        let mut changes = Self::default();
        let mut add = |resource: &str, name: &str, value: &Option<String>| {
            changes.count += 1;
            changes.bytes += value.as_ref().map_or(0, |value| config_bytes(resource, name, value));
        };
        if let Request::CreateTopics(body) = request {
            body.topics.iter().for_each(|topic| topic.configs.iter().for_each(|c| add(&topic.name, &c.name, &c.value)));
        } else if let Request::AlterConfigs(body) = request {
            body.resources.iter().for_each(|r| r.configs.iter().for_each(|c| add(&r.resource_name, &c.name, &c.value)));
            changes.count = changes.count.max(body.resources.len());
        } else if let Request::IncrementalAlterConfigs(body) = request {
            // Kafka's tools send a deletion with an empty value.
            let value = |c: &'_ AlterableConfig| c.value.clone().filter(|_| c.config_operation != DELETE);
            body.resources.iter().for_each(|r| r.configs.iter().for_each(|c| add(&r.resource_name, &c.name, &value(c))));
            changes.count = changes.count.max(body.resources.len());
        } else if let Request::AlterPartitionReassignments(body) = request {
            changes.count = body.topics.iter().map(|topic| topic.partitions.len()).sum();
        }
        changes
    }
}

fn config_bytes(resource: &str, name: &str, value: &str) -> usize {
    CONFIG_OVERHEAD + resource.len() + name.len() + value.len()
}
