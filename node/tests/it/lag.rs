//! The lag monitor against a node: a topic, a group that joins, commits and leaves, and what is
//! answered over HTTP.

use super::clients::{address, create, produce};
use super::node::{Folder, start, stop};
use klamm::monitoring::http;
use klamm::monitoring::lag::{Alerter, Config, Monitor, Watcher, monitor};
use klamm_client::consumer::{self, Consumer, GroupConfig};
use klamm_client::io::Common;
use klamm_client::producer::Token;
use klamm_net::client::Client;
use klamm_protocol::id::Offset;
use klamm_protocol::topic::TopicPartition;
use klamm_sys::clock::Clock;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Asks over HTTP: the code, and the body.
pub(crate) async fn http_ask(address: &str, method: &str, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let question = format!("{method} {path} HTTP/1.1\r\nHost: lag\r\nConnection: close\r\n\r\n");
    stream.write_all(question.as_bytes()).await.expect("connected");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    (head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a code"), body.to_owned())
}

/// Takes one request, answers that it is fine, and returns what was asked: the first line, and the
/// body.
async fn taken(listener: TcpListener) -> (String, Value) {
    let (mut stream, _) = listener.accept().await.expect("somebody comes");
    let mut read = Vec::new();
    loop {
        assert_ne!(stream.read_buf(&mut read).await.expect("connected"), 0, "it ends early");
        let text = String::from_utf8_lossy(&read);
        if let Some((head, body)) = text.split_once("\r\n\r\n")
            && let Ok(body) = serde_json::from_str(body)
        {
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                .await
                .expect("connected");
            return (head.lines().next().expect("a line").to_owned(), body);
        }
    }
}

/// A monitor that polls on demand, and its HTTP address.
struct Watch {
    monitor: Arc<Monitor>,
    watcher: Watcher,
    http: String,
}

impl Watch {
    async fn new(broker: &str) -> Self {
        let text = format!(
            "[cluster.local]\nservers = ['{broker}']\n[storage.x]\nintervals = \
             3\n[consumer.x]\ncluster = 'local'\ngroup-denylist = 'secret'"
        );
        let (monitor, mut watchers) = monitor(Config::parse(&text).expect("good"), Clock::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let http = listener.local_addr().expect("it is bound").to_string();
        tokio::spawn(http::serve(listener, monitor.clone()));
        Self { monitor, watcher: watchers.remove(0), http }
    }

    async fn look(&mut self) {
        self.watcher.look().await;
        assert!(self.monitor.is_ready());
    }

    /// Looks, and reads commits, until the newest one of the group that is known is such a one, and
    /// so many are.
    async fn look_for(&mut self, offset: i64, count: usize) {
        for _ in 0..200 {
            self.look().await;
            let (code, body) = self.ask("GET", "/v3/kafka/local/consumer/billing").await;
            let body: Value = serde_json::from_str(&body).expect("JSON");
            let commits = body["topics"]["words"][0]["offsets"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|commit| commit.is_object());
            let commits: Vec<&Value> = commits.collect();
            if code == 200
                && commits.len() == count
                && commits[count - 1]["offset"] == json!(offset)
            {
                return;
            }
            self.watcher.read_for(std::time::Duration::from_millis(50), |_| false).await;
        }
        panic!("{count} commits, the last of {offset}, are not seen");
    }

    async fn ask(&self, method: &str, path: &str) -> (u16, String) {
        http_ask(&self.http, method, path).await
    }

    async fn json(&self, path: &str) -> Value {
        let (code, body) = self.ask("GET", path).await;
        let body: Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!(
            (code, &body["error"], &body["request"]["url"]),
            (200, &json!(false), &json!(path))
        );
        body
    }

    async fn has_metric(&self, line: &str) -> bool {
        self.ask("GET", "/metrics").await.1.lines().any(|shown| shown == line)
    }
}

type Member = Client<Consumer>;

/// A member of the group, once it has been given the topic's only partition.
async fn join(broker: &str, group: &str) -> Member {
    let group = GroupConfig { auto_commit: None, ..GroupConfig::new(group) };
    let config = consumer::Config {
        group: Some(group),
        ..consumer::Config::new(Common::new(vec![address(broker)]))
    };
    let mut member = Client::new(Consumer::new(config, 3), Clock::new(), "bill");
    member.tell(consumer::Command::Subscribe { topics: ["words".into()].into() });
    let event = member.event().await;
    assert!(matches!(&event, consumer::Event::Assigned { parts } if parts.len() == 1), "{event:?}");
    member
}

async fn commit(member: &mut Member, offset: i64) {
    let offsets = [(TopicPartition::new("words", 0), Offset(offset))].into();
    member.tell(consumer::Command::Commit { token: Token(1), offsets: Some(offsets) });
    let event = member.event().await;
    assert!(matches!(event, consumer::Event::Committed { outcome: Ok(()), .. }), "{event:?}");
}

async fn leave(mut member: Member) {
    member.tell(consumer::Command::Close);
    while !matches!(member.event().await, consumer::Event::Closed) {}
}

async fn produce_words(broker: &str, count: usize) {
    produce(
        &address(broker),
        "words",
        &(0..count).map(|n| format!("word {n}")).collect::<Vec<_>>(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_watched_from_joining_to_leaving() {
    let folder = Folder::new("lag");
    let (node, broker) = start(&folder, &["group.initial.rebalance.delay.ms=0"]).await;
    create(&address(&broker), "words").await;
    produce_words(&broker, 100).await;
    let mut watch = Watch::new(&broker).await;
    assert_eq!(watch.ask("GET", "/burrow/admin").await, (200, "GOOD".to_owned()));
    assert_eq!(watch.ask("GET", "/burrow/admin/ready").await, (503, "STARTING".to_owned()));

    // It joins, and has committed nothing yet: Burrow does not see it, klamm does.
    let mut member = join(&broker, "billing").await;
    let hidden = join(&broker, "secret").await;
    watch.look().await;
    assert_eq!(watch.ask("GET", "/burrow/admin/ready").await, (200, "READY".to_owned()));
    assert_eq!(watch.json("/v3/kafka").await["clusters"], json!(["local"]));
    assert!(
        watch.json("/v3/kafka/local/topic").await["topics"]
            .as_array()
            .expect("a list")
            .contains(&json!("words"))
    );
    assert_eq!(watch.json("/v3/kafka/local/topic/words").await["offsets"], json!([100]));
    assert_eq!(watch.json("/v3/kafka/local/consumer").await["consumers"], json!([]));
    let all = watch.json("/klamm/v1/lag").await;
    assert_eq!(all["clusters"][0]["failure"], Value::Null);
    let groups = all["groups"].as_array().expect("a list");
    assert_eq!(groups.len(), 1, "what is denied is not shown: {groups:?}");
    assert_eq!(
        (&groups[0]["group"], &groups[0]["has_committed"]),
        (&json!("billing"), &json!(false))
    );
    assert_eq!(
        (&groups[0]["partitions"][0]["client_id"], &groups[0]["partitions"][0]["lag"]),
        (&json!("bill"), &json!(100))
    );
    let summary = &watch.json("/klamm/v1/groups").await["groups"][0];
    assert_eq!((&summary["worst"], &summary["total_lag"]), (&json!("WARN"), &json!(100)));
    assert!(
        watch
            .has_metric(
                r#"burrow_kafka_consumer_lag_total{cluster="local",consumer_group="billing"} 100"#
            )
            .await
    );
    assert!(
        watch
            .has_metric(
                r#"burrow_kafka_consumer_status{cluster="local",consumer_group="billing"} 2"#
            )
            .await
    );

    // It commits, again and again the same: it hangs.
    for count in 1..=3 {
        commit(&mut member, 40).await;
        watch.look_for(40, count).await;
    }
    let status = &watch.json("/v3/kafka/local/consumer/billing/lag").await["status"];
    let shown = ["cluster", "group", "status", "complete", "partition_count", "totallag"]
        .map(|key| &status[key]);
    assert_eq!(
        shown,
        [&json!("local"), &json!("billing"), &json!("ERR"), &json!(1.0), &json!(1), &json!(60)]
    );
    let partition = &status["partitions"][0];
    assert_eq!(
        (&partition["topic"], &partition["partition"], &partition["client_id"]),
        (&json!("words"), &json!(0), &json!("bill"))
    );
    assert_eq!(
        (&partition["end"]["offset"], &partition["end"]["lag"], &partition["current_lag"]),
        (&json!(40), &json!(60), &json!(60))
    );
    assert_eq!(&status["maxlag"], partition);
    assert_eq!(watch.json("/v3/kafka/local/consumer").await["consumers"], json!(["billing"]));
    assert_eq!(
        watch.json("/v3/kafka/local/topic/words/consumers").await["consumers"],
        json!(["billing"])
    );
    let detail = watch.json("/v3/kafka/local/consumer/billing").await;
    assert_eq!(detail["topics"]["words"][0]["offsets"].as_array().map(Vec::len), Some(3));
    assert!(
        watch
            .has_metric(
                r#"burrow_kafka_consumer_lag_total{cluster="local",consumer_group="billing"} 60"#
            )
            .await
    );
    assert!(
        watch
            .has_metric(
                r#"burrow_kafka_consumer_status{cluster="local",consumer_group="billing"} 3"#
            )
            .await
    );

    // A receiver is notified.
    let receiver = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!(
        "http://{}/{{{{ cluster }}}}/{{{{ group }}}}",
        receiver.local_addr().expect("it is bound")
    );
    let hooks = Config::parse(&format!(
        "[cluster.local]\nservers = ['{broker}']\n[notifier.x]\nurl-open = '{url}'"
    ))
    .expect("good")
    .hooks;
    let mut bell = Alerter::new(hooks.into_iter().next().expect("one"), watch.monitor.clone())
        .expect("no template");
    let ((asked, told), ()) = tokio::join!(taken(receiver), bell.ring());
    assert_eq!(asked, "POST /local/billing HTTP/1.1");
    assert_eq!(
        (&told["is_close"], &told["result"]["status"], &told["result"]["totallag"]),
        (&json!(false), &json!("ERR"), &json!(60))
    );

    // It catches up, and leaves.
    commit(&mut member, 100).await;
    leave(member).await;
    leave(hidden).await;
    watch.look_for(100, 3).await;
    let status = &watch.json("/v3/kafka/local/consumer/billing/status").await["status"];
    assert_eq!(
        (&status["status"], &status["totallag"], &status["partitions"]),
        (&json!("OK"), &json!(0), &json!([]))
    );
    assert_eq!(&status["maxlag"]["owner"], &json!(""));

    // It is deleted from the monitor, and seen again when it commits, not before, though its
    // offsets are still there.
    assert_eq!(watch.ask("DELETE", "/v3/kafka/local/consumer/billing").await.0, 200);
    let (code, body) = watch.ask("GET", "/v3/kafka/local/consumer/billing/lag").await;
    let body: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(
        (code, &body["error"], &body["status"]["status"]),
        (404, &json!(false), &json!("NOTFOUND"))
    );
    watch.look().await;
    assert_eq!(watch.json("/v3/kafka/local/consumer").await["consumers"], json!([]));
    let mut member = join(&broker, "billing").await;
    commit(&mut member, 100).await;
    watch.look_for(100, 1).await;
    leave(member).await;
    assert_eq!(watch.ask("POST", "/v3/kafka").await.0, 404);
    assert_eq!(
        watch.json("/v3/config").await["logging"]["level"],
        json!("off"),
        "tests log nothing"
    );
    assert_eq!(watch.json("/v3/admin/loglevel").await["level"], json!("off"));
    assert_eq!(watch.ask("POST", "/v3/admin/loglevel").await.0, 400, "it says no level");
    assert_eq!(watch.ask("GET", "/v3/kafka/elsewhere/consumer").await.0, 404);
    stop(node).await;

    // The node is gone: the last data stays, and the failed poll is reported.
    watch.watcher.look().await;
    assert_eq!(watch.json("/v3/kafka/local/consumer").await["consumers"], json!(["billing"]));
    assert!(watch.json("/klamm/v1/lag").await["clusters"][0]["failure"].is_string());
    assert!(watch.has_metric(r#"klamm_lag_cluster_up{cluster="local"} 0"#).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_are_read_with_the_times_at_which_they_were_made() {
    let folder = Folder::new("lag-commits");
    let (node, broker) = start(&folder, &["group.initial.rebalance.delay.ms=0"]).await;
    create(&address(&broker), "words").await;
    produce_words(&broker, 100).await;
    let mut watch = Watch::new(&broker).await;
    let mut member = join(&broker, "billing").await;
    watch.look().await;
    let clock = Clock::new();
    let before = clock.now().wall.0;
    commit(&mut member, 40).await;
    let after = clock.now().wall.0;
    let offsets = loop {
        watch.watcher.read_for(std::time::Duration::from_millis(100), |_| false).await;
        let (code, body) = watch.ask("GET", "/v3/kafka/local/consumer/billing").await;
        let body: Value = serde_json::from_str(&body).expect("JSON");
        if code == 200 {
            break body["topics"]["words"][0]["offsets"].clone();
        }
    };
    assert_eq!(
        (&offsets[0], &offsets[2]["offset"], &offsets[2]["lag"]),
        (&Value::Null, &json!(40), &json!(60))
    );
    let at = offsets[2]["timestamp"].as_i64().expect("a time");
    assert!((before..=after).contains(&at), "{before} {at} {after}");
    watch.look().await;
    let detail = watch.json("/v3/kafka/local/consumer/billing").await;
    assert_eq!(
        detail["topics"]["words"][0]["offsets"][1],
        Value::Null,
        "to look again is no commit"
    );
    let history = watch.json("/klamm/v1/history").await;
    assert_eq!(history["groups"][0]["points"][0][1], json!(60));

    // What was seen outlives the monitor.
    watch.monitor.keep(folder.path()).expect("there is a folder");
    let next = Watch::new(&broker).await;
    next.monitor.load_history(folder.path()).expect("it was just written");
    assert_eq!(next.json("/klamm/v1/groups").await["groups"], json!([]));
    leave(member).await;
    stop(node).await;
}

/// A site that implements only `answer`.
struct Echo;

impl http::Site for Echo {
    async fn answer(&self, request: &http::Request) -> http::Answer {
        http::Answer::text(
            http::StatusCode::OK,
            format!("{} {}", request.method, request.parts.join("|")),
        )
    }
}

#[tokio::test]
async fn sites_can_be_served_and_asked_without_a_router() {
    use http::Site as _;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    tokio::spawn(http::serve(listener, Arc::new(Echo)));
    assert_eq!(http_ask(&address, "PUT", "/a%2Fb/c").await, (200, "PUT a/b|c".to_owned()));

    let watch = Watch::new("127.0.0.1:1").await;
    let request = http::Request {
        method: http::Method::GET,
        path: "/v3/kafka".to_owned(),
        parts: Vec::new(),
        body: bytes::Bytes::new(),
    };
    let answer = watch.monitor.answer(&request).await;
    assert_eq!(
        (answer.content_type, answer.body),
        ("application/json", watch.ask("GET", "/v3/kafka").await.1)
    );
    assert_eq!(watch.ask("HEAD", "/v3/kafka/").await, (200, String::new()));
    assert!(
        watch.ask("GET", "/v3/kafka/local/consumer//lag").await.1.contains("NOTFOUND"),
        "a group's name may be empty"
    );
}
