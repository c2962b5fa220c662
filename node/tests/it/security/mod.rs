//! TLS, SASL, ACLs and quotas on real processes, with klamm's own clients.
//! `jepsen/system/checks/test_security_clients.py` has third-party clients and JKS.

mod commands;
mod dynamic;
mod http;
mod logins;
mod oauth;
mod revocation;
mod startup;
mod tls;

use crate::process::{KLAMM, Process, Site};
use std::fs::File;
use std::process::Command;

const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// A node with a free port, whose only listener is `L`.
const NODE: &str = "log.dirs=data\nlisteners=L://127.0.0.1:0\nadvertised.listeners=L://localhost:\
                    0\ngroup.initial.rebalance.delay.ms=0\n";

/// Runs a program in the site's folder. Returns its output, as `Err` if it failed.
fn execute(site: &Site, program: &str, line: &str, input: &str) -> Result<String, String> {
    site.write("input", input);
    let input = File::open(site.path("input")).expect("it was just written");
    let mut command = Command::new(program);
    let output = command
        .args(line.split(' '))
        .current_dir(site.path(""))
        .stdin(input)
        .output()
        .expect("the program is installed");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

pub(crate) fn klamm(site: &Site, line: &str, input: &str) -> Result<String, String> {
    execute(site, KLAMM, line, input)
}

/// Runs `openssl` once for each line.
fn openssl(site: &Site, lines: &str) {
    for line in lines.lines() {
        drop(execute(site, "openssl", line.trim(), "").expect("openssl succeeds"));
    }
}

/// Writes `NAME.key` and a self-signed `NAME.crt`.
fn authority(site: &Site, name: &str) {
    openssl(
        site,
        &format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out \
             {name}.crt -subj /CN={name}"
        ),
    );
}

/// Writes `NAME.key`, `NAME.crt` and both as `NAME.pem`. `options` may name a file of extensions.
fn certificate(site: &Site, name: &str, subject: &str, authority: &str, options: &str) {
    site.write("localhost.ext", "subjectAltName=DNS:localhost\n");
    openssl(
        site,
        &format!(
            "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out \
             {name}.csr -subj {subject}
             x509 -req -in {name}.csr -CA {authority}.crt -CAkey {authority}.key -CAcreateserial \
             -out {name}.crt {options}"
        ),
    );
    site.write(
        &format!("{name}.pem"),
        read(site, &format!("{name}.key")) + &read(site, &format!("{name}.crt")),
    );
}

/// A site with the authority `ca` and the certificate `node` for localhost.
fn site_with_certificates(name: &str, properties: &str) -> Site {
    let site = Site::new(name, format!("{NODE}{properties}"));
    authority(&site, "ca");
    certificate(&site, "node", "/CN=node", "ca", "-extfile localhost.ext");
    site
}

fn read(site: &Site, name: &str) -> String {
    std::fs::read_to_string(site.path(name)).expect("a text file")
}

/// Formats and starts the node. Returns its address under the name in its certificate.
fn start(site: &Site) -> (Process, String) {
    site.format().expect("a valid configuration");
    let mut node = site.serve();
    let address = node.address().replace("127.0.0.1", "localhost");
    (node, address)
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no `{part}` in:\n{text}"));
}
