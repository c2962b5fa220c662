//! The halves of a TLS connection. `klamm_net::tls` does the handshake.

mod failure;
mod stream;

pub use failure::Failure;
pub use stream::Stream;

use super::{Reading, Writing};
use bytes::BufMut;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

/// How much is read from a socket, or encrypted, at once.
const PIECE_BYTES: usize = 64 << 10;

/// A connection before its handshake.
#[derive(Debug)]
pub struct Socket(TcpStream);

impl Socket {
    /// Wraps a connected socket.
    pub fn new(stream: TcpStream) -> Self {
        Self(stream)
    }

    /// Joins the halves of a new connection.
    pub fn of(reader: super::Reader, writer: super::Writer) -> Self {
        let (Reading::Plain(reader), Writing::Plain(writer)) = (reader.0, writer.0) else {
            unreachable!("TLS is started once")
        };
        Self::new(reader.reunite(writer).expect("they are the halves of one connection"))
    }
}

/// Splits a connection after its handshake.
pub fn split(stream: Stream) -> (super::Reader, super::Writer) {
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
                    // Many clients close without a TLS alert. Frames have lengths, so a truncation
                    // is still noticed.
                    Poll::Ready(Err(error))
                        if got == 0 && error.kind() != io::ErrorKind::UnexpectedEof =>
                    {
                        return Poll::Ready(Err(error));
                    }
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

    /// Encrypts and sends bytes until the socket is full. `None` if it is full already.
    pub(super) fn try_write(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> io::Result<Option<usize>> {
        let mut sent = 0;
        while sent < bytes.len() {
            let Poll::Ready(more) = Pin::new(&mut self.0.0).poll_write(cx, &bytes[sent..])? else {
                break;
            };
            sent += more;
        }
        Ok((sent > 0).then_some(sent))
    }
}

/// Tells the peer that the stream ends here, if the socket has room for that.
impl Drop for Writer {
    fn drop(&mut self) {
        drop(Pin::new(&mut self.0.0).poll_shutdown(&mut Context::from_waker(Waker::noop())));
    }
}
