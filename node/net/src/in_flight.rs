//! The client side of a connection to a peer or broker: writes requests in order and matches
//! responses to them.
//!
//! The caller sets limits and timeouts, and handles failures.

use crate::connector::{Session, Transport};
use crate::framing::Frames;
use bytes::Bytes;
use klamm_protocol::id::{CallId, CorrelationId};
use klamm_protocol::wire::Chunk;
use klamm_protocol::{ApiKey, Request, RequestHeader, Response, decode_response, encode_request};
use klamm_sys::net::{Writer, write_memory};
use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};

/// A longer answer is taken for a broken one.
const FRAME_BYTES_MAX: usize = 1 << 30;
/// Requests that are written together.
const AT_ONCE: usize = 64;
/// Gives the requests of a login the correlation id that Java reserves for them.
const LOGIN_CALL: CallId = CallId(i32::MAX as u64);

/// A request to be written.
#[derive(Debug)]
pub struct Outgoing {
    /// Identifies the request to the caller.
    pub call: CallId,
    /// The API version.
    pub version: i16,
    /// The request's body.
    pub request: Box<Request>,
    /// Whether an answer will come: none does to a Produce request with acks=0.
    pub answered: bool,
}

/// A request that has no answer yet.
#[derive(Debug)]
pub struct SentRequest {
    /// Identifies the request to the caller.
    pub call: CallId,
    /// The request's API.
    pub api: ApiKey,
    /// The API version.
    pub version: i16,
    /// Who gets the response in place of the caller: a SASL login, or the negotiation of versions.
    pub login: Option<oneshot::Sender<Response>>,
}

/// Answers come in the order of their requests.
#[derive(Debug, Default)]
pub struct InFlight(Mutex<VecDeque<SentRequest>>);

impl InFlight {
    /// A request is about to be written.
    pub fn push(&self, open: SentRequest) {
        self.lock().push_back(open);
    }

    /// Whether nothing is waited for.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// The request that the next answer is for.
    pub fn next(&self) -> io::Result<SentRequest> {
        self.lock()
            .pop_front()
            .ok_or_else(|| malformed("received a response with no request in flight".to_owned()))
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<SentRequest>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl SentRequest {
    /// Decodes its response. `None` if that was part of a login, and has been passed on.
    pub async fn decode(self, frame: Bytes) -> io::Result<Option<(CallId, Response)>> {
        let name = self.api.name();
        let (correlated, response) = decode_response(self.api, self.version, frame)
            .map_err(|error| malformed(format!("malformed {name} response: {error}")))?;
        if correlated != correlation(self.call) {
            return Err(malformed(format!("{name} response has an unexpected correlation id")));
        }
        let Some(login) = self.login else { return Ok(Some((self.call, response))) };
        drop(login.send(response));
        // A rejection is followed by the end of the stream. The writing half reports the rejection
        // first.
        tokio::task::yield_now().await;
        Ok(None)
    }
}

/// Writes requests. The reading half finds them in `opens`.
pub struct Requests<'a> {
    writer: Writer,
    client_id: &'a str,
    opens: &'a InFlight,
    chunks: VecDeque<Chunk>,
}

impl<'a> Requests<'a> {
    /// `opens` is shared with the reading half.
    pub fn new(writer: Writer, client_id: &'a str, opens: &'a InFlight) -> Self {
        Self { writer, client_id, opens, chunks: VecDeque::new() }
    }

    /// Writes requests until `outgoing` is closed, logging in first whenever that is due. `prepare`
    /// may change a request, or withhold it by returning `false`. Calls `left` when a request
    /// without a response has been sent.
    pub async fn write_all(
        mut self,
        mut session: Session,
        outgoing: &mut mpsc::UnboundedReceiver<Outgoing>,
        prepare: impl Fn(&mut Outgoing) -> bool,
        left: impl Fn(CallId),
    ) -> io::Result<()> {
        let (mut batch, mut unanswered) = (Vec::with_capacity(AT_ONCE), Vec::new());
        while outgoing.recv_many(&mut batch, AT_ONCE).await > 0 {
            session.renew(&mut self).await?;
            batch.retain_mut(&prepare);
            for Outgoing { call, version, request, answered } in batch.drain(..) {
                if answered {
                    self.opens.push(SentRequest { call, api: request.api(), version, login: None });
                } else {
                    unanswered.push(call);
                }
                self.encode(call, version, &request);
            }
            self.send().await?;
            unanswered.drain(..).for_each(&left);
        }
        Ok(())
    }

    fn encode(&mut self, call: CallId, version: i16, request: &Request) {
        let header = RequestHeader::new(
            request.api(),
            version,
            correlation(call),
            Some(self.client_id.to_owned()),
        );
        self.chunks.extend(encode_request(&header, request).chunks);
    }

    async fn send(&mut self) -> io::Result<()> {
        while !self.chunks.is_empty() {
            write_memory(&mut self.writer, &mut self.chunks).await?;
        }
        self.writer.flush().await
    }
}

impl Transport for Requests<'_> {
    async fn exchange(&mut self, version: i16, request: Request) -> io::Result<Response> {
        let (login, response) = oneshot::channel();
        self.opens.push(SentRequest {
            call: LOGIN_CALL,
            api: request.api(),
            version,
            login: Some(login),
        });
        self.encode(LOGIN_CALL, version, &request);
        self.send().await?;
        response.await.map_err(|_| io::ErrorKind::UnexpectedEof.into())
    }
}

/// The length of the next answer; its body is not there yet.
pub async fn length(frames: &mut Frames<'_>) -> io::Result<usize> {
    let length = frames.length().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    let fits = usize::try_from(length).ok().filter(|len| *len <= FRAME_BYTES_MAX);
    fits.ok_or_else(|| malformed(format!("invalid response size of {length} bytes")))
}

fn malformed(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The low 32 bits of a call's name.
#[expect(clippy::cast_possible_truncation, reason = "the low bits are what is wanted")]
fn correlation(call: CallId) -> CorrelationId {
    CorrelationId(call.0 as i32)
}
