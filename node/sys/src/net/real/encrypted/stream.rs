//! Runs OpenSSL over a socket. OpenSSL reads from and writes to memory, so that one system call
//! carries several records.

use super::{Failure, PIECE_BYTES, Socket};
use bytes::{Buf as _, BytesMut};
use openssl::error::ErrorStack;
use openssl::ssl::{self, ErrorCode, Ssl, SslRef, SslStream};
use std::future::poll_fn;
use std::io::{self, BufWriter, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The most data that a TLS record holds.
const RECORD_BYTES: usize = 16 << 10;
/// Room for the headers and tags of the records of one write.
const OVERHEAD_BYTES: usize = 256;
/// Only a peer that provokes alerts without reading them gets this far.
const UNSENT_BYTES_MAX: usize = 2 * PIECE_BYTES;

/// A TLS connection. It has no buffers while it is idle. What was written is certain to be sent
/// only after a flush.
#[derive(Debug)]
pub struct Stream {
    tls: SslStream<Buffers>,
    socket: TcpStream,
    /// OpenSSL must not be called again after a fatal error.
    failure: Option<Failure>,
}

impl Stream {
    /// A stream before its handshake.
    pub fn new(connection: Ssl, socket: Socket) -> io::Result<Self> {
        Ok(Self {
            tls: SslStream::new(connection, Buffers::default())?,
            socket: socket.0,
            failure: None,
        })
    }

    /// OpenSSL's state of the connection.
    pub fn connection(&self) -> &SslRef {
        self.tls.ssl()
    }

    /// Drops the TLS state, and returns the socket.
    pub fn into_socket(self) -> TcpStream {
        self.socket
    }

    /// Completes the TLS handshake.
    pub async fn handshake(&mut self) -> io::Result<()> {
        loop {
            let step = self.call(SslStream::do_handshake);
            // After a failure, this sends the alert.
            let sent = poll_fn(|cx| self.poll_send(cx)).await;
            if let (Some(()), ()) = (step?, sent?) {
                return Ok(());
            }
            poll_fn(|cx| self.poll_receive(cx)).await?;
        }
    }

    /// `None` if OpenSSL needs more input.
    fn call<T>(
        &mut self,
        operation: impl FnOnce(&mut SslStream<Buffers>) -> Result<T, ssl::Error>,
    ) -> io::Result<Option<T>> {
        if let Some(why) = self.failure {
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        // OpenSSL would take an error that other code has left in this thread's queue for an error
        // of this connection.
        drop(ErrorStack::get());
        match operation(&mut self.tls) {
            Ok(result) => Ok(Some(result)),
            Err(error) if error.code() == ErrorCode::WANT_READ => Ok(None),
            Err(error) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                *self.failure.insert(Failure::first_cause(&error)),
            )),
        }
    }

    /// Reads ahead, after OpenSSL has taken all that was received.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let received = &mut self.tls.get_mut().received;
        if self.socket.poll_read_ready(cx)?.is_ready() {
            received.reserve(PIECE_BYTES);
            if let Poll::Ready(len) = pin!(self.socket.read_buf(received)).poll(cx)? {
                return Poll::Ready(if len == 0 {
                    Err(io::ErrorKind::UnexpectedEof.into())
                } else {
                    Ok(())
                });
            }
        }
        if received.is_empty() {
            *received = BytesMut::new();
        }
        Poll::Pending
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let unsent = &mut self.tls.get_mut().unsent;
        while !unsent.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => unsent.advance(len),
            }
        }
        *unsent = BytesMut::new();
        Poll::Ready(Ok(()))
    }

    /// Small pieces share a record.
    fn encrypt(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let total = pieces.iter().map(|piece| piece.len()).sum::<usize>().min(PIECE_BYTES);
        self.tls.get_mut().unsent.reserve(total + OVERHEAD_BYTES);
        let (mut records, mut left) =
            (BufWriter::with_capacity(total.min(RECORD_BYTES), Plaintext(self)), total);
        for piece in pieces {
            let len = piece.len().min(left);
            records.write_all(&piece[..len])?;
            left -= len;
        }
        records.flush().map(|()| total)
    }
}

impl AsyncRead for Stream {
    #[expect(
        unsafe_code,
        reason = "initializing the buffer would write every received byte once more"
    )]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            // SAFETY: OpenSSL writes only initialized bytes to the buffer.
            let unfilled = unsafe { into.unfilled_mut() };
            if let Some(len) = self.call(|tls| decrypt(tls, unfilled))? {
                // SAFETY: OpenSSL has written that many.
                unsafe { into.assume_init(len) };
                into.advance(len);
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_receive(cx))?;
        }
    }
}

/// Returns 0 after the peer's closing alert.
fn decrypt(
    tls: &mut SslStream<Buffers>,
    into: &mut [MaybeUninit<u8>],
) -> Result<usize, ssl::Error> {
    tls.ssl_read_uninit(into)
        .or_else(|error| if error.code() == ErrorCode::ZERO_RETURN { Ok(0) } else { Err(error) })
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        let len = self.encrypt(pieces)?;
        let _sent: Poll<()> = self.poll_send(cx)?;
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.tls.get_shutdown().contains(ssl::ShutdownState::SENT) {
            drop(self.call(SslStream::shutdown));
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// Encrypts what is written to it. It never waits for input, which only the reading half may do.
struct Plaintext<'a>(&'a mut Stream);

impl Write for Plaintext<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .call(|tls| tls.ssl_write(bytes))?
            .ok_or_else(|| io::Error::other("the peer sent an incomplete TLS handshake message"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encrypted bytes between OpenSSL and the socket.
#[derive(Debug, Default)]
struct Buffers {
    received: BytesMut,
    unsent: BytesMut,
}

impl Read for Buffers {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            (&mut self.received).reader().read(into)
        }
    }
}

impl Write for Buffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsent.len() > UNSENT_BYTES_MAX {
            return Err(io::Error::other("the peer does not read"));
        }
        self.unsent.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
