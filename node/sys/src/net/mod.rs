//! The network interface: bind, accept, connect, read, write, flush, and sending a file region. It
//! has a real and a madsim implementation.
//!
//! Real sockets are split without a lock, and use vectored writes and `sendfile`. Under
//! `--cfg madsim`, bytes are sent only on a flush, and there is no `sendfile`: a region is read in
//! pieces as the connection drains, which exposes truncation or deletion during a send.

mod race;
#[cfg(not(madsim))]
mod real;
#[cfg(madsim)]
mod simulated;
mod vectored;
// Tests are built without madsim, which this part of the simulated network does not need.
#[cfg(all(test, not(madsim)))]
#[expect(dead_code, unreachable_pub, reason = "only its tests use it here")]
#[path = "simulated/window.rs"]
mod window;

#[cfg(not(madsim))]
use real as system;
#[cfg(madsim)]
use simulated as system;

pub use race::connect_any;
#[cfg(feature = "http")]
pub use real::encrypted;
use std::io;
use std::net::SocketAddr;
pub(crate) use system::canonical_name;
use system::{OpenPort, split};
pub use system::{Reader, Writer};
use tokio::net::TcpListener;
pub use vectored::write_memory;

#[cfg(madsim)]
pub use simulated::conditions;

/// A bound, listening socket.
#[derive(Debug)]
pub struct Listener {
    listener: TcpListener,
    _open_port: OpenPort,
}

/// What an operator may set of sockets. The simulator has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sockets {
    /// What a connection's system may hold that is not sent (`socket.send.buffer.bytes`); `None`:
    /// as much as the system finds right.
    pub send_bytes: Option<u32>,
    /// The same of what has come and is not read (`socket.receive.buffer.bytes`).
    pub receive_bytes: Option<u32>,
    /// Connections that may wait to be accepted (`socket.listen.backlog.size`); the system may
    /// allow fewer.
    pub backlog: u32,
}

/// Binds `addr` and listens. Port 0 takes a free one.
///
/// # Errors
/// As the system reports: address in use, not ours, not permitted.
pub async fn bind(addr: SocketAddr, sockets: Sockets) -> io::Result<Listener> {
    let listener = system::listen(addr, sockets).await?;
    let door = OpenPort::open(listener.local_addr()?);
    Ok(Listener { listener, _open_port: door })
}

/// Listens on every address of IPv4 and, where the system has it, IPv6.
pub async fn bind_all(port: u16, sockets: Sockets) -> io::Result<Listener> {
    let listener = system::listen_all(port, sockets).await?;
    let door = OpenPort::open(listener.local_addr()?);
    Ok(Listener { listener, _open_port: door })
}

/// Resolves `host:port` to its addresses.
///
/// # Errors
/// The name is unknown.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    system::look_up(address).await
}

/// Opens a connection, with small writes sent at once.
///
/// # Errors
/// Refused, unreachable, or timed out by the system.
pub async fn connect(addr: SocketAddr) -> io::Result<(Reader, Writer)> {
    let stream = system::dial(addr).await?;
    stream.set_nodelay(true)?;
    Ok(split(stream))
}

impl Listener {
    /// The next connection and where it comes from.
    ///
    /// # Errors
    /// A connection that broke before it was taken, or no descriptors left: wait a little and go
    /// on.
    pub async fn accept(&self) -> io::Result<(Reader, Writer, SocketAddr)> {
        let (stream, peer) = self.listener.accept().await?;
        stream.set_nodelay(true)?;
        let (reader, writer) = split(stream);
        // A listener of both families sees an IPv4 client as `::ffff:a.b.c.d`.
        Ok((reader, writer, SocketAddr::new(peer.ip().to_canonical(), peer.port())))
    }

    /// Where it listens.
    ///
    /// # Errors
    /// As the system reports.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
