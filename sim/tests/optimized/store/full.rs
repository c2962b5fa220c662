//! An operation on a whole log that fails on a full disk succeeds once there is space, and then
//! survives a crash as usual.

use super::node::{LOG, Node, append, create, save};
use klamm_log::log::Recovered;
use klamm_log::log::checkpoint::START_OFFSETS_FILE;
use klamm_log::store::{Outcome, StoreFault, StoreOp, Stored};
use klamm_protocol::id::{LogId, Offset};
use klamm_store::Options;

const END: i64 = 60;

/// A log of three segments. Its recovery point is the start of the last one, and is on disk.
fn filled(seed: u64) -> Node {
    let mut node = Node::new(seed, Options::default());
    node.run(create(LOG, "t-0"));
    for base in (0..END).step_by(10) {
        node.run(append(LOG, base));
        node.sync();
        if base == 20 || base == 40 {
            node.roll(base + 10);
        }
    }
    node
}

impl Node {
    /// Crashes and starts. No rejected operation may have left a second log.
    fn only_log(&mut self, power: bool) -> Result<Recovered, StoreFault> {
        self.crash(power);
        let [log] = self.open().expect("the directory opens").logs.try_into().expect("one log");
        log.state
    }

    pub(super) fn run_on_full_disk(&mut self, op: StoreOp) -> Outcome {
        self.disk.faults(|faults| faults.capacity = Some(0));
        let outcome = self.try_run(op);
        self.disk.faults(|faults| faults.capacity = None);
        outcome
    }

    /// Asserts that the full disk rejects the operation.
    pub(super) fn assert_rejected(&mut self, op: StoreOp) {
        assert_eq!(self.run_on_full_disk(op.clone()), Err(StoreFault::Full), "{op:?}");
    }
}

#[test]
fn an_operation_retried_after_a_full_disk_succeeds_and_is_durable() {
    for (seed, power) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut made = Node::new(seed, Options::default());
        made.assert_rejected(create(LOG, "t-0"));
        assert_eq!(
            made.try_run(StoreOp::Reopen { log: LOG }),
            Err(StoreFault::Gone),
            "it is unknown"
        );
        made.run(create(LogId(2), "t-0"));
        assert_eq!(made.only_log(power).expect("it is whole").end, Offset(0));

        let (mut cut, op) = (filled(seed), StoreOp::Truncate { log: LOG, to: Offset(20) });
        cut.assert_rejected(op.clone());
        assert_eq!(cut.try_run(op.clone()), Err(StoreFault::Closed), "it must be reopened first");
        cut.run(StoreOp::Reopen { log: LOG });
        cut.run(op);
        assert_eq!(cut.only_log(power).expect("a truncation is not corruption").end, Offset(20));

        let (mut emptied, op) = (filled(seed), StoreOp::Restart { log: LOG, at: Offset(0) });
        emptied.assert_rejected(op.clone());
        emptied.run(op);
        assert_eq!(emptied.only_log(power).expect("a restart is not corruption").end, Offset(0));
    }
}

#[test]
fn a_log_that_was_deleted_on_a_full_disk_leaves_no_recovery_point_to_a_new_one_of_its_name() {
    for (seed, power) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut node = filled(seed);
        let deleted = node.run_on_full_disk(StoreOp::Delete { log: LOG, aside: false });
        assert_eq!(deleted, Ok(Stored::Done));
        node.assert_rejected(create(LogId(2), "t-0"));
        node.run(create(LogId(3), "t-0"));
        assert_eq!(node.only_log(power).expect("nothing of it was lost").end, Offset(0));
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
            let (mut full, save) = (filled(1), save(&format!("t-0/{name}"), vec![0; 34]));
            full.assert_rejected(save.clone());
            if is_retried {
                full.run(save);
            }
            let closed = full.close();
            assert_eq!(closed, if is_retried { Ok(()) } else { Err(StoreFault::Full) }, "{name}");
            assert_eq!(full.disk.content(klamm_store::CLEAN_FILE).is_some(), is_retried, "{name}");
        }
    }
}

#[test]
fn segments_stay_if_their_bound_could_not_be_raised_for_another_operation() {
    for seed in 0..20 {
        let mut full = filled(seed);
        full.disk.faults(|faults| faults.failing_writes = 1);
        full.submit(save(START_OFFSETS_FILE, "0\n1\nt 0 30\n"));
        full.submit(StoreOp::Discard { log: LOG, start: Offset(30), below: Offset(30) });
        let outcomes = [(); 2].map(|()| full.completion().1);
        assert!(outcomes.iter().any(Result::is_err), "seed {seed}");
        assert_eq!(full.only_log(false).map(|log| log.end), Ok(Offset(END)), "seed {seed}");
    }
}
