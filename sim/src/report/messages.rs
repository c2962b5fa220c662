//! Records messages: sender, receiver, arrival time and the partitions involved.

use super::recording::Recording;
use crate::world::actor::LinkId;
use crate::world::actor::first_error;
use klamm_explore::show;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::alter_partition::{AlterPartitionRequest, AlterPartitionResponse};
use klamm_protocol::wire::api::fetch::{FetchRequest, FetchResponse, PartitionData};
use klamm_protocol::wire::api::produce::{ProduceRequest, ProduceResponse};
use klamm_protocol::{Request, RequestHeader, Response};
use std::collections::VecDeque;

/// The maximum number of messages. The oldest are dropped first.
const KEPT_MAX: usize = 300_000;
/// The maximum number of partitions listed per message.
const NAMED_MAX: usize = 6;

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Node(u32),
    Client(u32),
}

/// A request or a response.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) sent: u64,
    /// When it was received, if it was.
    pub(super) received: Option<u64>,
    pub(super) from: End,
    pub(super) to: End,
    /// Kafka's name of the API.
    pub(super) api: &'static str,
    pub(super) is_response: bool,
    /// The indexes of its partitions, each with a description.
    pub(super) parts: Vec<(u16, String)>,
    /// A description of the rest.
    pub(super) text: String,
}

/// The recorded messages.
#[derive(Debug, Default)]
pub(super) struct Messages {
    pub(super) kept: VecDeque<Message>,
    /// The number of dropped messages.
    pub(super) dropped: u64,
    /// The numbers of the messages in flight, in order, by connection and direction.
    in_flight: SortedMap<(LinkId, bool), VecDeque<u64>>,
}

impl Messages {
    fn send(&mut self, direction: (LinkId, bool), message: Message) {
        if self.kept.len() == KEPT_MAX {
            self.kept.pop_front();
            self.dropped += 1;
        }
        self.kept.push_back(message);
        let number = self.dropped + self.kept.len() as u64 - 1;
        self.in_flight.entry(direction).or_default().push_back(number);
    }

    fn receive(&mut self, at: u64, direction: (LinkId, bool)) {
        let number = self.in_flight.get_mut(&direction).and_then(VecDeque::pop_front);
        let place = number.and_then(|number| number.checked_sub(self.dropped));
        if let Some(message) = place.and_then(|place| self.kept.get_mut(place as usize)) {
            message.received = Some(at);
        }
    }

    /// Discards the messages in flight on a closed connection.
    fn close(&mut self, link: LinkId) {
        self.in_flight.remove(&(link, true));
        self.in_flight.remove(&(link, false));
    }
}

impl Recording {
    /// Records that a request is sent to a node.
    pub(crate) fn on_request(
        &mut self,
        at: u64,
        link: LinkId,
        (from, to): (End, End),
        header: &RequestHeader,
        body: &Request,
    ) {
        let (parts, text) = self.describe_request(body);
        let api = header.api.name();
        self.messages.send(
            (link, true),
            Message { sent: at, received: None, from, to, api, is_response: false, parts, text },
        );
    }

    /// Records that a node sends a response.
    pub(crate) fn on_response(
        &mut self,
        at: u64,
        link: LinkId,
        (from, to): (End, End),
        version: Option<i16>,
        body: &Response,
    ) {
        let (parts, text) = self.describe_response(version, body);
        let api = body.api().name();
        self.messages.send(
            (link, false),
            Message { sent: at, received: None, from, to, api, is_response: true, parts, text },
        );
    }

    /// Records the arrival of the oldest message in that direction.
    pub(crate) fn on_arrival(&mut self, at: u64, link: LinkId, to_node: bool) {
        self.messages.receive(at, (link, to_node));
    }

    /// Records that a connection is closed.
    pub(crate) fn on_close(&mut self, link: LinkId) {
        self.messages.close(link);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only replication APIs are described")]
    fn describe_request(&self, body: &Request) -> (Vec<(u16, String)>, String) {
        match body {
            Request::Fetch(fetch) => (self.fetch(fetch), String::new()),
            Request::Produce(produce) => (self.produce(produce), format!("acks={}", produce.acks)),
            Request::AlterPartition(requested) => (self.alter_partition(requested), String::new()),
            Request::Vote(vote) => {
                let requested = vote.topics.iter().flat_map(|topic| &topic.partitions).next();
                let description = requested.map(|requested| {
                    let pre = if requested.pre_vote { "pre-vote" } else { "vote" };
                    format!(
                        "{pre} for node {} in epoch {}, log end offset {}",
                        requested.replica_id, requested.replica_epoch, requested.last_offset
                    )
                });
                (Vec::new(), description.unwrap_or_default())
            }
            Request::BeginQuorumEpoch(begin) => {
                let begun = begin.topics.iter().flat_map(|topic| &topic.partitions).next();
                (
                    Vec::new(),
                    begun
                        .map(|begun| {
                            format!(
                                "node {} is the leader in epoch {}",
                                begun.leader_id, begun.leader_epoch
                            )
                        })
                        .unwrap_or_default(),
                )
            }
            Request::BrokerHeartbeat(heartbeat) => {
                let wants = if heartbeat.want_fence { ", asks to be fenced" } else { "" };
                (
                    Vec::new(),
                    format!("metadata offset {}{wants}", heartbeat.current_metadata_offset),
                )
            }
            other => (Vec::new(), self.describe_group_request(other)),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only replication APIs are described")]
    fn describe_response(
        &self,
        version: Option<i16>,
        body: &Response,
    ) -> (Vec<(u16, String)>, String) {
        match body {
            Response::Fetch(fetch) => (self.fetched(fetch), describe_code(fetch.error_code)),
            Response::Produce(produce) => (self.produced(produce), String::new()),
            Response::AlterPartition(altered) => {
                (self.partition_altered(altered), describe_code(altered.error_code))
            }
            Response::Vote(vote) => {
                let result = vote.topics.iter().flat_map(|topic| &topic.partitions).next();
                let description = result.map(|result| {
                    format!(
                        "{}, epoch {}",
                        if result.vote_granted { "granted" } else { "refused" },
                        result.leader_epoch
                    )
                });
                (Vec::new(), description.unwrap_or_else(|| describe_code(vote.error_code)))
            }
            Response::BrokerHeartbeat(heartbeat) => {
                (Vec::new(), describe_code(heartbeat.error_code))
            }
            other => {
                let error = || version.map(|version| describe_code(first_error(version, other)));
                (
                    Vec::new(),
                    Some(self.describe_group_response(other))
                        .filter(|text| !text.is_empty())
                        .or_else(error)
                        .unwrap_or_default(),
                )
            }
        }
    }

    fn fetch(&self, fetch: &FetchRequest) -> Vec<(u16, String)> {
        let all = fetch
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |requested| (topic, requested)));
        let description = all.filter_map(|(topic, requested)| {
            let number = self.number_of(topic.topic_id, &topic.topic, requested.partition)?;
            Some((
                number,
                format!(
                    "from offset {}, epoch {}",
                    requested.fetch_offset, requested.current_leader_epoch
                ),
            ))
        });
        description.take(NAMED_MAX).collect()
    }

    fn fetched(&self, fetch: &FetchResponse) -> Vec<(u16, String)> {
        let all = fetch
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |result| (topic, result)));
        let description = all.filter_map(|(topic, result)| {
            Some((
                self.number_of(topic.topic_id, &topic.topic, result.partition_index)?,
                describe_fetched(result),
            ))
        });
        description.take(NAMED_MAX).collect()
    }

    fn produce(&self, produce: &ProduceRequest) -> Vec<(u16, String)> {
        let all = produce
            .topic_data
            .iter()
            .flat_map(|topic| topic.partition_data.iter().map(move |data| (topic, data)));
        let description = all.filter_map(|(topic, data)| {
            let bytes = data.records.as_ref().map_or(0, klamm_protocol::wire::Records::len);
            Some((
                self.number_of(topic.topic_id, &topic.name, data.index)?,
                format!("{bytes} bytes"),
            ))
        });
        description.take(NAMED_MAX).collect()
    }

    fn produced(&self, produce: &ProduceResponse) -> Vec<(u16, String)> {
        let all = produce
            .responses
            .iter()
            .flat_map(|topic| topic.partition_responses.iter().map(move |result| (topic, result)));
        let description = all.filter_map(|(topic, result)| {
            let text = if result.error_code.is_none() {
                format!("at offset {}", result.base_offset)
            } else {
                describe_code(result.error_code)
            };
            Some((self.number_of(topic.topic_id, &topic.name, result.index)?, text))
        });
        description.take(NAMED_MAX).collect()
    }

    fn alter_partition(&self, requested: &AlterPartitionRequest) -> Vec<(u16, String)> {
        let all = requested
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |requested| (topic, requested)));
        let description = all.filter_map(|(topic, requested)| {
            let new: Vec<i32> = match requested.new_isr_with_epochs.as_slice() {
                [] => requested.new_isr.iter().map(|id| id.0).collect(),
                named => named.iter().map(|state| state.broker_id.0).collect(),
            };
            let text = format!(
                "proposes ISR {}, leader epoch {}, partition epoch {}",
                show::list(new),
                requested.leader_epoch,
                requested.partition_epoch
            );
            Some((self.number_of(topic.topic_id, "", requested.partition_index)?, text))
        });
        description.take(NAMED_MAX).collect()
    }

    fn partition_altered(&self, altered: &AlterPartitionResponse) -> Vec<(u16, String)> {
        let all = altered
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |result| (topic, result)));
        let description = all.filter_map(|(topic, result)| {
            let isr: Vec<i32> = result.isr.iter().map(|id| id.0).collect();
            let granted =
                format!("ISR {}, partition epoch {}", show::list(isr), result.partition_epoch);
            let text = if result.error_code.is_none() {
                granted
            } else {
                describe_code(result.error_code)
            };
            Some((self.number_of(topic.topic_id, "", result.partition_index)?, text))
        });
        description.take(NAMED_MAX).collect()
    }
}

fn describe_code(code: ErrorCode) -> String {
    if code.is_none() { String::new() } else { code.name().to_owned() }
}

fn describe_fetched(result: &PartitionData) -> String {
    if !result.error_code.is_none() {
        return describe_code(result.error_code);
    }
    let bytes = result.records.as_ref().map_or(0, klamm_protocol::wire::Records::len);
    let diverging = &result.diverging_epoch;
    if diverging.epoch.0 >= 0 {
        return format!(
            "diverging epoch {} ends at offset {}",
            diverging.epoch, diverging.end_offset
        );
    }
    format!("{bytes} bytes, high watermark {}", result.high_watermark)
}
