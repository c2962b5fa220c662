//! An operation on a whole log that fails on a full disk succeeds once there is space, and then
//! survives a crash as usual.

use super::latency::Slow;
use klamm_log::log::FoundLog;
use klamm_log::log::checkpoint::START_OFFSETS_FILE;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{BrokerId, DirId, LogId, Offset, Ticket, Uuid};
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::{Identity, MetaProperties, Opened, Options, Store, contract, format, open};
use klamm_sys::fs::AnyFs;

const DIR: DirId = DirId(0);
const LOG: LogId = LogId(1);
const END: i64 = 60;

pub(crate) fn create(log: LogId) -> StoreOp {
    StoreOp::Create { log, dir: DIR, name: "t-0".to_owned(), topic: Uuid([2; 16]) }
}

pub(crate) struct Full {
    slow: Slow,
    pub(crate) disk: Disk,
    store: Store,
    next: u64,
}

fn identity() -> Identity {
    Identity { cluster: "cluster".to_owned(), node: BrokerId(1) }
}

impl Full {
    pub(crate) fn new(seed: u64) -> Self {
        let slow = Slow::new(seed);
        let disk = Disk::new(Decider::of_seed(seed), 1, 0, slow.latency());
        slow.block_on(format(
            &AnyFs::new(disk.clone()),
            &MetaProperties { owner: identity(), directory: Uuid([1; 16]) },
        ))
        .expect("a fresh disk");
        let Opened { store, .. } = slow.block_on(open(
            vec![(DIR, AnyFs::new(disk.clone()))],
            &identity(),
            Options::default(),
        ));
        Self { slow, disk, store, next: 0 }
    }

    /// Creates a log of three segments. Its recovery point is the start of the last one, and is on
    /// disk.
    pub(crate) fn fill(&mut self) {
        self.execute_ok(create(LOG));
        for base in (0..END).step_by(10) {
            let batches = vec![contract::batch(base, 7, 10, 1000 + base, 20)];
            self.execute_ok(StoreOp::Append { log: LOG, at: Offset(base), batches });
            self.execute_ok(StoreOp::Sync { log: LOG });
            if base == 20 || base == 40 {
                self.execute_ok(StoreOp::Roll { log: LOG, at: Offset(base + 10) });
            }
        }
    }

    pub(crate) fn execute(&mut self, op: StoreOp) -> Result<Stored, StoreFault> {
        self.next += 1;
        self.store.start(Ticket(self.next), op);
        self.slow.block_on(self.store.completion()).1
    }

    pub(crate) fn execute_ok(&mut self, op: StoreOp) {
        self.execute(op).expect("there is room");
    }

    /// Runs an operation while the disk is full.
    pub(crate) fn execute_on_full_disk(&mut self, op: StoreOp) -> Result<Stored, StoreFault> {
        self.disk.faults(|faults| faults.capacity = Some(0));
        let outcome = self.execute(op);
        self.disk.faults(|faults| faults.capacity = None);
        outcome
    }

    /// Asserts that the full disk rejects the operation.
    pub(crate) fn assert_rejected(&mut self, op: StoreOp) {
        assert_eq!(self.execute_on_full_disk(op.clone()), Err(StoreFault::Full), "{op:?}");
    }

    /// The log as the next start finds it after a crash.
    pub(crate) fn found(self, power: bool) -> FoundLog {
        drop(self.store);
        let disk = self.disk.crash(power);
        let Opened { mut dirs, .. } = self.slow.block_on(open(
            vec![(DIR, AnyFs::new(disk))],
            &identity(),
            Options::default(),
        ));
        let mut logs = dirs.remove(0).1.expect("the directory opens").logs;
        assert_eq!(logs.len(), 1, "{logs:?}");
        logs.remove(0)
    }
}

#[test]
fn a_directory_is_not_marked_clean_until_the_files_that_kafka_trusts_are_saved() {
    for name in [
        format!("{:020}.txnindex", 30),
        format!("{END:020}.snapshot"),
        "leader-epoch-checkpoint".to_owned(),
    ] {
        for is_retried in [false, true] {
            let mut full = Full::new(1);
            full.fill();
            let save =
                StoreOp::Save { dir: DIR, name: format!("t-0/{name}"), bytes: vec![0; 34].into() };
            full.assert_rejected(save.clone());
            if is_retried {
                full.execute_ok(save);
            }
            let closed = full.slow.block_on(full.store.close("mark".into())).remove(0).1;
            assert_eq!(closed, if is_retried { Ok(()) } else { Err(StoreFault::Full) }, "{name}");
            assert_eq!(full.disk.content(klamm_store::CLEAN_FILE).is_some(), is_retried, "{name}");
        }
    }
}

#[test]
fn segments_stay_if_their_bound_could_not_be_raised_for_another_operation() {
    for seed in 0..20 {
        let mut full = Full::new(seed);
        full.fill();
        full.disk.faults(|faults| faults.failing_writes = 1);
        let checkpoint = StoreOp::Save {
            dir: DIR,
            name: START_OFFSETS_FILE.to_owned(),
            bytes: "0\n1\nt 0 30\n".into(),
        };
        full.store.start(Ticket(1000), checkpoint);
        full.store.start(
            Ticket(1001),
            StoreOp::Discard { log: LOG, start: Offset(30), below: Offset(30) },
        );
        let outcomes = [(); 2].map(|()| full.slow.block_on(full.store.completion()).1);
        assert!(outcomes.iter().any(Result::is_err), "seed {seed}");
        assert_eq!(full.found(false).state.map(|log| log.end), Ok(Offset(END)), "seed {seed}");
    }
}
