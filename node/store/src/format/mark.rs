//! Reads the file that marks a clean shutdown.

use super::io::{read_small, remove_if_there, sync_dir};
use bytes::Bytes;
use klamm_sys::fs::AnyFs;
use std::io;

/// The mark of a clean shutdown, by its name. A folder of that name is a guard, not a mark.
pub(crate) async fn read_mark(fs: &AnyFs, name: &str) -> io::Result<Option<Bytes>> {
    let is_file = fs.list("").await?.iter().any(|entry| entry.name == name && !entry.is_dir);
    if is_file { read_small(fs, name).await } else { Ok(None) }
}

/// Durably removes the mark, and returns it. It must not outlive a crash.
pub(crate) async fn take_mark(fs: &AnyFs, name: &str) -> io::Result<Option<Bytes>> {
    let mark = read_mark(fs, name).await?;
    if mark.is_some() {
        remove_if_there(fs, name).await?;
        sync_dir(fs, "").await?;
    }
    Ok(mark)
}
