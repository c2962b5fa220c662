//! Cases that random tests rarely reach: files that were changed externally, and a read or a
//! compaction that another operation overtakes.

use super::latency::Slow;
use bytes::Bytes;
use klamm_log::log::Recovered;
use klamm_log::log::checkpoint::{self, START_OFFSETS_FILE};
use klamm_log::log::clean::CleanOptions;
use klamm_log::log::producers::Producers;
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, StoreOp, Stored};
use klamm_protocol::id::{BrokerId, DirId, LeaderEpoch, LogId, Offset, Ticket, Uuid};
use klamm_protocol::passes;
use klamm_protocol::time::Timestamp;
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::{Cost, Disk, Latency};
use klamm_store::{Identity, MetaProperties, Opened, Options, Store, contract, format, open};
use klamm_sys::fs::{AnyFs, File as _, Fs as _, Open};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;

const DIR: DirId = DirId(0);
/// The id that recovery assigns to the only log.
const LOG: LogId = LogId(0);
const POINTS_FILE: &str = "recovery-point-offset-checkpoint";
/// No file is kept open, so an unlinked file is gone.
const OPTIONS: Options = Options {
    index_interval_bytes: 4096,
    index_run: 64,
    open_files: 0,
    recoveries: 1,
    ..Options::DEFAULT
};

/// A disk on which one read takes longer than all the syncs of a truncation.
struct SlowReads(Slow);

impl Latency for SlowReads {
    fn delay(&self, cost: Cost) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let slow = self.0.clone();
        let times = if matches!(cost, Cost::Read(_)) { 1000 } else { 1 };
        Box::pin(async move {
            for _ in 0..times {
                slow.delay(cost).await;
            }
        })
    }
}

/// A store with one log of six batches of ten records, in segments that begin at 0, 20 and 40; all
/// of it durable.
struct Fixture {
    slow: Slow,
    disk: Disk,
    store: Store,
}

fn identity() -> Identity {
    Identity { cluster: "cluster".to_owned(), node: BrokerId(1) }
}

fn append(base: i64) -> StoreOp {
    StoreOp::Append {
        log: LOG,
        at: Offset(base),
        batches: vec![contract::batch(base, 7, 10, 1000 + base, 20)],
    }
}

fn save(name: &str, bytes: impl Into<Bytes>) -> StoreOp {
    StoreOp::Save { dir: DIR, name: name.to_owned(), bytes: bytes.into() }
}

fn segment(base: i64) -> String {
    format!("t-0/{base:020}.log")
}

/// A checkpoint file with this offset for the log.
fn checkpoint_at(offset: i64) -> String {
    checkpoint::encode(&BTreeMap::from([("t-0".to_owned(), Offset(offset))]))
}

/// Where a log begins and ends, and where its segments begin.
fn shape(log: &Recovered) -> (i64, i64, Vec<i64>) {
    (log.start.0, log.end.0, log.segments.iter().map(|segment| segment.base.0).collect())
}

impl Fixture {
    fn new() -> Self {
        let slow = Slow::new(0);
        let disk = Disk::new(Decider::of_seed(0), 1, 0, Arc::new(SlowReads(slow.clone())));
        slow.block_on(format(
            &AnyFs::new(disk.clone()),
            &MetaProperties { owner: identity(), directory: Uuid([1; 16]) },
        ))
        .expect("a fresh disk");
        let Opened { store, .. } =
            slow.block_on(open(vec![(DIR, AnyFs::new(disk.clone()))], &identity(), OPTIONS));
        let mut fixture = Self { slow, disk, store };
        fixture.execute_ok(StoreOp::Create {
            log: LOG,
            dir: DIR,
            name: "t-0".to_owned(),
            topic: Uuid([2; 16]),
        });
        for base in (0..60).step_by(10) {
            if [20, 40].contains(&base) {
                fixture.execute_ok(StoreOp::Roll { log: LOG, at: Offset(base) });
            }
            fixture.execute_ok(append(base));
        }
        fixture.execute_ok(StoreOp::Sync { log: LOG });
        fixture
    }

    fn execute(&mut self, op: StoreOp) -> Outcome {
        self.store.start(Ticket(0), op);
        self.slow.block_on(self.store.completion()).1
    }

    fn execute_ok(&mut self, op: StoreOp) -> Stored {
        self.execute(op).expect("a disk without faults")
    }

    /// The outcome of `first`, if `second` is issued during its first read.
    fn overtaken(&mut self, first: StoreOp, second: StoreOp) -> Outcome {
        self.store.start(Ticket(1), first);
        assert_eq!(self.slow.run(self.store.completion(), 100), None, "it has read nothing yet");
        self.store.start(Ticket(2), second);
        let mut outcomes: BTreeMap<Ticket, Outcome> =
            (0..2).map(|_| self.slow.block_on(self.store.completion())).collect();
        assert!(outcomes[&Ticket(2)].is_ok(), "{outcomes:?}");
        outcomes.remove(&Ticket(1)).expect("each operation completes")
    }

    /// Overwrites a file without the store's knowledge.
    fn overwrite(&self, path: &str, bytes: impl Into<Bytes>) {
        self.slow.block_on(async {
            let file = self.disk.open(path, Open::Empty).await.expect("there is room");
            file.write_at(0, &[bytes.into()]).await.expect("there is room");
        });
    }

    fn content(&self, path: &str) -> Bytes {
        self.disk.content(path).expect("it is there")
    }

    /// Restarts the process after a kill or a shutdown, and returns the recovered log.
    fn start(&mut self) -> Result<Recovered, StoreFault> {
        self.disk = self.disk.crash(false);
        let Opened { store, mut dirs } = self.slow.block_on(open(
            vec![(DIR, AnyFs::new(self.disk.clone()))],
            &identity(),
            OPTIONS,
        ));
        self.store = store;
        dirs.remove(0).1.expect("the directory opens").logs.remove(0).state
    }
}

#[test]
fn an_invalid_checkpoint_causes_a_scan_and_loses_no_record() {
    passes!("a checkpoint file was no good");
    let mut fixture = Fixture::new();
    for file in [POINTS_FILE, START_OFFSETS_FILE] {
        fixture.overwrite(file, "0\n2\nt 0 100\n");
    }
    assert_eq!(fixture.start().as_ref().map(shape), Ok((0, 60, vec![0, 20, 40])));
    assert_eq!(fixture.content(POINTS_FILE), checkpoint_at(60));
}

/// The leader's log start offset, which a follower has saved, may outlive records that were not
/// synced.
#[test]
fn a_log_that_ends_below_its_start_offset_restarts_there() {
    passes!("a log ended below its start");
    let mut fixture = Fixture::new();
    fixture.execute_ok(save(START_OFFSETS_FILE, checkpoint_at(100)));
    assert_eq!(fixture.start().as_ref().map(shape), Ok((100, 100, vec![100])));
    assert_eq!([0, 20, 40].map(|base| fixture.disk.content(&segment(base))), [None, None, None]);
    fixture.execute_ok(append(100));
    assert_eq!(fixture.start().as_ref().map(shape), Ok((100, 110, vec![100])));
}

/// Each remaining batch is complete, and above the recovery point the following segments would be
/// dropped.
#[test]
fn a_missing_last_batch_below_the_recovery_point_is_corruption() {
    passes!("a segment ended below the recovery point");
    let mut fixture = Fixture::new();
    fixture.overwrite(POINTS_FILE, checkpoint_at(35));
    let short = fixture.content(&segment(20));
    let next = fixture.content(&segment(40));
    fixture.overwrite(&segment(20), short.slice(..short.len() / 2));
    let found = fixture.start();
    assert!(matches!(found, Err(StoreFault::Damaged { at: Offset(30), .. })), "{found:?}");
    assert_eq!(fixture.content(&segment(40)), next, "nothing is cut");
}

#[test]
fn a_partial_batch_after_a_cleanly_closed_log_is_truncated() {
    passes!("a tail was cut that had not been scanned");
    let Fixture { slow, disk, store } = Fixture::new();
    assert_eq!(slow.block_on(store.close(Bytes::new())), [(DIR, Ok(()))]);
    let whole = disk.content(&segment(40)).expect("it is there");
    let Opened { dirs, .. } = slow.block_on(async {
        let file = disk.open(&segment(40), Open::Existing).await.expect("it is there");
        file.write_at(whole.len() as u64, &[whole.slice(..30)]).await.expect("there is room");
        open(vec![(DIR, AnyFs::new(disk.clone()))], &identity(), OPTIONS).await
    });
    let found = dirs[0].1.as_ref().expect("the directory opens");
    assert_eq!(found.logs[0].state.as_ref().map(shape), Ok((0, 60, vec![0, 20, 40])));
    assert_eq!(disk.durable_content(&segment(40)), Some(whole));
}

#[test]
fn a_log_truncated_below_its_first_segment_restarts_there() {
    passes!("a truncation removed the whole log");
    let mut fixture = Fixture::new();
    fixture.execute_ok(StoreOp::Discard { log: LOG, start: Offset(20), below: Offset(20) });
    let Stored::Reopened(cut) = fixture.execute_ok(StoreOp::Truncate { log: LOG, to: Offset(10) })
    else {
        panic!("another answer")
    };
    assert_eq!(shape(&cut), (10, 10, vec![10]));
    fixture.execute_ok(append(10));
    assert_eq!(fixture.start().as_ref().map(shape), Ok((10, 20, vec![10])));
}

/// Recovery would trust the old leader epoch checkpoint up to the snapshot's offset.
#[test]
fn a_producer_snapshot_waits_for_the_epoch_checkpoint_on_a_full_disk() {
    passes!("a snapshot shares the fate of the epochs before it");
    const SNAPSHOT: &str = "t-0/00000000000000000060.snapshot";
    let mut fixture = Fixture::new();
    let epochs = save("t-0/leader-epoch-checkpoint", "0\n1\n7 0\n");
    let snapshot = save(SNAPSHOT, Producers::default().encode());
    fixture.disk.faults(|faults| faults.capacity = Some(0));
    assert_eq!(fixture.execute(epochs.clone()), Err(StoreFault::Full));
    fixture.disk.faults(|faults| faults.capacity = None);
    assert_eq!(fixture.execute(snapshot.clone()), Err(StoreFault::Full));
    assert_eq!(fixture.disk.content(SNAPSHOT), None);
    fixture.execute_ok(epochs);
    fixture.execute_ok(snapshot);
    assert!(fixture.disk.durable_content(SNAPSHOT).is_some());
}

/// The checkpoint is from before a truncation to offset 10, because a full disk refused the newer
/// one.
#[test]
fn replayed_batches_correct_an_outdated_epoch_checkpoint() {
    let mut fixture = Fixture::new();
    fixture.execute_ok(save("t-0/leader-epoch-checkpoint", "0\n2\n7 0\n8 10\n"));
    fixture.overwrite(POINTS_FILE, checkpoint_at(40));
    assert_eq!(
        fixture.start().expect("the log is intact").epochs.entries(),
        [(LeaderEpoch(7), Offset(0))]
    );
}

#[test]
fn saving_into_a_moved_folder_takes_no_directory_offline() {
    passes!("a small file's folder is gone");
    let mut fixture = Fixture::new();
    fixture.slow.block_on(fixture.disk.rename("t-0", "elsewhere")).expect("it is there");
    assert_eq!(fixture.execute(save("t-0/small", "x")), Err(StoreFault::Gone));
    assert_eq!(fixture.execute(save("small", "x")), Ok(Stored::Done));
}

/// A log that is reported as corrupt is given up.
#[test]
fn a_read_overtaken_by_a_truncation_reports_no_corruption() {
    passes!("a read saw both sides of a cut");
    let load = StoreOp::Load { log: LOG, from: Offset(50), until: Offset(60), max_bytes: 1 };
    assert_eq!(
        Fixture::new().overtaken(load, StoreOp::Truncate { log: LOG, to: Offset(40) }),
        Err(StoreFault::Gone)
    );
}

/// A compaction of both sealed segments that `other` overtakes ends without any effect. Returns the
/// log as the next start recovers it.
fn compaction_overtaken_by(other: StoreOp) -> Recovered {
    let terms = CleanOptions {
        wall: Timestamp(2000),
        delete_retention_ms: 0,
        keeps_tombstones: false,
        producers: BTreeSet::new(),
        segment_bytes: 1 << 20,
        key_bytes: 1 << 20,
    };
    let mut fixture = Fixture::new();
    let outcome = fixture.overtaken(
        StoreOp::Clean {
            log: LOG,
            dirty: Offset(0),
            until: Offset(40),
            peers_cleaned: Offset(i64::MAX),
            terms: Box::new(terms),
        },
        other,
    );
    let Ok(Stored::Cleaned(cleaned)) = outcome else { panic!("{outcome:?}") };
    assert_eq!((cleaned.dirty, cleaned.fault), (Offset(0), Some(StoreFault::Gone)));
    assert_eq!(fixture.execute(save("small", "x")), Ok(Stored::Done), "the directory is online");
    fixture.start().expect("it is whole")
}

#[test]
fn compaction_ends_harmlessly_when_its_next_segment_is_deleted() {
    passes!("a segment goes while it is cleaned");
    let found = compaction_overtaken_by(StoreOp::Discard {
        log: LOG,
        start: Offset(40),
        below: Offset(40),
    });
    assert_eq!(shape(&found), (40, 60, vec![40]));
}

#[test]
fn compaction_yields_to_a_truncation() {
    passes!("a cleaning is ended early");
    let found = compaction_overtaken_by(StoreOp::Truncate { log: LOG, to: Offset(50) });
    assert_eq!(shape(&found), (0, 50, vec![0, 20, 40]));
}

#[test]
fn a_log_that_is_set_aside_is_durable() {
    let mut fixture = Fixture::new();
    fixture.execute_ok(append(60));
    fixture.execute_ok(StoreOp::Delete { log: LOG, aside: true });
    let paths: Vec<String> = fixture
        .disk
        .files()
        .into_iter()
        .map(|(path, _)| path)
        .filter(|path| path.contains("-stray/"))
        .collect();
    assert_eq!(paths.iter().filter(|path| path.contains(".log")).count(), 3, "{paths:?}");
    paths.iter().for_each(|path| assert!(fixture.disk.durable_content(path).is_some(), "{path}"));
}

#[test]
fn setting_many_logs_aside_keeps_few_files_open() {
    let (mut fixture, logs) = (Fixture::new(), (1..=200).map(LogId));
    for log in logs.clone() {
        fixture.execute_ok(StoreOp::Create {
            log,
            dir: DIR,
            name: format!("u-{log}"),
            topic: Uuid([3; 16]),
        });
    }
    for log in logs.clone() {
        fixture.store.start(Ticket(log.0), StoreOp::Delete { log, aside: true });
    }
    for _ in logs {
        assert_eq!(fixture.slow.block_on(fixture.store.completion()).1, Ok(Stored::Done));
    }
    let (peak, path) = fixture.disk.peak_descriptors();
    assert!(peak < 20, "{peak} files were open, the last of them {path}");
}
