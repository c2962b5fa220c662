//! The file `catch-up-checkpoint`: the logs for which other replicas may not have kept tombstones
//! and transaction markers (docs/internals/adr/0007).
//!
//! One file serves all log directories, so that an entry survives a move, and one write covers all
//! changes of an input.

use super::{LogManager, Operation};
use crate::broker::config::SmallFiles;
use crate::broker::context::Context;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::CATCH_UP_FILE;
use klamm_log::store::StoreOp;
use klamm_protocol::guard;
use klamm_protocol::id::{LeaderEpoch, Offset};
use std::collections::{BTreeMap, BTreeSet};

const VERSION_LINE: &str = "0\n";

/// Which of the tombstones and markers beyond a log's end a leader may have removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Risk {
    /// Those below this offset, where the log once ended.
    Truncated(Offset),
    /// Any, except on the leader of this epoch, in which the log began empty.
    Copied(LeaderEpoch),
    /// Any.
    Unknown,
}

/// Logs are identified by their folder names.
#[derive(Clone, Debug, Default)]
pub(super) struct CatchUpFile {
    risks: BTreeMap<String, Risk>,
    /// The changes that the next write saves.
    changed: BTreeSet<String>,
    /// The changes that the write in flight saves.
    writing: BTreeSet<String>,
    /// The logs whose first append has waited for its entry, and has not been repeated yet.
    waiting: BTreeSet<String>,
    /// The last write failed, and no retry is due yet.
    is_paused: bool,
}

fn encode(risks: &BTreeMap<String, Risk>) -> String {
    let line = |(folder, risk): (&String, &Risk)| match risk {
        Risk::Truncated(end) => format!("{folder} truncated {end}\n"),
        Risk::Copied(epoch) => format!("{folder} copied {epoch}\n"),
        Risk::Unknown => format!("{folder} unknown\n"),
    };
    std::iter::once(VERSION_LINE.to_owned()).chain(risks.iter().map(line)).collect()
}

fn decode(file: &[u8]) -> Option<BTreeMap<String, Risk>> {
    let entry = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [folder, "truncated", end] => {
            Some((folder.to_owned(), Risk::Truncated(Offset(end.parse().ok()?))))
        }
        [folder, "copied", epoch] => {
            Some((folder.to_owned(), Risk::Copied(LeaderEpoch(epoch.parse().ok()?))))
        }
        [folder, "unknown"] => Some((folder.to_owned(), Risk::Unknown)),
        _ => None,
    };
    str::from_utf8(file).ok()?.strip_prefix(VERSION_LINE)?.lines().map(entry).collect()
}

/// Whether the file lists a log that may have lost its end, and has not been in the ISR since.
pub(crate) fn lists_lost_tails(files: &SmallFiles) -> bool {
    files.get(CATCH_UP_FILE).is_some_and(|file| {
        decode(file).is_none_or(|risks| risks.values().any(|risk| *risk == Risk::Unknown))
    })
}

impl LogManager {
    pub(super) fn restore_risks(&mut self, files: &SmallFiles) {
        let Some(file) = guard!(CatchUpForgotten, files.get(CATCH_UP_FILE)) else {
            return;
        };
        match decode(file) {
            Some(risks) => self.catch_up.risks = risks,
            None => self.put_recovered_logs_at_risk(),
        }
    }

    /// Applies to the logs that are not claimed yet.
    pub(crate) fn put_recovered_logs_at_risk(&mut self) {
        for folder in self
            .unclaimed_folders()
            .filter(|folder| *folder != METADATA_FOLDER)
            .cloned()
            .collect::<Vec<_>>()
        {
            self.set_risk(&folder, Risk::Unknown);
        }
    }

    pub(crate) fn has_risks(&self) -> bool {
        !self.catch_up.risks.is_empty()
    }

    pub(crate) fn risk(&self, folder: &str) -> Option<Risk> {
        self.catch_up.risks.get(folder).copied()
    }

    /// Returns whether the entry is durable.
    pub(crate) fn set_risk(&mut self, folder: &str, risk: Risk) -> bool {
        self.retry_risks();
        let file = &mut self.catch_up;
        if file.risks.insert(folder.to_owned(), risk) != Some(risk) {
            file.changed.insert(folder.to_owned());
        }
        !file.changed.contains(folder) && !file.writing.contains(folder)
    }

    pub(crate) fn set_copy_waiting(&mut self, folder: &str, is_waiting: bool) {
        if is_waiting {
            self.catch_up.waiting.insert(folder.to_owned());
        } else {
            self.catch_up.waiting.remove(folder);
        }
    }

    /// Whether a copy from the leader of `epoch` has yet to make use of its entry.
    pub(crate) fn is_copy_waiting(&self, folder: &str, epoch: LeaderEpoch) -> bool {
        self.catch_up.waiting.contains(folder) && self.risk(folder) == Some(Risk::Copied(epoch))
    }

    pub(crate) fn clear_risk(&mut self, folder: &str) {
        let file = &mut self.catch_up;
        file.waiting.remove(folder);
        file.changed.extend(file.risks.remove_entry(folder).map(|(folder, _)| folder));
    }

    pub(crate) fn retain_risks(&mut self, folders: &BTreeSet<String>) {
        let file = &mut self.catch_up;
        file.waiting.retain(|folder| folders.contains(folder));
        file.changed.extend(
            file.risks
                .extract_if(.., |folder, _| !folders.contains(folder))
                .map(|(folder, _)| folder),
        );
    }

    /// Lets `write_risks` repeat a failed write.
    pub(crate) fn retry_risks(&mut self) {
        self.catch_up.is_paused = false;
    }

    /// Writes the file if it has changed, unless a write is in flight.
    pub(crate) fn write_risks(&mut self, cx: &mut Context) {
        let file = &mut self.catch_up;
        if file.changed.is_empty() || !file.writing.is_empty() || file.is_paused {
            return;
        }
        file.writing = std::mem::take(&mut file.changed);
        let op = StoreOp::Save {
            dir: cx.quorum_config().dir,
            name: CATCH_UP_FILE.to_owned(),
            bytes: encode(&file.risks).into(),
        };
        self.operations.submit(cx, op, Operation::SaveRisks);
    }

    pub(super) fn on_risks_written(&mut self, is_saved: bool) {
        let file = &mut self.catch_up;
        let written = std::mem::take(&mut file.writing);
        if !is_saved {
            file.changed.extend(written);
            file.is_paused = true;
        }
    }
}
