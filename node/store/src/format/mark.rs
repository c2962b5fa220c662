//! Reads the file that marks a clean shutdown.

use super::io::{read_small, remove_if_there, sync_dir};
use super::names::CLEAN_FILE;
use bytes::Bytes;
use klamm_sys::fs::AnyFs;
use std::io;

/// The mark of a clean shutdown. While the directory may have a journal, a folder has its name.
pub(crate) async fn read_mark(fs: &AnyFs) -> io::Result<Option<Bytes>> {
    let is_file = fs.list("").await?.iter().any(|entry| entry.name == CLEAN_FILE && !entry.is_dir);
    if is_file { read_small(fs, CLEAN_FILE).await } else { Ok(None) }
}

/// Durably removes the mark, and returns it. It must not outlive a crash.
pub(crate) async fn take_mark(fs: &AnyFs) -> io::Result<Option<Bytes>> {
    let mark = read_mark(fs).await?;
    if mark.is_some() {
        remove_if_there(fs, CLEAN_FILE).await?;
        sync_dir(fs, "").await?;
    }
    Ok(mark)
}
