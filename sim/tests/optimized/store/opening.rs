//! A directory that fails while its logs are recovered goes offline, and the ids of its logs are
//! reassigned.

use super::latency::Slow;
use super::node::{LOG, OWNER, TOPIC, create};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{DirId, Ticket, Uuid};
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::{MetaProperties, Opened, Options, format, open};
use klamm_sys::fs::AnyFs;

#[test]
fn log_ids_of_a_directory_that_fails_at_startup_are_reassigned() {
    let slow = Slow::new(7);
    let disks = [0, 1].map(|disk| Disk::new(Decider::of_seed(7), 1, disk, slow.latency()));
    let properties = MetaProperties { owner: OWNER.clone(), directory: Uuid([1; 16]) };
    for disk in &disks {
        slow.block_on(format(&AnyFs::new(disk.clone()), &properties)).expect("a fresh disk");
    }
    let started = |disks: &[Disk; 2]| {
        let dirs = (0..).map(DirId).zip(disks.clone().map(AnyFs::new)).collect();
        slow.block_on(open(dirs, &OWNER, Options::default()))
    };
    let Opened { mut store, .. } = started(&disks);
    store.start(
        Ticket(1),
        StoreOp::Create { log: LOG, dir: DirId(1), name: "t-0".to_owned(), topic: TOPIC },
    );
    slow.block_on(store.completion()).1.expect("a healthy disk");
    drop(store);
    let disks = disks.map(|disk| disk.crash(false));
    disks[1].faults(|faults| faults.failing_syncs = 1);
    let Opened { mut store, dirs } = started(&disks);
    assert!(dirs[0].1.is_ok() && dirs[1].1.is_err(), "the second one could not be made durable");
    store.start(Ticket(2), create(LOG, "u-0"));
    assert_eq!(slow.block_on(store.completion()), (Ticket(2), Ok(Stored::Done)));
}
