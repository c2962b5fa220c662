//! One client connection: cuts frames, decodes, checks batches, hands requests to the core, and
//! sends the answers that come back.
//!
//! Decides nothing about a request. Closes the connection itself if the peer breaks the protocol,
//! sends or reads too slowly, or is idle for too long; each reason is logged.

mod budget;
mod flow;
mod login;
mod receive;
mod respond;
mod send;

use crate::driver::{Event, Link, Out};
use crate::security::{Gate, Listener};
use crate::slow_lane::{Admission, SlowLane};
pub(crate) use budget::Budget;
use budget::{Announced, ORDINARY_BYTES_MAX};
use bytes::Bytes;
use flow::{Arrived, Flow, OWN_BYTES};
use klamm_core::broker::{Input, ProduceBatches, RecordCheck};
use klamm_net::buffer_pool::Pool;
use klamm_net::framing::{self, Frames, SHORT_BYTES_MAX};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::guard;
use klamm_protocol::id::{ConnId, ListenerId};
use klamm_protocol::wire::api::api_versions::{ApiVersion, ApiVersionsResponse};
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::work::Work;
use klamm_protocol::{
    ApiKey, Request, RequestError, RequestHeader, Response, decode_request, encode_response,
};
use klamm_store::Files;
use klamm_sys::clock::Clock;
use klamm_sys::latency::Meter;
use klamm_sys::net::{Reader, Writer};
use klamm_sys::offload::{INLINE_WORK, Lane, Offload, SHORT_WORK};
use receive::{Received, receive};
use respond::respond;
use send::Sender;
use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::{debug, warn};

/// How often a connection is checked for idleness and hoarding.
const LOOK: Duration = Duration::from_secs(15);
/// How long a request may hold memory that other connections are waiting for.
const CONTENDED_HOLD_MAX: Duration = Duration::from_secs(30);
/// How long requests with acks=0 are still served after their sender has closed the connection.
const LINGER_MAX: Duration = Duration::from_secs(30);
/// The inline budget of a produce request is at most a base plus a multiple of its size, so that
/// tiny requests cannot take much time.
const INLINE_WORK_BASE: u64 = 256 << 10;
const INLINE_WORK_PER_BYTE: u64 = 1 << 10;

/// What all connections of a node share.
pub(crate) struct Shared {
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) files: Files,
    pub(crate) budget: Budget,
    pub(crate) slow_lane: SlowLane,
    pub(crate) gate: Gate,
    pub(crate) pool: Pool,
    pub(crate) offload: Offload,
    pub(crate) frame_bytes_max: usize,
    pub(crate) idle_max: Option<Duration>,
    pub(crate) clock: Clock,
    pub(crate) meter: Arc<Meter>,
    /// Dropped with the last connection and listener.
    pub(crate) _leave: mpsc::Sender<()>,
}

/// Who a connection is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Name {
    pub(crate) conn: ConnId,
    pub(crate) listener: ListenerId,
    pub(crate) peer: SocketAddr,
}

/// Why a connection ended: words for the log, and whether an operator should see them.
struct End {
    why: Cow<'static, str>,
    fault: bool,
}

impl End {
    fn quiet(why: impl Into<Cow<'static, str>>) -> Self {
        Self { why: why.into(), fault: false }
    }

    fn fault(why: impl Into<Cow<'static, str>>) -> Self {
        Self { why: why.into(), fault: true }
    }
}

impl From<std::io::Error> for End {
    fn from(error: std::io::Error) -> Self {
        Self::quiet(error.to_string())
    }
}

/// Serves a connection until it ends.
pub(crate) async fn serve(
    shared: &Shared,
    name: Name,
    security: &Listener,
    reader: Reader,
    writer: Writer,
) {
    let Some(revoked) = shared.gate.enter(security).await else {
        return debug!(peer = %name.peer, "rejected a connection: the listener's dynamic TLS configs are not applied yet");
    };
    let Some((reader, writer, user, distrust)) =
        security.accept(reader, writer, name.peer.ip()).await
    else {
        return;
    };
    let login_bytes_max =
        security.sasl.as_ref().map(|sasl| sasl.frame_bytes_max.min(shared.frame_bytes_max));
    let (out, answers) = mpsc::unbounded_channel();
    // Only the driver keeps the channel open. When it drops its sender, the last responses are sent
    // and the connection ends.
    let aside = out.downgrade();
    let Name { conn, listener, peer } = name;
    let (checks, to_check) = mpsc::unbounded_channel();
    if shared
        .events
        .send(Event::Opened { conn, listener, peer, user, link: Link::new(out, checks) })
        .await
        .is_err()
    {
        return;
    }
    debug!(%conn, %peer, "connected");
    let flow = Arc::new(Flow::new());
    // Both halves in one task: neither outlives the other, and a wake-up serves both.
    let end = tokio::select! {
        biased;
        () = revoked => End::quiet("it was admitted with TLS settings that a dynamic config had replaced"),
        why = distrust.wait() => End::fault(why),
        end = respond(shared, &flow, Sender::new(writer, shared.files.clone()), answers) => end,
        end = ask(shared, &flow, conn, Frames::new(reader, flow.moves(), shared.pool.clone()), &aside, login_bytes_max) => end,
        end = run_checks(shared, &flow, conn, to_check) => end,
        end = watch(shared, &flow) => end,
    };
    if end.fault {
        warn!(%conn, %peer, "closed: {}", end.why);
    } else {
        debug!(%conn, %peer, "closed: {}", end.why);
    }
    drop(shared.events.send(Event::Input(Input::Closed { conn })).await);
}

/// The reading half: hands on requests in the order of their bytes. A SASL listener has a
/// `login_bytes_max`.
async fn ask(
    shared: &Shared,
    flow: &Flow,
    conn: ConnId,
    mut frames: Frames<'_>,
    aside: &mpsc::WeakUnboundedSender<Out>,
    login_bytes_max: Option<usize>,
) -> End {
    let mut reading = Reading { shared, flow, conn, aside, work: 0, is_unacknowledged: false };
    if let Some(bytes_max) = login_bytes_max
        && let Err(end) = Box::pin(reading.log_in(&mut frames, bytes_max)).await
    {
        return end;
    }
    loop {
        let handed_on = match receive(shared, flow, &mut frames).await {
            Ok(Some(received)) => reading.submit(received).await,
            Ok(None) => Err(End::quiet("disconnected by the peer")),
            Err(end) => Err(end),
        };
        let Err(end) = handed_on else { continue };
        if reading.is_unacknowledged {
            // Closing would drop requests that still wait for a check or a log, and their sender
            // expects no response.
            drop(tokio::time::timeout(LINGER_MAX, flow.quiet()).await);
        }
        return end;
    }
}

/// The state of the reading half.
struct Reading<'a> {
    shared: &'a Shared,
    flow: &'a Flow,
    conn: ConnId,
    aside: &'a mpsc::WeakUnboundedSender<Out>,
    /// Spent on records since this task last yielded.
    work: u64,
    /// The last request was a produce request with acks=0.
    is_unacknowledged: bool,
}

/// A decoded request.
enum Decoded {
    Produce(ProduceRequest, ProduceBatches, Work),
    Other(Request),
}

impl Reading<'_> {
    async fn submit(&mut self, received: Received<'_>) -> Result<(), End> {
        let Self { shared, flow, conn, .. } = *self;
        let Received { announced, frame, mut charge, mut place, is_expensive } = received;
        let (api, at) = (announced.api, shared.clock.at());
        let decoded = if let Some(lane) = announced.decoding_lane() {
            shared.offload.run(lane, move || decode(&announced, frame, is_expensive)).await?
        } else {
            decode(&announced, frame, is_expensive)
        };
        self.is_unacknowledged =
            matches!(&decoded, Ok((_, Decoded::Produce(body, ..))) if body.acks == 0);
        let event = match decoded {
            Ok((header, Decoded::Produce(body, batches, work))) => {
                if !is_expensive {
                    self.count_work(&work);
                }
                let partitions = body.topic_data.iter().map(|topic| topic.partition_data.len());
                flow.widen(&mut place, partitions.sum()).await;
                // The records' memory is released once they are appended. The rest of the request
                // lives until it is answered, but is worth counting only if it is large.
                let record_bytes = guard!(MemoryHeldUntilAck, batches.bytes());
                let rest = announced.len.saturating_sub(record_bytes);
                let held = (rest > OWN_BYTES).then(|| charge.split(rest));
                flow.begin(place, Arrived { api: header.api, at, charge: held });
                let input = Input::Request { conn, header, body: body.into(), batches };
                Event::Produce { conn, input, charge }
            }
            Ok((header, Decoded::Other(body))) => {
                let admission = self.admit(&announced).await;
                flow.begin(place, Arrived { api: header.api, at, charge: Some(charge) });
                let batches = ProduceBatches::default();
                let input = Input::Request { conn, header, body, batches };
                Event::Request { conn, input, admission }
            }
            Err(RequestError::UnsupportedVersion(header)) if header.api == ApiKey::ApiVersions => {
                drop((place, charge));
                flow.quiet().await;
                // A peer that does not read these responses is not read from either.
                flow.begin(flow.place(api).await, Arrived { api: header.api, at, charge: None });
                if let Some(out) = self.aside.upgrade() {
                    drop(out.send(Out::Aside { frame: unsupported(&header) }));
                }
                return Ok(());
            }
            Err(refused) => return Err(End::fault(refused.to_string())),
        };
        shared.events.send(event).await.map_err(|_| End::quiet("the node is shutting down"))?;
        if self.work >= INLINE_WORK {
            self.work = 0;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Counts the work of decoding a produce request on this task.
    fn count_work(&mut self, work: &Work) {
        self.work += work.spent();
        if work.is_exceeded() {
            self.flow.mark_expensive();
        }
    }

    /// Waits until a request other than Produce may enter the decision loop. Requests of other
    /// nodes never wait.
    async fn admit(&self, request: &Announced) -> Admission {
        if request.is_from_node {
            return self.flow.history.admit();
        }
        // Behind an unanswered request it would be decided later, as part of another input, and its
        // cost would not be measured.
        self.flow.turn(request).await;
        if request.len > SHORT_BYTES_MAX || self.flow.history.is_slow() {
            self.shared.slow_lane.admit(&self.flow.history).await
        } else {
            self.flow.history.admit()
        }
    }
}

/// Decodes a frame and, unless `is_expensive`, checks its records as far as the inline budget
/// reaches.
fn decode(
    announced: &Announced,
    frame: Bytes,
    is_expensive: bool,
) -> Result<(RequestHeader, Decoded), RequestError> {
    // Only Produce keeps slices of what was received. Whatever else keeps some must not keep a
    // shared or pooled buffer with it.
    let frame = if announced.is_produce() || announced.len > ORDINARY_BYTES_MAX {
        frame
    } else {
        Bytes::copy_from_slice(&frame)
    };
    let (header, body) = decode_request(frame)?;
    let Request::Produce(mut body) = body else { return Ok((header, Decoded::Other(body))) };
    let units = INLINE_WORK.min(INLINE_WORK_BASE + announced.len as u64 * INLINE_WORK_PER_BYTE);
    let mut work = Work::new(if is_expensive { 0 } else { units });
    let batches = ProduceBatches::take(&mut body, framing::held_by(announced.len), &mut work);
    Ok((header, Decoded::Produce(body, batches, work)))
}

/// Runs the record checks that the core asks for. Ends only if that is impossible.
async fn run_checks(
    shared: &Shared,
    flow: &Flow,
    conn: ConnId,
    mut checks: mpsc::UnboundedReceiver<Box<RecordCheck>>,
) -> End {
    let mut lane = Lane::Short;
    while let Some(check) = checks.recv().await {
        let (check, (), spent) =
            match shared.offload.complete(lane, check, |check, work| check.run(work)).await {
                Ok(done) => done,
                Err(error) => return End::fault(format!("cannot check records: {error}")),
            };
        // The next request probably resembles this one.
        lane = if spent > SHORT_WORK { Lane::Long } else { Lane::Short };
        if spent > INLINE_WORK {
            flow.mark_expensive();
        }
        drop(shared.events.send(Event::Input(Input::RecordsChecked { conn, check })).await);
    }
    // The driver is gone: the writing half ends the connection after its last responses.
    std::future::pending().await
}

/// KIP-511: the response to an unsupported version of ApiVersions lists the supported ones, in
/// version 0.
fn unsupported(header: &RequestHeader) -> Bytes {
    let versions = ApiKey::ApiVersions.versions();
    let known = ApiVersion {
        api_key: ApiKey::ApiVersions.number(),
        min_version: *versions.start(),
        max_version: *versions.end(),
    };
    let body = ApiVersionsResponse {
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        api_keys: vec![known],
        ..ApiVersionsResponse::default()
    };
    encode_response(header.correlation, 0, &Response::ApiVersions(body))
        .bytes()
        .expect("it refers to no file")
}

/// Ends when the connection is idle for too long, or a parked request keeps memory from other
/// connections for too long.
async fn watch(shared: &Shared, flow: &Flow) -> End {
    let pause = shared.idle_max.map_or(LOOK, |idle| idle.min(LOOK));
    let mut seen = flow.moves().load(Ordering::Relaxed);
    let mut idle = Duration::ZERO;
    loop {
        tokio::time::sleep(pause).await;
        let moves = flow.moves().load(Ordering::Relaxed);
        idle = if moves == seen { idle + pause } else { Duration::ZERO };
        seen = moves;
        if flow.holds_contended_memory(shared.clock.at(), CONTENDED_HOLD_MAX) {
            let seconds = CONTENDED_HOLD_MAX.as_secs();
            return End::fault(format!(
                "a request has held memory for over {seconds} s that other connections are \
                 waiting for"
            ));
        }
        if guard!(IdleNeverClosed, shared.idle_max.is_some_and(|max| idle >= max)) {
            return End::quiet("idle for longer than `connections.max.idle.ms`");
        }
    }
}
