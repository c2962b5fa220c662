//! The file `catch-up-checkpoint`: the logs for which other replicas may not have kept tombstones
//! and transaction markers (docs/internals/adr/0007).
//!
//! One file serves all log directories, so that an entry survives a move, and one write covers all
//! changes of an input.

use super::LogManager;
use crate::broker::config::SmallFiles;
use crate::broker::context::{Context, Version};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::CATCH_UP_FILE;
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
pub(super) struct Risks {
    /// Each with the first version of the file that has it.
    entries: Entries,
    /// The logs whose first append has waited for its entry, and has not been repeated yet.
    waiting: BTreeSet<String>,
}

type Entries = BTreeMap<String, (Risk, Version)>;

fn encode(risks: &Entries) -> String {
    let line = |(folder, (risk, _)): (&String, &(Risk, Version))| match risk {
        Risk::Truncated(end) => format!("{folder} truncated {end}\n"),
        Risk::Copied(epoch) => format!("{folder} copied {epoch}\n"),
        Risk::Unknown => format!("{folder} unknown\n"),
    };
    std::iter::once(VERSION_LINE.to_owned()).chain(risks.iter().map(line)).collect()
}

fn decode(file: &[u8]) -> Option<Entries> {
    let entry = |line: &str| {
        let (folder, risk) = match line.split(' ').collect::<Vec<_>>()[..] {
            [folder, "truncated", end] => (folder, Risk::Truncated(Offset(end.parse().ok()?))),
            [folder, "copied", epoch] => (folder, Risk::Copied(LeaderEpoch(epoch.parse().ok()?))),
            [folder, "unknown"] => (folder, Risk::Unknown),
            _ => return None,
        };
        Some((folder.to_owned(), (risk, Version::default())))
    };
    str::from_utf8(file).ok()?.strip_prefix(VERSION_LINE)?.lines().map(entry).collect()
}

/// Whether the file lists a log that may have lost its end, and has not been in the ISR since.
pub(crate) fn lists_lost_tails(files: &SmallFiles) -> bool {
    files.get(CATCH_UP_FILE).is_some_and(|file| {
        decode(file).is_none_or(|risks| risks.values().any(|(risk, _)| *risk == Risk::Unknown))
    })
}

impl LogManager {
    pub(super) fn restore_risks(&mut self, files: &SmallFiles) {
        let Some(file) = guard!(CatchUpForgotten, files.get(CATCH_UP_FILE)) else {
            return;
        };
        match decode(file) {
            Some(risks) => self.risks.entries = risks,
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
        !self.risks.entries.is_empty()
    }

    pub(crate) fn risk(&self, folder: &str) -> Option<Risk> {
        self.risks.entries.get(folder).map(|(risk, _)| *risk)
    }

    /// Returns whether the entry is durable.
    pub(crate) fn set_risk(&mut self, folder: &str, risk: Risk) -> bool {
        self.risks_file.retry();
        if self.risk(folder) != Some(risk) {
            self.risks.entries.insert(folder.to_owned(), (risk, self.risks_file.mark_changed()));
        }
        self.risks_file.is_durable(self.risks.entries[folder].1)
    }

    pub(crate) fn set_copy_waiting(&mut self, folder: &str, is_waiting: bool) {
        if is_waiting {
            self.risks.waiting.insert(folder.to_owned());
        } else {
            self.risks.waiting.remove(folder);
        }
    }

    /// Whether a copy from the leader of `epoch` has yet to make use of its entry.
    pub(crate) fn is_copy_waiting(&self, folder: &str, epoch: LeaderEpoch) -> bool {
        self.risks.waiting.contains(folder) && self.risk(folder) == Some(Risk::Copied(epoch))
    }

    pub(crate) fn clear_risk(&mut self, folder: &str) {
        self.risks.waiting.remove(folder);
        if self.risks.entries.remove(folder).is_some() {
            self.risks_file.mark_changed();
        }
    }

    pub(crate) fn retain_risks(&mut self, folders: &BTreeSet<String>) {
        self.risks.waiting.retain(|folder| folders.contains(folder));
        if self.risks.entries.extract_if(.., |folder, _| !folders.contains(folder)).count() > 0 {
            self.risks_file.mark_changed();
        }
    }

    pub(super) fn write_risks(&mut self, cx: &mut Context) {
        self.risks_file.write(cx, CATCH_UP_FILE, |_| Some(encode(&self.risks.entries).into()));
    }
}
