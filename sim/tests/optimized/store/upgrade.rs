//! The conversion of a directory from and to the format before version 12 survives a power loss at
//! any step.

use super::node::{LOG, Node, create, save};
use klamm_log::log::FoundDir;
use klamm_protocol::id::Offset;
use klamm_store::takeover::let_kafka_in;
use klamm_store::{Options, contract};
use klamm_sys::fs::Fs as _;

const STATE: [(&str, &str); 4] = [
    ("broker-epoch", "15 Fsync\n"),
    ("catch-up-checkpoint", "0\nt-0 unknown\n"),
    ("t-0/incomplete-after-repair", "7\n"),
    ("void-logs", "t-1 1 2\n"),
];

async fn revert(node: &Node) {
    let_kafka_in(&[node.fs()]).await.expect("it was shut down cleanly");
}

/// A directory with a log that has gaps and some state files, after a clean shutdown.
fn stopped(seed: u64) -> Node {
    let mut node = Node::new(seed, Options::default());
    node.run(create(LOG, "t-0"));
    node.run(save("t-0/leader-epoch-checkpoint", "0\n1\n1 0\n"));
    node.append(0, [0, 5].map(|base| contract::batch(base, 1, 1, 1000, 10)));
    STATE.into_iter().for_each(|(name, text)| _ = node.run(save(name, text)));
    node.close().expect("it closes");
    node.crash(true);
    node
}

fn assert_intact(mut node: Node, what: &str) {
    let (slow, disk) = (&node.slow, node.disk.clone());
    let has_header =
        STATE.iter().any(|(path, _)| disk.content(path).is_some_and(|it| it.starts_with(b"klamm")));
    let root = slow.block_on(disk.list("")).expect("a healthy disk");
    let is_guarded = [".kafka_cleanshutdown", "durable-bounds.tmp"]
        .iter()
        .all(|guard| root.iter().any(|entry| entry.is_dir && entry.name == *guard));
    assert!(is_guarded || !has_header, "{what}: an earlier release would misread a state file");

    let FoundDir { saved, mut logs, .. } = node.open().expect("it opens");
    assert!(STATE.iter().all(|(path, text)| saved[*path] == *text), "{what}: {saved:?}");
    assert_eq!(logs.remove(0).state.map(|log| log.end), Ok(Offset(6)), "{what}");
    let files = disk.files();
    assert!(files.iter().any(|(path, _)| path.ends_with(".layout")), "{what}: {files:?}");
}

#[test]
fn an_upgrade_survives_a_power_loss_at_any_step() {
    for completions in 0.. {
        let mut node = stopped(completions);
        node.slow.block_on(revert(&node));
        let is_complete = node.slow.run(node.opening(node.options), completions).is_some();
        node.crash(true);
        assert_intact(node, &format!("after {completions} operations"));
        if is_complete {
            break;
        }
    }
}

#[test]
fn a_revert_survives_a_power_loss_at_any_step() {
    for completions in 0.. {
        let mut node = stopped(completions);
        let is_complete = node.slow.run(revert(&node), completions).is_some();
        node.crash(true);
        assert_intact(node, &format!("after {completions} operations"));
        if is_complete {
            break;
        }
    }
}

#[test]
fn an_upgrade_that_finds_the_disk_full_succeeds_once_there_is_space() {
    for (left, no_new_files) in [(0, true), (0, false), (60, false)] {
        let mut node = stopped(1);
        node.slow.block_on(revert(&node));
        let capacity = Some(node.disk.used() + left);
        node.disk.faults(|it| (it.capacity, it.no_new_files) = (capacity, no_new_files));
        let why = node.open().expect_err("there is no space");
        assert!(why.to_string().contains("free some space"), "{why}");
        node.crash(true);
        node.disk.faults(|faults| faults.make_room());
        assert_intact(node, &format!("with {left} bytes left"));
    }
}
