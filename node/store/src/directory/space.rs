//! Free-space checks, and closing deleted segments so that their space is freed.

use super::Dir;
use crate::segment::cache::Files;
use klamm_log::store::{Outcome, Stored};
use klamm_sys::fs::Space;

/// Executes `StoreOp::Space`. A file system that discards freed blocks stalls the disk for each
/// deleted segment, so once that `has_delayed_commits`, the others wait for the next check.
pub(crate) async fn check(
    files: &Files,
    dir: &Dir,
    has_delayed_commits: impl Fn() -> bool,
) -> Outcome {
    let policy = files.policy();
    files.count_check(&dir.fs);
    close_expired(files, dir, policy.delay_checks(), has_delayed_commits).await;
    dir.remove_busy_folders().await;
    let Space { total, free } = dir
        .fs
        .space()
        .await
        .map_err(|error| dir.take_offline(format!("querying free space: {error}")))?;
    if policy.is_low(free) {
        close_expired(files, dir, 0, || false).await;
    }
    dir.fs.keep_spare().await;
    Ok(Stored::Space { total, free })
}

/// Closes the directory's deleted segments if writing `bytes` would otherwise reach into the
/// reserve.
pub(crate) async fn make_room(files: &Files, dir: &Dir, bytes: u64) {
    let reserve = files.policy().reserve_bytes();
    if reserve > 0
        && files.has_retired(&dir.fs)
        && dir.fs.space().await.is_ok_and(|space| space.free < reserve.saturating_add(bytes))
    {
        close_expired(files, dir, 0, || false).await;
    }
}

/// The last close of a deleted file frees its blocks, which can take long: it must not run on the
/// store's thread.
async fn close_expired(files: &Files, dir: &Dir, max_checks: u64, must_pause: impl Fn() -> bool) {
    while let Some(file) = files.take_expired(&dir.fs, max_checks) {
        let closing = dir.fs.together(|_| async move {
            drop(file);
            Ok(())
        });
        // The file is closed even if the work never ran.
        let _ = closing.await;
        if must_pause() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::names::Kind;
    use crate::options::SpacePolicy;
    use crate::permits::Permits;
    use klamm_log::store::Region;
    use klamm_protocol::id::{LogId, Offset};

    /// How many checks it takes until a deleted segment is closed.
    async fn checks_until_closed(policy: SpacePolicy, is_awaited: bool) -> u32 {
        let (dir, _root) = Dir::temporary().await;
        let (files, region) = (
            Files::new(8, policy),
            Region {
                log: LogId(0),
                segment: Offset::ZERO,
                version: 0,
                position: 0,
                len: 0,
                checksum: 0,
            },
        );
        dir.fs.create_dir("t-0").await.unwrap();

        files.place(region.log, &dir.fs, &Permits::new(8), "t-0");
        files.create(region.log, region.segment, Kind::Log).await.unwrap();
        let _awaited = files.await_regions(is_awaited.then_some(region).into_iter());
        files.retire(region.log, region.segment);
        files.set_first(region.log, Offset(1));
        files.get(region.log, region.segment, Kind::Log).await.unwrap();
        assert_eq!(files.count(), 0, "a file that is opened just before its unlink is not cached");
        dir.fs.remove_file(&Kind::Log.path("t-0", region.segment)).await.unwrap();
        let mut checks = 0;
        while files.resolve(&region).await.is_ok() {
            check(&files, &dir, || false).await.unwrap();
            checks += 1;
        }
        checks
    }

    #[tokio::test]
    async fn a_close_that_delays_commits_leaves_the_other_segments_to_later_checks_unless_space_is_short()
     {
        for (reserve, is_slow, expected) in [(0, false, 1), (0, true, 4), (u64::MAX, true, 1)] {
            let (dir, _root) = Dir::temporary().await;
            let (files, log) = (Files::new(8, SpacePolicy::new(reserve, 0)), LogId(0));
            dir.fs.create_dir("t-0").await.unwrap();

            files.place(log, &dir.fs, &Permits::new(8), "t-0");
            for base in (0..4).map(Offset) {
                files.create(log, base, Kind::Log).await.unwrap();
                files.retire(log, base);
            }
            let mut checks = 0;
            while files.has_retired(&dir.fs) {
                check(&files, &dir, || is_slow).await.unwrap();
                checks += 1;
            }
            assert_eq!(checks, expected);
        }
    }

    #[tokio::test]
    async fn a_deleted_segment_stays_open_only_for_a_waiting_reader_and_not_when_space_is_short() {
        assert_eq!(checks_until_closed(SpacePolicy::new(0, 10_000), false).await, 3);
        assert_eq!(checks_until_closed(SpacePolicy::new(0, 10_000), true).await, 10);
        assert_eq!(checks_until_closed(SpacePolicy::new(u64::MAX, 10_000), true).await, 1);
    }
}
