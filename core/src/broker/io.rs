//! The interface between the broker and its driver: inputs and effects.
//!
//! No effect depends on the completion of another: the broker holds a dependent effect back until the `Stored` input arrives. A driver may
//! therefore start each effect as soon as it is polled, in order per connection and per log.

use crate::id::{CallId, ConnId, CorrelationId, ListenerId, Ticket};
use crate::store::{StoreFault, StoreOp, Stored};
use crate::wire::batch::{BadBatch, Batch};
use crate::wire::extension::Extension;
use crate::wire::{ApiKey, Records, Request, RequestHeader, Response, structure};
use std::net::SocketAddr;

pub use crate::net::{Lane, Peer, Unreachable};

/// Validates the batches of a request before the broker handles it. Returns one result per partition for `Produce`, and none for other APIs.
///
/// Decompresses every batch, which can be slow. A driver that serves many clients uses [`ProduceBatches`](super::ProduceBatches) instead.
#[must_use]
pub fn batches_of(body: &Request) -> Vec<Result<Batch, BadBatch>> {
    let Request::Produce(produce) = body else { return Vec::new() };
    let checked = |records: &Option<Records>| match records.as_ref().and_then(Records::bytes) {
        Some(bytes) if !bytes.is_empty() => Batch::produced(&bytes).and_then(structure::checked),
        // KIP-98: a produce request holds exactly one batch for each partition.
        Some(_) | None => Err(BadBatch::NotOne),
    };
    produce.topic_data.iter().flat_map(|topic| &topic.partition_data).map(|partition| checked(&partition.records)).collect()
}

/// The batches of a `Fetch` response, per partition in response order. A corrupt batch fails only its own partition.
pub type Fetched = Vec<Result<Vec<Batch>, BadBatch>>;

/// Extracts the complete batches of a `Fetch` response and verifies their checksums before the broker handles it. A partial batch at the end
/// is dropped, since a byte limit may truncate the last one.
///
/// # Panics
/// If the records are file regions. A received response always has its records in memory.
#[must_use]
pub fn fetched_of(body: &Response) -> Fetched {
    let Response::Fetch(fetch) = body else { return Vec::new() };
    let checked = |records: &Option<Records>| match records {
        Some(records) => Batch::all(&records.bytes().expect("a received response is in memory")),
        None => Ok(Vec::new()),
    };
    fetch.responses.iter().flat_map(|topic| &topic.partitions).map(|partition| checked(&partition.records)).collect()
}

/// Whether a call goes to a controller listener. Other calls go to the inter-broker listener, whose security protocol may differ.
#[must_use]
pub fn is_for_controller(lane: Lane, api: ApiKey, version: i16) -> bool {
    match lane {
        Lane::Quorum | Lane::Metadata => true,
        Lane::Replica => false,
        // Brokers get the requests of transactions, and the controller's probes.
        Lane::Control | Lane::Forward => api != ApiKey::ApiVersions && Extension::of(api, version).is_none(),
    }
}

/// An event that the driver passes to the broker.
#[derive(Clone, Debug, Hash)]
pub enum Input {
    /// The instant returned by `deadline()` has been reached. Spurious ticks are allowed.
    Tick,
    /// A client connected.
    Opened {
        /// The id of the new connection.
        conn: ConnId,
        /// The listener that accepted it.
        listener: ListenerId,
        /// The client's address.
        peer: SocketAddr,
    },
    /// A decoded request. The requests of one connection arrive in the order in which they were received.
    Request {
        /// The connection.
        conn: ConnId,
        /// The API, version, correlation id and client id.
        header: RequestHeader,
        /// The request body.
        body: Request,
        /// For `Produce`, the batch of each partition in request order, with its checksum verified. Empty for other APIs.
        batches: Vec<Result<Batch, BadBatch>>,
    },
    /// A connection was closed. No more responses are sent on it.
    Closed {
        /// The connection.
        conn: ConnId,
    },
    /// A call to another node completed or failed.
    Answer {
        /// The call.
        call: CallId,
        /// The response, or why there is none.
        outcome: Result<Response, Unreachable>,
        /// For `Fetch`, the complete batches of each partition in response order, with their checksums verified. Empty for other APIs.
        batches: Fetched,
    },
    /// A store operation completed.
    Stored {
        /// The operation.
        ticket: Ticket,
        /// Its result.
        outcome: Result<Stored, StoreFault>,
    },
    /// A shutdown was requested. The broker finishes outstanding work and then emits `Halt::Stopped`.
    Stop,
}

/// An action that the driver performs for the broker.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Sends a response. The responses of a connection are emitted in request order.
    Reply {
        /// The connection.
        conn: ConnId,
        /// The correlation id of the request.
        correlation: CorrelationId,
        /// The API version of the request.
        version: i16,
        /// The response. It may contain file regions.
        body: Response,
    },
    /// A request without a response (acks=0) is complete and no longer counts as in flight.
    Done {
        /// The connection.
        conn: ConnId,
        /// The correlation id of the request.
        correlation: CorrelationId,
    },
    /// Stops reading from a connection.
    Mute {
        /// The connection.
        conn: ConnId,
    },
    /// Resumes reading from a connection.
    Unmute {
        /// The connection.
        conn: ConnId,
    },
    /// Sends a request to another node. The core handles the timeout. Calls to one peer are delivered and completed in order.
    Call {
        /// Identifies the call in `Input::Answer`.
        call: CallId,
        /// The target node, and which connection to it to use.
        to: Peer,
        /// The API version: the highest in `ApiKey::versions`, unless the peer is known to be older.
        version: i16,
        /// The request body.
        body: Request,
    },
    /// Abandons a call by closing its connection. Other calls in flight on that connection fail as lost.
    HangUp {
        /// The call.
        call: CallId,
    },
    /// Submits an operation to the store.
    Store {
        /// Identifies the operation in `Input::Stored`.
        ticket: Ticket,
        /// The operation.
        op: StoreOp,
    },
    /// Closes a connection.
    Close {
        /// The connection.
        conn: ConnId,
        /// The reason, for logging.
        why: &'static str,
    },
    /// Writes a log line.
    Note {
        /// The severity.
        level: Level,
        /// The message.
        text: String,
    },
    /// Stops the process immediately.
    Halt {
        /// The reason.
        why: Halt,
    },
}

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// A normal state change.
    Info,
    /// A condition that may need attention.
    Warn,
    /// Data is lost, or a resource is offline.
    Error,
}

/// Why a broker stops itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Halt {
    /// A requested shutdown is complete and all data is on disk. The store may write the clean shutdown marker.
    Stopped,
    /// Registration timed out. All data is on disk, as with `Stopped`.
    Unregistered {
        /// The cause, and what the operator can do.
        why: String,
    },
    /// The directory of the metadata log, or the last log directory, is offline.
    DirsOffline {
        /// The cause.
        why: String,
    },
    /// The metadata log cannot be read.
    Metadata {
        /// The cause.
        why: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;
    use crate::wire::api::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
    use crate::wire::api::vote::VoteResponse;
    use crate::wire::batch::Compression;
    use crate::wire::record::{BatchBuilder, Identity, Payload};
    use bytes::Bytes;

    fn batch(value: &'static str) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(Timestamp(1), &Payload { value: Some(Bytes::from_static(value.as_bytes())), ..Payload::default() });
        builder.finish(Identity::NONE)
    }

    fn bytes(batches: &[&Batch]) -> Vec<u8> {
        batches.iter().flat_map(|batch| batch.pieces()).flat_map(|piece| piece.to_vec()).collect()
    }

    fn topic(partitions: Vec<Option<Vec<u8>>>) -> FetchableTopicResponse {
        let data = |records: Option<Vec<u8>>| PartitionData { records: records.map(|r| Bytes::from(r).into()), ..PartitionData::default() };
        FetchableTopicResponse { partitions: partitions.into_iter().map(data).collect(), ..FetchableTopicResponse::default() }
    }

    #[test]
    fn fetch_response_yields_the_complete_batches_of_each_partition() {
        let (a, b) = (batch("a"), batch("b"));
        let mut partial = bytes(&[&a, &b]);
        partial.truncate(partial.len() - 1);
        let mut corrupt = bytes(&[&a, &b]);
        *corrupt.last_mut().expect("not empty") ^= 1;
        let topics = vec![topic(vec![Some(bytes(&[&a, &b])), None]), topic(vec![Some(corrupt), Some(partial), Some(vec![])])];
        let fetched = fetched_of(&FetchResponse { responses: topics, ..FetchResponse::default() }.into());
        let [complete, null, corrupt, partial, empty] = &fetched[..] else { panic!("five partitions: {fetched:?}") };
        assert_eq!(complete, &Ok(vec![a.clone(), b]));
        assert_eq!((null, empty), (&Ok(vec![]), &Ok(vec![])));
        assert!(matches!(corrupt, Err(BadBatch::Crc { .. })), "{corrupt:?}");
        assert_eq!(partial, &Ok(vec![a]));
    }

    #[test]
    fn other_responses_have_no_batches() {
        assert_eq!(fetched_of(&VoteResponse::default().into()), []);
    }
}
