//! Records messages: sender, receiver, arrival time and the partitions involved.

use super::recording::Recording;
use crate::world::actor::LinkId;
use crate::world::actor::first_error;
use klamm_explore::show;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::{Request, RequestHeader, Response};
use std::collections::VecDeque;
use std::fmt;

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
        let (parts, text) = (self.request_parts(body), self.describe_request(body));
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
        let (parts, text) = (self.response_parts(body), self.describe_response(version, body));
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
    fn describe_request(&self, body: &Request) -> String {
        match body {
            Request::Produce(produce) => format!("acks={}", produce.acks),
            Request::Vote(vote) => {
                let requested = vote.topics.iter().flat_map(|topic| &topic.partitions).next();
                requested.map_or_else(String::new, |it| {
                    let pre = if it.pre_vote { "pre-vote" } else { "vote" };
                    let (node, epoch, end) = (it.replica_id, it.replica_epoch, it.last_offset);
                    format!("{pre} for node {node} in epoch {epoch}, log end offset {end}")
                })
            }
            Request::BeginQuorumEpoch(begin) => {
                let begun = begin.topics.iter().flat_map(|topic| &topic.partitions).next();
                begun.map_or_else(String::new, |it| {
                    format!("node {} is the leader in epoch {}", it.leader_id, it.leader_epoch)
                })
            }
            Request::BrokerHeartbeat(heartbeat) => {
                let wants = if heartbeat.want_fence { ", asks to be fenced" } else { "" };
                format!("metadata offset {}{wants}", heartbeat.current_metadata_offset)
            }
            other => self.describe_group_request(other),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only replication APIs are described")]
    fn describe_response(&self, version: Option<i16>, body: &Response) -> String {
        match body {
            Response::Fetch(fetch) => describe_code(fetch.error_code),
            Response::Produce(_) => String::new(),
            Response::AlterPartition(altered) => describe_code(altered.error_code),
            Response::Vote(vote) => match vote.topics.iter().flat_map(|it| &it.partitions).next() {
                Some(it) if it.vote_granted => format!("granted, epoch {}", it.leader_epoch),
                Some(it) => format!("refused, epoch {}", it.leader_epoch),
                None => describe_code(vote.error_code),
            },
            Response::BrokerHeartbeat(heartbeat) => describe_code(heartbeat.error_code),
            other => match (self.describe_group_response(other), version) {
                (text, Some(version)) if text.is_empty() => {
                    describe_code(first_error(version, other))
                }
                (text, _) => text,
            },
        }
    }

    fn request_parts(&self, body: &Request) -> Vec<(u16, String)> {
        let mut parts = Parts(self, Vec::new());
        if let Request::Fetch(fetch) = body {
            for (topic, it) in flatten(&fetch.topics, |topic| &topic.partitions) {
                let (offset, epoch) = (it.fetch_offset, it.current_leader_epoch);
                let text = format_args!("from offset {offset}, epoch {epoch}");
                parts.add((topic.topic_id, &topic.topic, it.partition), text);
            }
        } else if let Request::Produce(produce) = body {
            for (topic, it) in flatten(&produce.topic_data, |topic| &topic.partition_data) {
                let bytes = it.records.as_ref().map_or(0, Records::len);
                parts.add((topic.topic_id, &topic.name, it.index), format_args!("{bytes} bytes"));
            }
        } else if let Request::AlterPartition(alter) = body {
            for (topic, it) in flatten(&alter.topics, |topic| &topic.partitions) {
                let isr = match it.new_isr_with_epochs.as_slice() {
                    [] => show::list(&it.new_isr),
                    named => show::list(named.iter().map(|state| state.broker_id)),
                };
                let text = format_args!(
                    "proposes ISR {isr}, leader epoch {}, partition epoch {}",
                    it.leader_epoch, it.partition_epoch
                );
                parts.add((topic.topic_id, "", it.partition_index), text);
            }
        }
        parts.1
    }

    fn response_parts(&self, body: &Response) -> Vec<(u16, String)> {
        let mut parts = Parts(self, Vec::new());
        let unless_error =
            |code: ErrorCode, text| if code.is_none() { text } else { describe_code(code) };
        if let Response::Fetch(fetch) = body {
            for (topic, it) in flatten(&fetch.responses, |topic| &topic.partitions) {
                let text = unless_error(it.error_code, describe_fetched(it));
                parts.add((topic.topic_id, &topic.topic, it.partition_index), text);
            }
        } else if let Response::Produce(produce) = body {
            for (topic, it) in flatten(&produce.responses, |topic| &topic.partition_responses) {
                let text = unless_error(it.error_code, format!("at offset {}", it.base_offset));
                parts.add((topic.topic_id, &topic.name, it.index), text);
            }
        } else if let Response::AlterPartition(altered) = body {
            for (topic, it) in flatten(&altered.topics, |topic| &topic.partitions) {
                let text =
                    format!("ISR {}, partition epoch {}", show::list(&it.isr), it.partition_epoch);
                parts.add(
                    (topic.topic_id, "", it.partition_index),
                    unless_error(it.error_code, text),
                );
            }
        }
        parts.1
    }
}

/// The first recorded partitions of a message, each with a description.
struct Parts<'a>(&'a Recording, Vec<(u16, String)>);

impl Parts<'_> {
    fn add(&mut self, (id, name, index): (Uuid, &str, PartitionIndex), text: impl fmt::Display) {
        if self.1.len() < NAMED_MAX {
            self.1.extend(self.0.number_of(id, name, index).map(|it| (it, text.to_string())));
        }
    }
}

/// Each partition with its topic.
fn flatten<'a, T, P: 'a>(
    topics: &'a [T],
    partitions: fn(&T) -> &Vec<P>,
) -> impl Iterator<Item = (&'a T, &'a P)> {
    topics.iter().flat_map(move |topic| partitions(topic).iter().map(move |it| (topic, it)))
}

fn describe_code(code: ErrorCode) -> String {
    if code.is_none() { String::new() } else { code.name().to_owned() }
}

fn describe_fetched(result: &PartitionData) -> String {
    let bytes = result.records.as_ref().map_or(0, Records::len);
    let diverging = &result.diverging_epoch;
    if diverging.epoch.0 >= 0 {
        return format!(
            "diverging epoch {} ends at offset {}",
            diverging.epoch, diverging.end_offset
        );
    }
    format!("{bytes} bytes, high watermark {}", result.high_watermark)
}
