//! A `server.properties` that Kafka accepts works, and no secret in it is printed.

use crate::dynamic_config::describe;
use crate::node::ask;
use crate::process::{KLAMM, PLAIN, Site};
use klamm_protocol::Response;
use klamm_protocol::wire::api::describe_cluster::DescribeClusterRequest;
use rustix::process::Signal;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

const SECRET: &str = "Tr0ub4dor";
const PROVIDERS: &str = "config.providers=env, file,dir
config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider
config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
";

fn format_with(name: &str, more: &str) -> Result<String, String> {
    Site::new(name, format!("{PLAIN}{more}\n")).format()
}

#[test]
fn every_encoding_and_line_ending_means_the_same() {
    let text = "node.id=\\\n  3\n# Gr\u{fc}\u{df}e\nlog.dirs=d\u{e4}ta\n";
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| {
        text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
    };
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for (variant, bytes) in [
        ("UTF-8 with a mark", marked.clone().into_bytes()),
        ("carriage returns", format!("# comment\n{text}").replace('\n', "\r").into_bytes()),
        ("Latin-1", text.chars().map(|c| u8::try_from(c).expect("Latin-1")).collect()),
        ("a Latin-1 comment in UTF-8", [b"# \xfc\n", text.as_bytes()].concat()),
        ("concatenated", format!("node.id=1\n{marked}").into_bytes()),
        ("UTF-16LE", utf16(&marked, u16::to_le_bytes)),
        ("UTF-16BE", utf16(&marked, u16::to_be_bytes)),
        ("UTF-16LE without a mark", utf16(text, u16::to_le_bytes)),
    ] {
        let output = Site::new("encodings", bytes).format().expect(variant);
        assert!(
            output.contains("node id 3")
                && output.contains("formatted d\u{e4}ta ")
                && !output.contains("warning"),
            "{variant}: {output}"
        );
    }
    assert!(
        Site::new("encodings", b"\x7fELF\x02\x01\x01\0\0")
            .format()
            .expect_err("binary")
            .contains("not UTF-8, UTF-16 or Latin-1 text")
    );
}

#[test]
fn unknown_keys_are_warnings_unless_strict() {
    let keys = [
        "inter.broker.protocol.version",
        "confluent.license.topic.replication.factor",
        "max.request.size",
        "logs.dir",
        "port",
    ];
    let site =
        Site::new("unknown", keys.iter().fold(PLAIN.to_owned(), |text, key| text + key + "=1\n"));
    let refused = site.run(site.command("format").arg("--strict")).expect_err("strict");
    assert!(!site.path("data").exists());
    for output in [refused, site.format().expect("only warnings")] {
        for key in keys {
            assert_eq!(
                output.matches(&format!("unknown configuration key `{key}`")).count(),
                1,
                "{output}"
            );
        }
        assert!(
            output.contains("`logs.dir` (server.properties:8); did you mean `log.dir`?"),
            "{output}"
        );
    }
    site.run(site.command("serve").arg("--strict")).expect_err("strict");
    let mut node = site.serve();
    node.address();
    assert!(node.output().contains("unknown configuration key `port`"));
}

#[test]
fn a_misspelt_durability_or_security_key_is_refused() {
    for (line, meant) in [
        ("min.insync.replica=2", "min.insync.replicas"),
        ("MIN_INSYNC_REPLICAS=2", "min.insync.replicas"),
        ("log.durabilty=fsync", "log.durability"),
        ("log.retention.hour=8760", "log.retention.hours"),
        ("log.retention.days=365", "log.retention.ms"),
        ("retention.ms=-1", "log.retention.ms"),
        ("retention.bytes=-1", "log.retention.bytes"),
        ("log.cleanup.polcy=compact", "log.cleanup.policy"),
        ("cleanup.policy=compact", "log.cleanup.policy"),
        ("offset.retention.minutes=99999", "offsets.retention.minutes"),
        ("delete.topics.enable=false", "delete.topic.enable"),
        ("authoriser.class.name=a.B", "authorizer.class.name"),
        ("listener.name.public.ssl.client.auht=required", "ssl.client.auth"),
    ] {
        let output = format_with("near-miss", line).expect_err(line);
        assert!(
            output.contains(&format!("did you mean `{meant}`? Correct or remove it")),
            "{output}"
        );
    }
    let output = Site::new("near-miss", "log.dris=data")
        .format()
        .expect_err("the data would go to the default directory");
    assert!(output.contains("Correct or remove it"), "{output}");
}

#[test]
fn only_a_request_for_missing_protection_is_refused() {
    assert!(
        format_with("protection", "authorizer.class.name=a.B")
            .expect_err("a custom class")
            .contains("cannot load this class")
    );
    for line in
        ["ssl.client.auth=required", "listener.name.plaintext.sasl.enabled.mechanisms=PLAIN"]
    {
        assert!(
            format_with("protection", line)
                .expect(line)
                .contains("no listener uses their protocol")
        );
    }
    for line in [
        "sasl.enabled.mechanisms=",
        "remote.log.storage.system.enable=False",
        "allow.everyone.if.no.acl.found=true",
        "listener.name.plaintext.ssl.client.auth=none",
        "process.roles=broker,controller\nzookeeper.connect=old:2181",
        "group.consumer.migration.policy=BIDIRECTIONAL",
        "group.consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor",
        "metadata.log.dir=./data/",
        "listeners=PLAINTEXT://127.0.0.1:1,CONTROLLER://0.0.0.0:2\ncontroller.quorum.voters=3@127.0.0.1:2",
        "listeners=PLAINTEXT://127.0.0.1:1,CONTROLLER://[::]:2",
    ] {
        format_with("protection", line).expect(line);
    }
}

#[test]
fn settings_without_effect_are_named() {
    let output = format_with(
        "ineffective",
        "log.preallocate=true\ncompression.lz4.level=17\nlog.index.interval.bytes=1",
    )
    .expect("valid");
    assert_eq!(output.matches("has no effect").count(), 3, "{output}");
    assert!(
        !format_with("ineffective", "log.preallocate=false").expect("valid").contains("warning")
    );
}

#[test]
fn no_message_shows_a_secret() {
    for lines in [
        "ssl.keystore.password=SECRET",
        "ssl.keystore.pasword=SECRET",
        "vendor.license=SECRET",
        "listener.name.a.plain.sasl.jaas.config=PlainLoginModule required\n  user_admin=\"SECRET\";",
        "ssl.keystore.key=-----BEGIN PRIVATE KEY-----\nMIIESECRET+/a==",
        "num.partitions=1\\\nssl.key.password=SECRET",
        "advertised.listeners=PLAINTEXT://a:1,\\\nssl.key.password=SECRET",
        "num.partitions=${env:TOKEN}",
        "process.roles=broker,${env:TOKEN}",
        "listeners=${env:TOKEN}",
        "listener.security.protocol.map=PLAINTEXT:${env:TOKEN}",
        "controller.quorum.voters=${env:TOKEN}",
        "authorizer.class.name=${env:TOKEN}",
    ] {
        let site =
            Site::new("secrets", format!("{PLAIN}{PROVIDERS}{}", lines.replace("SECRET", SECRET)));
        let output =
            site.run(site.command("format").env("TOKEN", SECRET)).unwrap_or_else(|output| output);
        assert!(
            output.contains("klamm: ") && !output.to_lowercase().contains(&SECRET.to_lowercase()),
            "{lines}: {output}"
        );
    }
    let site = Site::new("secrets", PLAIN);
    for option in [format!("ssl.key.password={SECRET}"), format!("ssl.key.password:{SECRET}")] {
        let output =
            site.run(site.command("serve").args(["-o", &option])).expect_err("not formatted");
        assert!(output.contains("ssl.key.password") && !output.contains(SECRET), "{output}");
    }
}

#[tokio::test]
async fn providers_supply_values_that_describe_configs_hides() {
    let lines = "broker.rack=${env:ROOM}-${file:site.properties:row}-${dir:mounted:shelf}\nnum.partitions=${dir:mounted:partitions}\n\
                 ssl.key.password=${file:absent.properties:password}\nvendor.license=";
    let site = Site::new("providers", format!("{PLAIN}{PROVIDERS}{lines}{SECRET}"));
    site.write("site.properties", "row=a\nrow=b\n");
    site.write("mounted/shelf", "c\n");
    site.write("mounted/partitions", "7\n");
    assert!(site.format().expect("as Kafka").contains("the environment variable ROOM is not set"));
    let mut node = site.spawn(site.command("serve").env("ROOM", "east"));
    let address = node.address();
    node.line_after("this broker is unfenced");
    let request = DescribeClusterRequest { endpoint_type: 1, ..Default::default() };
    let Response::DescribeCluster(cluster) = ask(&address, 1, request.into()).await else {
        panic!("another response")
    };
    assert_eq!(cluster.brokers[0].rack.as_deref(), Some("east-b-c"));
    let configs = describe(&address, "3").await;
    let partitions = &configs["num.partitions"];
    assert_eq!(
        (
            partitions.value.as_deref(),
            partitions.is_sensitive,
            partitions.synonyms[0].value.as_deref()
        ),
        (None, true, None)
    );
    assert!(!format!("{configs:?}{}", node.output()).contains(SECRET));
}

#[test]
fn providers_obey_their_restrictions_and_name_their_failures() {
    for (lines, expected) in [
        (
            "config.providers.env.param.allowlist.pattern=KAFKA_.*\nbroker.rack=${env:PATH}",
            "does not match",
        ),
        (
            "config.providers.file.param.allowed.paths=conf\nbroker.rack=${file:server.properties:node.id}",
            "is outside of",
        ),
        (
            "config.providers.dir.param.allowed.paths=conf\nbroker.rack=${dir:conf/..:server.properties}",
            "is outside of",
        ),
        ("broker.rack=${file:absent.properties:rack}", "cannot read absent.properties"),
        (
            "config.providers.env.class=com.example.Vault\nbroker.rack=${env:PATH}",
            "cannot load the config provider com.example.Vault",
        ),
    ] {
        let site = Site::new("restrictions", format!("{PLAIN}{PROVIDERS}{lines}"));
        let output = site.run(site.command("format").arg("--strict")).expect_err(lines);
        assert!(output.contains(expected), "{output}");
    }
    let output =
        format_with("restrictions", &format!("{PROVIDERS}log.dirs=${{env:NO_SUCH_VARIABLE}}"))
            .expect_err("no directory");
    assert!(output.contains("NO_SUCH_VARIABLE is not set"), "{output}");
}

#[test]
fn a_variable_that_is_not_utf8_matters_only_if_it_sets_a_property() {
    let (site, latin1) = (Site::new("environment", PLAIN), OsStr::from_bytes(b"J\xfcrgen"));
    assert!(
        site.run(site.command("format").env("KLAMM_BROKER_RACK", latin1))
            .expect_err("garbled")
            .contains("KLAMM_BROKER_RACK")
    );
    site.run(site.command("format").env("NAME", latin1).env(latin1, "x"))
        .expect("unrelated variables");
}

#[test]
fn a_cluster_id_mismatch_is_named() {
    let first = Site::new(
        "mismatch-1",
        "process.roles=controller\nlisteners=CONTROLLER://127.0.0.1:0\nlog.dirs=data",
    );
    let output = first
        .run(first.command("format").args(["--cluster-id", "the-first-cluster"]))
        .expect("valid");
    assert!(!output.contains("warning"), "{output}");
    let mut controller = first.serve();
    let second = Site::new(
        "mismatch-2",
        format!("{PLAIN}process.roles=broker\ncontroller.quorum.voters=1@{}", controller.address()),
    );
    assert!(
        second
            .format()
            .expect("valid")
            .contains("all nodes of a cluster need the same --cluster-id")
    );
    let mut broker = second.serve();
    broker.line_after("INCONSISTENT_CLUSTER_ID: cluster id mismatch");
    broker.line_after("belongs to cluster the-first-cluster");
}

#[test]
fn a_listener_without_a_host_serves_both_address_families() {
    let site = Site::new("families", format!("{PLAIN}listeners=PLAINTEXT://:0"));
    site.format().expect("valid");
    let mut node = site.serve();
    let port: u16 =
        node.address().strip_prefix("0.0.0.0:").expect("the wildcard").parse().expect("a port");
    std::net::TcpStream::connect(("127.0.0.1", port)).expect("IPv4");
    let machine_has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    assert_eq!(std::net::TcpStream::connect(("::1", port)).is_ok(), machine_has_ipv6);
}

#[test]
fn sighup_is_a_clean_shutdown_except_under_nohup() {
    let site = Site::new("hangup", PLAIN);
    site.format().expect("valid");
    for (disposition, cause) in
        [("--default-signal=HUP", "SIGHUP"), ("--ignore-signal=HUP", "SIGTERM")]
    {
        let mut node = site.spawn(
            Command::new("env")
                .args([disposition, KLAMM, "serve", "server.properties"])
                .env_remove("RUST_LOG"),
        );
        let address = node.address();
        node.signal(Signal::HUP);
        if cause == "SIGTERM" {
            assert!(
                Command::new(KLAMM)
                    .args(["topic", "-b", &address, "list"])
                    .output()
                    .expect("built")
                    .status
                    .success(),
                "it still serves"
            );
            node.signal(Signal::TERM);
        }
        assert!(
            node.wait().success()
                && node.output().contains(&format!("received {cause}; shutting down")),
            "{}",
            node.output()
        );
        assert!(site.path("data/clean-shutdown").is_file());
    }
}

#[test]
fn a_misplaced_secret_is_not_shown() {
    let cases = [
        "ssl.key.password=x${SECRET:1}",
        "ssl.key.password=${SECRET:1}",
        "ssl.key.password=\nMy.SECRET",
        "ssl.key.password=\nMy.SECRET=1",
        "ssl.key.password=correct\nSECRET horse staple",
        "ssl.truststore.passwordSECRET",
        "ssl.keystore.type=-----BEGIN PRIVATE KEY----- SECRET",
        "sasl.enabled.mechanisms=PlainLoginModule required user_a1=SECRET;",
        "num.partitions=1\\\nhttp.basic.auth.users=a:SECRET",
        "controller.quorum.voters=https://a:SECRET@host",
        "sasl.oauthbearer.jwks.endpoint.url=file:///${env:TOKEN}",
        "sasl.oauthbearer.jwks.endpoint.url=https://127.0.0.1:1\nsasl.jaas.config=MODULE required ssl.truststore.type=${env:TOKEN};",
    ];
    let leaks = |lines: &&str| {
        let protocol = if lines.starts_with("ssl.") { "SSL" } else { "SASL_PLAINTEXT" };
        let lines = lines.replace("SECRET", "xyzzy").replace(
            "MODULE",
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
        );
        let oauth = "sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.expected.issuer=a\nsasl.oauthbearer.expected.audience=b";
        let properties =
            format!("{PLAIN}{PROVIDERS}listeners={protocol}://127.0.0.1:0\n{oauth}\n{lines}");
        let site = Site::new("misplaced-secrets", properties);
        site.run(site.command("check").env("TOKEN", "xyzzy")).expect_err(&lines).contains("xyzzy")
    };
    assert_eq!(cases.into_iter().filter(leaks).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn an_empty_value_from_a_provider_does_not_open_the_http_port() {
    let site = Site::new(
        "empty-logins",
        format!("{PLAIN}{PROVIDERS}http.listen=127.0.0.1:0\nhttp.basic.auth.users=${{env:USERS}}"),
    );
    assert!(
        site.run(site.command("format").env("USERS", ""))
            .expect_err("no logins")
            .contains("would leave the HTTP port open")
    );
}

#[test]
fn a_key_that_kafka_ignores_does_not_turn_off_client_authentication() {
    let lines = "listeners=SSL://127.0.0.1:0\nssl.client.auth=required\nlistener.name.SSL.ssl.client.auth=none";
    assert!(
        format_with("capitals", lines).expect_err("ambiguous").contains("write it in lower case")
    );
}

#[test]
fn a_key_that_kafka_ignores_does_not_change_who_is_trusted() {
    for setting in
        ["ssl.truststore.location=other.pem", "ssl.principal.mapping.rules=RULE:.*/admin/"]
    {
        let lines = format!(
            "listeners=SSL://127.0.0.1:0\nssl.truststore.location=ca.pem\nlistener.name.SSL.{setting}"
        );
        assert!(
            format_with("trust-in-capitals", &lines)
                .expect_err(setting)
                .contains("write it in lower case")
        );
    }
}
