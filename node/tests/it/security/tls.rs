//! Stores, certificates and their reloading, on a broker listener and on the HTTP ports.

use super::{
    AUTHORIZER, PLAIN_MODULE, assert_contains, authority, certificate, execute, klamm, openssl,
    read, site_with_certificates, start,
};
use crate::process::{KLAMM, Site};
use base64::Engine as _;
use std::process::Command;

const MUTUAL: &str = "listener.security.protocol.map=L:SSL\nssl.keystore.location=node.pem\nssl.truststore.location=ca.crt\nssl.client.auth=required\n";

/// Creates a topic, which only a super user can.
fn create_topic(
    site: &Site,
    address: &str,
    topic: &str,
    properties: &str,
) -> Result<String, String> {
    site.write(
        "client.properties",
        format!("security.protocol=SSL\nssl.truststore.location=ca.crt\n{properties}"),
    );
    klamm(site, &format!("topic create {topic} -b {address} -F client.properties"), "")
}

/// The response to a GET request over TLS, with its head.
fn https_get(site: &Site, address: &str, path: &str, login: &str) -> String {
    let login = base64::engine::general_purpose::STANDARD.encode(login);
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {login}\r\nConnection: close\r\n\r\n"
    );
    execute(
        site,
        "openssl",
        &format!("s_client -quiet -verify_return_error -CAfile ca.crt -connect {address}"),
        &request,
    )
    .expect("a response")
}

#[test]
fn a_client_certificate_names_the_principal_in_every_format() {
    let rules = "ssl.principal.mapping.rules=RULE:^CN=(.*),O=Staff$/$1/L,DEFAULT";
    let site = site_with_certificates(
        "mutual-tls",
        &format!("{MUTUAL}{AUTHORIZER}\n{rules}\nsuper.users=User:ann\n"),
    );
    authority(&site, "stranger");
    certificate(&site, "ann", "/O=Staff/CN=Ann", "ca", "-extfile localhost.ext");
    certificate(&site, "outsider", "/O=Other/CN=Ann", "ca", "-extfile localhost.ext");
    certificate(&site, "untrusted", "/O=Staff/CN=Ann", "stranger", "-extfile localhost.ext");
    openssl(
        &site,
        "pkcs12 -export -in ann.crt -inkey ann.key -certfile ca.crt -out ann.p12 -passout pass:pässword
         pkcs8 -topk8 -in ann.key -out encrypted.key -passout pass:other",
    );
    let (mut node, address) = start(&site);
    let inline = |name| read(&site, name).replace('\n', " \\\n  ");
    let accepted = [
        "ssl.keystore.location=ann.pem".to_owned(),
        "ssl.keystore.location=ann.p12\nssl.keystore.password=pässword\nssl.enabled.protocols=TLSv1.2".to_owned(),
        "ssl.certificate.location=ann.crt\nssl.key.location=encrypted.key\nssl.key.password=other".to_owned(),
        format!("ssl.keystore.key={}\nssl.keystore.certificate.chain={}\n", inline("ann.key"), inline("ann.crt")),
    ];
    for (number, properties) in accepted.iter().enumerate() {
        create_topic(&site, &address, &format!("t{number}"), properties).unwrap();
    }
    let refused =
        |address: &str, properties| create_topic(&site, address, "x", properties).unwrap_err();
    assert_contains(
        &refused(&address, "ssl.keystore.location=outsider.pem"),
        &["TOPIC_AUTHORIZATION_FAILED"],
    );
    node.line_after(r#"principal="User:CN=Ann,O=Other""#);
    assert_contains(
        &refused(&address, "ssl.keystore.location=untrusted.pem"),
        &["alert unknown ca"],
    );
    assert_contains(&refused(&address, ""), &["alert certificate required"]);
    assert_contains(
        &refused(&address, "ssl.keystore.location=ann.pem\nssl.truststore.location=stranger.crt"),
        &["issuer is not trusted"],
    );
    let by_address = address.replace("localhost", "127.0.0.1");
    assert_contains(
        &refused(&by_address, "ssl.keystore.location=ann.pem"),
        &["not valid for name"],
    );
    create_topic(
        &site,
        &by_address,
        "y",
        "ssl.keystore.location=ann.pem\nssl.endpoint.identification.algorithm=",
    )
    .unwrap();
}

/// Kafka's documentation has long signed certificates in this way.
#[test]
fn certificates_of_version_1_work_if_a_trusted_authority_signed_them() {
    let site = site_with_certificates("version-1", MUTUAL);
    // The same name as the real one, with another key.
    openssl(
        &site,
        "req -x509 -newkey rsa:2048 -nodes -keyout forged.key -out forged.crt -subj /CN=ca",
    );
    let has_option =
        execute(&site, "openssl", "req -help", "").unwrap_or_else(|help| help).contains("-x509v1");
    for (name, authority) in [("node", "ca"), ("impostor", "forged")] {
        certificate(&site, name, "/CN=localhost", authority, "-days 30");
        if has_option {
            // From OpenSSL 3.2 on, `x509 -req` always writes version 3.
            openssl(
                &site,
                &format!(
                    "req -x509v1 -config /dev/null -in {name}.csr -CA {authority}.crt -CAkey {authority}.key -out {name}.crt"
                ),
            );
            site.write(
                &format!("{name}.pem"),
                read(&site, &format!("{name}.key")) + &read(&site, &format!("{name}.crt")),
            );
        }
    }
    assert_contains(
        &execute(&site, "openssl", "x509 -text -in node.crt", "").unwrap(),
        &["Version: 1"],
    );
    let (_node, address) = start(&site);
    for version in ["TLSv1.2", "TLSv1.3"] {
        let create = |name| {
            create_topic(
                &site,
                &address,
                version,
                &format!("ssl.keystore.location={name}.pem\nssl.enabled.protocols={version}"),
            )
        };
        assert_contains(&create("impostor").unwrap_err(), &["alert unknown ca"]);
        create("node").unwrap();
    }
}

#[test]
fn changed_stores_are_reloaded_unless_they_are_bad() {
    let http = "http.listen=127.0.0.1:0\nhttp.ssl.enable=true\nhttp.basic.auth.users=prometheus:hunter2\nssl.allow.dn.changes=true\n";
    let site = site_with_certificates(
        "reload",
        &format!("{MUTUAL}{http}listener.name.http.ssl.keystore.location=client.pem\n"),
    );
    authority(&site, "stranger");
    certificate(&site, "client", "/CN=client", "ca", "-extfile localhost.ext");
    certificate(&site, "renewed", "/CN=renewed", "ca", "-extfile localhost.ext");
    certificate(&site, "untrusted", "/CN=untrusted", "stranger", "-extfile localhost.ext");
    site.write("elsewhere.ext", "subjectAltName=DNS:elsewhere.example.org");
    certificate(&site, "elsewhere", "/CN=elsewhere", "ca", "-extfile elsewhere.ext");
    let (mut node, address) = start(&site);
    let http = node.line_after("https://").split(' ').next().unwrap().to_owned();
    let metrics = || https_get(&site, &http, "/metrics", "prometheus:hunter2");
    assert_contains(
        &https_get(&site, &http, "/metrics", "prometheus:wrong"),
        &["401 Unauthorized"],
    );
    assert_contains(&https_get(&site, &http, "/healthz", ""), &["200 OK"]);

    let served = || {
        execute(&site, "openssl", &format!("s_client -cert client.pem -connect {address}"), "")
            .unwrap_or_else(|text| text)
    };
    let trusted = read(&site, "client.pem");
    site.write("client.pem", read(&site, "untrusted.pem"));
    assert_contains(&node.line_after("does not accept"), &["HTTP"]);
    site.write("client.pem", trusted);
    let bad = [
        ("renewed.key", "belongs to the private key"),
        ("untrusted.pem", "node.pem): this node's trust store"),
        ("elsewhere.pem", "advertised host"),
    ];
    for (file, cause) in bad {
        site.write("node.pem", read(&site, file));
        node.line_after(cause);
        assert_contains(&served().replace(" = ", "="), &["subject=CN=node"]);
    }
    assert_contains(
        &metrics(),
        &[
            r#"klamm_tls_reload_failed{listener="L"} 1"#,
            r#"{listener="L",store="keystore",subject="CN=node"} "#,
        ],
    );
    site.write("node.pem", read(&site, "renewed.pem"));
    node.line_after("reloaded `ssl.keystore.location`");
    assert_contains(&served().replace(" = ", "="), &["subject=CN=renewed"]);
    create_topic(&site, &address, "t", "ssl.keystore.location=client.pem").unwrap();
}

#[test]
fn a_key_store_that_other_nodes_would_refuse_does_not_hold_back_the_trust_store() {
    let site = site_with_certificates(
        "reload-each",
        &format!("{MUTUAL}ssl.truststore.location=trusted.crt\n"),
    );
    authority(&site, "removed");
    certificate(&site, "client", "/CN=client", "removed", "-extfile localhost.ext");
    certificate(&site, "renamed", "/CN=renamed", "ca", "-extfile localhost.ext");
    certificate(&site, "expired", "/CN=node", "ca", "-extfile localhost.ext -days 0");
    site.write("server.ext", "subjectAltName=DNS:localhost\nextendedKeyUsage=serverAuth");
    certificate(&site, "server", "/CN=node", "ca", "-extfile server.ext");
    site.write("trusted.crt", read(&site, "ca.crt") + &read(&site, "removed.crt"));
    let (mut node, address) = start(&site);
    create_topic(&site, &address, "before", "ssl.keystore.location=client.pem").unwrap();
    for (file, cause) in [
        ("server.pem", "lacks clientAuth"),
        ("renamed.pem", "ssl.allow.dn.changes"),
        ("expired.pem", "is expired"),
    ] {
        site.write("node.pem", read(&site, file));
        node.line_after(cause);
    }
    site.write("trusted.crt", read(&site, "ca.crt"));
    node.line_after("reloaded `ssl.truststore.location`");
    assert_contains(
        &create_topic(&site, &address, "after", "ssl.keystore.location=client.pem").unwrap_err(),
        &["alert unknown ca"],
    );
    assert!(!node.output().contains("reloaded `ssl.keystore.location`"), "{}", node.output());
}

#[test]
fn the_audit_log_says_why_a_certificate_is_refused() {
    let site = site_with_certificates(
        "refusals",
        &format!("{MUTUAL}ssl.truststore.location=trusted.crt\n"),
    );
    certificate(&site, "alice", "/CN=alice", "ca", "-extfile localhost.ext");
    site.write("trusted.crt", read(&site, "ca.crt") + &read(&site, "alice.crt"));
    site.write("encrypts.ext", "keyUsage=critical,keyEncipherment");
    let (mut node, address) = start(&site);
    for (issuer, options, cause) in [
        ("alice", "-extfile localhost.ext", "the issuer is not a certificate authority"),
        ("ca", "-extfile encrypts.ext", "keyUsage lacks digitalSignature"),
        ("ca", "-extfile localhost.ext -sha1", "weak hash"),
    ] {
        certificate(&site, "admin", "/CN=admin", issuer, options);
        create_topic(&site, &address, "t", "ssl.keystore.location=admin.pem").unwrap_err();
        node.line_after(cause);
    }
    let mut plaintext = std::net::TcpStream::connect(&address).unwrap();
    std::io::Write::write_all(&mut plaintext, b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0").unwrap();
    node.line_after("the client does not use TLS");
}

#[test]
fn librdkafkas_tls_settings_apply_to_client_files() {
    let site = site_with_certificates("librdkafka-tls", MUTUAL);
    std::fs::create_dir(site.path("authorities")).unwrap();
    site.write("authorities/ca.pem", read(&site, "ca.crt"));
    site.write(
        "ca.cnf",
        "[ca]\ndefault_ca=ca\ndatabase=index\ncertificate=ca.crt\nprivate_key=ca.key\ndefault_md=sha256\ndefault_crl_days=1",
    );
    site.write("index", "");
    openssl(
        &site,
        "rehash authorities
         ec -in node.key -aes256 -passout pass:secret -out traditional.key
         ca -config ca.cnf -gencrl -out empty.crl
         ca -config ca.cnf -revoke node.crt
         ca -config ca.cnf -gencrl -out revoked.crl",
    );
    let (_node, address) = start(&site);
    let base = "security.protocol=ssl\nssl.ca.location=ca.crt\nssl.certificate.location=node.crt\nssl.key.location=node.key";
    let cases = [
        ("ssl.crl.location=empty.crl", None),
        ("ssl.crl.location=revoked.crl", Some("certificate revoked")),
        ("ssl.crl.location=ca.crt", Some("found no revocation list")),
        ("ssl.ca.location=authorities", None),
        ("ssl.ca.location=.", Some("openssl rehash")),
        ("ssl.ca.location=probe", Some("issuer is not trusted")),
        ("ssl.ca.location=\nenable.ssl.certificate.verification=false", None),
        ("ssl.key.location=traditional.key\nssl.key.password=secret", None),
        ("ssl.key.location=traditional.key", Some("`ssl.key.password` is wrong or missing")),
    ];
    let wrong = cases.iter().filter_map(|(properties, cause)| {
        site.write("kcat.conf", format!("{base}\n{properties}"));
        let error = klamm(&site, &format!("topic list -b {address} -F kcat.conf"), "").err();
        let is_expected = error
            .as_ref()
            .map_or(cause.is_none(), |error| cause.is_some_and(|cause| error.contains(cause)));
        (!is_expected).then_some((properties, error))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

#[test]
fn a_secret_in_place_of_a_file_name_is_not_shown() {
    let site = site_with_certificates("secret-location", MUTUAL);
    site.format().unwrap();
    let (base, key) = (read(&site, "server.properties"), read(&site, "node.key"));
    let line = key.lines().nth(1).unwrap();
    site.write("secrets", "value=hunter2");
    let provider = "config.providers=file\nconfig.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider";
    for value in [&key.replace('\n', " "), line, "${file:secrets:value}"] {
        site.write("server.properties", format!("{base}{provider}\nssl.keystore.location={value}"));
        let output = klamm(&site, "check server.properties", "").unwrap_err();
        assert!(
            output.contains("cannot read the file")
                && !output.contains(line)
                && !output.contains("hunter2"),
            "{output}"
        );
    }
}

#[test]
fn the_lag_monitor_uses_burrows_tls_and_sasl_sections() {
    let sasl = format!(
        "listener.security.protocol.map=L:SASL_SSL\nssl.keystore.location=node.pem\nssl.truststore.location=ca.crt\nsasl.enabled.mechanisms=PLAIN
         sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.jaas.config={PLAIN_MODULE} username=lag password=hunter2 user_lag=hunter2;
         connections.max.reauth.ms=2000"
    );
    let site = site_with_certificates("secured-lag", &sasl);
    let (_node, address) = start(&site);
    let client = "security.protocol=SASL_SSL\nssl.ca.location=ca.crt\nsasl.mechanisms=PLAIN\nsasl.username=lag\nsasl.password=hunter2";
    site.write("client.conf", format!("{client}\nbootstrap.servers={address}"));
    klamm(&site, "produce words -F client.conf", "a\n").unwrap();
    klamm(&site, "consume words -g readers --from-beginning -e -F client.conf", "").unwrap();
    site.write(
        "lag.toml",
        format!(
            "cluster.c = {{ servers = ['{address}'], client-profile = 'p', offset-refresh = 1 }}
             client-profile.p = {{ tls = 't', sasl = 's' }}
             tls.t = {{ cafile = 'ca.crt', certfile = 'node.crt', keyfile = 'node.key' }}
             sasl.s = {{ username = 'lag', password = 'hunter2' }}
             httpserver.h = {{ address = '127.0.0.1:0', tls = 't', username = 'u', password = 'p' }}"
        ),
    );
    let mut monitor =
        site.spawn(Command::new(KLAMM).args(["lag", "serve", "--config", "lag.toml"]));
    let http = monitor.line_after("https://");
    assert_contains(&https_get(&site, &http, "/v3/kafka", ""), &["401 Unauthorized"]);
    let mut attempts =
        (0..600).inspect(|_| std::thread::sleep(std::time::Duration::from_millis(100)));
    assert!(
        attempts
            .any(|_| https_get(&site, &http, "/v3/kafka/c/consumer", "u:p").contains("readers")),
        "{}",
        monitor.output()
    );
}

#[test]
fn a_server_whose_own_certificate_is_in_the_systems_store_is_trusted() {
    let site = site_with_certificates(
        "system-store",
        "listener.security.protocol.map=L:SSL\nssl.keystore.location=node.pem\n",
    );
    site.write("client.properties", "security.protocol=SSL");
    let (_node, address) = start(&site);
    let mut list = Command::new(KLAMM);
    list.args(["topic", "list", "-b", &address, "-F", "client.properties"]);
    assert_contains(&site.run(&mut list).unwrap_err(), &["issuer is not trusted"]);
    site.run(list.env("SSL_CERT_FILE", "node.crt")).unwrap();
}
