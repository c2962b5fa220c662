//! The halves of a TLS connection. `crate::security::tls` does the handshake.

mod stream;

pub(crate) use stream::{NOT_TLS, Stream};

use super::{Reading, Writing};
use bytes::BufMut;
use rustix::buffer::spare_capacity;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

/// How much is read from a socket or a file, or encrypted, at once.
const PIECE_BYTES: usize = 64 << 10;

/// A connection before its handshake.
#[derive(Debug)]
pub(crate) struct Socket(TcpStream);

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self(stream)
    }

    /// Joins the halves of a new connection.
    pub(crate) fn of(reader: super::Reader, writer: super::Writer) -> Self {
        let (Reading::Plain(reader), Writing::Plain(writer)) = (reader.0, writer.0) else { unreachable!("TLS is started once") };
        Self::new(reader.reunite(writer).expect("they are the halves of one connection"))
    }
}

/// Splits a connection after its handshake.
pub(crate) fn split(stream: Stream) -> (super::Reader, super::Writer) {
    let (reader, writer) = tokio::io::split(stream);
    let (reader, writer) = (Reader(AssertUnwindSafe(reader)), Writer(AssertUnwindSafe(writer)));
    (super::Reader(Reading::Encrypted(reader)), super::Writer(Writing::Encrypted(writer)))
}

#[derive(Debug)]
pub(super) struct Reader(AssertUnwindSafe<ReadHalf<Stream>>);

#[derive(Debug)]
pub(super) struct Writer(AssertUnwindSafe<WriteHalf<Stream>>);

impl Reader {
    /// Takes all records that have arrived, as far as `buf` has room.
    pub(super) async fn read(&mut self, buf: &mut impl BufMut) -> io::Result<usize> {
        let (room, mut got) = (buf.chunk_mut().len(), 0);
        poll_fn(|cx| {
            while got < room {
                match pin!(self.0.read_buf(buf)).poll(cx) {
                    Poll::Ready(Ok(len @ 1..)) => got += len,
                    Poll::Pending if got == 0 => return Poll::Pending,
                    // Many clients close without a TLS alert. Frames have lengths, so a truncation is still noticed.
                    Poll::Ready(Err(error)) if got == 0 && error.kind() != io::ErrorKind::UnexpectedEof => return Poll::Ready(Err(error)),
                    Poll::Ready(_) | Poll::Pending => break,
                }
            }
            Poll::Ready(Ok(got))
        })
        .await
    }
}

impl Writer {
    pub(super) async fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.write_vectored(pieces).await
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.0.flush().await
    }

    /// Encrypts and sends a part of a file that is in the page cache, until the socket is full. `None` if it is full already.
    pub(super) fn try_send_file(
        &mut self,
        cx: &mut Context<'_>,
        file: BorrowedFd<'_>,
        position: u64,
        len: usize,
    ) -> io::Result<Option<usize>> {
        let (mut piece, mut sent) = (Vec::with_capacity(len.min(PIECE_BYTES)), 0);
        while sent < len {
            let Poll::Ready(more) = self.poll_send_piece(cx, file, position + sent as u64, len - sent, &mut piece)? else { break };
            sent += more;
        }
        Ok((sent > 0).then_some(sent))
    }

    fn poll_send_piece(
        &mut self,
        cx: &mut Context<'_>,
        file: BorrowedFd<'_>,
        at: u64,
        len: usize,
        piece: &mut Vec<u8>,
    ) -> Poll<io::Result<usize>> {
        ready!(Pin::new(&mut self.0.0).poll_flush(cx))?;
        piece.clear();
        if rustix::io::pread(file, spare_capacity(piece), at)? == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Pin::new(&mut self.0.0).poll_write(cx, &piece[..len.min(piece.len())])
    }
}

/// Tells the peer that the stream ends here, if the socket has room for that.
impl Drop for Writer {
    fn drop(&mut self) {
        drop(Pin::new(&mut self.0.0).poll_shutdown(&mut Context::from_waker(Waker::noop())));
    }
}
