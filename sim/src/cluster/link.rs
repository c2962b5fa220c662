//! Connections between clients and nodes. In each direction, messages arrive in order, but may be
//! delayed or lost.

use crate::world::actor::ClientId;
use crate::world::decisions::Message;
use klamm_core::broker::batches_of;
use klamm_core::broker::io::Lane;
use klamm_log::store::Region;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{CallId, ConnId, CorrelationId, ListenerId};
use klamm_protocol::wire::batch::{BadBatch, Batch};
use klamm_protocol::wire::{Chunk, Records};
use klamm_protocol::{
    ApiKey, Request, RequestHeader, Response, decode_request, decode_response, encode_request,
    encode_response,
};
use klamm_spec::PendingRequest;
use std::collections::VecDeque;

pub use crate::world::actor::LinkId;

/// A client's outstanding request, by correlation id.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) call: CallId,
    pub(super) api: ApiKey,
    pub(super) version: i16,
    /// The request against which the reference model checks the response.
    pub(super) question: Option<Box<PendingRequest>>,
}

/// A response that a node is sending. It is sent once its regions have been read and all earlier
/// responses have been sent.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) correlation: CorrelationId,
    pub(super) body: Response,
    /// The read it waits for.
    pub(super) read: Option<u64>,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) client: ClientId,
    /// The client id in its requests.
    pub(super) client_id: String,
    /// The client's id for this connection.
    pub(super) local: ConnId,
    pub(super) node: u32,
    /// The index of the node's address that was used, or `None` for its host name.
    pub(super) address_index: Option<u32>,
    /// The lane, if the client is a node.
    pub(super) lane: Option<Lane>,
    /// The listener that accepts it.
    pub(super) listener: ListenerId,
    /// The arrival time of the last message sent. Later messages may not arrive before it.
    pub(super) last_to_node: u64,
    pub(super) last_to_client: u64,
    /// Nothing is delivered at either end before this time.
    pub(super) stalled_until: u64,
    /// The node has accepted it, and neither side has closed it.
    pub(super) open: bool,
    pub(super) awaited: SortedMap<CorrelationId, Awaited>,
    pub(super) outgoing: VecDeque<Outgoing>,
    /// Messages in flight, in send order. A delayed message is never overtaken.
    pub(super) to_node: VecDeque<ToNode>,
    pub(super) to_client: VecDeque<ClientMessage>,
}

/// The existing connections. Ids are sequential and index the vector, because each event needs
/// several lookups.
#[derive(Debug, Default)]
pub(super) struct Links(Vec<Option<Box<Link>>>);

impl Links {
    /// Adds a connection under a new id.
    pub(super) fn add(&mut self, link: Link) -> LinkId {
        self.0.push(Some(Box::new(link)));
        LinkId(self.0.len() as u64 - 1)
    }

    pub(super) fn get(&self, id: LinkId) -> Option<&Link> {
        self.0[id.0 as usize].as_deref()
    }

    pub(super) fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        self.0[id.0 as usize].as_deref_mut()
    }

    pub(super) fn remove(&mut self, id: LinkId) -> Option<Box<Link>> {
        self.0[id.0 as usize].take()
    }

    /// The ids of the matching connections, oldest first.
    pub(super) fn matching(&self, is_match: impl Fn(&Link) -> bool) -> Vec<LinkId> {
        (0..)
            .zip(&self.0)
            .filter(|(_, link)| link.as_deref().is_some_and(&is_match))
            .map(|(id, _)| LinkId(id))
            .collect()
    }
}

/// A message in flight to a node.
#[derive(Debug)]
pub(super) enum ToNode {
    Connect,
    Request { header: RequestHeader, body: Box<Request>, batches: Vec<Result<Batch, BadBatch>> },
    Close,
}

impl ToNode {
    /// The kind of message, as the network sees it.
    pub(super) fn message(&self) -> Message {
        match self {
            Self::Connect => Message::Connect,
            Self::Request { header, .. } => Message::of(header.api),
            Self::Close => Message::Close,
        }
    }
}

/// A message in flight to a client.
#[derive(Debug)]
pub(super) enum ClientMessage {
    Connected,
    Response { correlation: CorrelationId, body: Box<Response> },
    Closed,
}

/// Prepares a request for sending. With `bytes`, it is encoded and decoded again.
pub(super) fn prepare_request(header: RequestHeader, body: Request, bytes: bool) -> ToNode {
    let (header, body) = if bytes {
        let frame = encode_request(&header, &body).bytes().expect("clients send no regions");
        decode_request(frame.slice(4..)).expect("an encoded message can be decoded")
    } else {
        (header, body)
    };
    let batches = batches_of(&body);
    ToNode::Request { header, body: Box::new(body), batches }
}

/// Prepares a response without regions for sending, like a request.
pub(super) fn prepare_response(
    awaited: &Awaited,
    correlation: CorrelationId,
    body: Response,
    bytes: bool,
) -> Response {
    if !bytes {
        return body;
    }
    let frame = encode_response(correlation, awaited.version, &body)
        .bytes()
        .expect("regions were read before");
    let (read, body) = decode_response(awaited.api, awaited.version, frame.slice(4..))
        .expect("an encoded message can be decoded");
    assert_eq!(read, correlation);
    body
}

fn records_of(body: &mut Response) -> impl Iterator<Item = &mut Records> {
    let (topics, shared) = if let Response::Fetch(fetch) = body {
        (&mut fetch.responses[..], &mut [][..])
    } else if let Response::ShareFetch(fetch) = body {
        (&mut [][..], &mut fetch.responses[..])
    } else {
        Default::default()
    };
    let fetched = topics
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
        .map(|partition| &mut partition.records);
    fetched
        .chain(
            shared
                .iter_mut()
                .flat_map(|topic| &mut topic.partitions)
                .map(|partition| &mut partition.records),
        )
        .flatten()
}

/// The file regions that a response refers to, in order.
pub(super) fn regions_of(body: &mut Response) -> Vec<Region> {
    let region = |chunk: &Chunk| match chunk {
        Chunk::Region(region) => Some(*region),
        Chunk::Bytes(_) => None,
    };
    records_of(body).flat_map(|records| &records.0).filter_map(region).collect()
}

/// Replaces the regions of a response with their bytes.
pub(super) fn fill(body: &mut Response, mut bytes: bytes::Bytes) {
    for records in records_of(body) {
        for chunk in &mut records.0 {
            if let Chunk::Region(region) = chunk {
                *chunk = Chunk::Bytes(bytes.split_to(region.len as usize));
            }
        }
        // Consumers read contiguous bytes.
        if let Some(whole) = records.bytes() {
            *records = Records(vec![Chunk::Bytes(whole)]);
        }
    }
}
