//! An empty file that keeps Apache Kafka from starting on klamm's directories until they are
//! prepared for it (docs/internals/adr/0013).
//!
//! Kafka opens the metadata log first, and stops at a swap file whose name is not an offset. Its
//! error message quotes the name.

use crate::format::io::{remove_if_there, sync_dir};
use crate::format::names::LOCK_FILE;
use crate::legacy;
use crate::segment::layout::if_found;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_protocol::id::DirId;
use klamm_sys::fs::{AnyFs, Open};
use std::io;
use std::time::Duration;

const FILE: &str = "first-run-klamm-prepare-for-kafka.swap";
const RETRY: Duration = Duration::from_millis(500);

/// Creates the file, as soon as a directory has the metadata log and space for it. The node must
/// hold their locks.
pub async fn keep_kafka_out(dirs: Vec<AnyFs>) {
    loop {
        for fs in &dirs {
            if fs.open(&format!("{METADATA_FOLDER}/{FILE}"), Open::Empty).await.is_ok()
                && sync_dir(fs, METADATA_FOLDER).await.is_ok()
            {
                return;
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Gives all directories of a node that has shut down cleanly the format that releases before format
/// version 12 can use.
///
/// # Errors
/// The directory that failed, and why.
pub async fn let_older_releases_in(dirs: &[AnyFs]) -> Result<(), (DirId, io::Error)> {
    let each = || (0..).map(DirId).zip(dirs);
    let mut locks = Vec::new();
    for (id, fs) in each() {
        locks.push(fs.lock(LOCK_FILE).await.map_err(|error| (id, error))?);
    }
    for (id, fs) in each() {
        legacy::revert(fs).await.map_err(|error| (id, error))?;
    }
    Ok(())
}

/// The same, and then removes the file that stops Kafka.
///
/// # Errors
/// The directory that failed, and why.
pub async fn let_kafka_in(dirs: &[AnyFs]) -> Result<(), (DirId, io::Error)> {
    let_older_releases_in(dirs).await?;
    for (id, fs) in (0..).map(DirId).zip(dirs) {
        let path = format!("{METADATA_FOLDER}/{FILE}");
        remove_if_there(fs, &path).await.map_err(|error| (id, error))?;
        if_found(sync_dir(fs, METADATA_FOLDER).await).map_err(|error| (id, error))?;
    }
    Ok(())
}
