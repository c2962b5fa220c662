//! Writes the in-memory chunks of a frame with one vectored write.

use super::Writer;
use bytes::{Buf as _, Bytes};
use klamm_protocol::wire::Chunk;
use std::collections::VecDeque;
use std::io::{self, IoSlice};

/// The maximum number of chunks in one write.
const PIECES_PER_WRITE: usize = 64;

/// Writes some of what is in memory at the front of `chunks`, which must not be a region.
pub async fn write_memory(writer: &mut Writer, chunks: &mut VecDeque<Chunk>) -> io::Result<()> {
    let mut slices = [IoSlice::new(&[]); PIECES_PER_WRITE];
    let pieces = chunks.iter().map_while(in_memory).zip(&mut slices);
    let count = pieces.map(|(bytes, slice)| *slice = IoSlice::new(bytes)).count();
    let mut sent = writer.write(&slices[..count], chunks.len() > count).await?;
    while sent > 0 {
        let Some(Chunk::Bytes(bytes)) = chunks.front_mut() else {
            unreachable!("only memory was written")
        };
        let taken = sent.min(bytes.len());
        bytes.advance(taken);
        sent -= taken;
        if bytes.is_empty() {
            chunks.pop_front();
        }
    }
    Ok(())
}

fn in_memory(chunk: &Chunk) -> Option<&Bytes> {
    match chunk {
        Chunk::Bytes(bytes) => Some(bytes),
        Chunk::Region(_) => None,
    }
}
