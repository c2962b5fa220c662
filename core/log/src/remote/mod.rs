//! The bucket of tiered storage: the operations that a driver performs on it, and the names and
//! formats of its objects (docs/internals/adr/0024).

mod documents;
pub mod generation;
mod inspection;
pub mod layout;
mod manifest;
mod op;
pub mod segment;

pub use documents::{Catalog, CatalogTopic, GroupOffset, SharedTopic, Uploaded};
pub use generation::Generation;
pub use inspection::Inspection;
pub use manifest::Update;
pub use manifest::{LoadStep, Manifest, ManifestLoader, Rebuilder, RemoteSegment, Unreadable};
pub use op::{RemoteFault, RemoteOp, RemoteOutcome, RemoteReply, find_time};

use bytes::{BufMut as _, Bytes, BytesMut};

const UNKNOWN_FORMAT: &str = "its format is unknown; a newer release may have written it";

/// Appends the checksum of `content`.
fn seal(mut content: BytesMut) -> Bytes {
    content.put_u32(crc32c::crc32c(&content));
    content.freeze()
}

/// The content between `magic` and a matching checksum.
fn unseal<'a>(object: &'a [u8], magic: &[u8; 4]) -> Result<&'a [u8], String> {
    let (content, crc) = object.split_last_chunk::<4>().ok_or("it is incomplete")?;
    if crc32c::crc32c(content) != u32::from_be_bytes(*crc) {
        return Err("checksum mismatch".to_owned());
    }
    content.strip_prefix(magic).ok_or_else(|| UNKNOWN_FORMAT.to_owned())
}

#[cfg(test)]
mod tests;
