//! Syncing, reading and removing whole files.

use bytes::Bytes;
use klamm_protocol::mutant;
use klamm_sys::fs::{AnyFile, AnyFs, Open};
use std::io;

/// A larger file is none of the small ones.
pub(crate) const SMALL_BYTES: u64 = 16 << 20;
/// Some files are read whole though they may be large: snapshots of a cluster's whole metadata, or
/// of all producers of a log.
pub(crate) const LARGE_BYTES: u64 = 1 << 30;

/// Makes a folder's names durable.
pub(crate) async fn sync_dir(fs: &AnyFs, folder: &str) -> io::Result<()> {
    mutant!(RenameNoDirsync, return Ok(()));
    fs.sync_dir(folder).await
}

/// Makes a file durable. A failure is final: the kernel may have dropped the dirty pages, so that
/// another try would lie.
pub(crate) async fn sync_file(file: &AnyFile) -> io::Result<()> {
    let outcome = file.sync().await;
    mutant!(FsyncErrorIgnored, return Ok(()));
    // Its kind is hidden: a sync that finds the disk full has lost data, which a write that finds
    // it full has not.
    outcome.map_err(|error| io::Error::other(format!("sync: {error}")))
}

/// A small file's content; `None` if it is not there.
pub(crate) async fn read_small(fs: &AnyFs, path: &str) -> io::Result<Option<Bytes>> {
    read_at_most(fs, path, SMALL_BYTES).await
}

/// The content of a file of at most so many bytes; `None` if it is not there.
pub(crate) async fn read_at_most(fs: &AnyFs, path: &str, most: u64) -> io::Result<Option<Bytes>> {
    let file = match fs.open(path, Open::Existing).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let size = file.size().await?;
    if size > most {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{path} is too large ({size} bytes)"),
        ));
    }
    Ok(Some(file.read_at(0, usize::try_from(size).expect("checked above")).await?))
}

/// A small text file; `None` if it is not there or is no text.
pub(crate) async fn read_text(fs: &AnyFs, path: &str) -> io::Result<Option<String>> {
    Ok(read_small(fs, path).await?.and_then(|bytes| String::from_utf8(bytes.to_vec()).ok()))
}

/// Removes a file; fine if it is not there.
pub(crate) async fn remove_if_there(fs: &AnyFs, path: &str) -> io::Result<()> {
    match fs.remove_file(path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}
