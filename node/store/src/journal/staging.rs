//! One log's part in the journal: the appends that wait for a commit, and the generations that hold
//! its entries.

use super::frame::Entry;
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_sys::limiter::{Charge, Limiter};

/// A log with more unsynced bytes than this syncs its own segment, which then costs less than
/// writing them twice.
const LOG_BYTES_MAX: u64 = 64 << 10;
/// The memory for appends that wait for a commit, in one directory.
const STAGED_BYTES_MAX: usize = 8 << 20;

/// What the logs of one directory may stage.
pub(crate) struct StagingLimits {
    log_bytes: u64,
    memory: Limiter,
}

impl StagingLimits {
    /// `file_bytes` is the size limit of a journal file.
    pub(crate) fn new(file_bytes: u64) -> Self {
        Self {
            log_bytes: LOG_BYTES_MAX.min(file_bytes / 4),
            memory: Limiter::new(STAGED_BYTES_MAX),
        }
    }
}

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
    /// Records an append. The journal is bypassed if it exceeds the limits.
    pub(crate) fn push(
        &mut self,
        (segment, position): (Offset, u64),
        pieces: &[Bytes],
        limits: &StagingLimits,
    ) {
        let bytes_max = limits.log_bytes as usize;
        let memory = &limits.memory;
        let len: usize = pieces.iter().map(Bytes::len).sum();
        if self.staged_bytes().unwrap_or(0) + len > bytes_max || memory.is_exceeded() {
            return self.bypass();
        }
        if matches!(self.pending, Pending::Nothing) {
            self.pending = Pending::Appended {
                segment,
                position,
                data: Vec::with_capacity(len),
                memory: memory.charge(),
            };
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
    pub(crate) fn take(&mut self, folder: &str, generation: u64) -> Entry {
        let Pending::Appended { segment, position, data, .. } = std::mem::take(&mut self.pending)
        else {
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

    pub(crate) fn newest(&self) -> Option<u64> {
        self.newest
    }

    pub(crate) fn unflushed(&self) -> Option<(u64, Offset)> {
        self.unflushed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_too_many_bytes_the_journal_is_bypassed_until_the_log_is_flushed() {
        let (mut staging, limits) = (Staging::default(), StagingLimits::new(40));
        let push = |staging: &mut Staging, len| {
            staging.push((Offset(5), 0), &[Bytes::from(vec![0; len])], &limits);
            staging.staged_bytes()
        };
        assert_eq!([6, 4].map(|len| push(&mut staging, len)), [Some(6), Some(10)]);
        assert_eq!(staging.take("t-0", 3).data.len(), 10);
        assert_eq!([11, 1].map(|len| push(&mut staging, len)), [None, None]);
        staging.on_flush_begun();
        assert_eq!((push(&mut staging, 1), staging.unflushed()), (Some(1), Some((3, Offset(5)))));
        staging.on_flushed();
        assert_eq!((staging.unflushed(), staging.newest()), (None, Some(3)));
    }
}
