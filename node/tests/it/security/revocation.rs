//! Open connections end when their user is deleted, or their certificate is no longer trusted.

use super::{
    NODE, PLAIN_MODULE, assert_contains, authority, certificate, klamm, openssl, read,
    site_with_certificates, start,
};
use crate::process::{KLAMM, Process, Site};
use std::process::Command;

/// A consumer of the topic `t` that has printed its first record, `before`.
fn consumer(terminal: &Site, site: &Site, address: &str, file: &str) -> Process {
    let mut command = Command::new(KLAMM);
    command.args(["consume", "t", "--from-beginning", "-b", address, "-F"]).arg(site.path(file));
    let mut consumer = terminal.spawn(&mut command);
    consumer.line_after("before");
    consumer
}

#[test]
fn a_deleted_user_stops_reading() {
    let sasl = "listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN,\
                SCRAM-SHA-256";
    let login = format!(
        "sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.jaas.config={PLAIN_MODULE} username=n \
         password=p user_n=p;"
    );
    let scram = "listener.name.l.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.\
                 scram.ScramLoginModule required;";
    let site = Site::new("deleted-user", format!("{NODE}{sasl}\n{login}\n{scram}"));
    let (_node, address) = start(&site);
    for (file, mechanism, user, password) in [
        ("n", "PLAIN", "n", "p"),
        ("old", "SCRAM-SHA-256", "ann", "old"),
        ("new", "SCRAM-SHA-256", "ann", "new"),
    ] {
        site.write(
            file,
            format!(
                "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\nsasl.\
                 username={user}\nsasl.password={password}"
            ),
        );
    }
    let run = |file: &str, line: &str, input: &str| {
        klamm(&site, &format!("{line} -b {address} -F {file}"), input).unwrap()
    };
    run("n", "user set ann", "old");
    assert_contains(&run("old", "user set ann", "new"), &["SCRAM-SHA-256", "SCRAM-SHA-512"]);
    run("n", "produce t", "before\n");
    let terminal = Site::new("deleted-user-terminal", "");
    let mut consumer = consumer(&terminal, &site, &address, "new");
    run("n", "user delete ann", "");
    run("n", "produce t", "secret\n");
    consumer.line_after("SASL login failed");
    assert!(!consumer.output().contains("secret"), "{}", consumer.output());
}

#[test]
fn a_connection_ends_when_its_certificate_is_revoked_or_its_authority_removed() {
    let tls = "listener.security.protocol.map=L:SSL\nssl.keystore.location=node.pem\nssl.client.\
               auth=required";
    let site = site_with_certificates(
        "distrust",
        &format!("{tls}\nssl.truststore.location=trusted.crt\nssl.crl.location=lists.pem"),
    );
    authority(&site, "other");
    for (name, issuer) in [("kept", "ca"), ("revoked", "ca"), ("removed", "other")] {
        certificate(&site, name, &format!("/CN={name}"), issuer, "-extfile localhost.ext");
        let (trusted, own) = (site.path("ca.crt"), site.path(&format!("{name}.pem")));
        site.write(
            name,
            format!(
                "security.protocol=SSL\nssl.truststore.location={}\nssl.keystore.location={}",
                trusted.display(),
                own.display()
            ),
        );
    }
    site.write(
        "ca.cnf",
        "[ca]\ndefault_ca=x\n[x]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=2\n",
    );
    site.write("index", "");
    let ca = |name: &str, action: &str| {
        openssl(&site, &format!("ca -config ca.cnf -cert {name}.crt -keyfile {name}.key {action}"))
    };
    let replace = |name: &str, parts: &[&str]| {
        site.write("next", parts.iter().map(|part| read(&site, part)).collect::<String>());
        std::fs::rename(site.path("next"), site.path(name)).unwrap();
    };
    ["ca", "other"].into_iter().for_each(|name| ca(name, &format!("-gencrl -out {name}.crl")));
    replace("lists.pem", &["ca.crl", "other.crl"]);
    replace("trusted.crt", &["ca.crt", "other.crt"]);
    let (mut node, address) = start(&site);
    let produce =
        |record| klamm(&site, &format!("produce t -b {address} -F kept"), record).unwrap();
    produce("before\n");
    let terminals = ["kept", "revoked", "removed"]
        .map(|name| (name, Site::new(&format!("distrust-{name}"), "")));
    let [mut kept, mut revoked, mut removed] =
        terminals.each_ref().map(|(name, terminal)| consumer(terminal, &site, &address, name));

    ca("ca", "-revoke revoked.crt");
    ca("ca", "-gencrl -out ca.crl");
    replace("lists.pem", &["ca.crl", "other.crl"]);
    replace("trusted.crt", &["ca.crt"]);
    node.line_after(r#"no longer trusted: certificate revoked (certificate "CN=revoked")"#);
    node.line_after(r#"no longer trusted: the issuer is not trusted (certificate "CN=removed")"#);
    for consumer in [&mut revoked, &mut removed] {
        consumer.line_after("alert ");
    }
    produce("secret\n");
    kept.line_after("secret");
    assert!(
        !revoked.output().contains("secret")
            && !removed.output().contains("secret")
            && !node.output().contains("CN=kept")
    );
}
