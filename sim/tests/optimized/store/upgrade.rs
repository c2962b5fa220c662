//! The conversion of a directory from and to the format before version 12 survives a power loss at
//! any step.

use super::latency::Slow;
use klamm_log::log::FoundDir;
use klamm_log::store::StoreOp;
use klamm_protocol::id::{BrokerId, DirId, LogId, Offset, Ticket, Uuid};
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::takeover::let_kafka_in;
use klamm_store::{Identity, MetaProperties, Opened, Options, contract, format, open};
use klamm_sys::fs::{AnyFs, Fs as _};

const DIR: DirId = DirId(0);
const LOG: LogId = LogId(0);
const STATE: [(&str, &str); 4] = [
    ("broker-epoch", "15 Fsync\n"),
    ("catch-up-checkpoint", "0\nt-0 unknown\n"),
    ("t-0/incomplete-after-repair", "7\n"),
    ("void-logs", "t-1 1 2\n"),
];

fn identity() -> Identity {
    Identity { cluster: "cluster".to_owned(), node: BrokerId(1) }
}

async fn start(disk: &Disk) -> Opened {
    open(vec![(DIR, AnyFs::new(disk.clone()))], &identity(), Options::default()).await
}

async fn revert(disk: &Disk) {
    let_kafka_in(&[AnyFs::new(disk.clone())]).await.expect("it was shut down cleanly");
}

/// A directory with a log that has gaps and some state files, after a clean shutdown.
fn stopped(seed: u64) -> (Slow, Disk) {
    let slow = Slow::new(seed);
    let disk = Disk::new(Decider::of_seed(seed), 1, 0, slow.latency());
    let properties = MetaProperties { owner: identity(), directory: Uuid([1; 16]) };
    slow.block_on(format(&AnyFs::new(disk.clone()), &properties)).expect("a fresh disk");
    let mut store = slow.block_on(start(&disk)).store;
    let batches = [0, 5].map(|base| contract::batch(base, 1, 1, 1000, 10)).into();
    let save = |(name, text): (&str, &'static str)| StoreOp::Save {
        dir: DIR,
        name: name.to_owned(),
        bytes: text.into(),
    };
    let ops = [
        StoreOp::Create { log: LOG, dir: DIR, name: "t-0".to_owned(), topic: Uuid([2; 16]) },
        save(("t-0/leader-epoch-checkpoint", "0\n1\n1 0\n")),
        StoreOp::Append { log: LOG, at: Offset(0), batches },
    ];
    for op in ops.into_iter().chain(STATE.map(save)) {
        store.start(Ticket(1), op);
        slow.block_on(store.completion()).1.expect("the operation succeeds");
    }
    slow.block_on(store.close("mark".into())).remove(0).1.expect("it closes");
    (slow, disk.crash(true))
}

fn assert_intact(slow: &Slow, disk: &Disk, what: &str) {
    let has_header =
        STATE.iter().any(|(path, _)| disk.content(path).is_some_and(|it| it.starts_with(b"klamm")));
    let root = slow.block_on(disk.list("")).expect("a healthy disk");
    let is_guarded = [".kafka_cleanshutdown", "durable-bounds.tmp"]
        .iter()
        .all(|guard| root.iter().any(|entry| entry.is_dir && entry.name == *guard));
    assert!(is_guarded || !has_header, "{what}: an earlier release would misread a state file");

    let FoundDir { saved, mut logs, .. } =
        slow.block_on(start(disk)).dirs.remove(0).1.expect("it opens");
    assert!(STATE.iter().all(|(path, text)| saved[*path] == *text), "{what}: {saved:?}");
    assert_eq!(logs.remove(0).state.map(|log| log.end), Ok(Offset(6)), "{what}");
    let files = disk.files();
    assert!(files.iter().any(|(path, _)| path.ends_with(".layout")), "{what}: {files:?}");
}

#[test]
fn an_upgrade_survives_a_power_loss_at_any_step() {
    for completions in 0.. {
        let (slow, disk) = stopped(completions);
        slow.block_on(revert(&disk));
        let is_complete = slow.run(start(&disk), completions).is_some();
        assert_intact(&slow, &disk.crash(true), &format!("after {completions} operations"));
        if is_complete {
            break;
        }
    }
}

#[test]
fn a_revert_survives_a_power_loss_at_any_step() {
    for completions in 0.. {
        let (slow, disk) = stopped(completions);
        let is_complete = slow.run(revert(&disk), completions).is_some();
        assert_intact(&slow, &disk.crash(true), &format!("after {completions} operations"));
        if is_complete {
            break;
        }
    }
}

#[test]
fn an_upgrade_that_finds_the_disk_full_succeeds_once_there_is_space() {
    for (left, no_new_files) in [(0, true), (0, false), (60, false)] {
        let (slow, disk) = stopped(1);
        slow.block_on(revert(&disk));
        let capacity = Some(disk.used() + left);
        disk.faults(|faults| (faults.capacity, faults.no_new_files) = (capacity, no_new_files));
        let why = slow.block_on(start(&disk)).dirs.remove(0).1.expect_err("there is no space");
        assert!(why.to_string().contains("free some space"), "{why}");
        let disk = disk.crash(true);
        disk.faults(|faults| faults.make_room());
        assert_intact(&slow, &disk, &format!("with {left} bytes left"));
    }
}
