//! A streams group on a real node: its internal topics, its survival of a crash, `klamm group` and
//! the lag monitor.

use super::lag_transactions::Watch;
use crate::process::{KLAMM, PLAIN, Site};
use klamm_net::client::admin::Admin;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    KeyValue, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TopicInfo,
    Topology,
};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;

/// Joins until the response satisfies `is_done`.
async fn join(
    broker: &str,
    group: &str,
    replication_factor: i16,
    is_done: impl Fn(&StreamsGroupHeartbeatResponse) -> bool,
) {
    let topic_configs = vec![KeyValue { key: "cleanup.policy".into(), value: "compact".into() }];
    let changelog = TopicInfo {
        name: format!("{group}-counts"),
        partitions: 0,
        replication_factor,
        topic_configs,
    };
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["words".into()],
        state_changelog_topics: vec![changelog],
        ..Default::default()
    };
    let request = StreamsGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: "thread-1".into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    };
    let mut admin = Admin::new(vec![super::clients::address(broker)]);
    let at = admin.coordinator(group).await.expect("a coordinator");
    for _ in 0..400 {
        let Response::StreamsGroupHeartbeat(response) =
            admin.send_to(&at, request.clone().into(), 0).await.expect("a response")
        else {
            panic!()
        };
        assert!(
            response.error_code == ErrorCode::NONE || response.error_code.is_retriable(),
            "{response:?}"
        );
        if is_done(&response) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("{group} did not get the expected response");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_streams_group_gets_its_topics_and_is_described_and_monitored() {
    let site = Site::new(
        "streams-groups",
        format!(
            "{PLAIN}offsets.topic.num.partitions=1\ngroup.streams.initial.rebalance.delay.ms=0\n"
        ),
    );
    site.format().expect("an empty folder");
    let terminal = Site::new("streams-groups-terminal", "");
    let run = |address: &str, line: &str| {
        terminal.run(Command::new(KLAMM).args(line.split(' ')).args(["-b", address]))
    };
    let mut node = site.serve();
    let address = node.address();
    run(&address, "topic create words -P 2").unwrap();
    run(&address, "group reset app words --to earliest").unwrap();
    join(&address, "app", 0, |it| {
        it.active_tasks.iter().flatten().any(|tasks| tasks.partitions.len() == 2)
    })
    .await;
    assert!(run(&address, "topic describe app-counts").unwrap().contains("cleanup.policy=compact"));
    join(&address, "greedy", 3, |it| {
        it.status
            .iter()
            .flatten()
            .any(|it| it.status_detail.contains("Creation failed: greedy-counts"))
    })
    .await;

    drop(node);
    let mut node = site.serve();
    let address = node.address();
    let group: Value =
        serde_json::from_str(&run(&address, "group describe app --json").unwrap()).unwrap();
    assert_eq!(
        (group["state"].as_str(), group["partitions"][1]["committed"].as_i64()),
        (Some("Stable"), Some(0))
    );
    assert!(group["partitions"][1]["member"].as_str().unwrap().starts_with("thread-1"));
    assert!(run(&address, "group reset app words --to latest").unwrap_err().contains("member"));
    let mut watch = Watch::new(&address).await;
    watch.wait_for_commit("app", 0).await;
    assert_eq!(
        watch.get("consumer/app/lag").await["status"]["partitions"][0]["owner"],
        "/127.0.0.1"
    );
}
