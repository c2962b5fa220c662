//! The metadata log does not wait for the data logs in its directory.

use super::latency::Slow;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::store::StoreOp;
use klamm_protocol::id::{BrokerId, DirId, LogId, Offset, Ticket, Uuid};
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::{Identity, MetaProperties, Options, contract, format, open};
use klamm_sys::fs::AnyFs;

#[test]
fn a_sync_of_the_metadata_log_overtakes_those_of_data_logs() {
    const DATA_LOGS: u32 = 200;
    let slow = Slow::new(1);
    let owner = Identity { cluster: "cluster".to_owned(), node: BrokerId(1) };
    let disk = Disk::new(Decider::of_seed(1), 1, 0, slow.latency());
    slow.block_on(format(
        &AnyFs::new(disk.clone()),
        &MetaProperties { owner: owner.clone(), directory: Uuid([1; 16]) },
    ))
    .unwrap();
    let mut store =
        slow.block_on(open(vec![(DirId(0), AnyFs::new(disk))], &owner, Options::default())).store;
    let logs = (0..DATA_LOGS)
        .map(|index| format!("t-{index}"))
        .chain([METADATA_FOLDER.to_owned()])
        .zip((0..).map(LogId));
    for (name, log) in logs.clone() {
        let append = StoreOp::Append {
            log,
            at: Offset(0),
            batches: vec![contract::batch(0, 7, 1, 1000, 20)],
        };
        for op in [StoreOp::Create { log, dir: DirId(0), name, topic: Uuid([2; 16]) }, append] {
            store.start(Ticket(0), op);
            slow.block_on(store.completion()).1.unwrap();
        }
    }
    logs.for_each(|(_, log)| store.start(Ticket(log.0), StoreOp::Sync { log }));
    let order: Vec<Ticket> = (0..=DATA_LOGS)
        .map(|_| slow.block_on(store.completion()))
        .map(|(ticket, outcome)| outcome.map(|_| ticket).unwrap())
        .collect();
    let place = order.iter().position(|ticket| *ticket == Ticket(DATA_LOGS.into())).unwrap();
    assert!(place < 50, "{place} data logs were synced first");
}
