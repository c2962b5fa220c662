//! The decisions of the administrative commands, and the requests that they rest on.
//!
//! The functions are `async`, but wait only for the caller's [`Brokers`].

pub mod log_dirs;
pub mod offsets;
pub mod reassign;
pub mod reset;
pub mod undated;

use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition,
};
use klamm_protocol::{ApiKey, Call, Request, Response};
use std::fmt::Display;
use std::time::Duration;

/// Access to a real or simulated cluster, for one request at a time.
pub trait Brokers {
    /// Its alternate format (`{:#}`) includes the causes.
    type Error: Display;

    /// An error with this message.
    fn error(message: String) -> Self::Error;

    /// Sends a request to one broker, or to any, in the newest common version up to `version_max`.
    fn send(
        &mut self,
        to: Option<&Address>,
        request: Request,
        version_max: i16,
    ) -> impl Future<Output = Result<Response, Self::Error>>;

    /// The version that [`send`](Self::send) would use.
    fn negotiate(
        &mut self,
        to: &Address,
        api: ApiKey,
        version_max: i16,
    ) -> impl Future<Output = Result<i16, Self::Error>>;

    /// The time on a monotonic clock.
    fn now(&self) -> Instant;

    /// Completes after `duration`.
    fn sleep(&mut self, duration: Duration) -> impl Future<Output = ()>;
}

/// How a command reports to its user.
pub trait Console: Brokers {
    /// The error for a broker's refusal of `what`.
    fn refusal(what: &str, code: ErrorCode, message: Option<&str>) -> Self::Error;

    /// Shows a warning.
    fn warn(message: &str);

    /// A time as it appears in messages.
    fn format_time(time: Timestamp) -> String;
}

/// Like [`Brokers::send`], with the response of the request's type.
pub(crate) async fn call<B: Brokers, C: Call>(
    brokers: &mut B,
    to: Option<&Address>,
    request: C,
    version_max: i16,
) -> Result<C::Response, B::Error> {
    brokers.send(to, request.into(), version_max).await.map(C::response)
}

/// The metadata of `topics`, or of all topics. It creates none.
pub(crate) async fn metadata<B: Brokers>(
    brokers: &mut B,
    topics: Option<&[String]>,
) -> Result<MetadataResponse, B::Error> {
    let named =
        |name: &String| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
    let topics = topics.map(|topics| topics.iter().map(named).collect());
    let request =
        MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    call(brokers, None, request, 12).await
}

fn accept<B: Console>(what: &str, code: ErrorCode, message: Option<&str>) -> Result<(), B::Error> {
    if code.is_none() { Ok(()) } else { Err(B::refusal(what, code, message)) }
}

/// Each partition with the name of its topic.
pub fn partitions(
    metadata: &MetadataResponse,
) -> impl Iterator<Item = (&str, &MetadataResponsePartition)> + Clone {
    metadata.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| (topic.name.as_deref().unwrap_or_default(), it))
    })
}

/// The address of a partition's leader, or a message if it has none.
pub fn leader(metadata: &MetadataResponse, part: &TopicPartition) -> Result<Address, String> {
    let topic = metadata.topics.iter().find(|topic| topic.name.as_deref() == Some(&part.topic));
    let partition = topic
        .and_then(|topic| topic.partitions.iter().find(|p| p.partition_index == part.partition));
    let leader = partition
        .and_then(|p| metadata.brokers.iter().find(|broker| broker.node_id == p.leader_id));
    leader.map(address).ok_or_else(|| {
        format!(
            "{part} has no leader or does not exist; check with `klamm topic describe {}`",
            part.topic
        )
    })
}

/// Where a broker listens.
#[must_use]
pub fn address(broker: &MetadataResponseBroker) -> Address {
    Address { host: broker.host.clone(), port: u16::try_from(broker.port).unwrap_or(0) }
}
