//! The JSON of commands, and the routes and metrics that need TLS, ACLs, an open transaction or
//! deleted records.

use super::http::{assert_metrics, assert_routes, json_fields, start_monitor};
use super::{eventually, recorded};
use crate::process::{KLAMM, Site};
use crate::security::klamm;
use anyhow::anyhow;
use std::io::Write as _;
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn released_commands_routes_and_metrics_of_a_secured_node_work() {
    let site = Site::new("compat-commands", recorded("ad398ea/server.properties"));
    let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout \
                       node.pem -out node.pem -subj /CN=localhost";
    site.run(Command::new("openssl").args(certificate.split(' '))).expect("openssl succeeds");
    site.format().expect("valid properties");
    let mut node = site.serve();
    let address = node.address();
    let http = node.line_after(", http://").split(' ').next().expect("an address").to_owned();

    // The transaction stays open as long as the pipe does.
    let (terminal, (input, mut pipe)) =
        (Site::new("compat-commands-writer", ""), std::io::pipe().expect("a pipe"));
    let produce =
        format!("produce open --transactional-id writer --transaction-timeout 600000 -b {address}");
    let _writer = terminal.spawn(Command::new(KLAMM).args(produce.split(' ')).stdin(input));
    pipe.write_all(b"record\n").expect("the producer runs");

    for line in recorded("ad398ea/commands.txt").lines() {
        let (command, fields) = line.split_once(" => ").unwrap_or((line, ""));
        assert_prints(&site, &format!("{command} -b {address}"), fields).await;
    }
    let monitor_site = Site::new("compat-commands-lag", "");
    let (_process, monitor) = start_monitor(&monitor_site, &address);
    assert_routes(&http, &monitor, "ad398ea/routes.txt").await;
    assert_metrics(&[http], "ad398ea/metrics-node.txt").await;
    assert_metrics(&[monitor], "ad398ea/metrics-lag.txt").await;
    drop(node);
    assert_prints(&site, "check --json server.properties", &recorded("ad398ea/check-fields.txt"))
        .await;
}

async fn assert_prints(site: &Site, command: &str, fields: &str) {
    eventually(async || {
        let output = klamm(site, command, "text\n").map_err(anyhow::Error::msg)?;
        // Warnings may follow the JSON.
        let value =
            serde_json::Deserializer::from_str(&output).into_iter().next().and_then(Result::ok);
        let found = json_fields(&value.unwrap_or_default(), "");
        let missing: Vec<_> =
            fields.split_whitespace().filter(|field| !found.contains(*field)).collect();
        if missing.is_empty() {
            Ok(())
        } else {
            Err(anyhow!("{command}: missing {missing:?} in {output}"))
        }
    })
    .await;
}
