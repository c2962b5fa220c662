//! What a node shows of itself over HTTP: before it runs, while it does, and when it is gone.

use super::clients::{address, create, produce};
use super::lag::http_ask;
use super::node::{Folder, start, stop};
use klamm::monitoring::http;
use klamm::monitoring::status::Status;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_shows_whether_it_serves_and_what_goes_through_it() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("it is bound").to_string();
    let status = Arc::new(Status::default());
    tokio::spawn(http::serve(listener, status.clone()));
    assert_eq!(http_ask(&at, "GET", "/healthz").await.0, 200);
    assert_eq!(
        http_ask(&at, "GET", "/readyz").await,
        (503, "the node is opening its logs\n".to_owned())
    );

    let folder = Folder::new("status");
    let (node, broker) = start(&folder, &[]).await;
    status.started(node.viewer(), Some(address(&broker)));
    create(&address(&broker), "words").await;
    assert_eq!(http_ask(&at, "GET", "/readyz").await, (200, "ready\n".to_owned()));
    produce(&address(&broker), "words", &["a".to_owned(), "b".to_owned()]).await;
    let (code, metrics) = http_ask(&at, "GET", "/metrics").await;
    let has = |line: &str| metrics.lines().any(|shown| shown == line);
    assert_eq!(code, 200);
    for line in [
        "klamm_ready 1",
        "klamm_limit_used{limit=\"producer.id.max.per.broker\"} 1",
        "klamm_limit_used{limit=\"group.coordinator.max.groups\"} 0",
        "klamm_limit_capacity{limit=\"max.partitions\"} 100000",
        "kafka_controller_kafkacontroller_activecontrollercount 1",
        "kafka_server_replicamanager_underreplicatedpartitions 0",
        "kafka_server_brokertopicmetrics_messagesin_total{topic=\"words\"} 2",
        "kafka_log_log_logendoffset{topic=\"words\",partition=\"0\"} 2",
        "klamm_log_high_watermark{topic=\"words\",partition=\"0\"} 2",
    ] {
        assert!(has(line), "no `{line}` in {metrics}");
    }
    assert!(metrics.contains("\nklamm_log_scrub_remaining_bytes "));
    let commits = metrics.lines().find(|line| line.starts_with("klamm_journal_commits_total{dir="));
    assert!(commits.is_some_and(|line| !line.ends_with(" 0")), "{metrics}");
    // A request is timed when its answer has left, and its client may be quicker than that.
    let timed = async {
        while !http_ask(&at, "GET", "/metrics")
            .await
            .1
            .contains("klamm_request_seconds_count{request=\"Produce\"}")
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), timed).await.expect("the request is timed");
    let (code, page) = http_ask(&at, "GET", "/").await;
    assert!(code == 200 && page.starts_with("<!doctype html>"));
    assert_eq!(http_ask(&at, "GET", "/v3/kafka").await.0, 200);

    stop(node).await;
    assert_eq!(http_ask(&at, "GET", "/healthz").await, (503, "the node has stopped\n".to_owned()));
    assert_eq!(http_ask(&at, "GET", "/readyz").await, (503, "the node has stopped\n".to_owned()));
}
