//! `klamm dev --chaos`: each fault has its effect on a client, bad requests are refused, and other
//! commands have no such controls.
#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use crate::clients::{address, produce};
use crate::lag::http_ask;
use crate::process::{KLAMM, PLAIN, Process, Site};
use crate::security::klamm;
use klamm::monitoring::http::Method;
use klamm::monitoring::http::client::{Question, fetch};
use klamm_net::client::admin::Admin;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;
use tokio::time::Instant;

/// The nodes' HTTP ports start this far above the client ports.
const HTTP_ABOVE: u16 = 20;

/// A cluster without a schedule.
struct Cluster {
    dev: Process,
    site: Site,
    port: u16,
}

impl Cluster {
    /// Takes the first free port range from `lowest`. That is below the ephemeral ports, which
    /// could be taken during a restart.
    fn start(name: &str, brokers: u16, lowest: u16) -> Self {
        let is_free = |first: u16| {
            (first..=first + 200).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
        };
        let port = (lowest..lowest + 2_000)
            .step_by(250)
            .find(|port| is_free(*port))
            .expect("a free port range");
        let line = format!(
            "dev --chaos --no-schedule --brokers {brokers} --port {port} -o \
             offsets.topic.num.partitions=2 -o http.listen=127.0.0.1:{}",
            port + HTTP_ABOVE
        );
        let site = Site::new(name, "");
        let mut dev = site.spawn(Command::new(KLAMM).args(line.split(' ')));
        dev.line_after("chaos: no schedule");
        let cluster = Self { dev, site, port };
        cluster.wait_for_earlier_faults();
        cluster
    }

    fn run(&self, line: &str) -> String {
        klamm(&self.site, &format!("{line} -b 127.0.0.1:{}", self.port), "")
            .expect("the command succeeds")
    }

    fn chaos(&self, line: &str) -> Result<String, String> {
        klamm(&self.site, &format!("chaos {line} --port {}", self.port), "")
    }

    fn wait_for_earlier_faults(&self) {
        self.chaos("delay --duration-ms 0").expect("a valid fault");
    }

    /// A client of one broker.
    fn admin(&self, broker: u16) -> Admin {
        Admin::new(vec![address(&format!("127.0.0.1:{}", self.port + broker - 1))])
    }

    async fn control(
        &self,
        method: Method,
        path: &str,
        header: Option<(&str, &str)>,
        body: &str,
    ) -> (u16, Value) {
        let url = format!("http://127.0.0.1:{}{path}", self.port + 200);
        let headers =
            header.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let question =
            Question { method: &method, url: &url, headers: &headers, body: body.to_owned() };
        let (status, body) = fetch(question, Duration::from_mins(1)).await.expect("a response");
        (status.as_u16(), serde_json::from_str(&body).expect("JSON"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_has_its_effect() {
    let mut cluster = Cluster::start("chaos-faults", 3, 26_000);
    cluster.run("topic create orders -P 1");
    cluster.run("topic create other -P 1");
    produce(&cluster.admin(1).bootstrap()[0], "orders", &["first".to_owned()]).await;
    cluster.run("consume orders -g billing --from-beginning -n 1");

    leaders_and_coordinators_move(&cluster).await;
    responses_are_delayed(&cluster).await;
    a_request_is_applied_although_its_response_is_lost(&cluster).await;
    a_broker_restarts(&cluster).await;
    a_stalled_broker_loses_its_partitions_and_gets_them_back(&cluster).await;
    a_full_broker_loses_its_partitions_and_gets_them_back(&cluster).await;
    assert!(cluster.run("consume orders --from-beginning -e").contains("first"));

    let (_, timeline) = cluster.control(Method::GET, "/timeline", None, "").await;
    let restarts =
        timeline["events"].as_array().unwrap().iter().filter(|event| event["fault"] == "restart");
    let restarts: Value =
        restarts.map(|event| json!([event["source"], event["state"], event["broker"]])).collect();
    assert_eq!(restarts, json!([["trigger", "started", 2], ["trigger", "finished", 2]]));
    assert!(
        cluster.dev.output().contains("trigger   started   restart --broker 2 --duration-ms 2000")
    );

    cluster.chaos("restart --broker 3 --duration-ms 60000 --no-wait").unwrap();
    cluster.dev.signal(Signal::TERM);
    assert!(cluster.dev.wait().success(), "{}", cluster.dev.output());
}

async fn leaders_and_coordinators_move(cluster: &Cluster) {
    let mut admin = cluster.admin(1);
    let mut places = async || {
        let topics =
            admin.metadata(Some(&["orders".to_owned(), "other".to_owned()])).await.unwrap().topics;
        let leader = |name| {
            topics.iter().find(|topic| topic.name.as_deref() == Some(name)).unwrap().partitions[0]
                .leader_id
                .to_string()
        };
        [leader("orders"), leader("other"), admin.coordinator("billing").await.unwrap().to_string()]
    };
    for (fault, expected) in [
        ("leader-change --topic orders", [true, false, false]),
        ("leader-change", [true, true, false]),
        ("coordinator-move", [false, false, true]),
    ] {
        let before = places().await;
        cluster.chaos(fault).unwrap();
        let after = places().await;
        assert_eq!(
            [0, 1, 2].map(|at| before[at] != after[at]),
            expected,
            "{fault}: from {before:?} to {after:?}"
        );
    }
}

async fn responses_are_delayed(cluster: &Cluster) {
    let mut admin = cluster.admin(1);
    admin.metadata(None).await.unwrap();
    let fault = r#"{"fault":"delay","broker":1,"delay_ms":700}"#;
    assert_eq!(cluster.control(Method::POST, "/faults/start", None, fault).await.0, 202);
    let sent = Instant::now();
    admin.metadata(None).await.unwrap();
    assert!(sent.elapsed() >= Duration::from_millis(700), "{:?}", sent.elapsed());
}

async fn a_request_is_applied_although_its_response_is_lost(cluster: &Cluster) {
    let mut admin = cluster.admin(1);
    admin.metadata(None).await.unwrap();
    cluster.chaos("lost-responses --broker 1 --no-wait").unwrap();
    cluster.admin(2).metadata(None).await.expect("other brokers respond");
    let topic = CreatableTopic {
        name: "unconfirmed".to_owned(),
        num_partitions: 1,
        replication_factor: 3,
        ..CreatableTopic::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only: false };
    let error = format!("{:#}", admin.send(request.into(), 7).await.unwrap_err());
    assert!(error.contains("closed the connection"), "{error}");
    cluster.wait_for_earlier_faults();
    assert!(cluster.run("topic list").contains("unconfirmed"));
    assert!(cluster.dev.output().contains("closed 1 connection(s)"), "{}", cluster.dev.output());
}

async fn a_broker_restarts(cluster: &Cluster) {
    cluster.chaos("restart --broker 2 --no-wait").unwrap();
    cluster.admin(2).metadata(None).await.expect_err("the broker is offline");
    cluster.wait_for_earlier_faults();
    let metadata = cluster.admin(2).metadata(None).await.unwrap();
    assert!(
        metadata
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .all(|partition| partition.isr_nodes.len() == 3)
    );
    assert_eq!(
        http_ask(&format!("127.0.0.1:{}", cluster.port + HTTP_ABOVE + 1), "GET", "/healthz")
            .await
            .0,
        200
    );
}

async fn a_full_broker_loses_its_partitions_and_gets_them_back(cluster: &Cluster) {
    let mut admin = cluster.admin(1);
    let mut partition = async || {
        admin
            .metadata(Some(&["other".to_owned()]))
            .await
            .unwrap()
            .topics
            .remove(0)
            .partitions
            .remove(0)
    };
    let leader = partition().await.replica_nodes[0];
    cluster.chaos(&format!("fill-disk --broker {leader} --duration-ms 6000 --no-wait")).unwrap();
    let mut attempts = 0..200;
    while partition().await.leader_id == leader {
        attempts.next().expect("the leader has not moved");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    produce(&cluster.admin(1).bootstrap()[0], "other", &["beside the full disk".to_owned()]).await;
    cluster.wait_for_earlier_faults();
    assert_eq!(partition().await.leader_id, leader);
}

async fn a_stalled_broker_loses_its_partitions_and_gets_them_back(cluster: &Cluster) {
    let mut admin = cluster.admin(1);
    let mut partition = async || {
        admin
            .metadata(Some(&["other".to_owned()]))
            .await
            .unwrap()
            .topics
            .remove(0)
            .partitions
            .remove(0)
    };
    let leader = partition().await.replica_nodes[0];
    cluster.chaos(&format!("stall-disk --broker {leader} --duration-ms 12000 --no-wait")).unwrap();
    produce(&cluster.admin(1).bootstrap()[0], "other", &["during the stall".to_owned()]).await;
    let healthy = cluster
        .admin(if leader.0 == 1 { 2 } else { 1 })
        .metadata(Some(&["other".to_owned()]))
        .await
        .unwrap();
    let isr = &healthy.topics[0].partitions[0].isr_nodes;
    assert!(isr.len() == 2 && !isr.contains(&leader), "{isr:?}");
    cluster.wait_for_earlier_faults();
    assert_eq!(partition().await.leader_id, leader);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_triggers_and_web_pages_are_refused() {
    let cluster = Cluster::start("chaos-refusals", 1, 28_000);
    let valid = r#"{"fault":"restart","broker":1}"#;
    let too_large = format!("{valid}{}", " ".repeat(64 * 1024));
    for (header, body, status, message) in [
        (None, "", 400, "invalid fault"),
        (None, too_large.as_str(), 400, "at most 64 KiB"),
        (None, r#"{"fault":"flood"}"#, 400, "expected one of `leader-change`"),
        (None, r#"{"fault":"coordinator-move","broker":1}"#, 400, "unknown field `broker`"),
        (None, r#"{"fault":"restart","broker":0}"#, 400, "broker 0 does not exist"),
        (None, r#"{"fault":"delay","delay_ms":60001}"#, 400, "at most 60000 ms"),
        (Some(("Origin", "http://example.org")), valid, 403, "web pages"),
        (Some(("Host", "example.org")), valid, 403, "web pages"),
    ] {
        let (found, error) = cluster.control(Method::POST, "/faults", header, body).await;
        assert!(
            found == status && error["message"].as_str().unwrap().contains(message),
            "{message}: {found} {error}"
        );
    }
    assert_eq!(cluster.control(Method::GET, "/faults", None, valid).await.0, 405);
    assert!(cluster.chaos("restart --broker 2").unwrap_err().contains("broker 2 does not exist"));
    assert!(!cluster.dev.output().contains("restart"), "{}", cluster.dev.output());
    assert!(cluster.chaos("leader-change").unwrap_err().contains("found no partition"));
    assert!(
        cluster
            .chaos("leader-change --topic absent")
            .unwrap_err()
            .contains("topic \"absent\" does not exist")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_has_no_fault_controls() {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let site = Site::new("chaos-serve", format!("{PLAIN}http.listen=127.0.0.1:{port}\n"));
    for line in ["serve --chaos", "dev --chaos --secure", "dev --seed 1"] {
        assert!(klamm(&site, line, "").unwrap_err().contains("--chaos"), "{line}");
    }
    site.format().unwrap();
    let mut node = site.serve();
    node.address();
    for (method, path, status) in [
        ("GET", "/healthz", 200),
        ("POST", "/faults", 404),
        ("POST", "/faults/start", 404),
        ("GET", "/timeline", 404),
    ] {
        assert_eq!(
            http_ask(&format!("127.0.0.1:{port}"), method, path).await.0,
            status,
            "{method} {path}"
        );
    }
}
