//! HTTP routes, JSON fields and metrics, as served by nodes and a lag monitor on the data fixture.

use super::cluster::Cluster;
use super::{eventually, recorded};
use crate::clients::produce;
use crate::lag::http_ask;
use crate::process::{KLAMM, Process, Site};
use anyhow::anyhow;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread")]
async fn released_routes_and_metrics_are_served() {
    let mut cluster = Cluster::unpack("0.1.0");
    cluster.start().await;
    let site = Site::new("compat-lag", "");
    // The monitor ignores commits that are older than a week, such as the fixture's.
    let commit = format!("group -b {} reset billing plain --to 25", cluster.broker(1));
    eventually(async || {
        site.run(Command::new(KLAMM).args(commit.split(' '))).map_err(anyhow::Error::msg)
    })
    .await;
    let (_process, monitor) = start_monitor(&site, &cluster.broker(1).to_string());

    // Some metrics appear only with traffic, an error response or an under-replicated partition.
    cluster.stop_last();
    produce(&cluster.broker(1), "compressed", &["traffic".to_owned()]).await;
    cluster.admin(1).metadata(Some(&["deleted".to_owned()])).await.expect("a response");
    assert_metrics(&[cluster.http(1), cluster.http(2)], "0.1.0/metrics-node.txt").await;
    assert_metrics(std::slice::from_ref(&monitor), "0.1.0/metrics-lag.txt").await;
    assert_routes(&cluster.http(1), &monitor, "0.1.0/routes.txt").await;
}

/// A lag monitor and its address.
pub(super) fn start_monitor(site: &Site, broker: &str) -> (Process, String) {
    // With a window of one commit, the first commit completes it.
    let config = "httpserver.default.address = '127.0.0.1:0'\nstorage.default.intervals = \
                  1\ncluster.local.offset-refresh = 1";
    site.write("lag.toml", format!("{config}\ncluster.local.servers = ['{broker}']\n"));
    let mut process =
        site.spawn(Command::new(KLAMM).args(["lag", "serve", "--config", "lag.toml"]));
    let address = process.line_after("klamm lag is ready: http://");
    (process, address)
}

/// Each line of `file` is `node` or `both`, a method, a path, and the fields of the JSON response.
pub(super) async fn assert_routes(node: &str, monitor: &str, file: &str) {
    for line in recorded(file).lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [servers, method, path, fields @ ..] = &words[..] else {
            panic!("malformed route: {line}")
        };
        assert_route(node, method, path, &[]).await;
        if *servers == "both" {
            assert_route(monitor, method, path, fields).await;
        }
    }
}

/// Each line of `file` is a name, a type and the label names. At least one of the servers must
/// export it.
pub(super) async fn assert_metrics(servers: &[String], file: &str) {
    let mut missing: BTreeSet<String> = recorded(file).lines().map(str::to_owned).collect();
    eventually(async || {
        for server in servers {
            let (_, page) = http_ask(server, "GET", "/metrics").await;
            missing.retain(|metric| !is_exported(metric, &page));
        }
        if missing.is_empty() {
            Ok(())
        } else {
            Err(anyhow!("released metrics are missing: {missing:#?}"))
        }
    })
    .await;
}

fn is_exported(metric: &str, page: &str) -> bool {
    let words: Vec<&str> = metric.split(' ').collect();
    let [name, kind, labels @ ..] = &words[..] else { panic!("malformed metric: {metric}") };
    let series = if *kind == "histogram" { format!("{name}_bucket") } else { (*name).to_owned() };
    let is_sample = |line: &str| {
        let mut parts = line.split(['{', ',', ' ']);
        let is_named = parts.next() == Some(series.as_str());
        let found: BTreeSet<&str> =
            parts.filter_map(|part| Some(part.split_once('=')?.0)).collect();
        is_named && labels.iter().all(|label| found.contains(label))
    };
    page.contains(&format!("# TYPE {name} {kind}\n")) && page.lines().any(is_sample)
}

async fn assert_route(server: &str, method: &str, path: &str, fields: &[&str]) {
    eventually(async || {
        let (status, body) = if method == "POST" {
            post_log_level(server, path).await
        } else {
            http_ask(server, method, path).await
        };
        let found = json_fields(&serde_json::from_str(&body).unwrap_or_default(), "");
        let missing: Vec<_> = fields.iter().filter(|field| !found.contains(**field)).collect();
        if status == 200 && missing.is_empty() {
            Ok(())
        } else {
            Err(anyhow!("{method} {path}: {status}, missing {missing:?} in {body}"))
        }
    })
    .await;
}

async fn post_log_level(server: &str, path: &str) -> (u16, String) {
    let body = r#"{"level":"info"}"#;
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: lag\r\nConnection: close\r\nContent-Length: \
         {}\r\n\r\n{body}",
        body.len()
    );
    let (mut stream, mut response) =
        (TcpStream::connect(server).await.expect("a listener"), String::new());
    stream.write_all(request.as_bytes()).await.expect("connected");
    stream.read_to_string(&mut response).await.expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    (
        head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status"),
        body.to_owned(),
    )
}

/// The path of every value, such as `.groups[].lag`, and for scalars also the path with the type,
/// such as `.groups[].lag:number`.
pub(super) fn json_fields(value: &Value, path: &str) -> BTreeSet<String> {
    let mut fields = BTreeSet::from([path.to_owned()]);
    match value {
        Value::Object(members) => fields.extend(
            members.iter().flat_map(|(name, value)| json_fields(value, &format!("{path}.{name}"))),
        ),
        Value::Array(items) => {
            fields.extend(items.iter().flat_map(|item| json_fields(item, &format!("{path}[]"))))
        }
        Value::Bool(_) => fields.extend([format!("{path}:boolean")]),
        Value::Number(_) => fields.extend([format!("{path}:number")]),
        Value::String(_) => fields.extend([format!("{path}:string")]),
        Value::Null => {}
    }
    fields
}
