//! One connection to a peer: connects, negotiates versions, writes requests in order, and validates
//! and returns the responses. It ends when it fails, becomes idle, or is dropped.

use super::versions::PeerVersions;
use super::{LinkEvent, LinkId};
use bytes::Bytes;
use klamm_core::broker::fetched_of;
use klamm_core::broker::io::{Fetched, Unreachable};
use klamm_net::buffer_pool::Pool;
use klamm_net::connector::Connector;
use klamm_net::framing::Frames;
use klamm_net::in_flight::{self, InFlight, Outgoing, Requests};
use klamm_protocol::address::Address;
use klamm_protocol::id::CallId;
use klamm_protocol::{ApiKey, Response};
use klamm_sys::net::{self, Reader, Writer};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tracing::{debug, warn};

/// A connection without a call for so long is closed: before the peer closes it, whose
/// `connections.max.idle.ms` is ten minutes by default.
const IDLE_MAX: Duration = Duration::from_mins(5);
/// How often a connection is looked at for idleness.
const LOOK: Duration = Duration::from_mins(1);
/// Answers below this need no room: votes and heartbeats must not wait for large answers to be
/// dealt with. And they are copied, so that a few bytes do not keep all that came in with them.
const SMALL_BYTES: usize = 4 << 10;
/// A long response is reported as arriving once both have passed since the last report. A peer that
/// sends less per timeout counts as unreachable.
const PROGRESS_BYTES: usize = 64 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long a response that is still arriving keeps its room.
const ROOM_TIME_MAX: Duration = Duration::from_secs(1);

/// A connection to be made.
#[derive(Debug)]
pub(super) struct LinkConfig {
    pub(super) link: LinkId,
    pub(super) to: Address,
    pub(super) client_id: String,
    pub(super) connector: Connector,
    /// Not before this time has passed.
    pub(super) pause: Duration,
    /// How long resolving the name and connecting may take.
    pub(super) setup_timeout: Duration,
}

/// What has happened on a connection.
#[derive(Debug)]
pub(super) enum LinkEventKind {
    Connected,
    /// More of a long response has arrived.
    Receiving,
    Answer {
        call: CallId,
        response: Box<Response>,
        batches: Fetched,
        _room: Option<OwnedSemaphorePermit>,
    },
    /// The peer does not support this request. The response may overtake those of earlier ones.
    Withheld {
        call: CallId,
        response: Box<Response>,
    },
    Ended {
        why: Unreachable,
        reason: String,
    },
}

/// Connects, runs the connection and reports how it ended, unless the sender of `gone` was dropped.
pub(super) async fn run(
    config: LinkConfig,
    outgoing: mpsc::UnboundedReceiver<Outgoing>,
    gone: oneshot::Receiver<()>,
    link_events: mpsc::UnboundedSender<LinkEvent>,
    room: Arc<Semaphore>,
) {
    let (why, reason) = tokio::select! {
        biased;
        _ = gone => return,
        end = serve(&config, outgoing, &link_events, room) => end,
    };
    drop(
        link_events
            .send(LinkEvent { link: config.link, kind: LinkEventKind::Ended { why, reason } }),
    );
}

/// Why a connection ended, for the core and for the log.
type End = (Unreachable, String);

async fn serve(
    config: &LinkConfig,
    mut outgoing: mpsc::UnboundedReceiver<Outgoing>,
    link_events: &mpsc::UnboundedSender<LinkEvent>,
    room: Arc<Semaphore>,
) -> End {
    if !config.pause.is_zero() {
        tokio::time::sleep(config.pause).await;
    }
    let (reader, writer) =
        match tokio::time::timeout(config.setup_timeout, connect(&config.to, &config.connector))
            .await
        {
            Ok(Ok(halves)) => halves,
            Ok(Err(end)) => return end,
            Err(_) => {
                return (
                    Unreachable::TimedOut,
                    format!(
                        "connection timed out after {} ms (socket.connection.setup.timeout.ms)",
                        config.setup_timeout.as_millis()
                    ),
                );
            }
        };
    debug!(to = %config.to, "connected");
    let (opens, moves) = (InFlight::default(), AtomicU64::new(0));
    let report = |kind| drop(link_events.send(LinkEvent { link: config.link, kind }));
    report(LinkEventKind::Connected);
    let write = async {
        let mut requests = Requests::new(writer, &config.client_id, &opens);
        let versions = PeerVersions::ask(&mut requests).await?;
        let prepare = |ask: &mut Outgoing| {
            let lowered =
                versions.lower(&ask.request, ask.version).map(|version| ask.version = version);
            lowered
                .map_err(|response| report(LinkEventKind::Withheld { call: ask.call, response }))
                .is_ok()
        };
        requests.write_all(config.connector.session(), &mut outgoing, prepare, |_| {}).await
    };
    // Both halves in one task: neither outlives the other.
    let broke = tokio::select! {
        biased;
        broke = write => broke,
        broke = read(Frames::new(reader, &moves, Pool::default()), &opens, room, report) => broke,
        () = idle(&opens, &moves, LOOK, IDLE_MAX) => return (Unreachable::Lost, "idle connection".to_owned()),
    };
    let reason = match broke {
        Ok(()) => String::new(),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => error.to_string(),
        Err(error) => {
            if error.kind() == io::ErrorKind::InvalidData {
                warn!(to = %config.to, "closed: {error}");
            } else {
                debug!(to = %config.to, "closed: {error}");
            }
            format!("the connection was lost before the first response: {error}")
        }
    };
    (Unreachable::Lost, reason)
}

/// Tries every address of the peer's name. It counts as refused only if all refuse: the peer may be
/// running at one that is unreachable.
async fn connect(to: &Address, connector: &Connector) -> Result<(Reader, Writer), End> {
    let addresses = net::resolve(&to.to_string())
        .await
        .map_err(|error| (Unreachable::Lost, format!("cannot resolve the host name: {error}")))?;
    let halves = net::connect_any(&addresses).await.map_err(|error| {
        let why = if error.kind() == io::ErrorKind::ConnectionRefused {
            Unreachable::Refused
        } else if error.kind() == io::ErrorKind::TimedOut {
            Unreachable::TimedOut
        } else {
            Unreachable::Lost
        };
        (why, error.to_string())
    })?;
    connector.secure(&to.host, halves).await.map_err(|error| (Unreachable::Lost, error.to_string()))
}

async fn read(
    mut frames: Frames<'_>,
    opens: &InFlight,
    room: Arc<Semaphore>,
    report: impl Fn(LinkEventKind),
) -> io::Result<()> {
    loop {
        let len = in_flight::length(&mut frames).await?;
        let (frame, room) = if len < SMALL_BYTES {
            (frames.body(len).await?, None)
        } else {
            receive(&mut frames, len, &room, &report).await?
        };
        let open = opens.next()?;
        let has_records =
            matches!(open.api, ApiKey::Fetch | ApiKey::FetchSnapshot | ApiKey::FetchProducerState);
        let frame = if has_records && frame.len() >= SMALL_BYTES {
            frame
        } else {
            Bytes::copy_from_slice(&frame)
        };
        let Some((call, response)) = open.decode(frame).await? else { continue };
        // Batches are slices of the frame.
        let batches = fetched_of(&response);
        report(LinkEventKind::Answer { call, response: Box::new(response), batches, _room: room });
    }
}

/// Reads a large response, and reports its progress. A slow one gives up its room until it is
/// complete, so that it does not hold up other peers.
async fn receive(
    frames: &mut Frames<'_>,
    len: usize,
    room: &Arc<Semaphore>,
    report: impl Fn(LinkEventKind),
) -> io::Result<(Bytes, Option<OwnedSemaphorePermit>)> {
    let mut permit = Some(take(room, len).await);
    let start = Instant::now();
    let (mut reported_at, mut reported_bytes) = (start, 0);
    let on_progress = |received| {
        let now = Instant::now();
        if received - reported_bytes >= PROGRESS_BYTES && now - reported_at >= PROGRESS_INTERVAL {
            (reported_at, reported_bytes) = (now, received);
            permit.take_if(|_| now - start >= ROOM_TIME_MAX);
            report(LinkEventKind::Receiving);
        }
    };
    let frame = frames.body_with_progress(len, on_progress).await?;
    if permit.is_none() {
        permit = Some(take(room, len).await);
    }
    Ok((frame, permit))
}

/// Room for an answer of `len` bytes; one that is larger than all room is let in alone.
async fn take(room: &Arc<Semaphore>, len: usize) -> OwnedSemaphorePermit {
    let bytes = u32::try_from(len.min(super::ANSWERS_BYTES_MAX)).expect("the room is below 4 GiB");
    Arc::clone(room).acquire_many_owned(bytes).await.expect("the room is never closed")
}

/// Ends when there was no call for `most`; looks every `look`.
pub(super) async fn idle(opens: &InFlight, moves: &AtomicU64, look: Duration, most: Duration) {
    let mut seen = moves.load(Ordering::Relaxed);
    let mut idle = Duration::ZERO;
    while idle < most {
        tokio::time::sleep(look).await;
        let moved = moves.load(Ordering::Relaxed);
        let is_idle = moved == seen && opens.is_empty();
        idle = if is_idle { idle + look } else { Duration::ZERO };
        seen = moved;
    }
}
