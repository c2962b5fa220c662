//! The journal and other releases. Before format version 10, the names of its files ended in `.tmp`.

use super::leftovers::{OLD_SUFFIX, SUFFIX, journal_files};
use crate::store::format::io::sync_dir;
use crate::sys::fs::{AnyFs, is_full};
use std::io;

/// An empty folder. An older release would overlook the journal; it takes this for one of its own journal files, cannot read it, and stops.
const GUARD: &str = "journal-needs-a-newer-release.pending.tmp";

/// Keeps older releases from starting on the directory, and renames the journal files that they have left.
pub(super) async fn claim(fs: &AnyFs) -> io::Result<()> {
    match fs.create_dir(GUARD).await {
        // A node must be able to start on a full disk.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists || is_full(&error) => {}
        outcome => outcome?,
    }
    for name in journal_files(fs).await? {
        if let Some(stem) = name.strip_suffix(OLD_SUFFIX) {
            fs.rename(&name, &format!("{stem}{SUFFIX}")).await?;
            sync_dir(fs, "").await?;
        }
    }
    Ok(())
}

/// Lets older releases start on the directory, unless it still has a journal file.
pub(crate) async fn admit_older_releases(fs: &AnyFs) -> io::Result<()> {
    if !journal_files(fs).await?.is_empty() {
        return Ok(());
    }
    match fs.remove_dir(GUARD).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}
