//! What a driver passes to the broker.

use super::io::{Fetched, Unreachable};
use super::{ProduceBatches, RecordCheck};
use klamm_log::remote::RemoteOutcome;
use klamm_log::store::StoreFault;
use klamm_log::store::Stored;
use klamm_metadata::security::sasl::Verified;
use klamm_protocol::id::{CallId, ConnId, ListenerId, Ticket};
use klamm_protocol::wire::api::fetch::FetchResponse;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::batch::{BadBatch, Batch};
use klamm_protocol::wire::{Records, structure};
use klamm_protocol::{Request, RequestHeader, Response};
use std::net::SocketAddr;
use std::time::Duration;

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
        /// The user that the client's certificate names, if any.
        certificate_name: Option<String>,
    },
    /// A decoded request. The requests of one connection arrive in the order in which they were
    /// received.
    Request {
        /// The connection.
        conn: ConnId,
        /// The API, version, correlation id and client id.
        header: RequestHeader,
        /// The request body.
        body: Request,
        /// The records of a `Produce` request. Empty for other APIs.
        batches: ProduceBatches,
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
        /// For `Fetch`, the complete batches of each partition in response order, with their
        /// checksums verified. Empty for other APIs.
        batches: Fetched,
    },
    /// A store operation completed.
    Stored {
        /// The operation.
        ticket: Ticket,
        /// Its result.
        outcome: Result<Stored, StoreFault>,
    },
    /// A shutdown was requested. The broker finishes outstanding work and then emits
    /// `Halt::Stopped`.
    Stop,
    /// The driver has performed an [`Effect::CheckRecords`](super::Effect::CheckRecords).
    RecordsChecked {
        /// The connection whose request waits for it.
        conn: ConnId,
        /// The check.
        check: Box<RecordCheck>,
    },
    /// The outcome of [`SecurityEvent::VerifyToken`](super::SecurityEvent::VerifyToken).
    TokenVerified {
        /// The connection that waits for it.
        conn: ConnId,
        /// An error is the reason for the audit log, and is not sent to the client.
        outcome: Result<Verified, String>,
    },
    /// The outcome of [`SecurityEvent::ValidateConfigs`](super::SecurityEvent::ValidateConfigs).
    ConfigsValidated {
        /// The connection that waits for it.
        conn: ConnId,
        /// An error is sent to the client.
        outcome: Result<(), String>,
    },
    /// An operation on the bucket completed.
    Remote {
        /// The operation.
        ticket: Ticket,
        /// Its result.
        outcome: RemoteOutcome,
    },
    /// More of a long response has arrived on the connection of a call, whose timeout therefore
    /// starts again.
    Receiving {
        /// The call.
        call: CallId,
    },
    /// The broker only stores this. It ignores the time, does no pending work and emits no effect.
    Report(Report),
}

/// A fact that only the driver can observe, and that affects later inputs.
#[derive(Clone, Debug, Hash)]
pub enum Report {
    /// The time that a connection's last request took. It is charged to its `request_percentage`
    /// quota, if it has one.
    RequestTime {
        /// The connection.
        conn: ConnId,
        /// How long the broker took to handle the input.
        took: Duration,
    },
    /// The log level of the process, for `DescribeConfigs`.
    LogLevel(String),
    /// Whether fetch responses must refer to segment files even for batches that are in memory, so
    /// that unsent responses keep none alive. Initially `false`.
    FetchFromFiles(bool),
}

/// Validates the batches of a request before the broker handles it. Returns one result per
/// partition for `Produce`, and none for other APIs.
///
/// Decompresses every batch, which can be slow. A driver that serves many clients uses
/// [`ProduceBatches::take`] instead.
#[must_use]
pub fn batches_of(body: &Request) -> Vec<Result<Batch, BadBatch>> {
    if let Request::Produce(body) = body { produced_batches(body) } else { Vec::new() }
}

fn produced_batches(produce: &ProduceRequest) -> Vec<Result<Batch, BadBatch>> {
    let checked = |records: &Option<Records>| match records.as_ref().and_then(Records::bytes) {
        Some(bytes) if !bytes.is_empty() => Batch::produced(&bytes).and_then(structure::checked),
        // KIP-98: a produce request holds exactly one batch for each partition.
        Some(_) | None => Err(BadBatch::NotOne),
    };
    produce
        .topic_data
        .iter()
        .flat_map(|topic| &topic.partition_data)
        .map(|partition| checked(&partition.records))
        .collect()
}

/// Extracts the complete batches of a `Fetch` response and verifies their checksums before the
/// broker handles it. A partial batch at the end is dropped, since a byte limit may truncate the
/// last one.
///
/// # Panics
/// If the records are file regions. A received response always has its records in memory.
#[must_use]
pub fn fetched_of(body: &Response) -> Fetched {
    if let Response::Fetch(body) = body { fetched_batches(body) } else { Vec::new() }
}

fn fetched_batches(fetch: &FetchResponse) -> Fetched {
    let checked = |records: &Option<Records>| match records {
        Some(records) => Batch::all(&records.bytes().expect("a received response is in memory")),
        None => Ok(Vec::new()),
    };
    fetch
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| checked(&partition.records))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::api::fetch::{FetchableTopicResponse, PartitionData};
    use klamm_protocol::wire::api::vote::VoteResponse;
    use klamm_protocol::wire::batch::Compression;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};

    fn batch(value: &'static str) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(
            Timestamp(1),
            &Payload { value: Some(Bytes::from_static(value.as_bytes())), ..Payload::default() },
        );
        builder.finish(Identity::NONE)
    }

    fn bytes(batches: &[&Batch]) -> Vec<u8> {
        batches.iter().flat_map(|batch| batch.pieces()).flat_map(|piece| piece.to_vec()).collect()
    }

    fn topic(partitions: Vec<Option<Vec<u8>>>) -> FetchableTopicResponse {
        let data = |records: Option<Vec<u8>>| PartitionData {
            records: records.map(|r| Bytes::from(r).into()),
            ..PartitionData::default()
        };
        FetchableTopicResponse {
            partitions: partitions.into_iter().map(data).collect(),
            ..FetchableTopicResponse::default()
        }
    }

    #[test]
    fn fetch_response_yields_the_complete_batches_of_each_partition() {
        let (a, b) = (batch("a"), batch("b"));
        let mut partial = bytes(&[&a, &b]);
        partial.truncate(partial.len() - 1);
        let mut corrupt = bytes(&[&a, &b]);
        *corrupt.last_mut().expect("not empty") ^= 1;
        let topics = vec![
            topic(vec![Some(bytes(&[&a, &b])), None]),
            topic(vec![Some(corrupt), Some(partial), Some(vec![])]),
        ];
        let fetched =
            fetched_of(&FetchResponse { responses: topics, ..FetchResponse::default() }.into());
        let [complete, null, corrupt, partial, empty] = &fetched[..] else {
            panic!("five partitions: {fetched:?}")
        };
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
