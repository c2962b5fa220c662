//! Reads the valid frames of one journal file.

use super::frame::{self, Entry, HEADER_BYTES};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_sys::fs::{AnyFile, AnyFs, Open};
use std::io;

/// The journal is read in parts of this size, or of one larger frame.
const PART_BYTES: usize = 8 << 20;

/// A log's folder and a base offset.
pub(super) type SegmentName = (String, Offset);
pub(super) type Entries = SortedMap<SegmentName, Vec<Entry>>;

/// What a file holds besides its valid frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rest {
    Zeros,
    /// A torn write, frames from an earlier use of the file, or corruption.
    Unknown,
    /// An invalid frame before a valid one. It cannot be torn, since each frame is synced before
    /// the next is written.
    Corrupt,
}

pub(super) struct Reader {
    file: AnyFile,
    size: u64,
    position: u64,
    /// The id in the first frame, once a checksum has confirmed it. Frames with another are left
    /// from an earlier use of the file.
    generation: Option<u64>,
    rest: Rest,
}

impl Reader {
    /// `None` if there is no such file.
    pub(super) async fn open(fs: &AnyFs, name: &str) -> io::Result<Option<Self>> {
        let file = match fs.open(name, Open::Existing).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        Ok(Some(Self {
            size: file.size().await?,
            file,
            position: 0,
            generation: None,
            rest: Rest::Zeros,
        }))
    }

    pub(super) fn generation(&self) -> Option<u64> {
        self.generation
    }

    /// Known once all parts have been read.
    pub(super) fn rest(&self) -> Rest {
        self.rest
    }

    /// The entries of the next valid frames.
    pub(super) async fn next_part(&mut self) -> io::Result<Option<Entries>> {
        let mut part = self.read_frames(self.generation).await?;
        while part.is_empty() {
            let Some(generation) = self.skip_invalid().await? else { return Ok(None) };
            part = self.read_frames(Some(generation)).await?;
            if !part.is_empty() {
                self.rest = Rest::Corrupt;
            }
        }
        Ok(Some(part))
    }

    async fn read_frames(&mut self, mut expected: Option<u64>) -> io::Result<Entries> {
        let mut part = Entries::new();
        let Some((_, len)) = frame::peek(&self.file.read_at(self.position, HEADER_BYTES).await?)
        else {
            return Ok(part);
        };
        let mut bytes =
            self.file.read_at(self.position, len.max(PART_BYTES).min(self.remaining())).await?;
        while let Some((generation, len)) = frame::peek(&bytes)
            && *expected.get_or_insert(generation) == generation
            && len <= bytes.len()
            && let Some(entries) = frame::decode(bytes.split_to(len))
        {
            (self.position, self.generation) = (self.position + len as u64, expected);
            for entry in entries {
                part.entry((entry.folder.clone(), entry.segment)).or_default().push(entry);
            }
        }
        Ok(part)
    }

    /// Moves to the next place where a frame may begin, and returns the generation id that it must
    /// have.
    async fn skip_invalid(&mut self) -> io::Result<Option<u64>> {
        while self.remaining() > HEADER_BYTES {
            let bytes = self.file.read_at(self.position, PART_BYTES.min(self.remaining())).await?;
            if bytes.iter().any(|byte| *byte != 0) {
                self.rest = self.rest.max(Rest::Unknown);
            }
            let next = match self.generation {
                Some(id) => (1..bytes.len())
                    .find(|at| frame::peek(&bytes[*at..]).is_some_and(|it| it.0 == id))
                    .map(|at| (id, at)),
                // An unconfirmed id may be that of an old generation, so only the frame that
                // directly follows the first can confirm it.
                None if self.position == 0 => frame::peek(&bytes),
                None => break,
            };
            self.position +=
                next.map_or(PART_BYTES - HEADER_BYTES, |(_, distance)| distance) as u64;
            if let Some((generation, _)) = next {
                return Ok(Some(generation));
            }
        }
        Ok(None)
    }

    fn remaining(&self) -> usize {
        usize::try_from(self.size.saturating_sub(self.position)).unwrap_or(usize::MAX)
    }
}

/// The entries in these files that `is_wanted` selects.
pub(super) async fn read_all(
    fs: &AnyFs,
    names: &[String],
    is_wanted: impl Fn(&SegmentName) -> bool,
) -> io::Result<Entries> {
    let mut all = Entries::new();
    for name in names {
        let Some(mut reader) = Reader::open(fs, name).await? else { continue };
        while let Some(mut part) = reader.next_part().await? {
            part.retain(|segment, _| is_wanted(segment));
            part.into_iter()
                .for_each(|(segment, entries)| all.entry(segment).or_default().extend(entries));
        }
    }
    Ok(all)
}
