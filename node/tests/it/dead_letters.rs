//! `klamm group redrive` and `describe` on a share group whose member rejects records.

use crate::process::{KLAMM, PLAIN, Process, Site};
use klamm_net::client::admin::Admin;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ShareFetchRequest,
};
use serde_json::{Value, json};
use std::process::Command;

const REJECT: i8 = 3;

struct Node {
    address: String,
    terminal: Site,
    _process: Process,
    _site: Site,
}

impl Node {
    /// The topic `jobs` has the lines of `input`, and the group `workers` has rejected them all.
    async fn with_dead_letters(name: &str, copies: bool, input: &str) -> Self {
        let partitions =
            ["share.coordinator.state.topic", "offsets.topic", "transaction.state.log"]
                .map(|topic| format!("{topic}.num.partitions=1\n"));
        let site = Site::new(name, format!("{PLAIN}{}", partitions.concat()));
        site.format().expect("an empty folder");
        let mut process = site.serve();
        let terminal = Site::new(&format!("{name}-terminal"), "");
        let node = Self { address: process.address(), terminal, _process: process, _site: site };
        node.terminal.write("input", input);
        for line in [
            "topic create jobs -P 1",
            "topic create dlq.workers -P 1 -c errors.deadletterqueue.group.enable=true",
            "produce jobs -k : -H trace=7",
            "group reset workers jobs --to earliest --share",
            "group config workers --set errors.deadletterqueue.topic.name=dlq.workers",
            &format!(
                "group config workers --set errors.deadletterqueue.copy.record.enable={copies}"
            ),
        ] {
            node.run(line).expect(line);
        }
        node.reject(input.lines().count()).await;
        node
    }

    fn run(&self, line: &str) -> Result<String, String> {
        let input = std::fs::File::open(self.terminal.path("input")).expect("it was written");
        let mut command = Command::new(KLAMM);
        self.terminal.run(command.args(line.split(' ')).args(["-b", &self.address]).stdin(input))
    }

    fn counts(&self) -> Value {
        let group = self.run("group describe workers --json").expect("the group exists");
        serde_json::from_str::<Value>(&group).expect("JSON")["records"].clone()
    }

    /// Rejects what it acquires, until `count` records are archived.
    async fn reject(&self, count: usize) {
        let mut admin = Admin::new(vec![self.address.parse().expect("an address")]);
        let metadata = admin.metadata(Some(&["jobs".to_owned()])).await.expect("metadata");
        let mut acks = Vec::new();
        for share_session_epoch in 0..600 {
            let partitions = vec![FetchPartition {
                partition_index: PartitionIndex(0),
                acknowledgement_batches: std::mem::take(&mut acks),
            }];
            let request = ShareFetchRequest {
                group_id: Some("workers".to_owned()),
                member_id: Some("member".to_owned()),
                share_session_epoch,
                max_wait_ms: 100,
                max_records: 100,
                topics: vec![FetchTopic { topic_id: metadata.topics[0].topic_id, partitions }],
                ..Default::default()
            };
            let response = admin.call(request, 1).await.expect("a response");
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            acks.extend(partitions.flat_map(|data| &data.acquired_records).map(|range| {
                AcknowledgementBatch {
                    first_offset: range.first_offset,
                    last_offset: range.last_offset,
                    acknowledge_types: vec![REJECT],
                }
            }));
            if self.counts()["archived"] == count {
                return;
            }
        }
        panic!("the records are not archived: {}", self.counts());
    }

    /// The key, value and headers of the records of `jobs`.
    fn jobs(&self) -> Vec<Value> {
        let lines = self.run("consume jobs --from-beginning -e -f json").expect("the topic exists");
        let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        records.map(|it| json!([it["key"], it["value"], it["headers"]])).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_without_copies_are_sent_back_once() {
    let node = Node::with_dead_letters("redrive", false, "a:1\nb:2\n").await;
    assert_eq!(
        node.counts(),
        json!({"accepted": 0, "archived": 2, "archiving": 0, "discarded": 0, "rejected": 2, "released": 0})
    );
    let before = node.jobs();
    assert!(node.run("group redrive workers --dry-run").unwrap().contains("up to 2 record(s)"));
    assert_eq!(node.jobs(), before);
    for sent in [2, 0] {
        let output = node.run("group redrive workers").unwrap();
        let expected = format!("sent {sent} record(s) back to their source partitions");
        assert_eq!(output.lines().last(), Some(&*expected));
        assert_eq!(node.jobs(), [before.clone(), before.clone()].concat());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_record_is_sent_back_from_its_copy() {
    let node = Node::with_dead_letters("redrive-copy", true, "a:1\nb:2\n").await;
    let before = node.jobs();
    node.run("topic trim jobs --before latest").unwrap();
    node.run("group redrive workers").unwrap();
    assert_eq!(node.jobs(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_any_size_fit_into_their_topic_again() {
    let input = format!("{}b:{}\nc:3\n", "a:1\n".repeat(40), "x".repeat(5000));
    let node = Node::with_dead_letters("redrive-sizes", false, &input).await;
    let before = node.jobs();
    node.run("topic configure jobs --set max.message.bytes=90").unwrap();
    let error = node.run("group redrive workers").unwrap_err();
    assert!(error.contains("cannot send offset 40 of jobs-0, because it exceeds"), "{error}");
    node.run("topic configure jobs --set max.message.bytes=200").unwrap();
    node.run("group redrive workers").unwrap();
    assert_eq!(node.jobs(), [before.clone(), before].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_stops_before_a_doubtful_record_until_it_is_forced_or_skipped() {
    for (flag, count) in [("--force", 4), ("--skip", 2)] {
        let node = Node::with_dead_letters(&format!("redrive{flag}"), true, "a:1\nb:2\n").await;
        node.run("topic configure jobs --set cleanup.policy=compact").unwrap();
        let error = node.run("group redrive workers").unwrap_err();
        assert!(error.contains("stopped at offset 0 of dlq.workers-0"), "{error}");
        assert_eq!(node.run(&format!("group redrive workers {flag}")).is_ok(), flag == "--force");
        assert!(node.run("group redrive workers --force").unwrap().contains("sent 0 record(s)"));
        assert_eq!(node.jobs().len(), count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_of_a_new_topic_with_the_same_name_is_not_sent_back() {
    let node = Node::with_dead_letters("redrive-recreated", false, "a:1\n").await;
    for line in [
        "topic delete jobs",
        "topic create jobs -P 1",
        "produce jobs",
        "group reset workers jobs --to earliest",
    ] {
        node.run(line).expect(line);
    }
    let error = node.run("group redrive workers").unwrap_err();
    assert!(error.contains("the record is deleted, and its dead letter has no copy"), "{error}");
    assert_eq!(node.jobs().len(), 1);
}
