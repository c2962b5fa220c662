//! Creates a log. Its folder is completed under another name, and then renamed.

use crate::directory::Dir;
use crate::format::bound::Bound;
use crate::format::deletion::{remove_folder, unused_stray_name};
use crate::format::io::{sync_dir, sync_file};
use crate::format::names::{Kind, deleted_name};
use crate::format::ownership::holds_no_log;
use crate::format::properties::encode_topic;
use crate::log::Log;
use crate::permits::Activity;
use crate::segment::segments::Segments;
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::probe;
use klamm_sys::fs::{AnyFs, Open};
use std::io;
use std::sync::Arc;

/// `predecessor` is a log of the same name that is being deleted.
pub(crate) async fn create(log: &Log, topic: Uuid, predecessor: Option<Arc<Log>>) -> Outcome {
    if let Some(predecessor) = predecessor {
        predecessor.idle.until(|| predecessor.state().is_deleted()).await;
    }
    let hidden = deleted_name(&log.folder, log.id.0);
    let permit = log.permits().acquire(Activity::Create).await;
    let made = make_folder(&log.dir, &log.folder, &hidden, topic).await;
    drop(permit);
    if made == Err(StoreFault::Full) {
        probe!("there was no room for a new log");
        // The next recovery removes what is left.
        let _ = remove_folder(&log.dir.fs, &hidden).await;
    }
    made?;
    // The bound has the only checked copy of the topic id, so it must be durable before any record
    // is.
    log.dir
        .bounds
        .add(&log.folder, Bound::empty(topic, Offset::ZERO))
        .await
        .map_err(|error| log.dir.bounds_failed(&error))?;
    log.dir.flush_bounds().await?;
    log.register_files();
    log.state().open(Segments::empty());
    // Most of many thousands of logs stay idle.
    log.shrink_queue();
    Ok(Stored::Done)
}

async fn make_folder(dir: &Dir, folder: &str, hidden: &str, topic: Uuid) -> Result<(), StoreFault> {
    dir.check_online()?;
    dir.free_point(folder).await?;
    let (name, hidden) = (folder.to_owned(), hidden.to_owned());
    let made =
        dir.fs.together(move |fs| async move { fill_folder(&fs, &name, &hidden, topic).await });
    made.await.map_err(|error| dir.fault("creating", folder, &error))?;
    // The folder exists now, so the creation cannot be retried.
    dir.sync_names().await.map_err(|error| dir.take_offline(format!("creating {folder}: {error}")))
}

async fn fill_folder(fs: &AnyFs, folder: &str, hidden: &str, topic: Uuid) -> io::Result<()> {
    fs.create_dir(hidden).await?;
    let metadata = fs.open(&format!("{hidden}/partition.metadata"), Open::New).await?;
    metadata.write_at(0, &[encode_topic(topic).into()]).await?;
    sync_file(&metadata).await?;
    // Waiting for a descriptor while holding one could deadlock.
    drop(metadata);
    // It is empty, so only its name must be synced.
    fs.open(&Kind::Log.path(hidden, Offset::ZERO), Open::New).await?;
    sync_dir(fs, hidden).await?;
    let renamed = fs.rename(hidden, folder).await;
    if renamed.is_ok() || !holds_no_log(fs, folder).await {
        return renamed;
    }
    let aside = unused_stray_name(fs, folder).await;
    tracing::warn!("{folder}: renaming a folder of that name, which holds no log, to {aside}");
    fs.rename(folder, &aside).await?;
    fs.rename(hidden, folder).await
}
