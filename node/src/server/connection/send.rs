//! Writes answers: what is in memory by as few writes as possible, what is in files without copying it.

use super::flow::Flow;
use crate::store::{Awaited, Files, Pacer};
use crate::sys::bulk;
use crate::sys::fs::{File, Fs};
use crate::sys::net::{Sendable, Writer, write_memory};
use klamm_core::probe;
use klamm_core::store::Region;
use klamm_core::wire::Chunk;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// How much of a file is sent before others get their turn.
const TURN_BYTES: usize = 512 << 10;
/// Responses with more than this in files continue on the bulk threads, unless they are sent at once.
const BULK_BYTES: u64 = 256 << 10;

/// The sending side of a connection.
pub(crate) struct Sender<F: Fs> {
    writer: Writer,
    files: Files<F>,
}

impl<F: Fs<File: Sendable>> Sender<F> {
    pub(crate) fn new(writer: Writer, files: Files<F>) -> Self {
        Self { writer, files }
    }

    /// Sends all of `chunks`; empties it.
    ///
    /// # Errors
    /// The connection broke, or a file was gone or shorter than promised: then the peer cannot tell where the answer ends, so close.
    pub(super) async fn send(mut self, chunks: &mut VecDeque<Chunk>, flow: &Arc<Flow>) -> io::Result<Self> {
        if chunks.iter().filter_map(in_file).map(|region| u64::from(region.len)).sum::<u64>() <= BULK_BYTES {
            return self.send_here(chunks, flow).await.map(|()| self);
        }
        let (mut chunks, flow) = (std::mem::take(chunks), Arc::clone(flow));
        // Boxed, so that the future of every connection does not grow by it.
        bulk::run(Box::pin(async move { self.send_here(&mut chunks, &flow).await.map(|()| self) })).await
    }

    async fn send_here(&mut self, chunks: &mut VecDeque<Chunk>, flow: &Flow) -> io::Result<()> {
        let mut awaited = None;
        while let Some(first) = chunks.front() {
            if let Chunk::Region(region) = *first {
                self.send_region(region, flow, chunks, &mut awaited).await?;
                chunks.pop_front();
            } else {
                write_memory(&mut self.writer, chunks).await?;
                flow.moved();
            }
        }
        self.writer.flush().await
    }

    /// Holds no file while it waits for the reader: a stalled consumer must keep neither a descriptor nor a deleted segment's disk space. The first
    /// wait marks all regions of `unsent` as `awaited`.
    async fn send_region(
        &mut self,
        region: Region,
        flow: &Flow,
        unsent: &VecDeque<Chunk>,
        awaited: &mut Option<Awaited>,
    ) -> io::Result<()> {
        let mut file = self.files.resolve(&region).await?;
        let mut at = region.position;
        let end = region.position + u64::from(region.len);
        // Each part is looked at once, however many sends the socket makes of it.
        let mut seen = at;
        while at < end {
            if at == seen {
                seen = end.min(at + TURN_BYTES as u64);
                warm(self.files.warm_permit(region), &file, at, part(at, seen)).await?;
            }
            let Some(sent) = self.writer.try_send_file(&file, at, part(at, seen)).await? else {
                drop(file);
                awaited.get_or_insert_with(|| self.files.await_regions(unsent.iter().filter_map(in_file)));
                self.writer.writable().await?;
                file = self.files.resolve(&region).await?;
                continue;
            };
            at += sent as u64;
            flow.moved();
            if at < end {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}

/// `sendfile` waits for the disk on the thread of its caller, which many connections share.
async fn warm<P>(permit: impl Future<Output = Option<(P, Arc<Pacer>)>>, file: &impl File, at: u64, len: usize) -> io::Result<()> {
    if file.is_warm(at, len) {
        return Ok(());
    }
    probe!("a region that is sent is not in memory");
    let Some((_permit, pacer)) = permit.await else { return file.warm(at, len).await };
    pacer.in_steps(at, len, |at, len| file.warm(at, len)).await
}

fn part(from: u64, to: u64) -> usize {
    usize::try_from(to - from).expect("no more than a turn")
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
    use bytes::Bytes;
    use klamm_core::passes;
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
        async fn warm(&self, at: u64, len: usize) -> io::Result<()> {
            self.0.lock().expect("one thread").push((at, len));
            Ok(())
        }
        async fn write_at(&self, _: u64, _: &[Bytes]) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        async fn read_at(&self, _: u64, _: usize) -> io::Result<Bytes> {
            Err(io::ErrorKind::Unsupported.into())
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
    fn what_is_not_in_memory_waits_for_a_place_to_be_read_and_what_is_does_not() {
        passes!("a region that is sent is not in memory");
        let (places, file, cx) = (Semaphore::new(1), Cached::default(), &mut Context::from_waker(Waker::noop()));
        let permit = async || Some((places.acquire().await, Arc::new(Pacer::new(None))));
        let another = places.try_acquire().expect("it is free");
        let mut cold = pin!(warm(permit(), &file, 10, 100));
        assert!(cold.as_mut().poll(cx).is_pending() && !file.is_warm(10, 100));
        drop(another);
        assert!(matches!(cold.poll(cx), Poll::Ready(Ok(()))) && file.is_warm(10, 100));
        let _another = places.try_acquire().expect("the place was given back");
        assert!(matches!(pin!(warm(permit(), &file, 10, 100)).poll(cx), Poll::Ready(Ok(()))));
    }
}
