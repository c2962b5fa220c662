//! Nodes of a real cluster start on old copies of their disks, or on empty ones.

use crate::metadata_repair::{ALL, Cluster, until};
use crate::process::Site;
use std::process::Command;

fn copy_disk(site: &Site) {
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([site.path("data"), site.path("copy")])
            .status()
            .expect("cp starts")
            .success()
    );
}

fn put_copy_back(site: &Site) {
    std::fs::remove_dir_all(site.path("data")).expect("it exists");
    std::fs::rename(site.path("copy"), site.path("data")).expect("the copy exists");
}

/// No process may change its files during the copy.
fn snapshot(cluster: &Cluster, id: usize) {
    cluster.process(id).signal(rustix::process::Signal::STOP);
    copy_disk(cluster.site(id));
    cluster.process(id).signal(rustix::process::Signal::CONT);
}

#[test]
fn a_broker_on_a_snapshot_of_its_disk_catches_up() {
    let mut cluster = Cluster::new("old-broker", 1);
    cluster.run("topic create orders -P 1 -R 2 -c min.insync.replicas=2", "");
    cluster.assign("orders", &[2, 3]);
    cluster.run("produce orders", "old\n");
    snapshot(&cluster, 2);
    cluster.run("produce orders", "new\n");
    cluster.kill();
    put_copy_back(cluster.site(2));
    cluster.start(1..=2);
    until(|| !cluster.describe("orders").contains("\"isr\":[3]"));
    cluster.start(3..=3);
    cluster.run("cluster health --wait 100", "");
    assert_eq!(cluster.read("orders"), "old\nnew\n");
}

#[test]
fn brokers_keep_the_metadata_that_the_only_controller_has_lost() {
    let mut cluster = Cluster::new("old-controller", 1);
    snapshot(&cluster, 1);
    cluster.create("later");
    ALL.rev().for_each(|id| cluster.stop(id));
    put_copy_back(cluster.site(1));
    cluster.start(1..=1);
    let mut broker = cluster.site(2).serve();
    assert!(!broker.wait().success());
    assert!(broker.output().contains("lacks the committed metadata"), "{}", broker.output());
    cluster.stop(1);
    cluster.delete_metadata(1);
    cluster.repair(1, &[2]);
    cluster.start(ALL);
    cluster.run("cluster health --wait 100", "");
    assert_eq!(cluster.read("later"), "record\n");
}

#[test]
fn two_empty_voters_join_the_one_that_has_data() {
    let mut cluster = Cluster::new("empty-voters", 3);
    cluster.create("orders");
    cluster.kill();
    let mut emptied = [1, 2].map(|id| {
        cluster.replace_disk(id);
        cluster.site(id).serve()
    });
    emptied[0].line_after("no active controller for");
    assert!(emptied.iter().all(|node| !node.output().contains("is now the active controller")));
    drop(emptied);
    cluster.start(ALL);
    cluster.run("cluster health --wait 100", "");
    assert_eq!(cluster.read("orders"), "record\n");
}
