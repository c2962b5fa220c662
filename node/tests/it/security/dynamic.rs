//! Dynamic security configs: set on a running node, found at startup, and inherited from Kafka.

use super::{
    PLAIN_MODULE, assert_contains, authority, certificate, execute, klamm, openssl, read,
    site_with_certificates,
};
use crate::preflight::{SEGMENT, contents, feature, segment};
use crate::process::{Process, Site};
use klamm_metadata::controller::record::Record;
use klamm_protocol::wire::records::metadata::ConfigRecord;
use rustix::process::Signal;

const MUTUAL: &str =
    "ssl.keystore.location=node.pem\nssl.truststore.location=both.crt\nssl.client.auth=required\n";
const TRUST_STORE: &str = "listener.name.l.ssl.truststore.location";
const PASSWORD: &str = "Tr0ub4dor";

/// The file trusts the authorities `ca` and `old`. The client `kept` has a certificate of the
/// first, and `removed` one of the second.
fn site_with_clients(name: &str, properties: &str) -> Site {
    let site = site_with_certificates(
        name,
        &format!("{MUTUAL}listener.security.protocol.map=L:SSL\n{properties}"),
    );
    authority(&site, "old");
    site.write("both.crt", read(&site, "ca.crt") + &read(&site, "old.crt"));
    for (client, authority) in [("kept", "ca"), ("removed", "old")] {
        certificate(&site, client, "/CN=admin", authority, "-extfile localhost.ext");
        site.write(
            client,
            format!(
                "security.protocol=SSL\nssl.truststore.location=ca.crt\nssl.keystore.\
                 location={client}.pem"
            ),
        );
    }
    site
}

fn serve(site: &Site) -> (Process, String) {
    let mut node = site.spawn(site.command("serve").args(["--log-level", "klamm=trace"]));
    let address = node.address().replace("127.0.0.1", "localhost");
    (node, address)
}

fn stop(mut node: Process) -> String {
    node.signal(Signal::TERM);
    assert!(node.wait().success(), "{}", node.output());
    node.output()
}

fn configure(site: &Site, address: &str, options: &str) -> Result<String, String> {
    klamm(site, &format!("cluster config --broker 1 {options} -b {address} -F kept"), "")
}

/// Whether the listener completes a handshake with the client. In TLS 1.2, that includes the check
/// of its certificate.
fn admits(site: &Site, address: &str, client: &str) -> bool {
    execute(site, "openssl", &format!("s_client -tls1_2 -cert {client}.pem -connect {address}"), "")
        .is_ok()
}

#[track_caller]
fn assert_only_kept_is_admitted(site: &Site, address: &str) {
    assert_eq!(["removed", "kept"].map(|client| admits(site, address, client)), [false, true]);
}

#[test]
fn stores_are_validated_and_replaced_without_a_restart_and_stay_replaced() {
    let site = site_with_clients("dynamic-tls", "");
    certificate(&site, "renewed", "/CN=node", "ca", "-extfile localhost.ext");
    openssl(
        &site,
        &format!(
            "pkcs12 -export -in renewed.crt -inkey renewed.key -out renewed.p12 -passout \
             pass:{PASSWORD}"
        ),
    );
    site.format().unwrap();
    let (node, address) = serve(&site);
    let key_store = format!(
        "listener.name.l.ssl.keystore.location=renewed.p12 --set \
         listener.name.l.ssl.keystore.password={PASSWORD}"
    );
    let mut shown = String::new();
    for (change, cause) in [
        (format!("{TRUST_STORE}=missing.crt"), "missing.crt"),
        (format!("{key_store}x"), "password"),
        ("listener.name.l.ssl.keystore.location=kept.pem".to_owned(), "ssl.allow.dn.changes"),
        ("listener.name.l.ssl.enabled.protocols=SSLv3".to_owned(), "(dynamic config)"),
        ("ssl.truststore.location=ca.crt".to_owned(), "only for one listener"),
        ("listener.name.l.ssl.principal.mapping.rules=RULE:.*/x/".to_owned(), "cannot apply it"),
        ("listener.security.protocol.map=L:PLAINTEXT".to_owned(), "cannot apply it"),
    ] {
        let refusal = configure(&site, &address, &format!("--set {change}")).unwrap_err();
        assert_contains(&refusal, &["INVALID_REQUEST", cause]);
        shown += &refusal;
    }
    let harmless = "--set listener.security.protocol.map=L:SSL --set \
                    listener.name.l.plain.connections.max.reauth.ms=5";
    configure(&site, &address, harmless).unwrap();
    assert!(admits(&site, &address, "removed"));

    configure(&site, &address, &format!("--set {TRUST_STORE}=ca.crt --set {key_store}")).unwrap();
    assert_only_kept_is_admitted(&site, &address);
    let served =
        execute(&site, "openssl", &format!("s_client -cert kept.pem -connect {address}"), "")
            .unwrap_or_else(|text| text);
    assert_contains(&served, &[&read(&site, "renewed.crt")]);
    shown += &format!("{}{}", configure(&site, &address, "--all").unwrap(), stop(node));

    std::fs::remove_file(site.path("node.pem")).unwrap();
    shown += &site.run(&mut site.command("check")).unwrap();
    let (node, address) = serve(&site);
    assert_only_kept_is_admitted(&site, &address);
    configure(&site, &address, &format!("--unset {TRUST_STORE}")).unwrap();
    assert!(admits(&site, &address, "removed"));
    shown += &stop(node);
    assert_contains(&shown, &["listener.name.l.ssl.keystore.password", "reauth.ms` has no effect"]);
    assert!(!shown.contains(PASSWORD), "{shown}");
}

#[test]
fn a_takeover_applies_the_dynamic_stores_and_refuses_what_it_cannot_apply() {
    let jaas = |password: &str| format!("{PLAIN_MODULE} user_ann=\"{password}\";");
    let (jaas_key, old_jaas) = ("listener.name.s.plain.sasl.jaas.config", jaas("old"));
    let properties = format!(
        "listeners=L://127.0.0.1:0,S://127.0.0.1:0\nlistener.security.protocol.map=L:SSL,S:\
         SASL_PLAINTEXT\ninter.broker.listener.name=L
         sasl.enabled.mechanisms=PLAIN\n{jaas_key}={old_jaas}"
    );
    let site = site_with_clients("inherited-tls", &properties);
    site.format().unwrap();
    site.write("data/cleaner-offset-checkpoint", "");
    let inherit = |configs: &[(&str, &str, &str)]| {
        let records = configs.iter().map(|&(broker, name, value)| {
            let (resource_name, name, value) =
                (broker.to_owned(), name.to_owned(), Some(value.to_owned()));
            Record::Config(ConfigRecord { resource_type: 4, resource_name, name, value }).encode(0)
        });
        site.write(
            &format!("data/{SEGMENT}"),
            segment(&[vec![feature("metadata.version", 30)], records.collect()].concat()),
        );
    };
    for config in [
        ("1", jaas_key, jaas(PASSWORD).as_str()),
        ("1", "sasl.enabled.mechanisms", "SCRAM-SHA-512"),
        ("1", "listeners", "L://127.0.0.1:0"),
        ("1", "principal.builder.class", "org.example.Builder"),
        ("1", "listener.name.l.ssl.client.auth", "none"),
        ("1", TRUST_STORE, "missing.crt"),
        ("", TRUST_STORE, "ca.crt"),
    ] {
        inherit(&[config]);
        let before = contents(&site.path("data"));
        for command in ["check", "serve"] {
            let output = site.run(&mut site.command(command)).expect_err(config.1);
            assert!(output.contains(config.1) && !output.contains(PASSWORD), "{output}");
        }
        assert!(contents(&site.path("data")) == before, "{}: files changed", config.1);
    }
    inherit(&[
        ("1", TRUST_STORE, "ca.crt"),
        ("1", jaas_key, &old_jaas),
        ("2", "listeners", "L://:1"),
    ]);
    let report = site.run(&mut site.command("check")).unwrap();
    let mentions: Vec<_> = report.lines().filter(|line| line.contains(TRUST_STORE)).collect();
    assert!(
        matches!(mentions[..], [line] if line.contains("in place of the file's value")),
        "{report}"
    );
    let (_node, address) = serve(&site);
    assert_only_kept_is_admitted(&site, &address);
}

#[test]
fn a_broker_admits_no_client_until_it_has_the_configs_and_uses_them_to_reach_the_controller() {
    let site = site_with_clients("missed-tls", "");
    let common = format!(
        "{MUTUAL}listener.security.protocol.map=L:SSL,C:SSL\ncontroller.listener.names=C\n"
    );
    let port = super::commands::free_port();
    let common = format!(
        "{common}controller.quorum.voters=9@localhost:{port}\nbroker.heartbeat.interval.ms=200\n"
    );
    let quorum = Site::new(
        "missed-tls-controller",
        format!(
            "{common}node.id=9\nprocess.roles=controller\nlisteners=C://localhost:{port}\nlog.\
             dirs=data"
        ),
    );
    ["node.pem", "both.crt"].iter().for_each(|file| quorum.write(file, read(&site, file)));
    site.write(
        "server.properties",
        read(&site, "server.properties") + &common + "process.roles=broker",
    );
    let format = |site: &Site| {
        site.run(site.command("format").args(["--cluster-id", "d5smHfTlRSeGUekGf7_DOg"])).unwrap()
    };
    format(&quorum);
    format(&site);
    let (controller, _) = serve(&quorum);
    let (broker, address) = serve(&site);
    site.write("new.crt", read(&site, "ca.crt"));
    configure(
        &site,
        &address,
        &format!(
            "--set {TRUST_STORE}=new.crt --set listener.name.c.ssl.truststore.location=ca.crt"
        ),
    )
    .unwrap();
    stop(broker);

    // A new disk has no record of the change, and the controller is slow to send it.
    std::fs::remove_dir_all(site.path("data")).unwrap();
    std::fs::remove_file(site.path("new.crt")).unwrap();
    format(&site);
    controller.signal(Signal::STOP);
    let (mut broker, address) = serve(&site);
    std::thread::scope(|scope| {
        let early = scope.spawn(|| admits(&site, &address, "removed"));
        std::thread::sleep(std::time::Duration::from_millis(500));
        controller.signal(Signal::CONT);
        assert!(!early.join().unwrap());
    });
    broker.line_after("listener L: refusing new connections");
    assert!(!admits(&site, &address, "kept"));
    site.write("new.crt", read(&site, "ca.crt"));
    broker.line_after("listener L: applied");
    assert_only_kept_is_admitted(&site, &address);
    stop(broker);

    // The file's trust store would now reject the controller.
    site.write("both.crt", read(&site, "old.crt"));
    serve(&site).0.line_after("this broker is unfenced");
}

#[test]
fn a_dynamic_config_does_not_turn_off_the_client_authentication_of_the_file() {
    let site = site_with_clients("stored-client-auth", "ssl.client.auth=requested\n");
    let admits_anyone = |address: &str| {
        execute(&site, "openssl", &format!("s_client -tls1_2 -connect {address}"), "").is_ok()
    };
    site.format().unwrap();
    let (node, address) = serve(&site);
    configure(&site, &address, "--set listener.name.l.ssl.client.auth=none").unwrap();
    assert!(admits_anyone(&address));
    stop(node);

    site.write(
        "server.properties",
        read(&site, "server.properties") + "ssl.client.auth=required\n",
    );
    let (node, address) = serve(&site);
    assert!(!admits_anyone(&address));
    assert_contains(
        &configure(&site, &address, "--set ssl.client.auth=requested").unwrap_err(),
        &["cannot apply it"],
    );
    assert_contains(&stop(node), &["`listener.name.l.ssl.client.auth` differs"]);
}
