//! Cuts what a connection receives into frames, in either direction. Knows lengths, and nothing of
//! what is in a frame.

use crate::buffer_pool::Pool;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use klamm_sys::net;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes of a frame's length.
const LENGTH_BYTES: usize = 4;
/// The room that an idle connection keeps.
const ROOM_MIN: usize = 4 << 10;
/// A smaller rest of memory is not worth a read.
const REST_MIN: usize = 512;
/// The room that a busy connection reads into, unless a frame is longer.
const ROOM_MAX: usize = 64 << 10;
/// The longest frame that is read into that room.
pub const SHORT_BYTES_MAX: usize = ROOM_MAX - LENGTH_BYTES;

/// How much memory a frame of `len` bytes may keep, as long as any part of it is kept.
pub fn held_by(len: usize) -> usize {
    len.max(ROOM_MAX)
}

/// The receiving side of a connection, frame by frame.
#[derive(Debug)]
pub struct Frames<'a> {
    /// Counts the reads that brought something.
    moves: &'a AtomicU64,
    pool: Pool,
    reader: net::Reader,
    buf: BytesMut,
    /// How much is read at once: grows with traffic that fills it, shrinks with traffic that does
    /// not.
    room: usize,
}

impl<'a> Frames<'a> {
    /// `moves` counts the reads that return bytes.
    pub fn new(reader: net::Reader, moves: &'a AtomicU64, pool: Pool) -> Self {
        Self { moves, pool, reader, buf: BytesMut::new(), room: ROOM_MIN }
    }

    /// The length of the next frame, whose body is not there yet; `None` where the peer has closed
    /// between two frames.
    pub async fn length(&mut self) -> io::Result<Option<i32>> {
        while self.buf.len() < LENGTH_BYTES {
            if self.fill(LENGTH_BYTES).await? == 0 {
                return if self.buf.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
        Ok(Some(i32::from_be_bytes(self.buf[..LENGTH_BYTES].try_into().expect("four bytes"))))
    }

    /// What has arrived after the length that `length` returned. It may reach into later frames.
    pub fn buffered(&self) -> &[u8] {
        &self.buf[LENGTH_BYTES..]
    }

    /// Reads until `buffered` has at least `bytes`.
    pub async fn buffer(&mut self, bytes: usize) -> io::Result<()> {
        while self.buffered().len() < bytes {
            if self.fill(LENGTH_BYTES + bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// The frame of `len` bytes that `length` announced, without its length. A short one shares its
    /// memory with frames that came in with it.
    pub async fn body(&mut self, len: usize) -> io::Result<Bytes> {
        self.body_with_progress(len, |_| {}).await
    }

    /// Like `body`. Before each read of a long frame, calls `on_progress` with the number of bytes
    /// that have arrived.
    pub async fn body_with_progress(
        &mut self,
        len: usize,
        mut on_progress: impl FnMut(usize),
    ) -> io::Result<Bytes> {
        if len <= SHORT_BYTES_MAX {
            self.buffer(len).await?;
            return Ok(self.buf.split_to(LENGTH_BYTES + len).split_off(LENGTH_BYTES).freeze());
        }
        let mut frame = self.pool.lend(len);
        frame.buffer().extend_from_slice(&self.take_start(len));
        while frame.as_ref().len() < len {
            on_progress(frame.as_ref().len());
            let left = len - frame.as_ref().len();
            self.read_into(frame.buffer(), left).await?;
        }
        Ok(frame.freeze())
    }

    /// Takes what has arrived of a long frame of `len` bytes. The caller gives it memory of its
    /// own, and gets the rest with `read_into`.
    pub fn take_start(&mut self, len: usize) -> BytesMut {
        self.buf.advance(LENGTH_BYTES);
        // What is read of the next one before its length is known is copied as well.
        self.room = ROOM_MIN;
        self.buf.split_to(self.buf.len().min(len))
    }

    /// Appends at least one and at most `bytes` more bytes of a long frame to `frame`; returns how
    /// many.
    pub async fn read_into(&mut self, frame: &mut Vec<u8>, bytes: usize) -> io::Result<usize> {
        let got = self.reader.read(&mut frame.limit(bytes)).await?;
        self.moves.fetch_add(1, Ordering::Relaxed);
        if got == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(got) }
    }

    /// The reader, once the peer is known to have sent nothing more.
    pub(crate) fn into_reader(self) -> net::Reader {
        self.reader
    }

    /// Reads once, with room for `whole` bytes in all. Fills the memory it has before it takes
    /// more: what small frames are cut from stays as long as the last of them is kept.
    async fn fill(&mut self, whole: usize) -> io::Result<usize> {
        let missing = whole - self.buf.len();
        if self.buf.capacity() - self.buf.len() < missing.max(REST_MIN) {
            self.buf.reserve(missing.max(self.room));
        }
        let offered = self.buf.capacity() - self.buf.len();
        let got = self.reader.read(&mut self.buf).await?;
        self.moves.fetch_add(1, Ordering::Relaxed);
        if got == offered && offered >= self.room {
            self.room = (self.room * 2).min(ROOM_MAX);
        } else if got < self.room / 8 {
            self.room = (self.room / 2).max(ROOM_MIN);
        }
        Ok(got)
    }
}
