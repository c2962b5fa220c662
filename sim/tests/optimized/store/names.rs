//! Many folders that are created and deleted at once share their directory syncs. Every
//! acknowledged operation must survive any crash.

use super::node::{Node, create};
use klamm_log::store::StoreOp;
use klamm_protocol::id::{LogId, Ticket};
use klamm_store::Options;
use std::collections::BTreeSet;

const LOGS: u64 = 24;

/// Loses power after `completions` disk completions. Returns how many creations and deletions were
/// acknowledged before that, and whether that was all of them.
fn run(seed: u64, completions: u64) -> (usize, bool) {
    let mut node = Node::new(seed, Options::default());
    let create = |at: u64| create(LogId(at), &format!("t-{at}"));
    (0..LOGS / 2).for_each(|at| _ = node.run(create(at)));
    let store = node.store.as_mut().expect("it runs");
    // The second half is created while part of the first is deleted.
    for at in 0..LOGS / 2 {
        store.start(Ticket(100 + at), create(LOGS / 2 + at));
        if at % 2 == 0 {
            store.start(Ticket(200 + at), StoreOp::Delete { log: LogId(at), aside: false });
        }
    }
    let mut acknowledged = BTreeSet::new();
    let work = async {
        for _ in 0..LOGS / 2 + LOGS / 4 {
            let (Ticket(ticket), outcome) = store.completion().await;
            outcome.expect("a healthy disk");
            acknowledged.insert(ticket);
        }
    };
    let is_done = node.slow.run(work, completions).is_some();
    node.crash(true);
    let logs = node.open().expect("the directory opens").logs;
    let found: BTreeSet<String> = logs.into_iter().map(|log| log.name).collect();
    for at in 0..LOGS {
        let name = format!("t-{at}");
        let was_made = at < LOGS / 2 || acknowledged.contains(&(100 + at - LOGS / 2));
        let was_deleted = acknowledged.contains(&(200 + at));
        let may_be_going = at < LOGS / 2 && at % 2 == 0;
        assert!(
            found.contains(&name) || !was_made || may_be_going,
            "seed {seed}, {completions} completions: {name} was made and is gone"
        );
        assert!(
            !found.contains(&name) || !was_deleted,
            "seed {seed}, {completions} completions: {name} was deleted and is back"
        );
    }
    (acknowledged.len(), is_done)
}

#[test]
fn directory_entries_that_share_a_sync_are_durable_once_acknowledged() {
    let mut stats = BTreeSet::new();
    for seed in 0..6 {
        for completions in 0.. {
            let (acknowledged, is_done) = run(seed, completions);
            stats.insert(acknowledged);
            if is_done {
                break;
            }
        }
    }
    assert!(stats.len() > 4, "crashes fell between acknowledgements: {stats:?}");
}
