//! The journal entries that would survive any power loss. Each frame is read once;
//! docs/internals/formats.md#journal has the format.

use crate::world::disk::watch::{Change, Image};
use bytes::{Buf as _, Bytes};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;
use klamm_store::JOURNAL_FILES;

const CRC_BYTES: usize = 4;
const VERSION: u8 = 1;
const HEADER_BYTES: usize = CRC_BYTES + 1 + 8 + 4;

/// The base offset of a segment, and a position in it.
type Place = (Offset, usize);

#[derive(Debug, Default)]
pub(super) struct Journal([File; 2]);

#[derive(Debug, Default)]
struct File {
    /// The end of the frames that have been read.
    position: usize,
    generation: Option<u64>,
    /// By folder.
    entries: SortedMap<Bytes, SortedMap<Place, Bytes>>,
}

impl Journal {
    /// Returns whether entries may be gone.
    pub(super) fn on_change(&mut self, path: &str, change: Change) -> bool {
        let Some((file, _)) = self.0.iter_mut().zip(JOURNAL_FILES).find(|(_, name)| *name == path)
        else {
            return false;
        };
        if matches!(change, Change::Overwritten(from) if from >= file.position) {
            return false;
        }
        *file = File::default();
        true
    }

    /// Whether a replay would write the batch to this place.
    pub(super) fn restores(
        &mut self,
        image: Image<'_>,
        folder: &str,
        place: Place,
        batch: &Batch,
    ) -> bool {
        let restores = |journal: &Self| {
            journal.entries(folder).filter_map(|entries| entries.range(..=place).next_back()).any(
                |((segment, position), data)| {
                    let rest = place
                        .1
                        .checked_sub(*position)
                        .and_then(|skipped| data.get(skipped..))
                        .filter(|_| *segment == place.0);
                    rest.and_then(|rest| {
                        batch.pieces().try_fold(rest, |rest, piece| rest.strip_prefix(&piece[..]))
                    })
                    .is_some()
                },
            )
        };
        restores(self) || restores(self.read(image))
    }

    /// Whether a replay would write anything at or after this place.
    pub(super) fn extends(&mut self, image: Image<'_>, folder: &str, end: Place) -> bool {
        let mut last = self.read(image).entries(folder).filter_map(SortedMap::last_key_value);
        last.any(|((segment, position), data)| {
            (*segment, position.saturating_add(data.len())) > end
        })
    }

    fn entries(&self, folder: &str) -> impl Iterator<Item = &SortedMap<Place, Bytes>> {
        self.0.iter().filter_map(move |file| file.entries.get(folder.as_bytes()))
    }

    fn read(&mut self, image: Image<'_>) -> &Self {
        for (file, name) in self.0.iter_mut().zip(JOURNAL_FILES) {
            let Some(inode) = image.stable_file(name) else { continue };
            while file.read_frame(inode.synced_bytes(), inode.bytes()).is_some() {}
        }
        self
    }
}

impl File {
    /// The checksum is not needed, because the data is compared with the batches.
    fn read_frame(&mut self, synced: &[u8], visible: &[u8]) -> Option<()> {
        let mut header = synced.get(self.position + CRC_BYTES..self.position + HEADER_BYTES)?;
        let (version, generation) = (header.get_u8(), header.get_u64());
        let range = self.position..self.position + HEADER_BYTES + header.get_u32() as usize;
        let is_next = version == VERSION && self.generation.is_none_or(|first| first == generation);
        let frame = synced
            .get(range.clone())
            .filter(|frame| is_next && visible.get(range) == Some(frame))?;
        self.position += frame.len();
        self.generation = Some(generation);
        let mut body = Bytes::copy_from_slice(&frame[HEADER_BYTES..]);
        while let Some((folder, place, data)) = next_entry(&mut body) {
            self.entries.entry(folder).or_default().insert(place, data);
        }
        Some(())
    }
}

fn next_entry(body: &mut Bytes) -> Option<(Bytes, Place, Bytes)> {
    let folder_len = usize::from(body.try_get_u16().ok()?);
    let place = (Offset(body.try_get_i64().ok()?), body.try_get_u64().ok()? as usize);
    let data_len = body.try_get_u32().ok()? as usize;
    (folder_len + data_len <= body.len())
        .then(|| (body.split_to(folder_len), place, body.split_to(data_len)))
}
