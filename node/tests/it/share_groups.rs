//! `klamm group`, `klamm consume` and the lag monitor on a share group, whose state must survive a
//! crash of the node.

use crate::lag_transactions::Watch;
use crate::process::{KLAMM, PLAIN, Site};
use serde_json::{Value, json};
use std::process::Command;

#[test]
fn a_share_group_is_described_reset_and_deleted() {
    let site = Site::new(
        "share-groups",
        format!(
            "{PLAIN}share.coordinator.state.topic.num.partitions=1\noffsets.topic.num.\
             partitions=1\n"
        ),
    );
    site.format().expect("an empty folder");
    let terminal = Site::new("share-groups-terminal", "");
    terminal.write("input", "a\nb\nc\n");
    let run = |address: &str, line: &str| {
        let input = std::fs::File::open(terminal.path("input")).unwrap();
        terminal.run(Command::new(KLAMM).args(line.split(' ')).args(["-b", address]).stdin(input))
    };
    let progress = |address: &str| {
        let group: Value =
            serde_json::from_str(&run(address, "group describe workers --json").unwrap()).unwrap();
        (group["partitions"][0]["committed"].clone(), group["total_lag"].clone())
    };

    let mut node = site.serve();
    let address = node.address();
    run(&address, "topic create jobs -P 1").unwrap();
    run(&address, "produce jobs").unwrap();
    run(&address, "group describe workers").unwrap_err();
    run(&address, "group reset workers jobs --to 1 --share").unwrap();
    run(&address, "group reset readers jobs --to 1").unwrap();
    assert!(
        run(&address, "group reset readers jobs --to 2 --share")
            .unwrap_err()
            .contains("is not a share group")
    );
    assert!(run(&address, "group list").unwrap().contains("share"));
    assert_eq!(progress(&address), (json!(1), json!(2)));
    run(&address, "group reset workers jobs --to 2").unwrap();

    drop(node);
    let mut node = site.serve();
    let address = node.address();
    assert_eq!(progress(&address), (json!(2), json!(1)));
    assert!(
        run(&address, "group delete-offsets workers jobs:0")
            .unwrap_err()
            .contains("only for whole topics")
    );
    run(&address, "group delete-offsets workers jobs").unwrap();
    assert_eq!(progress(&address), (Value::Null, json!(0)));
    run(&address, "group delete workers").unwrap();
    run(&address, "group describe workers").unwrap_err();
}

#[test]
fn new_partitions_are_read_from_their_start() {
    let site = Site::new(
        "share-growth",
        format!(
            "{PLAIN}share.coordinator.state.topic.num.partitions=1\noffsets.topic.num.\
             partitions=1\n"
        ),
    );
    site.format().expect("an empty folder");
    let terminal = Site::new("share-growth-terminal", "");
    let mut node = site.serve();
    let address = node.address();
    let run = |line: &str, input: &str| {
        terminal.write("input", input);
        let input = std::fs::File::open(terminal.path("input")).unwrap();
        terminal
            .run(Command::new(KLAMM).args(line.split(' ')).args(["-b", &address]).stdin(input))
            .unwrap()
    };
    run("topic create jobs -P 1", "");
    run("produce jobs", "old\n");
    run("group reset workers jobs --to 1 --share", "");
    run("topic grow jobs -P 3", "");
    for (partition, job) in ["a\n", "b\n", "c\n"].into_iter().enumerate() {
        run(&format!("produce jobs -p {partition}"), job);
    }
    let consumed = run("consume jobs -g workers --protocol share -n 3", "");
    let mut jobs: Vec<&str> = consumed.lines().collect();
    jobs.sort_unstable();
    assert_eq!(jobs, ["a", "b", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_record_is_printed_once_and_the_monitor_shows_the_rest() {
    let site = Site::new(
        "share-consume",
        format!(
            "{PLAIN}share.coordinator.state.topic.num.partitions=1\noffsets.topic.num.\
             partitions=1\n"
        ),
    );
    site.format().expect("an empty folder");
    let terminal = Site::new("share-consume-terminal", "");
    terminal.write("input", "a\nb\nc\nd\n");
    let mut node = site.serve();
    let address = node.address();
    let run = |line: &str| {
        let input = std::fs::File::open(terminal.path("input")).unwrap();
        terminal.run(Command::new(KLAMM).args(line.split(' ')).args(["-b", &address]).stdin(input))
    };
    run("topic create jobs -P 1").unwrap();
    run("produce jobs").unwrap();
    assert!(
        run("consume jobs -g workers --protocol share --from-beginning")
            .unwrap_err()
            .contains("klamm group config workers")
    );
    assert!(run("group config workers --set share.delivery.count.limit=99").is_err());
    run("group config workers --set share.auto.offset.reset=earliest").unwrap();
    let configs = run("group config workers").unwrap();
    assert!(
        configs.lines().any(|line| line.split_whitespace().eq([
            "share.auto.offset.reset",
            "group",
            "earliest"
        ])),
        "{configs}"
    );
    assert_eq!(run("consume jobs -g workers --protocol share -n 1").unwrap(), "a\n");
    assert_eq!(run("consume jobs -g workers --protocol share -n 2").unwrap(), "b\nc\n");
    run("group reset readers jobs --to 1").unwrap();
    assert!(run("consume jobs -g readers --protocol share").unwrap_err().contains("another type"));

    let mut watch = Watch::new(&address).await;
    watch.wait_for_commit("workers", 3).await;
    assert_eq!(watch.get("consumer/workers/lag").await["status"]["totallag"], 1);
}
