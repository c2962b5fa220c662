//! Real sockets.

#[cfg(feature = "http")]
pub mod encrypted;
mod late;

use super::Sockets;
use crate::fs::AnyFile;
use crate::syscalls;
use bytes::BufMut;
use late::LateResults;
use rustix::net::{SendAncillaryBuffer, sockopt};
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::os::fd::AsFd;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::Instant;

/// The receiving half of a connection.
#[derive(Debug)]
pub struct Reader(Reading);

#[derive(Debug)]
enum Reading {
    Plain(OwnedReadHalf),
    #[cfg(feature = "http")]
    Encrypted(encrypted::Reader),
}

/// The sending half of a connection. Dropping it closes the stream for the peer.
#[derive(Debug)]
pub struct Writer(Writing);

#[derive(Debug)]
enum Writing {
    Plain(OwnedWriteHalf),
    #[cfg(feature = "http")]
    Encrypted(encrypted::Writer),
}

/// The system itself knows who listens.
#[derive(Debug)]
pub(super) struct OpenPort;

impl OpenPort {
    pub(super) fn open(_: SocketAddr) -> Self {
        Self
    }
}

/// The limits on concurrent lookups, in total and per name. An unreachable name server blocks a
/// thread long after the caller has given up, and disk operations need the same threads.
const LOOKUPS_MAX: usize = 8;
const LOOKUPS_OF_ONE: usize = 2;
/// How long to wait for a place.
const PLACE: Duration = Duration::from_millis(10);
/// Names that are looked up now.
static LOOKUPS: Mutex<Vec<String>> = Mutex::new(Vec::new());
static LATE: Mutex<LateResults> = Mutex::new(LateResults::new());

/// One look-up that is under way.
struct Lookup(String);

impl Lookup {
    fn begin(name: &str) -> Option<Self> {
        let mut all = LOOKUPS.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room = all.len() < LOOKUPS_MAX
            && all.iter().filter(|other| *other == name).count() < LOOKUPS_OF_ONE;
        has_room.then(|| {
            all.push(name.to_owned());
            Self(name.to_owned())
        })
    }
}

impl Drop for Lookup {
    fn drop(&mut self) {
        let mut all = LOOKUPS.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = all.iter().position(|name| *name == self.0) {
            all.swap_remove(at);
        }
    }
}

pub(super) async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(known) = address.parse() {
        return Ok(vec![known]);
    }
    let late = || LATE.lock().unwrap_or_else(PoisonError::into_inner);
    let lookup = loop {
        if let Some(addresses) = late().get(address, Instant::now()) {
            return Ok(addresses);
        }
        match Lookup::begin(address) {
            Some(lookup) => break lookup,
            None => tokio::time::sleep(PLACE).await,
        }
    };
    let found = tokio::task::spawn_blocking(move || {
        let began = Instant::now();
        let addresses: Vec<SocketAddr> = lookup.0.to_socket_addrs()?.collect();
        late().insert(&lookup.0, &addresses, began, Instant::now());
        Ok(addresses)
    });
    found.await.map_err(io::Error::other)?
}

/// The fully qualified name of `host`, as Java's `getCanonicalHostName` finds it: a reverse lookup
/// that a forward lookup confirms. Blocks.
pub(crate) fn canonical_name(host: &str) -> Option<String> {
    dns_lookup::lookup_host(host).ok()?.find_map(|ip| {
        let name = dns_lookup::lookup_addr(&ip)
            .ok()
            .filter(|name| name.contains('.') && !name.starts_with("localhost"))?;
        dns_lookup::lookup_host(&name).ok()?.any(|confirmed| confirmed == ip).then_some(name)
    })
}

#[expect(clippy::unused_async, reason = "the simulated one waits")]
pub(super) async fn listen(addr: SocketAddr, sockets: Sockets) -> io::Result<TcpListener> {
    listen_on(
        if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?,
        addr,
        sockets,
    )
}

pub(super) async fn listen_all(port: u16, sockets: Sockets) -> io::Result<TcpListener> {
    let both_families = TcpSocket::new_v6().and_then(|socket| {
        sockopt::set_ipv6_v6only(&socket, false)?;
        listen_on(socket, (Ipv6Addr::UNSPECIFIED, port).into(), sockets)
    });
    match both_families {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            listen((Ipv4Addr::UNSPECIFIED, port).into(), sockets).await
        }
        outcome => outcome,
    }
}

fn listen_on(socket: TcpSocket, addr: SocketAddr, sockets: Sockets) -> io::Result<TcpListener> {
    // The port of a process that has just ended can be had at once.
    socket.set_reuseaddr(true)?;
    // Connections inherit both, and agree on a window while they are made: later would be too late.
    if let Some(bytes) = sockets.send_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = sockets.receive_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.bind(addr)?;
    socket.listen(sockets.backlog)
}

pub(super) async fn dial(addr: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect(addr).await
}

pub(super) fn split(stream: TcpStream) -> (Reader, Writer) {
    // Detects a peer that vanished without closing. It can fail only on a connection that is broken
    // already.
    let _ = sockopt::set_socket_keepalive(&stream, true);
    let (reader, writer) = stream.into_split();
    (Reader(Reading::Plain(reader)), Writer(Writing::Plain(writer)))
}

impl Reader {
    /// Reads what is there into the spare room of `buf`, which must have some, at least one byte; 0
    /// at the end of the stream.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn read(&mut self, buf: &mut impl BufMut) -> io::Result<usize> {
        match &mut self.0 {
            Reading::Plain(half) => half.read_buf(buf).await,
            #[cfg(feature = "http")]
            Reading::Encrypted(half) => half.read(buf).await,
        }
    }
}

impl Writer {
    /// Writes some of `pieces`, as much as the socket takes; returns how many bytes. With `more`
    /// the system may wait for what follows before it sends a packet.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn write(&mut self, pieces: &[IoSlice<'_>], more: bool) -> io::Result<usize> {
        let socket: &TcpStream = match &mut self.0 {
            Writing::Plain(half) => (*half).as_ref(),
            #[cfg(feature = "http")]
            Writing::Encrypted(half) => return half.write(pieces).await,
        };
        let flags = syscalls::send_flags(more);
        loop {
            // Most writes find room: only a full socket costs a wait.
            let send = || {
                Ok(rustix::net::sendmsg(
                    socket.as_fd(),
                    pieces,
                    &mut SendAncillaryBuffer::default(),
                    flags,
                )?)
            };
            match socket.try_io(Interest::WRITABLE, send) {
                Err(full) if full.kind() == io::ErrorKind::WouldBlock => socket.writable().await?,
                done => return done,
            }
        }
    }

    /// Sends what was written. Without TLS it has been sent already.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn flush(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Writing::Plain(_) => Ok(()),
            #[cfg(feature = "http")]
            Writing::Encrypted(half) => half.flush().await,
        }
    }

    /// Writes as much of `bytes` as the socket takes without waiting. `None` if it is full.
    pub async fn try_write(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        match &mut self.0 {
            Writing::Plain(half) => unless_full(half.try_write(bytes)),
            #[cfg(feature = "http")]
            Writing::Encrypted(half) => {
                std::future::poll_fn(|cx| half.try_write(cx, bytes).into()).await
            }
        }
    }

    /// Like `try_write`, for up to `len` bytes of a file, which are not copied through the process.
    ///
    /// # Errors
    /// `Unsupported` if the connection or the system cannot do that; `UnexpectedEof` if the file
    /// ends at or before `position`.
    pub fn try_send_file(
        &mut self,
        file: &AnyFile,
        position: u64,
        len: usize,
    ) -> io::Result<Option<usize>> {
        let socket: &TcpStream = match &self.0 {
            Writing::Plain(half) => half.as_ref(),
            #[cfg(feature = "http")]
            Writing::Encrypted(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        let file = file.descriptor().ok_or(io::ErrorKind::Unsupported)?;
        let send = || syscalls::send_file(socket.as_fd(), file, position, len);
        match socket.try_io(Interest::WRITABLE, send) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            sent => unless_full(sent),
        }
    }

    /// Waits until the socket may have room.
    pub async fn writable(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Writing::Plain(half) => half.writable().await,
            #[cfg(feature = "http")]
            Writing::Encrypted(half) => half.flush().await,
        }
    }
}

fn unless_full(sent: io::Result<usize>) -> io::Result<Option<usize>> {
    match sent {
        Err(full) if full.kind() == io::ErrorKind::WouldBlock => Ok(None),
        sent => sent.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(reader: &Reader) -> &TcpStream {
        let Reading::Plain(half) = &reader.0 else { panic!("it has no TLS") };
        half.as_ref()
    }
    use rustix::net::sockopt::{socket_recv_buffer_size, socket_send_buffer_size};
    use std::time::Duration;

    async fn bound(sockets: Sockets) -> (super::super::Listener, SocketAddr) {
        let listener =
            super::super::bind(([127, 0, 0, 1], 0).into(), sockets).await.expect("a free port");
        let at = listener.local_addr().expect("bound");
        (listener, at)
    }

    #[tokio::test]
    async fn connections_have_the_buffers_that_were_set() {
        let sizes = async |send_bytes, receive_bytes| {
            let (listener, at) = bound(Sockets { send_bytes, receive_bytes, backlog: 5 }).await;
            let _client = TcpStream::connect(at).await.expect("it listens");
            let (reader, _writer, _) = listener.accept().await.expect("a connection");
            (
                socket_send_buffer_size(socket(&reader)).expect("a socket"),
                socket_recv_buffer_size(socket(&reader)).expect("a socket"),
            )
        };
        let (send, receive) = sizes(Some(20_000), Some(30_000)).await;
        // Linux doubles them, for its own use.
        assert!(
            [20_000, 40_000].contains(&send) && [30_000, 60_000].contains(&receive),
            "{send} {receive}"
        );
        let (send, receive) = sizes(None, None).await;
        assert!(send > 40_000 && receive > 60_000, "{send} {receive}");
    }

    #[tokio::test]
    async fn both_ends_of_a_connection_use_keep_alive() {
        let (listener, at) =
            bound(Sockets { send_bytes: None, receive_bytes: None, backlog: 5 }).await;
        let (dialled, _writer) = super::super::connect(at).await.expect("it listens");
        let (accepted, ..) = listener.accept().await.expect("a connection");
        for reader in [dialled, accepted] {
            let stream: &TcpStream = socket(&reader);
            assert!(sockopt::socket_keepalive(stream).expect("a socket"));
        }
    }

    #[tokio::test]
    async fn a_silent_first_address_does_not_hold_up_the_second() {
        // A listener whose backlog is full drops further connection requests.
        let (_full, silent) =
            bound(Sockets { send_bytes: None, receive_bytes: None, backlog: 1 }).await;
        let mut waiting = Vec::new();
        while let Ok(stream) =
            tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(silent)).await
        {
            waiting.push(stream);
        }
        let (_listener, working) =
            bound(Sockets { send_bytes: None, receive_bytes: None, backlog: 5 }).await;
        let connected = tokio::time::timeout(
            Duration::from_secs(60),
            super::super::connect_any(&[silent, working]),
        )
        .await;
        let (reader, _) = connected.expect("the second address is tried").expect("it listens");
        assert_eq!(socket(&reader).peer_addr().expect("connected"), working);
    }

    #[tokio::test]
    async fn no_more_connections_wait_than_the_backlog_lets() {
        let (_listener, at) =
            bound(Sockets { send_bytes: None, receive_bytes: None, backlog: 2 }).await;
        let dial = || tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(at));
        let mut waiting = Vec::new();
        while let Ok(stream) = dial().await {
            waiting.push(stream);
            assert!(waiting.len() < 10, "so many wait");
        }
        assert!(!waiting.is_empty());
    }
}
