//! Deleting segments and folders, and the log line for it.

use super::io::{remove_if_there, sync_dir};
use super::names::{CORRUPT, Kind, snapshot_path, stray_name};
use klamm_log::log::aborted::index_path;
use klamm_protocol::id::Offset;
use klamm_sys::fs::AnyFs;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, ErrorKind};

/// Segments per line.
const LISTED_MAX: usize = 50;

/// Logs that the segments with these base offsets are about to be deleted.
pub(crate) fn log_deletion(
    folder: &str,
    bases: impl IntoIterator<Item = Offset>,
    reason: impl Display,
) {
    let bases: Vec<String> = bases.into_iter().map(|base| base.to_string()).collect();
    for bases in bases.chunks(LISTED_MAX) {
        tracing::info!(
            "{folder}: deleting segment{} {}: {reason}",
            if bases.len() == 1 { "" } else { "s" },
            bases.join(", ")
        );
    }
}

/// Removes segments one by one, each durably before the next: a crash leaves no hole in the middle
/// of a log.
pub(crate) async fn unlink(fs: &AnyFs, folder: &str, bases: &[Offset]) -> io::Result<()> {
    for base in bases {
        for kind in Kind::ALL {
            remove_if_there(fs, &kind.path(folder, *base)).await?;
        }
        remove_if_there(fs, &snapshot_path(folder, *base)).await?;
        remove_if_there(fs, &index_path(folder, *base)).await?;
        sync_dir(fs, folder).await?;
    }
    Ok(())
}

/// Renames a segment to an unused name that ends in [`CORRUPT`], removes its indexes, and returns
/// the new path.
pub(crate) async fn set_aside(fs: &AnyFs, folder: &str, base: Offset) -> io::Result<String> {
    let aside = aside_path(fs, folder, base).await?;
    remove_indexes(fs, folder, base).await?;
    fs.rename(&Kind::Log.path(folder, base), &aside).await.map(|()| aside)
}

/// An unused path for a corrupt segment.
pub(crate) async fn aside_path(fs: &AnyFs, folder: &str, base: Offset) -> io::Result<String> {
    let taken: BTreeSet<String> = fs
        .list(folder)
        .await?
        .into_iter()
        .map(|entry| format!("{folder}/{}", entry.name))
        .collect();
    let segment = Kind::Log.path(folder, base);
    let mut paths = (1_u32..).map(|n| format!("{segment}.{n}{CORRUPT}"));
    Ok(paths.find(|path| !taken.contains(path)).expect("some number is free"))
}

/// Removes the files that refer to positions in a segment.
pub(crate) async fn remove_indexes(fs: &AnyFs, folder: &str, base: Offset) -> io::Result<()> {
    for kind in [Kind::Offsets, Kind::Times, Kind::Layout] {
        remove_if_there(fs, &kind.path(folder, base)).await?;
    }
    Ok(())
}

/// A name under which the folder can be set aside.
pub(crate) async fn unused_stray_name(fs: &AnyFs, folder: &str) -> String {
    let entries = fs.list("").await.unwrap_or_default();
    let mut names = (0..=entries.len() as u64).map(|number| stray_name(folder, number));
    names
        .find(|name| !entries.iter().any(|entry| entry.name == *name))
        .expect("some number is free")
}

/// How far the removal of a folder got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    Done,
    /// NFS renames a deleted file that is still open, and refuses to unlink that name. It
    /// disappears when the file is closed.
    Busy,
}

/// Removes a folder of files. Subfolders, such as `lost+found`, are not ours: they stay, and the
/// folder with them.
pub(crate) async fn remove_folder(fs: &AnyFs, folder: &str) -> io::Result<Removal> {
    let folder = folder.to_owned();
    fs.together(|fs| async move { empty_folder(&fs, &folder).await }).await
}

async fn empty_folder(fs: &AnyFs, folder: &str) -> io::Result<Removal> {
    let entries = match fs.list(folder).await {
        // A broken symbolic link.
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        match remove_if_there(fs, &format!("{folder}/{}", entry.name)).await {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
            removed => removed?,
        }
    }
    let Err(error) = fs.remove_dir(folder).await else { return Ok(Removal::Done) };
    if error.kind() == ErrorKind::NotFound {
        Ok(Removal::Done)
    } else if [ErrorKind::DirectoryNotEmpty, ErrorKind::AlreadyExists, ErrorKind::ResourceBusy]
        .contains(&error.kind())
    {
        Ok(if entries.iter().any(|entry| entry.is_dir) { Removal::Done } else { Removal::Busy })
    } else {
        Err(error)
    }
}
