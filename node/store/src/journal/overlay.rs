//! Shows what segments will hold after a replay of the journal, without writing anything.

use super::leftovers::journal_files;
use super::reader::{Entries, read_all};
use super::replay::may_be_compacted;
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_sys::fs::AnyFs;
use std::io;

/// The entries of a directory's journal, in memory.
#[derive(Debug, Default)]
pub(crate) struct Overlay(Entries);

impl Overlay {
    pub(crate) async fn read(fs: &AnyFs) -> io::Result<Self> {
        let mut names = journal_files(fs).await?;
        names.retain(|name| !name.contains(".unread."));
        let mut kept = Entries::new();
        for (segment, entries) in read_all(fs, &names, |_| true).await? {
            if !may_be_compacted(fs, &segment).await? {
                kept.insert(segment, entries);
            }
        }
        Ok(Self(kept))
    }

    /// The content of a segment with the journal's entries written into it.
    pub(crate) fn apply(&self, folder: &str, base: Offset, content: Bytes) -> Bytes {
        let Some(entries) = self.0.get(&(folder.to_owned(), base)) else { return content };
        let mut content = Vec::from(content);
        for entry in entries {
            let range = entry.position as usize..entry.position as usize + entry.data.len();
            content.resize(content.len().max(range.end), 0);
            content[range].copy_from_slice(&entry.data);
        }
        content.into()
    }
}
