//! Atomic replacement of a small file.

use super::checksum::{self, Checksums};
use super::io::{sync_dir, sync_file};
use super::names::parent;
use super::state_file;
use bytes::Bytes;
use klamm_protocol::{guard, probe};
use klamm_sys::fs::{AnyFs, Open};
use std::io;

/// Replaces a small file, with its header or checksum file if it has one, atomically and durably.
/// What a failure leaves behind is a `.tmp`, which the next recovery removes.
pub async fn replace(fs: &AnyFs, path: &str, content: Bytes) -> io::Result<()> {
    let (bytes, path) = (state_file::with_header(path, content), path.to_owned());
    fs.together(|fs| async move {
        put(&fs, &path, bytes).await?;
        state_file::mark_required(&fs, &path).await?;
        sync_dir(&fs, parent(&path)).await
    })
    .await
}

/// The same, but a state file gets neither a header nor a marker.
pub(crate) async fn replace_raw(fs: &AnyFs, path: &str, bytes: Bytes) -> io::Result<()> {
    put(fs, path, bytes).await?;
    sync_dir(fs, parent(path)).await
}

async fn put(fs: &AnyFs, path: &str, bytes: Bytes) -> io::Result<()> {
    let temporary = format!("{path}.tmp");
    let checksums =
        if checksum::covers(path) { Some(Checksums::add(fs, path, &bytes).await?) } else { None };
    let write = async {
        let file = fs.open(&temporary, Open::Empty).await?;
        file.write_at(0, std::slice::from_ref(&bytes)).await.map(|()| file)
    };
    let file = match write.await {
        Ok(file) => file,
        Err(error) => {
            probe!("a small file did not fit");
            // The room it took is wanted back; if it cannot be removed, the next recovery will.
            let _ = fs.remove_file(&temporary).await;
            if let Some(checksums) = checksums {
                let _ = checksums.withdraw(fs, path, &bytes).await;
            }
            return Err(error);
        }
    };
    guard!(RenameNoSync, sync_file(&file).await?);
    drop(file);
    fs.rename(&temporary, path).await?;
    if let Some(checksums) = checksums {
        checksums.commit(fs, path, &bytes).await?;
    }
    Ok(())
}
