//! Connections between clients and nodes: what is sent one way arrives in that order, late, or not
//! at all.

use crate::model::reference::Question;
use crate::world::actor::ClientId;
use crate::world::chance::Message;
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
use std::collections::VecDeque;

pub use crate::world::actor::LinkId;

/// What a client awaits by a correlation id.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) call: CallId,
    pub(super) api: ApiKey,
    pub(super) version: i16,
    /// What the reference model is to compare the answer with.
    pub(super) question: Option<Box<Question>>,
}

/// An answer on its way out of a node; it leaves when its regions are read and those before it have
/// left.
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
    /// What it calls itself in its requests.
    pub(super) client_id: String,
    /// The client's own name for it.
    pub(super) local: ConnId,
    pub(super) node: u32,
    /// By which of its addresses, if not by its name.
    pub(super) home: Option<u32>,
    /// For what, where the client is a node.
    pub(super) lane: Option<Lane>,
    /// Where it comes in.
    pub(super) listener: ListenerId,
    /// Nothing sent earlier may arrive later.
    pub(super) last_to_node: u64,
    pub(super) last_to_client: u64,
    /// Nothing comes out of it at either end before.
    pub(super) stalled_until: u64,
    /// The node has accepted it, and neither side has ended it.
    pub(super) open: bool,
    pub(super) awaited: SortedMap<CorrelationId, Awaited>,
    pub(super) outgoing: VecDeque<Outgoing>,
    /// Under way, in the order in which it was sent: however long some of it is held, nothing
    /// overtakes it.
    pub(super) to_node: VecDeque<ToNode>,
    pub(super) to_client: VecDeque<BackToClient>,
}

/// The connections that are there. Their names count up, and are their places: several are looked
/// up with each event.
#[derive(Debug, Default)]
pub(super) struct Links(Vec<Option<Box<Link>>>);

impl Links {
    /// Takes in a connection, under a name that none had before.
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

    /// The names of those that are meant, the oldest first.
    pub(super) fn such_as(&self, is_meant: impl Fn(&Link) -> bool) -> Vec<LinkId> {
        (0..)
            .zip(&self.0)
            .filter(|(_, link)| link.as_deref().is_some_and(&is_meant))
            .map(|(id, _)| LinkId(id))
            .collect()
    }
}

/// What travels to a node.
#[derive(Debug)]
pub(super) enum ToNode {
    Connect,
    Request { header: RequestHeader, body: Box<Request>, batches: Vec<Result<Batch, BadBatch>> },
    Close,
}

impl ToNode {
    /// What it is, as far as its way is concerned.
    pub(super) fn message(&self) -> Message {
        match self {
            Self::Connect => Message::Connect,
            Self::Request { header, .. } => Message::of(header.api),
            Self::Close => Message::Close,
        }
    }
}

/// What travels to a client.
#[derive(Debug)]
pub(super) enum BackToClient {
    Connected,
    Response { correlation: CorrelationId, body: Box<Response> },
    Closed,
}

/// Makes a request ready for its way; with `bytes`, through the codec and back.
pub(super) fn departing(header: RequestHeader, body: Request, bytes: bool) -> ToNode {
    let (header, body) = if bytes {
        let frame = encode_request(&header, &body).bytes().expect("clients send no regions");
        decode_request(frame.slice(4..)).expect("what we encode, we decode")
    } else {
        (header, body)
    };
    let batches = batches_of(&body);
    ToNode::Request { header, body: Box::new(body), batches }
}

/// The same for an answer without regions.
pub(super) fn answering(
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
        .expect("what we encode, we decode");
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

/// The file regions that an answer names, in order.
pub(super) fn regions_of(body: &mut Response) -> Vec<Region> {
    let region = |chunk: &Chunk| match chunk {
        Chunk::Region(region) => Some(*region),
        Chunk::Bytes(_) => None,
    };
    records_of(body).flat_map(|records| &records.0).filter_map(region).collect()
}

/// Puts the bytes of its regions into an answer.
pub(super) fn fill(body: &mut Response, mut bytes: bytes::Bytes) {
    for records in records_of(body) {
        for chunk in &mut records.0 {
            if let Chunk::Region(region) = chunk {
                *chunk = Chunk::Bytes(bytes.split_to(region.len as usize));
            }
        }
        // Consumers read one run of bytes.
        if let Some(whole) = records.bytes() {
            *records = Records(vec![Chunk::Bytes(whole)]);
        }
    }
}
