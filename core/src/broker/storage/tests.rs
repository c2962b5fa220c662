use super::{AfterSave, CheckpointFile, LogManager, StaleLog, StorageEvent};
use crate::broker::config::SmallFiles;
use crate::broker::context::{Context, StoreOutcome};
use crate::broker::fixture::{T0, TOPIC, batch, config_with_dirs, dir_id, found_log, recovered};
use crate::broker::{Effect, RecoveredNode};
use klamm_log::files::{DIR_IDS_FILE, STALE_LOGS_FILE};
use klamm_log::log::Recovered;
use klamm_log::log::checkpoint::HIGH_WATERMARKS_FILE;
use klamm_log::store::{StoreFault, StoreOp, Stored};
use klamm_protocol::id::{DirId, LogId, Offset, Ticket};
use klamm_protocol::testing::panics;

const DIR: DirId = DirId(0);

struct Test {
    cx: Context,
    storage: LogManager,
}

impl Test {
    fn new(dirs: u16, recovered: RecoveredNode) -> Self {
        let files: SmallFiles = recovered.dirs[0].saved.clone();
        let mut cx = Context::new(config_with_dirs(dirs, &[]), 7);
        Self { storage: LogManager::new(&mut cx, recovered, &files), cx }
    }

    fn empty() -> Self {
        Self::new(1, recovered(Vec::new(), &[]))
    }

    fn ops(&mut self) -> Vec<(Ticket, StoreOp)> {
        let op = |effect| {
            if let Effect::Store { ticket, op } = effect { Some((ticket, op)) } else { None }
        };
        std::iter::from_fn(|| self.cx.poll_effect()).filter_map(op).collect()
    }

    /// Completes the only operation that has been submitted.
    #[track_caller]
    fn complete(&mut self, outcome: StoreOutcome) -> (StoreOp, Option<StorageEvent>) {
        let [(ticket, op)] = self.ops().try_into().unwrap();
        (op, self.storage.on_stored(&mut self.cx, ticket, outcome))
    }

    fn measure(&mut self, free: u64) -> Option<StorageEvent> {
        self.storage.start(&self.cx);
        self.storage.on_timer(&mut self.cx);
        self.complete(Ok(Stored::Space { total: 1 << 40, free })).1
    }
}

#[test]
fn a_folder_name_is_released_after_the_last_of_its_deletions() {
    let mut t = Test::empty();
    [1, 2]
        .into_iter()
        .for_each(|log| t.storage.delete_log(&mut t.cx, "t-0".to_owned(), LogId(log)));
    assert!(t.storage.is_folder_held("t-0"));
    let events: Vec<_> = t
        .ops()
        .into_iter()
        .map(|(ticket, _)| t.storage.on_stored(&mut t.cx, ticket, Ok(Stored::Done)))
        .collect();
    assert_eq!(events, [None, Some(StorageEvent::FolderReleased("t-0".to_owned()))]);
    assert!(!t.storage.is_deleting());
}

#[test]
fn a_recovered_log_is_claimed_once_and_its_handle_is_not_reused() {
    let mut t = Test::new(1, recovered(vec![found_log("t-0", Ok(Recovered::empty()))], &[]));
    assert_eq!([(); 2].map(|()| t.storage.claim("t-0").len()), [1, 0]);
    assert_eq!(t.storage.new_log(), LogId(2));
}

#[test]
fn a_shutdown_saves_the_snapshot_and_epochs_that_an_unclaimed_log_lacks() {
    let saved = |snapshot, epochs_saved| {
        let log = Recovered {
            start: Offset(3),
            end: Offset(3),
            snapshot,
            epochs_saved,
            ..Recovered::empty()
        };
        let mut t = Test::new(1, recovered(vec![found_log("t-0", Ok(log))], &[]));
        t.storage.save_unclaimed(&mut t.cx);
        t.ops()
            .into_iter()
            .filter_map(
                |(_, op)| if let StoreOp::Save { name, .. } = op { Some(name) } else { None },
            )
            .collect::<Vec<_>>()
    };
    let snapshot = format!("t-0/{:020}.snapshot", 3);
    assert_eq!(saved(Some(Offset(3)), true), [""; 0]);
    assert_eq!(saved(Some(Offset(1)), true), [&*snapshot]);
    assert_eq!(saved(None, true), [&*snapshot], "also if all its records are deleted");
    assert_eq!(saved(Some(Offset(3)), false), ["t-0/leader-epoch-checkpoint", &*snapshot]);
}

#[test]
fn the_offsets_of_a_checkpoint_are_not_collected_while_it_is_being_written() {
    let (mut t, file, mut collected) = (Test::empty(), CheckpointFile::LogStarts, 0);
    for start in 1..10 {
        t.storage.write_checkpoint(&mut t.cx, DIR, file, |_| {
            collected += 1;
            vec![("t-0".to_owned(), Offset(start))]
        });
    }
    let written =
        StorageEvent::CheckpointWritten { dir: DIR, file, is_saved: true, is_outdated: true };
    assert_eq!((collected, t.complete(Ok(Stored::Done)).1), (1, Some(written)));
}

#[test]
fn a_checkpoint_preserves_the_high_watermarks_of_unclaimed_logs() {
    let mut t =
        Test::new(1, recovered(Vec::new(), &[(HIGH_WATERMARKS_FILE, b"0\n2\nt 0 5\nu 0 6\n")]));
    assert_eq!(t.storage.claim_high_watermark(DIR, "t-0"), Offset(5));
    t.storage.write_checkpoint(&mut t.cx, DIR, CheckpointFile::HighWatermarks, |_| {
        vec![("t-0".to_owned(), Offset(9))]
    });
    let (op, _) = t.complete(Ok(Stored::Done));
    assert_eq!(
        op,
        StoreOp::Save {
            dir: DIR,
            name: HIGH_WATERMARKS_FILE.to_owned(),
            bytes: "0\n2\nt 0 9\nu 0 6\n".into()
        }
    );
}

#[test]
fn a_log_that_was_durably_marked_as_stale_is_deleted_at_the_next_startup() {
    let mut t = Test::empty();
    t.storage.stale_mut().insert(StaleLog::new(&t.cx, "t-0", TOPIC, DIR));
    let step = AfterSave::ReleaseFolder("t-0".to_owned());
    t.storage.save_stale_logs(&mut t.cx, Some(step.clone()));
    let (StoreOp::Save { bytes, .. }, event) = t.complete(Ok(Stored::Done)) else {
        panic!("the file is not written")
    };
    assert_eq!(event, Some(StorageEvent::StaleLogsSaved(vec![step])));

    let mut t = Test::new(
        1,
        recovered(vec![found_log("t-0", Ok(Recovered::empty()))], &[(STALE_LOGS_FILE, &bytes)]),
    );
    assert!(t.storage.claim("t-0").is_empty());
    assert_eq!(t.complete(Ok(Stored::Done)).0, StoreOp::Delete { log: LogId(1), aside: false });
}

#[test]
fn a_change_of_the_stale_logs_during_a_write_is_saved_even_if_nothing_waits_for_it() {
    let mut t = Test::empty();
    t.storage.save_stale_logs(&mut t.cx, None);
    t.storage.save_stale_logs(&mut t.cx, None);
    assert_eq!(t.complete(Ok(Stored::Done)).0, t.complete(Ok(Stored::Done)).0);
    assert_eq!(t.ops(), []);
}

#[test]
fn a_failed_write_of_the_stale_logs_fails_new_moves_and_keeps_the_other_steps() {
    let mut t = Test::empty();
    let start = |number| AfterSave::CreateFutureLog { partition: T0, number };
    t.storage.save_stale_logs(&mut t.cx, Some(AfterSave::ForgetLostDir));
    t.storage.save_stale_logs(&mut t.cx, Some(start(1)));
    for moves in [vec![], vec![(T0, 1)]] {
        let expected = StorageEvent::StaleLogsNotSaved { moves, fault: StoreFault::Full };
        assert_eq!(t.complete(Err(StoreFault::Full)).1, Some(expected));
        t.storage.retry_stale_logs(&mut t.cx);
    }
    t.storage.save_stale_logs(&mut t.cx, Some(start(2)));
    for step in [AfterSave::ForgetLostDir, start(2)] {
        assert_eq!(t.complete(Ok(Stored::Done)).1, Some(StorageEvent::StaleLogsSaved(vec![step])));
    }
}

#[test]
fn the_directory_ids_are_written_again_only_after_a_failure() {
    let mut t = Test::new(2, recovered(Vec::new(), &[]));
    t.storage.save_dir_ids(&mut t.cx);
    for outcome in [Err(StoreFault::Full), Ok(Stored::Done)] {
        assert!(
            matches!(t.complete(outcome).0, StoreOp::Save { name, .. } if name == DIR_IDS_FILE)
        );
        t.storage.retry_state_files();
        t.storage.write_state_files(&mut t.cx);
    }
    assert_eq!(t.ops(), []);
}

#[test]
fn appends_since_the_last_measurement_count_against_the_reserve() {
    let mut t = Test::empty();
    let (reserve, bytes) = (t.cx.reserve_bytes(), u64::from(batch(0, 0).header().bytes));
    t.measure(reserve + bytes);
    for is_full in [false, true] {
        t.storage.count_appends(
            &mut t.cx,
            DIR,
            &[StoreOp::Append { log: LogId(0), at: Offset(0), batches: vec![batch(0, 0)] }],
        );
        assert_eq!(t.storage.is_full(DIR), is_full);
    }
    assert_eq!(
        t.measure(reserve),
        Some(StorageEvent::SpaceMeasured { dir: DIR, free: reserve, has_recovered: true })
    );
}

#[test]
fn a_directory_that_failed_to_open_is_offline_and_is_not_written() {
    let mut t = Test::new(
        2,
        RecoveredNode {
            offline: vec![(DirId(1), "I/O error".to_owned())],
            ..recovered(Vec::new(), &[])
        },
    );
    assert_eq!(
        (t.storage.offline_dir_ids(&t.cx), t.storage.is_missing(DirId(1))),
        (vec![dir_id(1)], true)
    );
    assert!(!t.storage.mark_offline(&mut t.cx, DirId(1), "another error"));
    t.storage.write_checkpoint(&mut t.cx, DirId(1), CheckpointFile::LogStarts, |_| {
        vec![("t-0".to_owned(), Offset(9))]
    });
    assert_eq!(t.ops(), []);
}

#[test]
fn the_free_space_check_is_always_scheduled() {
    let mut t = Test::empty();
    panics("a periodic task is not scheduled: free space check", || t.storage.check_timers());
    t.measure(1 << 30);
    t.storage.check_timers();
}
