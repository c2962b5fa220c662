//! A single node reports a corrupt log and keeps its bytes, and `klamm repair` brings the intact
//! records back.

use crate::process::{KLAMM, PLAIN, Site};
use klamm_store::with_header;
use rustix::process::Signal;
use std::fs::{File, read};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

const SEGMENT: &str = "data/orders-0/00000000000000000000.log";

/// Writes three batches, kills the node and corrupts the second batch. Returns the segment.
fn crash_and_flip_a_byte(site: &Site, client: &Site) -> Vec<u8> {
    site.format().expect("a new directory");
    let mut node = site.serve();
    for value in ["first", "second", "third"] {
        client.write("input", value);
        let input = File::open(client.path("input")).expect("the input exists");
        client
            .run(
                Command::new(KLAMM).args(["produce", "-b", &node.address(), "orders"]).stdin(input),
            )
            .expect("the record is produced");
    }
    drop(node);
    let mut corrupt = read(site.path(SEGMENT)).expect("the segment exists");
    let at = corrupt
        .windows(6)
        .position(|bytes| bytes == b"second")
        .expect("the segment has the second record");
    corrupt[at] ^= 1;
    site.write(SEGMENT, &corrupt);
    corrupt
}

#[test]
fn a_flipped_byte_that_the_journal_covers_costs_nothing() {
    let (site, client) =
        (Site::new("repair-journal", PLAIN), Site::new("repair-journal-client", ""));
    crash_and_flip_a_byte(&site, &client);
    let mut node = site.serve();
    let consumed = client.run(Command::new(KLAMM).args([
        "consume",
        "-b",
        &node.address(),
        "--from-beginning",
        "-e",
        "orders",
    ]));
    assert_eq!(consumed.unwrap(), "first\nsecond\nthird\n");
}

#[test]
fn the_journal_is_kept_until_a_linked_partition_is_mounted() {
    let (site, client) = (Site::new("repair-link", PLAIN), Site::new("repair-link-client", ""));
    crash_and_flip_a_byte(&site, &client);
    std::fs::rename(site.path("data/orders-0"), site.path("unmounted")).unwrap();
    std::os::unix::fs::symlink(site.path("mounted"), site.path("data/orders-0")).unwrap();
    assert!(site.run(&mut site.command("serve")).unwrap_err().contains("orders-0"));
    std::fs::rename(site.path("unmounted"), site.path("mounted")).unwrap();
    let mut node = site.serve();
    let consumed = client.run(Command::new(KLAMM).args([
        "consume",
        "-b",
        &node.address(),
        "--from-beginning",
        "-e",
        "orders",
    ]));
    assert_eq!(consumed.unwrap(), "first\nsecond\nthird\n");
}

#[test]
fn a_flipped_byte_costs_one_batch_and_only_after_an_explicit_repair() {
    let (site, client) = (
        Site::new("repair", format!("{PLAIN}log.journal.bytes=0\n")),
        Site::new("repair-client", ""),
    );
    let corrupt = crash_and_flip_a_byte(&site, &client);

    let mut node = site.serve();
    assert!(node.line_after("orders-0 is offline").contains("klamm repair"));
    assert!(site.run(&mut site.command("repair")).unwrap_err().contains("stop the node first"));
    node.signal(Signal::TERM);
    assert!(node.wait().success());
    assert!(
        site.run(&mut site.command("repair"))
            .unwrap_err()
            .contains("orders-0: offsets 1 to 1 are corrupt")
    );
    assert_eq!(read(site.path(SEGMENT)).unwrap(), corrupt);

    site.run(site.command("repair").args(["--apply", "orders-0"])).unwrap();
    assert_eq!(read(site.path(&format!("{SEGMENT}.1.corrupt"))).unwrap(), corrupt);
    let epoch = read(site.path("data/broker-epoch")).unwrap();
    assert_eq!(
        epoch,
        with_header("broker-epoch", "unclean Fsync\n".into()),
        "the only controller may have other brokers, so its start must be unclean too"
    );
    let marker = "orders-0/incomplete-after-repair";
    assert_eq!(read(site.path("data").join(marker)).unwrap(), with_header(marker, "1\n".into()));
    let mut node = site.serve();
    let consumed = client.run(Command::new(KLAMM).args([
        "consume",
        "-b",
        &node.address(),
        "--from-beginning",
        "-e",
        "orders",
    ]));
    assert_eq!(consumed.unwrap(), "first\nthird\n");
}

#[test]
fn a_lost_marker_neither_exposes_aborted_records_nor_hides_later_ones() {
    let site =
        Site::new("repair-marker", format!("{PLAIN}transaction.state.log.num.partitions=1\n"));
    let client = Site::new("repair-marker-client", "");
    site.format().unwrap();
    let mut node = site.serve();
    let (address, (output, mut input)) = (node.address(), std::io::pipe().unwrap());
    let produce = || {
        let mut command = Command::new(KLAMM);
        command.args(["produce", "-b", &address, "orders", "--transactional-id", "id"]);
        command
    };
    let background = Site::new("repair-marker-producer", "");
    let abandoned = background.spawn(produce().stdin(output));
    input.write_all(b"aborted\n").unwrap();
    let is_written = |_| {
        client.run(Command::new(KLAMM).args([
            "consume",
            "-b",
            &address,
            "--from-beginning",
            "-e",
            "--read-uncommitted",
            "orders",
        ])) == Ok("aborted\n".into())
    };
    assert!((0..2000).any(is_written));
    drop(abandoned);
    client.write("input", "committed");
    client.run(produce().stdin(File::open(client.path("input")).unwrap())).unwrap();
    let committed = |address: &str| {
        client.run(Command::new(KLAMM).args([
            "consume",
            "-b",
            address,
            "--from-beginning",
            "-e",
            "--read-committed",
            "orders",
        ]))
    };
    assert!((0..2000).any(|_| committed(&address) == Ok("committed\n".into())));
    node.signal(Signal::TERM);
    assert!(node.wait().success());

    let mut corrupt = read(site.path(SEGMENT)).unwrap();
    let in_marker = corrupt.windows(7).position(|bytes| bytes == b"aborted").unwrap() + 70;
    corrupt[in_marker] ^= 1;
    site.write(SEGMENT, &corrupt);
    let report = site.run(site.command("repair").args(["--apply", "orders-0"])).unwrap();
    assert!(report.contains("drops its 1 batch(es) between offsets 0 and 0"), "{report}");
    let mut node = site.serve();
    assert_eq!(committed(&node.address()).unwrap(), "committed\n");
}

/// Everything below a folder, with its modification time and content.
fn tree(path: &Path) -> Vec<(PathBuf, SystemTime, Option<Vec<u8>>)> {
    let modified = path.metadata().and_then(|it| it.modified()).expect("it exists");
    let below =
        path.read_dir().into_iter().flatten().flatten().flat_map(|entry| tree(&entry.path()));
    below.chain([(path.to_owned(), modified, read(path).ok())]).collect()
}

#[test]
fn checks_write_nothing_and_a_start_on_an_empty_mount_point_loses_nothing() {
    let (site, client) = (Site::new("repair-mount", PLAIN), Site::new("repair-mount-client", ""));
    crash_and_flip_a_byte(&site, &client);
    std::fs::rename(site.path("data/orders-0"), site.path("unmounted")).unwrap();
    std::fs::create_dir(site.path("mounted")).unwrap();
    std::os::unix::fs::symlink(site.path("mounted"), site.path("data/orders-0")).unwrap();
    std::fs::remove_file(site.path("data/.lock")).unwrap();

    let before = tree(&site.path("data"));
    site.run(&mut site.command("check")).unwrap();
    assert!(
        site.run(&mut site.command("repair"))
            .unwrap_err()
            .contains("orders-0: offsets 0 to 2 are corrupt or missing")
    );
    assert!(
        site.run(site.command("repair").args(["--apply", "other-0"]))
            .unwrap_err()
            .contains("no partition")
    );
    assert!(tree(&site.path("data")) == before);

    site.serve().line_after("orders-0 is offline");
    std::fs::remove_dir_all(site.path("mounted")).unwrap();
    std::fs::rename(site.path("unmounted"), site.path("mounted")).unwrap();
    site.run(&mut site.command("repair")).unwrap();
    let mut node = site.serve();
    let consumed = client.run(Command::new(KLAMM).args([
        "consume",
        "-b",
        &node.address(),
        "--from-beginning",
        "-e",
        "orders",
    ]));
    assert_eq!(consumed.unwrap(), "first\nsecond\nthird\n");
}

#[test]
fn a_directory_that_kafka_used_last_is_neither_checked_nor_repaired() {
    let (site, client) = (Site::new("repair-kafka", PLAIN), Site::new("repair-kafka-client", ""));
    crash_and_flip_a_byte(&site, &client);
    site.write("data/cleaner-offset-checkpoint", "0\n0\n");

    let before = tree(&site.path("data"));
    assert!(
        site.run(&mut site.command("repair")).unwrap_err().contains("last used by Apache Kafka")
    );
    assert!(
        site.run(site.command("repair").args(["--apply", "orders-0"]))
            .unwrap_err()
            .contains("last used by Apache Kafka")
    );
    assert!(tree(&site.path("data")) == before);
}
