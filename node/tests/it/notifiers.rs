//! `klamm lag serve` as an operator runs it: a configuration file, a node with lagging groups, and
//! mock receivers.

mod servers;

use super::clients::{address, create, produce};
use super::lag::http_ask;
use super::node::{Folder, ask, start, stop};
use crate::process::KLAMM;
use klamm_protocol::Request;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_server::Node;
use serde_json::{Value, json};
use servers::{PATIENCE, Server, certificate};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const LOOPBACK: &str = "IP:127.0.0.1";
const AWKWARD: &str = "a/b \"c\"?#1\nContent-Type: text/html";

/// A node whose topic `words` has 100 records, and a folder for the monitor's files.
struct Setup {
    node: Node,
    broker: String,
    files: Folder,
    _data: Folder,
}

/// A running `klamm lag serve`.
struct Monitor {
    child: Child,
    http: String,
    lines: Receiver<String>,
    log: Vec<String>,
}

impl Setup {
    /// Each group has committed the given offset.
    async fn new(name: &str, groups: &[(&str, &str)]) -> Self {
        let (data, files) = (Folder::new(name), Folder::new(&format!("{name}-files")));
        std::fs::create_dir_all(files.path()).expect("a folder");
        let (node, broker) = start(&data, &["offsets.topic.num.partitions=1"]).await;
        create(&address(&broker), "words").await;
        produce(&address(&broker), "words", &vec!["word".to_owned(); 100]).await;
        let setup = Self { node, broker, files, _data: data };
        for (group, offset) in groups {
            setup.group(&["reset", group, "words", "--to", offset]);
        }
        setup
    }

    fn group(&self, arguments: &[&str]) -> String {
        let output = Command::new(KLAMM)
            .args(["group", "-b", &self.broker])
            .args(arguments)
            .output()
            .expect("it starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    fn folder(&self) -> &Path {
        self.files.path()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder().join(name), text).expect("the folder exists");
    }

    fn monitor(&self, sections: &str) -> Monitor {
        let cluster = format!("[cluster.shop]\nservers = ['{}']\noffset-refresh = 1", self.broker);
        self.write(
            "burrow.toml",
            &format!("[httpserver.x]\naddress = '127.0.0.1:0'\n{cluster}\n{sections}"),
        );
        let mut command = Command::new(KLAMM);
        command.args(["lag", "serve", "--config"]).arg(self.folder().join("burrow.toml"));
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        let (stderr, (sender, lines)) =
            (BufReader::new(child.stderr.take().expect("piped")), channel());
        std::thread::spawn(move || {
            stderr.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let mut ready = String::new();
        BufReader::new(child.stdout.take().expect("piped")).read_line(&mut ready).expect("text");
        let mut monitor = Monitor { child, http: String::new(), lines, log: Vec::new() };
        let Some((_, http)) = ready.trim().split_once("http://") else {
            panic!("{:?}", monitor.lines.iter().collect::<Vec<_>>())
        };
        monitor.http = http.to_owned();
        monitor
    }
}

impl Monitor {
    /// Waits for a log line that contains `part`.
    fn logged(&mut self, part: &str) -> String {
        loop {
            if let Some(line) = self.log.iter().find(|line| line.contains(part)) {
                return line.clone();
            }
            self.log.push(
                self.lines
                    .recv_timeout(PATIENCE)
                    .unwrap_or_else(|_| panic!("no {part:?} in {:?}", self.log)),
            );
        }
    }

    async fn json(&self, path: &str) -> Value {
        serde_json::from_str(&http_ask(&self.http, "GET", path).await.1).expect("JSON")
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn hook(name: &str, url: &str, more: &str) -> String {
    format!(
        "[notifier.{name}]\nclass-name = 'http'\ninterval = 1\ntimeout = 60\nurl-open = \
         '{url}'\n{more}\n"
    )
}

fn mail(name: &str, relay: &Server, more: &str) -> String {
    let addresses = "from = 'klamm@example.org'\nto = 'ops@example.org'";
    format!(
        "[notifier.{name}]\nclass-name = 'email'\ninterval = 1\ntimeout = 60\nserver = \
         '127.0.0.1'\nport = {}\n{addresses}\n{more}\n",
        relay.port
    )
}

fn body(request: &str) -> Value {
    serde_json::from_str(request.split_once("\r\n\r\n").expect("a head").1).expect(request)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_that_closes_its_connection_gets_one_alert_with_its_login_and_one_close() {
    let (setup, server) = (Setup::new("hook-once", &[("billing", "10")]).await, Server::http(None));
    setup.write("close.tmpl", r#"{"ids":["{{.ID}}"],"key":"{{index .Extras "key"}}"}"#);
    let more = "send-once = true\nsend-close = true\nmethod-close = 'DELETE'\ntemplate-close = \
                'conf/close.tmpl'\nextras = { key = 'k' }";
    let clock = Server::http(None);
    let ticks = hook("clock", &format!("http://127.0.0.1:{}", clock.port), "send-interval = 0");
    let _monitor = setup.monitor(
        &(hook("x", &format!("http://me:p%40ss@127.0.0.1:{}/alert", server.port), more) + &ticks),
    );
    let open = server.next();
    assert!(
        open.starts_with("POST /alert HTTP/1.1\r\n")
            && open.contains(&format!("\r\nhost: 127.0.0.1:{}\r\n", server.port)),
        "{open}"
    );
    assert!(open.contains("\r\nauthorization: Basic bWU6cEBzcw==\r\n"), "{open}");
    // Another notifier counts the rounds in which the alert could have been repeated.
    (0..3).for_each(|_| drop(clock.next()));
    setup.group(&["reset", "billing", "words", "--to", "latest"]);
    let close = server.next();
    assert!(close.starts_with("DELETE /alert "), "{close}");
    assert_eq!(body(&close), json!({ "ids": [body(&open)["id"]], "key": "k" }));
    stop(setup.node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limited_hook_is_notified_of_every_group() {
    let groups = ["a", "b", "c", "d", "e"];
    let (setup, server) = (
        Setup::new("hook-limited", &groups.map(|group| (group, "10"))).await,
        Server::rate_limited(2),
    );
    let _monitor = setup.monitor(&hook("x", &format!("http://127.0.0.1:{}", server.port), ""));
    let mut unheard = groups.to_vec();
    for _ in 0..20 {
        let notification = body(&server.next());
        unheard.retain(|group| notification["group"] != *group);
        if unheard.is_empty() {
            break;
        }
    }
    assert_eq!(unheard, [""; 0]);
    stop(setup.node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn threshold_1_reports_a_healthy_group_and_its_name_stays_text() {
    let (setup, server) =
        (Setup::new("hook-name", &[(AWKWARD, "latest")]).await, Server::http(None));
    setup.write(
        "open.tmpl",
        r#"{"group":"{{.Result.Group}}","status":"{{.Result.Status}}","id":"{{.ID}}"}"#,
    );
    let url = format!("http://127.0.0.1:{}/{{{{.Group}}}}/x", server.port);
    let monitor = setup.monitor(&hook("x", &url, "threshold = 1\ntemplate-open = 'open.tmpl'"));
    let (request, encoded) =
        (server.next(), "a%2Fb%20%22c%22%3F%231%0AContent-Type%3A%20text%2Fhtml");
    assert!(request.starts_with(&format!("POST /{encoded}/x HTTP/1.1\r\n")), "{request}");
    assert_eq!(body(&request), json!({ "group": AWKWARD, "status": "OK", "id": "" }));
    assert_eq!(
        monitor.json(&format!("/v3/kafka/Shop/consumer/{encoded}/status/")).await["status"]["group"],
        AWKWARD
    );
    assert_eq!(setup.group(&["list"]).lines().count(), 2);
    stop(setup.node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn https_hooks_verify_the_certificate_and_no_secret_is_shown() {
    let setup = Setup::new("hook-tls", &[(AWKWARD, "10")]).await;
    let https = |name, subject, issuer| {
        Server::http(Some(certificate(setup.folder(), name, subject, issuer)))
    };
    let (listed, issued, unchecked) = (
        https("ca", LOOPBACK, None),
        https("issued", LOOPBACK, Some("ca")),
        https("any", LOOPBACK, None),
    );
    let (unknown, misnamed) =
        (https("unknown", LOOPBACK, None), https("misnamed", "DNS:other.example.org", Some("ca")));
    let secrets = "username = 'me'\npassword = 'hunter2'\nheaders = { X-Key = 'hunter2' }\nextras \
                   = { key = 'hunter2' }";
    let section = |name, server: &Server, trust| {
        hook(
            name,
            &format!("https://127.0.0.1:{}/hunter2?key=hunter2", server.port),
            &format!("{secrets}\n{trust}"),
        )
    };
    let ca = "extra-ca = 'ca.pem'";
    let sections = [
        section("listed", &listed, ca),
        section("issued", &issued, ca),
        section("unchecked", &unchecked, "noverify = true"),
        section("unknown", &unknown, ca),
        section("misnamed", &misnamed, ca),
    ];
    let mut monitor = setup
        .monitor(&(sections.concat() + "[consumer.all]\ncluster = 'shop'\ngroup-allowlist = '^a'"));
    for server in [&listed, &issued, &unchecked] {
        let request = server.next();
        assert!(
            request.contains("\r\nauthorization: Basic bWU6aHVudGVyMg==\r\n")
                && request.contains("\r\nx-key: hunter2\r\n"),
            "{request}"
        );
    }
    for (name, server) in [("unknown", &unknown), ("misnamed", &misnamed)] {
        let line = monitor.logged(&format!("notifier.{name}: cannot send"));
        assert!(line.contains(&format!("{AWKWARD:?}")) && line.contains("certificate"), "{line}");
        assert_eq!(server.rest(), [""; 0]);
    }
    assert_eq!(
        monitor.json("/v3/config/notifier").await["modules"],
        json!(["issued", "listed", "misnamed", "unchecked", "unknown"])
    );
    assert_eq!(monitor.json("/v3/config/consumer").await["modules"], json!(["all"]));
    assert_eq!(monitor.json("/v3/config/consumer/all").await["module"]["group-allowlist"], "^a");
    let shown = monitor.json("/v3/config/notifier/issued").await;
    assert_eq!(shown["module"]["url-open"], format!("https://127.0.0.1:{}/[hidden]", issued.port));
    let everything = format!("{shown} {:?}", monitor.log);
    assert!(
        !everything.contains("hunter2") && !everything.contains("bWU6aHVudGVyMg"),
        "{everything}"
    );
    stop(setup.node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mail_login_is_sent_only_over_verified_tls_and_with_the_configured_mechanism() {
    let setup = Setup::new("mail-login", &[("billing", "10")]).await;
    let tls = certificate(setup.folder(), "relay", LOOPBACK, None);
    let ([plain, cram, unverified], clear) =
        ([(); 3].map(|()| Server::smtp(Some(tls.clone()))), Server::smtp(None));
    let login = "username = 'tim'\npassword = 'tanstaaftanstaaf'";
    let sections = [
        mail("plain", &plain, &format!("{login}\nauth-type = 'plain'\nextra-ca = 'relay.pem'")),
        mail("cram", &cram, &format!("{login}\nauth-type = 'crammd5'\nextra-ca = 'relay.pem'")),
        mail("unverified", &unverified, login),
        mail("clear", &clear, login),
    ];
    let mut monitor = setup.monitor(&sections.concat());
    let cram_md5 = "AUTH CRAM-MD5\r\ndGltIGI5MTNhNjAyYzdlZGE3YTQ5NWI0ZTZlNzMzNGQzODkw\r\n";
    for (relay, login) in
        [(&plain, "AUTH PLAIN AHRpbQB0YW5zdGFhZnRhbnN0YWFm\r\n"), (&cram, cram_md5)]
    {
        let transcript = relay.next();
        let (_, encrypted) = transcript.split_once("STARTTLS\r\n").expect(&transcript);
        assert!(
            encrypted.contains(login) && transcript.matches("AUTH").count() == 1,
            "{transcript}"
        );
        assert!(
            encrypted.contains("\r\nSubject: billing in shop: ERR\r\n")
                && encrypted.contains("\r\nTo: ops@example.org\r\n"),
            "{transcript}"
        );
        assert!(
            encrypted.contains("The consumer group billing in shop is ERR, 90 messages behind."),
            "{transcript}"
        );
    }
    for (name, relay, why) in
        [("unverified", &unverified, "certificate"), ("clear", &clear, "does not offer STARTTLS")]
    {
        assert!(
            monitor.logged(&format!("notifier.{name}: cannot send")).contains(why),
            "{:?}",
            monitor.log
        );
        let transcript = relay.next();
        assert!(!transcript.contains("AUTH") && !transcript.contains("MAIL"), "{transcript}");
    }
    let shown = monitor.json("/v3/config/notifier/cram").await;
    assert!(
        shown["module"]["auth-type"] == "crammd5" && !shown.to_string().contains("tanstaaf"),
        "{shown}"
    );
    stop(setup.node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_name_cannot_add_mail_headers_or_markup() {
    let setup = Setup::new("mail-name", &[("<b>\nContent-Type: text/x", "10")]).await;
    let (encrypted, clear) = (
        Server::smtp(Some(certificate(setup.folder(), "relay", LOOPBACK, None))),
        Server::smtp(None),
    );
    setup.write(
        "mail.tmpl",
        "\u{feff}Subject: {{.Group}}!\r\nContent-Type: text/html;\r\n\r\n<p>{{.Group}}</p>\r\n",
    );
    let _monitor = setup
        .monitor(&(mail("a", &encrypted, "template-open = 'mail.tmpl'") + &mail("b", &clear, "")));
    let transcript = encrypted.next();
    for part in [
        "STARTTLS",
        "\r\nSubject: <b> Content-Type: text/x!\r\n",
        "\r\nContent-Type: text/html; charset=utf-8\r\n",
        "<p>&lt;b&gt;",
    ] {
        assert!(transcript.contains(part), "no {part:?} in {transcript}");
    }
    let transcript = clear.next();
    assert!(transcript.contains("\r\nContent-Type: text/plain; charset=utf-8\r\n"), "{transcript}");
    stop(setup.node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_deleted_beyond_a_groups_offset_are_reported_as_gone_and_not_as_lag() {
    let setup = Setup::new("lag-deleted", &[("billing", "10")]).await;
    let monitor = setup.monitor("");
    for (start, status) in [(70, "ERR"), (100, "WARN")] {
        let partitions = vec![DeleteRecordsPartition {
            partition_index: PartitionIndex(0),
            offset: Offset(start),
        }];
        let topics = vec![DeleteRecordsTopic { name: "words".to_owned(), partitions }];
        ask(
            &setup.broker,
            1,
            Request::DeleteRecords(DeleteRecordsRequest { topics, timeout_ms: 60_000 }),
        )
        .await;
        let (lag, deleted) = (100 - start, start - 10);
        let described = setup.group(&["describe", "billing"]);
        assert!(
            described
                .contains(&format!("total lag: {lag}\nwords-0: {deleted} records were deleted")),
            "{described}"
        );
        let seen = async {
            loop {
                let group =
                    monitor.json("/v3/kafka/shop/consumer/billing/lag").await["status"].take();
                if group["status"] == status
                    && group["totallag"] == lag
                    && group["partitions"][0]["deleted_unread"] == deleted
                {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(PATIENCE, seen).await.expect("the monitor sees the new log start");
    }
    assert_eq!(monitor.json("/klamm/v1/groups").await["groups"][0]["deleted_unread"], 90);
    let metric = r#"klamm_lag_consumer_partition_deleted_unread{cluster="shop",consumer_group="billing",topic="words",partition="0"} 90"#;
    assert!(http_ask(&monitor.http, "GET", "/metrics").await.1.contains(metric));
    stop(setup.node).await;
}
