//! JAAS files, the logins in client files, and their audit. `jepsen/system/verdicts/table_jaas.py`
//! compares many more texts with Kafka.

use super::{NODE, PLAIN_MODULE, assert_contains, klamm, start};
use crate::process::{KLAMM, Site};
use std::process::Command;

const SASL: &str = "listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.mechanism.inter.broker.\
                    protocol=PLAIN\nsasl.enabled.mechanisms=PLAIN\n";
const CLIENT: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n";
const OPTIONS: &str = "-Xmx1g -Djava.security.auth.login.config=jaas.conf -Dpw=hunter2";

fn log_in(site: &Site, address: &str, lines: &str) -> Result<String, String> {
    site.write("client.properties", format!("{CLIENT}{lines}\n"));
    klamm(site, &format!("topic list -b {address} -F client.properties"), "")
}

#[test]
fn a_jaas_file_serves_listeners_and_clients() {
    let site = Site::new(
        "jaas-file",
        format!("{NODE}{SASL}sasl.jaas.config={PLAIN_MODULE} username=n password=p user_old=p;"),
    );
    let file = format!(
        "KafkaServer {{ {PLAIN_MODULE} user_general=p; }};
         l.KafkaServer {{ {PLAIN_MODULE} username=n password=p user_n=p user_ann=\"${{pw}}\"; }};
         KafkaClient {{ {PLAIN_MODULE} username=ann password=hunter2; }};
         Client {{ com.example.OtherLoginModule required; }};"
    );
    site.write("jaas.conf", &file);
    site.format().unwrap();
    let mut node = site.spawn(site.command("serve").env("KAFKA_OPTS", OPTIONS));
    let address = node.address();
    for user in ["general", "old"] {
        assert_contains(
            &log_in(&site, &address, &format!("sasl.username={user}\nsasl.password=p"))
                .unwrap_err(),
            &["Invalid username"],
        );
    }
    let client = |lines: &str| {
        site.write("client.properties", format!("{CLIENT}{lines}"));
        site.run(
            Command::new(KLAMM)
                .args(["topic", "list", "-b", &address, "-F", "client.properties"])
                .env("KAFKA_OPTS", OPTIONS),
        )
    };
    client("").unwrap();

    site.write("jaas.conf", file.replace("hunter2;", "hunter2"));
    for error in [
        client("").unwrap_err(),
        site.run(site.command("check").env("KAFKA_OPTS", OPTIONS)).unwrap_err(),
    ] {
        assert!(
            error.contains("jaas.conf:3: the entry must end with `;`")
                && !error.contains("hunter2"),
            "{error}"
        );
    }
    client("sasl.username=ann\nsasl.password=hunter2").expect("it needs no JAAS file");
}

#[test]
fn a_password_in_a_client_file_is_read_as_its_own_client_reads_it() {
    // Each backslash is doubled for JAAS, and again for the properties file.
    let users = r#"user_a="made\up1" user_b="x\ty" user_c="x\\y" user_d="end\" user_e="1/2@3""#
        .replace('\\', r"\\\\");
    let site = Site::new(
        "client-passwords",
        format!("{NODE}{SASL}sasl.jaas.config={PLAIN_MODULE} username=n password=p {users};"),
    );
    let (_node, address) = start(&site);
    log_in(&site, &address, &format!("sasl.jaas.config={PLAIN_MODULE} username=e password=1/2@3;"))
        .unwrap();
    let escaped = [("a", r"made\\up1"), ("e", r"1/2\u00403"), ("e", "1/2\\\n  @3")];
    for (user, password) in escaped.into_iter().chain([
        ("a", r"made\up1"),
        ("b", r"x\ty"),
        ("c", r"x\\y"),
        ("d", r"end\"),
    ]) {
        log_in(&site, &address, &format!("sasl.password={password}\nsasl.username={user}"))
            .expect(password);
    }
    assert_contains(
        &log_in(&site, &address, "sasl.username=a\nsasl.password=wr\\ong").unwrap_err(),
        &["Invalid username"],
    );
}

#[test]
fn a_password_may_look_like_a_variable() {
    let login = format!(
        r#"sasl.jaas.config={PLAIN_MODULE} username=a password="x${{y}}z${{k:v}}" user_a="x${{y}}z${{k:v}}";"#
    );
    let site = Site::new("variable-password", format!("{NODE}{SASL}{login}"));
    let (_node, address) = start(&site);
    log_in(&site, &address, &login).unwrap();
}

#[test]
fn the_http_port_cannot_turn_off_the_audit_log() {
    use std::io::{Read as _, Write as _};
    let site = Site::new(
        "audit-level",
        format!(
            "{NODE}{SASL}http.listen=127.0.0.1:0\nsasl.jaas.config={PLAIN_MODULE} username=n \
             password=p user_n=p;"
        ),
    );
    let (mut node, address) = start(&site);
    let port = node.line_after(", http://").split(' ').next().unwrap().to_owned();
    let send = |line: &str, header: &str| {
        let (mut stream, mut response, body) =
            (std::net::TcpStream::connect(&port).unwrap(), String::new(), r#"{"level":"error"}"#);
        let request =
            format!("{line} HTTP/1.0\r\n{header}Content-Length: {}\r\n\r\n{body}", body.len());
        stream
            .write_all(request.as_bytes())
            .and_then(|()| stream.read_to_string(&mut response))
            .unwrap();
        response
    };
    let origin = "Origin: http://page.example\r\n";
    assert_contains(&send("POST /v3/admin/loglevel", ""), &["200 OK"]);
    assert_contains(&send("GET /v3/admin/loglevel", origin), &[r#""level":"error""#]);
    log_in(&site, &address, "sasl.username=n\nsasl.password=wrong").unwrap_err();
    node.line_after("audit: login failed");
    for line in ["POST /v3/admin/loglevel", "DELETE /v3/kafka/local/consumer/g"] {
        assert_contains(&send(line, origin), &["403 Forbidden"]);
    }
}
