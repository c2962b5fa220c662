//! One log's part in the journal: the appends that wait for a commit, and the generations that hold its entries.

use super::frame::Entry;
use crate::sys::limiter::{Charge, Limiter};
use bytes::Bytes;
use klamm_core::id::Offset;

#[derive(Default)]
pub(crate) struct Staging {
    pending: Pending,
    /// The newest generation with an entry of this log.
    newest: Option<u64>,
    /// The oldest entry whose segment has not been synced since: its generation and segment.
    unflushed: Option<(u64, Offset)>,
}

/// What has happened to the log since its last sync began.
#[derive(Default)]
enum Pending {
    #[default]
    Nothing,
    /// Only these bytes were appended. They are a copy, which keeps no request's buffer alive.
    Appended { segment: Offset, position: u64, data: Vec<u8>, memory: Charge },
    /// Something that only a sync of its files makes durable.
    Bypass,
}

impl Staging {
    /// Records an append. The journal is bypassed if the log would have more than `bytes_max` pending, or `memory` is used up.
    pub(super) fn push(&mut self, (segment, position): (Offset, u64), pieces: &[Bytes], bytes_max: usize, memory: &Limiter) {
        let len: usize = pieces.iter().map(Bytes::len).sum();
        if self.staged_bytes().unwrap_or(0) + len > bytes_max || memory.is_exceeded() {
            return self.bypass();
        }
        if matches!(self.pending, Pending::Nothing) {
            self.pending = Pending::Appended { segment, position, data: Vec::with_capacity(len), memory: memory.charge() };
        }
        if let Pending::Appended { data, memory, .. } = &mut self.pending {
            pieces.iter().for_each(|piece| data.extend_from_slice(piece));
            memory.add(len);
        }
    }

    /// Makes the next sync one of the log's own files.
    pub(crate) fn bypass(&mut self) {
        self.pending = Pending::Bypass;
    }

    /// The size of the pending appends, if the journal can make them durable.
    pub(crate) fn staged_bytes(&self) -> Option<usize> {
        match &self.pending {
            Pending::Appended { data, .. } => Some(data.len()),
            Pending::Nothing | Pending::Bypass => None,
        }
    }

    /// Takes the pending appends, to be written in `generation`.
    pub(super) fn take(&mut self, folder: &str, generation: u64) -> Entry {
        let Pending::Appended { segment, position, data, .. } = std::mem::take(&mut self.pending) else {
            unreachable!("only a log with staged bytes joins a commit")
        };
        self.newest = Some(generation);
        self.unflushed.get_or_insert((generation, segment));
        Entry { folder: folder.to_owned(), segment, position, data: data.into() }
    }

    /// A sync of the log's files begins, which covers everything pending.
    pub(crate) fn on_flush_begun(&mut self) {
        self.pending = Pending::Nothing;
    }

    /// That sync has succeeded, so the log no longer depends on the journal.
    pub(crate) fn on_flushed(&mut self) {
        self.unflushed = None;
    }

    pub(super) fn newest(&self) -> Option<u64> {
        self.newest
    }

    pub(super) fn unflushed(&self) -> Option<(u64, Offset)> {
        self.unflushed
    }
}
