//! madsim sockets, extended with the network faults that madsim does not model.

pub mod conditions;
mod messages;
mod window;

use super::Sockets;
use crate::fs::AnyFile;
use bytes::BufMut;
use conditions::Barrier;
use klamm_protocol::ApiKey;
use madsim::plugin;
use madsim::rand::{Rng as _, thread_rng};
use madsim::task::NodeId;
use messages::Frames;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use window::Window;

/// The receiving half of a connection.
#[derive(Debug)]
pub struct Reader {
    half: ReadHalf<TcpStream>,
    wire: Arc<Wire>,
    held_until: Option<tokio::time::Instant>,
}

/// The sending half of a connection.
#[derive(Debug)]
pub struct Writer {
    half: WriteHalf<TcpStream>,
    wire: Arc<Wire>,
    frames: Frames,
    was_partial: bool,
    has_unflushed: bool,
}

/// How much of a region is sent at a time.
const PIECE_BYTES: usize = 16 << 10;
/// One write in so many takes only a part, as a full socket does, and that part travels alone.
const PARTIAL_ONE_IN: u32 = 8;
/// An unanswered connection attempt is repeated after this, with doubling intervals: Linux's
/// `tcp_syn_retries`.
const DIAL_AGAIN: Duration = Duration::from_secs(1);
const DIALS_MAX: u32 = 7;
/// How often one looks whether word can get through again.
const LOOK: Duration = Duration::from_millis(200);

/// A listener's port. madsim keeps a port open while a connection that it accepted exists, but a
/// real system refuses connections as soon as the listener closes.
#[derive(Debug)]
pub(super) struct OpenPort(SocketAddr);

impl OpenPort {
    pub(super) fn open(at: SocketAddr) -> Self {
        conditions::open(at);
        window::clear_backlog(at);
        Self(at)
    }
}

impl Drop for OpenPort {
    fn drop(&mut self) {
        conditions::close(self.0);
    }
}

/// The state of the link under a connection.
#[derive(Debug)]
struct Wire {
    here: NodeId,
    local: IpAddr,
    peer: SocketAddr,
    /// Whether its first frame after a login was a fetch: nodes have connections of their own for
    /// those.
    fetches: OnceLock<bool>,
    /// How often the peer's machine had lost power when the connection was made.
    losses: u64,
    /// Something was sent that the peer's system has not confirmed.
    owed: AtomicBool,
    incoming: Window,
    outgoing: Window,
}

impl Wire {
    fn of(stream: &TcpStream) -> Self {
        let peer = stream.peer_addr().expect("it is connected");
        let local = stream.local_addr().expect("it is connected");
        let (incoming, outgoing) = window::windows(local, peer);
        let (losses, owed) = (conditions::losses(peer.ip()), AtomicBool::new(false));
        Self {
            here: plugin::node(),
            local: local.ip(),
            peer,
            fetches: OnceLock::new(),
            losses,
            owed,
            incoming,
            outgoing,
        }
    }

    /// Nothing from the peer arrives.
    fn is_silent(&self) -> bool {
        conditions::barrier(self.here, self.peer.ip()).is_some()
            || conditions::is_powered_off(self.peer.ip())
    }

    /// The peer's machine lost power, and with it this connection.
    fn is_forgotten(&self) -> bool {
        conditions::losses(self.peer.ip()) > self.losses
    }

    /// The peer is gone. Returns when that would be noticed: never, if its machine lost power and
    /// nothing is sent to it.
    async fn end(&self) -> io::Result<()> {
        loop {
            if !self.is_silent() {
                if !self.is_forgotten() {
                    return Ok(());
                }
                if self.owed.load(Ordering::Relaxed) {
                    return Err(io::ErrorKind::ConnectionReset.into());
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Sent bytes were not delivered. The sender gets an error only if the peer's machine can send
    /// a reset.
    fn undelivered(&self, error: io::Error) -> io::Result<()> {
        self.owed.store(true, Ordering::Relaxed);
        if self.is_silent() { Ok(()) } else { Err(error) }
    }
}

pub(super) async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host(address).await?.collect())
}

pub(super) async fn listen(addr: SocketAddr, _: Sockets) -> io::Result<TcpListener> {
    TcpListener::bind(addr).await
}

pub(super) async fn listen_all(port: u16, sockets: Sockets) -> io::Result<TcpListener> {
    listen(([0, 0, 0, 0], port).into(), sockets).await
}

/// Simulated hosts have one name.
pub(crate) fn canonical_name(_: &str) -> Option<String> {
    None
}

pub(super) async fn dial(addr: SocketAddr) -> io::Result<TcpStream> {
    let mut wait = DIAL_AGAIN;
    for _ in 0..DIALS_MAX {
        match conditions::barrier(plugin::node(), addr.ip()) {
            Some(Barrier::Refuses) => return Err(io::ErrorKind::ConnectionRefused.into()),
            None if conditions::is_closed(addr) => {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            None if !conditions::is_powered_off(addr.ip()) => {
                return TcpStream::connect(addr).await;
            }
            Some(Barrier::Drops) | None => tokio::time::sleep(wait).await,
        }
        wait *= 2;
    }
    Err(io::ErrorKind::TimedOut.into())
}

pub(super) fn split(stream: TcpStream) -> (Reader, Writer) {
    let wire = Arc::new(Wire::of(&stream));
    let (reader, writer) = tokio::io::split(stream);
    (
        Reader { half: reader, wire: Arc::clone(&wire), held_until: None },
        Writer {
            half: writer,
            wire,
            frames: Frames::default(),
            was_partial: false,
            has_unflushed: false,
        },
    )
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.wire.incoming.close();
    }
}

impl Reader {
    /// Reads what is there into the spare room of `buf`, which must have some, at least one byte; 0
    /// at the end of the stream.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn read(&mut self, buf: &mut impl BufMut) -> io::Result<usize> {
        // Before any bytes are consumed, because the read may be cancelled at any time.
        if let Some(until) = self.held_until {
            tokio::time::sleep_until(until).await;
            self.held_until = None;
        }
        let got = loop {
            let (mut read, incoming) = (pin!(self.half.read_buf(buf)), &self.wire.incoming);
            match poll_fn(|cx| {
                incoming
                    .held_until()
                    .map_or_else(|| read.as_mut().poll(cx).map(Ok), |until| Poll::Ready(Err(until)))
            })
            .await
            {
                Ok(got) => break got?,
                Err(until) => tokio::time::sleep_until(until).await,
            }
        };
        self.wire.incoming.on_read(got);
        self.held_until = conditions::held_until(self.wire.here, self.wire.peer.ip());
        if self.wire.fetches.get() == Some(&true) {
            self.held_until =
                self.held_until.max(conditions::fetches_held_until(self.wire.here, self.wire.peer));
        }
        if got == 0 {
            self.wire.end().await?;
        }
        Ok(got)
    }
}

impl Writer {
    /// Writes some of `pieces`; returns how many bytes.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn write(&mut self, pieces: &[IoSlice<'_>], _more: bool) -> io::Result<usize> {
        let api = pieces.first().and_then(|frame| frame.get(4..6));
        let is_sasl = [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate]
            .iter()
            .any(|key| api == Some(&key.number().to_be_bytes()));
        if !is_sasl && !self.was_partial {
            self.wire.fetches.get_or_init(|| api == Some(&(ApiKey::Fetch as i16).to_be_bytes()));
        }
        let all: usize = pieces.iter().map(|piece| piece.len()).sum();
        let wanted = if all > 1 && thread_rng().gen_ratio(1, PARTIAL_ONE_IN) {
            thread_rng().gen_range(1..all)
        } else {
            all
        };
        let taken = wanted.min(self.room().await?);
        let is_partial = taken < all;
        self.was_partial = is_partial;
        self.send(pieces, taken).await?;
        if is_partial {
            self.flush().await?;
        }
        Ok(taken)
    }

    /// Sends what was written.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn flush(&mut self) -> io::Result<()> {
        // madsim would send an empty packet, which fails if the peer has closed the connection.
        if !std::mem::take(&mut self.has_unflushed) {
            return Ok(());
        }
        match self.half.flush().await {
            Ok(()) => Ok(()),
            Err(error) => self.wire.undelivered(error),
        }
    }

    /// Writes as much of `bytes` as the socket takes. `None` if it is full.
    pub async fn try_write(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        let len = bytes.len().min(PIECE_BYTES).min(self.wire.outgoing.room());
        if len == 0 {
            return Ok(None);
        }
        self.send(&[IoSlice::new(&bytes[..len])], len).await?;
        self.flush().await?;
        Ok(Some(len))
    }

    /// Always `Unsupported`: the simulated disk has no page cache that would keep the verified
    /// bytes.
    pub fn try_send_file(&mut self, _: &AnyFile, _: u64, _: usize) -> io::Result<Option<usize>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Waits until the socket takes more.
    pub async fn writable(&mut self) -> io::Result<()> {
        self.room().await.map(drop)
    }

    async fn room(&mut self) -> io::Result<usize> {
        if self.wire.outgoing.room() == 0 {
            self.flush().await?;
        }
        Ok(self.wire.outgoing.wait_for_room().await)
    }

    /// Writes the first `len` bytes of `pieces`, unless the connection breaks within them: then
    /// what is before the break still arrives.
    async fn send(&mut self, pieces: &[IoSlice<'_>], len: usize) -> io::Result<()> {
        let torn = conditions::reset_within(len);
        let mut left = torn.unwrap_or(len);
        self.wire.outgoing.on_written(left);
        self.has_unflushed = true;
        for piece in pieces {
            let part = left.min(piece.len());
            self.frames.on_sent(&self.wire, &piece[..part]);
            self.half.write_all(&piece[..part]).await?;
            left -= part;
        }
        if torn.is_none() {
            return Ok(());
        }
        self.flush().await?;
        Err(io::ErrorKind::ConnectionReset.into())
    }
}
