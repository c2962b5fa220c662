//! The clean shutdown of a log directory, which lets the next start skip recovery.

use super::dir::Dir;
use super::log::Log;
use super::meta::replace;
use super::open::CLEAN_FILE;
use super::tasks::{at_most, lock};
use super::{Shared, journal, sync, write};
use crate::sys::fs::is_full;
use bytes::Bytes;
use klamm_core::store::StoreFault;
use std::sync::{Arc, Mutex};

/// Starts the task that closes a directory without outstanding operations, and then sets `outcome`.
pub(super) fn spawn(shared: &Arc<Shared>, dir: &Arc<Dir>, mark: Bytes, outcome: &Arc<Mutex<Option<Result<(), StoreFault>>>>) {
    let (task, dir, outcome) = (Arc::clone(shared), Arc::clone(dir), Arc::clone(outcome));
    shared.spawner.spawn(async move {
        let closed = close_dir(&task, &dir, mark).await;
        *lock(&outcome) = Some(closed);
    });
}

async fn close_dir(shared: &Arc<Shared>, dir: &Arc<Dir>, mark: Bytes) -> Result<(), StoreFault> {
    journal::close(shared, dir).await?;
    let closed = at_most(shared.options.recoveries, shared.logs().into_iter().map(|log| close_log(Arc::clone(shared), log))).await;
    if let Some(fault) = dir.offline() {
        return Err(fault);
    }
    dir.flush_bounds().await?;
    dir.save_points().await?;
    if let Some(fault) = closed.into_iter().find_map(Result::err) {
        return Err(fault);
    }
    replace(&dir.fs, CLEAN_FILE, mark)
        .await
        .map_err(|error| if is_full(&error) { StoreFault::Full } else { dir.fault("replacing", CLEAN_FILE, &error) })
}

async fn close_log(shared: Arc<Shared>, log: Arc<Log>) -> Result<(), StoreFault> {
    log.alone().await;
    write::seal(&shared, &log, None).await.map_err(|fault| if fault == StoreFault::Gone { lock(&log.state).refusal() } else { fault })?;
    let Some(round) = lock(&log.state).begin_sync() else { return Err(StoreFault::Gone) };
    sync::make_durable(&shared, &log, &round).await?;
    log.dir.set_point(&log.folder, round.end);
    log.dir.advance_bound(&log.folder, round.end, round.epoch).await
}
