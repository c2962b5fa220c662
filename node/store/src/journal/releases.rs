//! The journal and other releases. Before format version 10, the names of its files ended in
//! `.tmp`.

use super::leftovers::{OLD_SUFFIX, SUFFIX, journal_files};
use crate::format::io::sync_dir;
use crate::format::names::CLEAN_FILE;
use klamm_sys::fs::{AnyFs, is_full};
use std::io;

/// Empty folders that stop an older release, which would overlook the journal. Each release reads
/// the second as a file before it changes anything. The first shows the reason in a listing, and
/// keeps Kafka from taking the second for a clean shutdown.
const GUARDS: [&str; 2] = ["journal-needs-a-newer-release.pending.tmp", CLEAN_FILE];

/// Keeps older releases from starting on the directory, and renames the journal files that they
/// have left.
pub(super) async fn claim(fs: &AnyFs) -> io::Result<()> {
    for guard in GUARDS {
        match fs.create_dir(guard).await {
            // A node must be able to start on a full disk.
            Err(error) if is_full(&error) => break,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            outcome => outcome?,
        }
    }
    for name in journal_files(fs).await? {
        if let Some(stem) = name.strip_suffix(OLD_SUFFIX) {
            fs.rename(&name, &format!("{stem}{SUFFIX}")).await?;
            sync_dir(fs, "").await?;
        }
    }
    Ok(())
}

/// Lets older releases start on the directory, unless it still has a journal file. Returns whether
/// it did.
pub(crate) async fn admit_older_releases(fs: &AnyFs) -> io::Result<bool> {
    if !journal_files(fs).await?.is_empty() {
        return Ok(false);
    }
    for guard in GUARDS.into_iter().rev() {
        match fs.remove_dir(guard).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            outcome => outcome?,
        }
    }
    Ok(true)
}
