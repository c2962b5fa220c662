//! The HTTP port of a node with an authorizer.

use super::{AUTHORIZER, NODE, PLAIN_MODULE, assert_contains, klamm, start};
use crate::process::{Process, Site};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

/// The routes that list names, besides the metrics.
const LISTINGS: [&str; 7] = [
    "/",
    "/klamm/v1/lag",
    "/klamm/v1/groups",
    "/klamm/v1/history",
    "/v3/kafka/local/topic",
    "/v3/kafka/local/consumer/",
    "/v3/kafka/local/topic/open-t/consumers",
];
/// The requests that need a permission which ann lacks.
const DENIED: [&str; 10] = [
    "GET /metrics/clients",
    "GET /v3/config",
    "GET /v3/admin/loglevel",
    "GET /v3/kafka/local/topic/secret-t",
    "GET /v3/kafka/local/topic/missing",
    "GET /v3/kafka/local/consumer/secret-g",
    "GET /v3/kafka/local/consumer/secret%2Dg/lag",
    "GET /klamm/v1/lag/local/secret-g",
    "DELETE /v3/kafka/local/consumer/open-g",
    "POST /v3/admin/loglevel",
];

/// A node with the super user `n` and the SCRAM user `ann`. Each of two groups lags on each of two
/// topics.
struct Secured {
    site: Site,
    node: Process,
    broker: String,
    http: String,
}

impl Secured {
    fn start(name: &str, properties: &str) -> Self {
        let sasl = format!(
            "listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN,\
             SCRAM-SHA-512
             sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.jaas.config={PLAIN_MODULE} \
             username=n password=p user_n=p;
             \
             listener.name.l.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.\
             scram.ScramLoginModule required;"
        );
        let rest = "super.users=User:n\nhttp.listen=127.0.0.1:0\noffsets.topic.num.partitions=1";
        let site = Site::new(name, format!("{NODE}{sasl}\n{AUTHORIZER}\n{rest}\n{properties}"));
        site.write(
            "n",
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=n\nsasl.\
             password=p",
        );
        let (mut node, broker) = start(&site);
        let http = node.line_after(", http://").split(' ').next().expect("an address").to_owned();
        let secured = Self { site, node, broker, http };
        secured.admin("user set ann", "pass:word");
        for topic in ["open-t", "secret-t"] {
            secured.admin(&format!("produce {topic}"), "a\nb\n");
            for group in ["open-g", "secret-g"].iter() {
                secured.admin(&format!("group reset {group} {topic} --to 1"), "");
            }
        }
        let has_polled = |_| {
            std::thread::sleep(Duration::from_millis(100));
            secured.get("/lag/metrics", "n:p").1.contains(r#"consumer_group="secret-g"} 2"#)
        };
        assert!((0..1200).any(has_polled), "{}", secured.node.output());
        secured
    }

    fn admin(&self, line: &str, input: &str) {
        klamm(&self.site, &format!("{line} -b {} -F n", self.broker), input)
            .expect("n is a super user");
    }

    fn allow(&self, user: &str) {
        self.admin(
            &format!("acl add --allow {user} --operation describe --topic open-t --group open-g"),
            "",
        );
    }

    /// The status and the whole response. An empty `login` is not sent.
    fn send(&self, line: &str, login: &str, headers: &str) -> (u16, String) {
        let login = if login.is_empty() {
            String::new()
        } else {
            format!("Authorization: Basic {}\r\n", STANDARD.encode(login))
        };
        let (mut stream, mut response) =
            (TcpStream::connect(&self.http).expect("it listens"), String::new());
        stream
            .write_all(format!("{line} HTTP/1.0\r\n{login}{headers}\r\n").as_bytes())
            .expect("connected");
        stream.read_to_string(&mut response).expect("a response");
        (response[9..12].parse().expect("a status"), response)
    }

    fn get(&self, path: &str, login: &str) -> (u16, String) {
        self.send(&format!("GET {path}"), login, "")
    }

    #[track_caller]
    fn assert_sees_only_open_names(&self, login: &str) {
        let details = [
            "/v3/kafka/local/consumer/open-g",
            "/v3/kafka/local/consumer/open-g/lag",
            "/klamm/v1/lag/local/open-g",
        ];
        for path in LISTINGS.iter().chain(&details).chain(&["/metrics", "/lag/metrics"]) {
            let (status, text) = self.get(path, login);
            assert!(
                status == 200
                    && !text.contains("secret-")
                    && (text.contains("open-") || *path == "/"),
                "{path}: {text}"
            );
        }
    }
}

#[test]
fn without_a_login_the_http_port_shows_no_names_and_changes_nothing() {
    let secured = Secured::start("http-anonymous", "");
    for line in LISTINGS
        .map(|path| format!("GET {path}"))
        .iter()
        .map(String::as_str)
        .chain(DENIED)
        .chain(["GET /login"])
    {
        assert_contains(
            &secured.send(line, "", "").1,
            &["401 Unauthorized", "www-authenticate: Basic"],
        );
    }
    for path in [
        "/healthz",
        "/readyz",
        "/serving",
        "/safe-to-stop",
        "/burrow/admin",
        "/metrics",
        "/lag/metrics",
    ] {
        let (status, text) = secured.get(path, "");
        assert!(
            status == 200 && !text.contains("open-") && !text.contains("secret-"),
            "{path}: {text}"
        );
    }
    assert_contains(
        &secured.get("/metrics", "").1,
        &["\nklamm_ready 1\n", "\nkafka_server_brokertopicmetrics_messagesin_total "],
    );
    assert_contains(
        &secured.get("/lag/metrics", "").1,
        &["burrow_kafka_consumer_status{cluster=\"local\"} 3\n"],
    );

    secured.allow("ANONYMOUS");
    secured.assert_sees_only_open_names("");
    assert_contains(&secured.get("/", "").1, &[">Log in<"]);
    for foreign in ["Host: page.example\r\n", "Host: localhost\r\nOrigin: http://page.example\r\n"]
    {
        assert_eq!(secured.send("GET /klamm/v1/lag", "", foreign).0, 401);
        assert!(!secured.send("GET /metrics", "", foreign).1.contains("open-"));
    }
}

#[test]
fn a_login_on_the_http_port_has_the_permissions_of_its_user() {
    let mut secured = Secured::start("http-login", "");
    secured.allow("ann");
    secured.assert_sees_only_open_names("ann:pass:word");
    for line in DENIED {
        assert_eq!(secured.send(line, "ann:pass:word", "").0, 403, "{line}");
    }
    assert_contains(&secured.node.line_after("audit: operation denied"), &["User:ann", "HTTP"]);
    assert_eq!(
        ["ann:pass:word", "ann:wrong", "n:", "stranger:p"]
            .map(|login| secured.get("/login", login).0),
        [303, 401, 401, 401]
    );
    assert_contains(&secured.get("/metrics", "n:p").1, &["secret-t"]);
    assert_eq!(secured.send("DELETE /v3/kafka/local/consumer/secret-g", "n:p", "").0, 200);
    secured.admin("user delete ann", "");
    assert_eq!(secured.get("/klamm/v1/lag", "ann:pass:word").0, 401);
}

#[test]
fn the_users_of_the_http_port_keep_full_access() {
    let secured = Secured::start("http-own-users", "http.basic.auth.users=prometheus:hunter2");
    assert_contains(
        &secured.get("/lag/metrics", "prometheus:hunter2").1,
        &["secret-g", "secret-t"],
    );
    assert_eq!(["/metrics", "/healthz"].map(|path| secured.get(path, "").0), [401, 200]);
}
