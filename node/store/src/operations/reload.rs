//! Recovers an open log from its files, possibly after changing them.

use crate::commit::Committer;
use crate::log::Log;
use crate::permits::Activity;
use crate::recovery::restart::restart_at;
use crate::recovery::{self, first_snapshot, reconcile};
use crate::recovery::{How, InvalidTail, Loaded};
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::id::Offset;
use std::sync::Arc;

pub(crate) async fn reopen(committer: &Arc<Committer>, log: &Arc<Log>) -> Outcome {
    committer.release(log).await;
    let lacks_snapshots = log.state().refusal().is_loss_of_snapshots();
    rewrite(log, async {
        if lacks_snapshots {
            first_snapshot::release(&log.dir, &log.folder).await?;
        }
        load(log, How::Scan { point: log.dir.point(&log.folder).unwrap_or(Offset::ZERO) }).await
    })
    .await
}

/// Empties the log, and continues it at `at`.
pub(crate) async fn restart(committer: &Arc<Committer>, log: &Arc<Log>, at: Offset) -> Outcome {
    committer.release(log).await;
    log.state().check_restart()?;
    rewrite(log, async {
        log.state().unload();
        log.state().set_start(at);
        log.cx.files.forget_files(log.id);
        restart_at(&log.dir, &log.folder, at).await?;
        load(log, How::EMPTY).await
    })
    .await
}

/// Makes reads wait while `work` changes the files and loads the log. After a failure, writes are
/// refused.
pub(super) async fn rewrite(log: &Log, work: impl Future<Output = Outcome> + Send) -> Outcome {
    let _permit = log.permits().acquire(Activity::Recover).await;
    log.state().begin_rewrite();
    let outcome = match log.dir.offline() {
        None => work.await,
        Some(fault) => Err(fault),
    };
    log.state().end_reload(outcome.as_ref().err().cloned());
    log.cx.files.forget_files(log.id);
    log.idle.notify();
    outcome
}

pub(super) async fn load(log: &Log, how: How) -> Outcome {
    log.cx.files.forget_files(log.id);
    let start = log.state().start();
    let loaded = async {
        let loaded = recovery::load(
            &log.dir,
            &log.folder,
            how,
            InvalidTail::Truncate,
            start,
            &log.cx.options,
        )
        .await?;
        if reconcile::needs_snapshot(&log.folder, &loaded.recovered) {
            log.dir
                .bounds
                .update(&log.folder, |bound| bound.needs_snapshot = true)
                .await
                .map_err(|error| log.dir.bounds_failed(&error))?;
        }
        log.dir
            .advance_bound(&log.folder, loaded.segments.end(), loaded.segments.epoch())
            .await
            .map(|()| loaded)
    };
    let Loaded { segments, recovered } = loaded.await.inspect_err(|_| log.state().unload())?;
    // Its last segment may be truncated or new, and later ones may get the names of deleted ones.
    log.cx.files.renamed(log.id, segments.active().base..Offset(i64::MAX));
    log.cx.files.set_first(log.id, segments.first_base());
    log.state().open(segments);
    Ok(Stored::Reopened(Box::new(recovered)))
}
