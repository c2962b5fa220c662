//! The metadata log does not wait for the data logs in its directory.

use super::node::{Node, create};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::store::StoreOp;
use klamm_protocol::id::{LogId, Offset, Ticket};
use klamm_store::{Options, contract};

#[test]
fn a_sync_of_the_metadata_log_overtakes_those_of_data_logs() {
    const DATA_LOGS: u32 = 200;
    let mut node = Node::new(1, Options::default());
    let logs = (0..DATA_LOGS)
        .map(|index| format!("t-{index}"))
        .chain([METADATA_FOLDER.to_owned()])
        .zip((0..).map(LogId));
    for (name, log) in logs.clone() {
        node.run(create(log, &name));
        let batches = vec![contract::batch(0, 7, 1, 1000, 20)];
        node.run(StoreOp::Append { log, at: Offset(0), batches });
    }
    let tickets: Vec<Ticket> = logs.map(|(_, log)| node.submit(StoreOp::Sync { log })).collect();
    let order: Vec<_> = tickets.iter().map(|_| node.completion()).collect();
    assert!(order.iter().all(|(_, outcome)| outcome.is_ok()));
    let place = order.iter().position(|(ticket, _)| Some(ticket) == tickets.last()).unwrap();
    assert!(place < 50, "{place} data logs were synced first");
}
