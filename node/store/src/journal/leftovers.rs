//! The files in which a replay leaves what it could not use, until recovery has shown whether a log
//! needs it (docs/internals/adr/0014).
//!
//! | File | Holds | Until |
//! |---|---|---|
//! | `journal-N.pending.wal` | the entries of one log whose segments are missing or too short; each start replays them | that log opens, or is replaced |
//! | `journal-N.unread.wal` | a replayed file with bytes that are no valid frames | recovery ends |
//! | `journal-N.corrupt` | either of these, if it may hold lost records; it is never read | the operator deletes it |

use crate::format::io::{remove_if_there, sync_dir};
use klamm_log::log::FoundLog;
use klamm_log::store::StoreFault;
use klamm_sys::fs::AnyFs;
use std::collections::BTreeSet;
use std::io;
use tracing::warn;

const SUFFIX: &str = ".wal";
/// Before format version 10.
const OLD_SUFFIX: &str = ".tmp";
pub(super) const PENDING: &str = ".pending.wal";
pub(super) const UNREAD: &str = ".unread.wal";

/// Whether a file in a log directory is part of the journal.
pub(crate) fn is_journal_file(name: &str) -> bool {
    let stem = name
        .strip_prefix("journal-")
        .and_then(|rest| rest.strip_suffix(SUFFIX).or(rest.strip_suffix(OLD_SUFFIX)));
    stem.is_some_and(|stem| match stem.split_once('.') {
        None => matches!(stem, "0" | "1"),
        Some((number, kind)) => {
            number.parse::<u32>().is_ok() && matches!(kind, "pending" | "unread")
        }
    })
}

/// The names of all such files.
pub(crate) async fn journal_files(fs: &AnyFs) -> io::Result<Vec<String>> {
    Ok(fs
        .list("")
        .await?
        .into_iter()
        .map(|entry| entry.name)
        .filter(|name| is_journal_file(name))
        .collect())
}

pub(super) async fn unused_name(fs: &AnyFs, suffix: &str) -> io::Result<String> {
    let taken: BTreeSet<String> = fs.list("").await?.into_iter().map(|entry| entry.name).collect();
    Ok((0_u32..)
        .map(|n| format!("journal-{n}{suffix}"))
        .find(|name| !taken.contains(name))
        .expect("some number is free"))
}

/// Durably gives a file a name under which it is neither replayed nor deleted, and returns that.
pub(super) async fn set_aside(fs: &AnyFs, name: &str) -> io::Result<String> {
    let aside = unused_name(fs, ".corrupt").await?;
    fs.rename(name, &aside).await?;
    sync_dir(fs, "").await?;
    warn!(
        "keeping {name} as {aside}: it may hold records that could not be restored; delete it \
         when no log lacks any"
    );
    Ok(aside)
}

/// The pending and unread files of one log directory, each pending one with the folder of its log.
#[derive(Debug, Default)]
pub(crate) struct Leftovers(Vec<(String, Option<String>)>);

impl Leftovers {
    pub(super) fn add(&mut self, name: String, folder: Option<String>) {
        self.0.push((name, folder));
    }

    /// After recovery, and before any log is written to. Returns the files that wait for a log that
    /// has not opened.
    pub(crate) async fn settle(self, fs: &AnyFs, logs: &[FoundLog]) -> io::Result<Self> {
        let is_any_corrupt =
            logs.iter().any(|log| matches!(&log.state, Err(fault @ StoreFault::Damaged { .. }) if !fault.is_loss_of_snapshots()));
        let (mut waiting, mut obsolete) = (Self::default(), Self::default());
        for (name, folder) in self.0 {
            match logs.iter().find(|log| Some(&log.name) == folder.as_ref()) {
                Some(log) if log.state.is_err() => {
                    warn!(
                        "{}: keeping its journal entries in {name}; if its disk is not mounted, \
                         mount it and restart the node",
                        log.name
                    );
                    waiting.add(name, folder);
                }
                None if folder.is_some() || is_any_corrupt => drop(set_aside(fs, &name).await?),
                Some(_) | None => obsolete.add(name, folder),
            }
        }
        obsolete.remove(fs).await.map(|()| waiting)
    }

    /// Takes the files that may concern one log.
    pub(crate) fn take(&mut self, folder: &str) -> Self {
        Self(self.0.extract_if(.., |(_, of)| of.as_ref().is_none_or(|of| of == folder)).collect())
    }

    /// Durably deletes the files.
    pub(crate) async fn remove(self, fs: &AnyFs) -> io::Result<()> {
        for (name, _) in &self.0 {
            remove_if_there(fs, name).await?;
        }
        if self.0.is_empty() { Ok(()) } else { sync_dir(fs, "").await }
    }

    /// Returns their new names.
    pub(crate) async fn set_aside(self, fs: &AnyFs) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for (name, _) in &self.0 {
            names.push(set_aside(fs, name).await?);
        }
        Ok(names)
    }
}
