//! `klamm dev --secure`, and the commands for users, ACLs and quotas.

use super::{assert_contains, klamm, read};
use crate::process::{KLAMM, Site};
use rustix::process::Signal;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

/// A port that is free, as is the one for its controller.
pub(super) fn free_port() -> u16 {
    let ports = (0..100).map(|_| {
        TcpListener::bind("127.0.0.1:0")
            .and_then(|listener| listener.local_addr())
            .expect("a free port")
            .port()
    });
    ports
        .into_iter()
        .find(|port| *port <= 65_000 && TcpListener::bind(("127.0.0.1", port + 100)).is_ok())
        .expect("a free pair of ports")
}

#[test]
fn a_secure_cluster_is_managed_with_its_generated_files() {
    let (site, port) = (Site::new("dev-secure", ""), free_port().to_string());
    let start = || {
        site.spawn(Command::new(KLAMM).args(["dev", "--secure", "--brokers", "1", "--port", &port]))
    };
    let mut dev = start();
    dev.line_after("klamm is ready");
    let admin = |line: &str, input| {
        klamm(&site, &format!("{line} -F klamm-dev/security/client.properties"), input)
    };
    let password = read(&site, "klamm-dev/security/admin.password");
    assert_eq!(
        site.path("klamm-dev/security/kcat.conf").metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    let of_ann = read(&site, "klamm-dev/security/kcat.conf")
        .replace("=admin", "=ann")
        .replace(password.trim(), "pass word");
    site.write("ann.conf", &of_ann);
    let ann = |line: &str, input| klamm(&site, &format!("{line} -F ann.conf"), input);

    admin("topic create orders", "").unwrap();
    assert_contains(
        &ann("produce orders", "a\n").unwrap_err(),
        &["SASL login failed", "invalid credentials"],
    );
    admin("user set ann", "\u{feff}pass word\r\n").unwrap();
    assert_contains(&ann("produce orders", "a\n").unwrap_err(), &["AUTHORIZATION_FAILED"]);
    admin("acl add --allow ann --producer --consumer --topic ord --group g --prefixed", "")
        .unwrap();
    ann("produce orders", "first\n").unwrap();
    ann("bench consume -t orders -n 1", "").unwrap();
    assert_contains(&ann("consume orders -g g --from-beginning -e", "").unwrap(), &["first"]);
    assert_contains(&ann("acl list", "").unwrap_err(), &["CLUSTER_AUTHORIZATION_FAILED"]);
    admin("quota set --user User:ann --default-client-id producer_byte_rate=1000000", "").unwrap();
    assert_contains(
        &klamm(&site, &format!("topic list -b 127.0.0.1:{port}"), "").unwrap_err(),
        &["security.protocol"],
    );
    dev.signal(Signal::TERM);
    assert!(dev.wait().success());
    let log = dev.output();
    assert_contains(
        &log,
        &[
            "audit: login failed",
            r#"user="ann""#,
            "audit: operation denied",
            "audit: TLS handshake failed",
        ],
    );
    assert!(!log.contains(password.trim()) && !log.contains("pass word"), "{log}");

    assert_contains(
        &klamm(&site, "dev --brokers 1", "").unwrap_err(),
        &["was created with --secure"],
    );
    let mut dev = start();
    dev.line_after("klamm is ready");
    assert_contains(
        &admin("acl list --topic orders", "").unwrap(),
        &["Prefixed  User:ann   *     Write"],
    );
    assert_contains(
        &admin("quota list", "").unwrap(),
        &["user=ann client-id=<default>  producer_byte_rate  1000000"],
    );
    admin("quota delete --user ann --default-client-id", "").unwrap();
    admin("acl remove --allow ann --producer --topic ord --prefixed", "").unwrap();
    assert_contains(
        &ann("produce orders", "second\n").unwrap_err(),
        &["TOPIC_AUTHORIZATION_FAILED"],
    );
    admin("acl add --deny ann --operation read --topic orders", "").unwrap();
    assert_contains(
        &ann("consume orders --from-beginning", "").unwrap_err(),
        &["TOPIC_AUTHORIZATION_FAILED"],
    );
    assert!(admin("acl remove --allow ann --producer --topic ord --prefixed", "").is_err());
    admin("user delete ann", "").unwrap();
    assert!(!admin("user list", "").unwrap().contains("ann") && ann("topic list", "").is_err());
}

#[test]
fn a_large_request_before_a_login_closes_the_connection() {
    let sasl = "listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\nsasl.mechanism.inter.broker.protocol=PLAIN";
    let site = Site::new(
        "large-before-login",
        format!(
            "{}{sasl}\nsasl.jaas.config={} username=n password=p;",
            super::NODE,
            super::PLAIN_MODULE
        ),
    );
    let (mut node, address) = super::start(&site);
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(&65_537_i32.to_be_bytes()).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    node.line_after("65537 bytes before a login");
}
