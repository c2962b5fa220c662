//! Writes responses: what is in memory with as few writes as possible, and file regions with
//! `sendfile` where that is safe (docs/internals/adr/0030).

use super::flow::Flow;
use bytes::Bytes;
use klamm_log::store::{Checksum, Region};
use klamm_protocol::probe;
use klamm_protocol::wire::Chunk;
use klamm_store::{Awaited, Files, Pacer};
use klamm_sys::bulk;
use klamm_sys::fs::AnyFile;
use klamm_sys::net::{Writer, write_memory};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// How much of a file is sent before others get their turn.
const TURN_BYTES: usize = 512 << 10;
/// How much of a region is copied at a time from the page cache. Reads of this size need no other
/// thread.
const CACHED_PIECE_BYTES: usize = 64 << 10;
/// The same from the disk.
const COLD_PIECE_BYTES: usize = 256 << 10;
/// Responses with more than this in files continue on the bulk threads, unless they are sent at
/// once.
const BULK_BYTES: u64 = 256 << 10;

/// The sending side of a connection.
pub(crate) struct Sender {
    writer: Writer,
    files: Files,
}

impl Sender {
    pub(crate) fn new(writer: Writer, files: Files) -> Self {
        Self { writer, files }
    }

    /// Sends all of `chunks`; empties it.
    ///
    /// # Errors
    /// The connection broke, or a file was gone, too short or changed. The response is incomplete,
    /// so the connection must be closed.
    pub(super) async fn send(
        mut self,
        chunks: &mut VecDeque<Chunk>,
        flow: &Arc<Flow>,
    ) -> io::Result<Self> {
        if chunks.iter().filter_map(in_file).map(|region| u64::from(region.len)).sum::<u64>()
            <= BULK_BYTES
        {
            return self.send_here(chunks, flow).await.map(|()| self);
        }
        let (mut chunks, flow) = (std::mem::take(chunks), Arc::clone(flow));
        // Boxed, so that the future of every connection does not grow by it.
        bulk::run(Box::pin(async move { self.send_here(&mut chunks, &flow).await.map(|()| self) }))
            .await
    }

    async fn send_here(&mut self, chunks: &mut VecDeque<Chunk>, flow: &Flow) -> io::Result<()> {
        let mut awaited = None;
        while let Some(first) = chunks.front() {
            if let Chunk::Region(region) = *first {
                let mut transfer = Transfer {
                    sender: self,
                    region,
                    at: region.position,
                    flow,
                    unsent: chunks,
                    awaited: &mut awaited,
                };
                transfer.send_cached().await?;
                transfer.copy_rest().await?;
                chunks.pop_front();
            } else {
                write_memory(&mut self.writer, chunks).await?;
                flow.moved();
            }
        }
        self.writer.flush().await
    }
}

/// A region that is being sent. It holds neither a file nor a buffer while it waits for the reader:
/// a stalled consumer must keep no descriptor, no memory and no disk space of a deleted segment.
struct Transfer<'a> {
    sender: &'a mut Sender,
    region: Region,
    /// The first byte that is not sent.
    at: u64,
    flow: &'a Flow,
    unsent: &'a VecDeque<Chunk>,
    awaited: &'a mut Option<Awaited>,
}

impl Transfer<'_> {
    fn end(&self) -> u64 {
        self.region.position + u64::from(self.region.len)
    }

    /// Uses `sendfile` for as long as the page cache is known to have the bytes that the store has
    /// verified. Otherwise it would read them from the disk again, unverified, and on a thread that
    /// many connections share.
    async fn send_cached(&mut self) -> io::Result<()> {
        while self.at < self.end() {
            let file = self.sender.files.resolve(&self.region).await?;
            let len = piece_len(self.at, self.end(), TURN_BYTES);
            if !file.is_warm(self.at, len) {
                return Ok(());
            }
            let sent = match self.sender.writer.try_send_file(&file, self.at, len) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
                sent => sent?,
            };
            drop(file);
            match sent {
                Some(sent) => self.advance(sent).await,
                None => self.await_reader().await?,
            }
        }
        Ok(())
    }

    /// Copies what is left through memory. The last piece is sent only if the checksum of the whole
    /// region matches.
    async fn copy_rest(&mut self) -> io::Result<()> {
        if self.at == self.end() {
            return Ok(());
        }
        let mut checksum = self.checksum_of_sent().await?;
        while self.at < self.end() {
            let piece = self.read(self.at, self.end()).await?;
            let mut extended = checksum;
            extended.update(&piece);
            if self.at + piece.len() as u64 == self.end()
                && extended.value() != self.region.checksum
            {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a segment has changed since its batches were verified",
                ));
            }
            let sent = self.sender.writer.try_write(&piece).await?;
            match sent {
                Some(sent) if sent == piece.len() => checksum = extended,
                Some(sent) => checksum.update(&piece[..sent]),
                None => {}
            }
            let is_full = sent != Some(piece.len());
            drop(piece);
            if let Some(sent) = sent {
                self.advance(sent).await;
            }
            if is_full {
                self.await_reader().await?;
            }
        }
        Ok(())
    }

    async fn checksum_of_sent(&mut self) -> io::Result<Checksum> {
        let (mut checksum, mut at) = (Checksum::default(), self.region.position);
        while at < self.at {
            let piece = self.read(at, self.at).await?;
            checksum.update(&piece);
            at += piece.len() as u64;
        }
        Ok(checksum)
    }

    async fn read(&mut self, at: u64, end: u64) -> io::Result<Bytes> {
        let file = self.sender.files.resolve(&self.region).await?;
        let piece = read_piece(self.sender.files.warm_permit(self.region), &file, at, end).await?;
        if piece.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(piece) }
    }

    async fn advance(&mut self, sent: usize) {
        let turn = |at: u64| (at - self.region.position) / TURN_BYTES as u64;
        let has_ended_turn = turn(self.at) < turn(self.at + sent as u64);
        self.at += sent as u64;
        self.flow.moved();
        if has_ended_turn && self.at < self.end() {
            tokio::task::yield_now().await;
        }
    }

    /// The first wait marks all regions of the response as awaited.
    async fn await_reader(&mut self) -> io::Result<()> {
        self.awaited.get_or_insert_with(|| {
            self.sender.files.await_regions(self.unsent.iter().filter_map(in_file))
        });
        self.sender.writer.writable().await
    }
}

/// Reads the first piece of `at..end`. A read that may wait for the disk needs a `permit`, and
/// yields to commits.
async fn read_piece<P>(
    permit: impl Future<Output = Option<(P, Arc<Pacer>)>>,
    file: &AnyFile,
    at: u64,
    end: u64,
) -> io::Result<Bytes> {
    let len = piece_len(at, end, CACHED_PIECE_BYTES);
    if file.is_warm(at, len) {
        return file.read_once(at, len).await;
    }
    probe!("a region that is sent is not in memory");
    let Some((_permit, pacer)) = permit.await else { return file.read_once(at, len).await };
    let len = piece_len(at, end, COLD_PIECE_BYTES);
    let _step = pacer.admit(len as u64).await;
    file.read_once(at, len).await
}

fn piece_len(at: u64, end: u64, max: usize) -> usize {
    usize::try_from(end - at).map_or(max, |len| len.min(max))
}

fn in_file(chunk: &Chunk) -> Option<Region> {
    match chunk {
        Chunk::Bytes(_) => None,
        Chunk::Region(region) => Some(*region),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::passes;
    use klamm_sys::fs::File;
    use std::pin::pin;
    use std::sync::Mutex;
    use std::task::{Context, Poll, Waker};
    use tokio::sync::Semaphore;

    /// A file that knows only which of its parts are in memory.
    #[derive(Clone, Default)]
    struct Cached(Arc<Mutex<Vec<(u64, usize)>>>);

    impl File for Cached {
        fn is_warm(&self, at: u64, len: usize) -> bool {
            self.0.lock().expect("one thread").contains(&(at, len))
        }
        async fn write_at(&self, _: u64, _: &[Bytes]) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        async fn read_at(&self, at: u64, len: usize) -> io::Result<Bytes> {
            self.0.lock().expect("one thread").push((at, len));
            Ok(vec![0; len].into())
        }
        async fn set_len(&self, _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        async fn sync(&self) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        async fn size(&self) -> io::Result<u64> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[test]
    fn only_uncached_reads_wait_for_a_permit() {
        passes!("a region that is sent is not in memory");
        let (places, file, cx) = (
            Semaphore::new(1),
            AnyFile::new(Cached::default()),
            &mut Context::from_waker(Waker::noop()),
        );
        let permit = async || Some((places.acquire().await, Arc::new(Pacer::new(None))));
        let another = places.try_acquire().expect("it is free");
        let mut cold = pin!(read_piece(permit(), &file, 10, 110));
        assert!(cold.as_mut().poll(cx).is_pending() && !file.is_warm(10, 100));
        drop(another);
        assert!(matches!(cold.poll(cx), Poll::Ready(Ok(_))) && file.is_warm(10, 100));
        let _another = places.try_acquire().expect("the place was given back");
        assert!(matches!(pin!(read_piece(permit(), &file, 10, 110)).poll(cx), Poll::Ready(Ok(_))));
    }
}
