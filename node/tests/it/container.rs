//! The container entry point, as a process.

use crate::process::{KLAMM, Site};
use crate::security::klamm;
use rustix::process::Signal;
use std::process::Command;

fn container(variables: &[(&str, &str)]) -> Command {
    let mut command = Command::new(KLAMM);
    command.args([
        "container",
        "--properties",
        "server.properties",
        "--secrets",
        "secrets",
        "--data",
        "data",
    ]);
    command
        .env_clear()
        .env("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0")
        .envs(variables.iter().copied());
    command
}

#[test]
fn kafkas_variables_configure_a_node_that_is_formatted_once() {
    let site = Site::new("container", "num.partitions=2\nnode.id=5\n");
    let variables = [
        ("CLUSTER_ID", "d5smHfTlRSeGUekGf7_DOg"),
        ("KAFKA_NUM_PARTITIONS", "4"),
        ("KAFKA_HEAP_OPTS", "-Xmx1g"),
        ("KAFKA_PORT", "tcp://192.0.2.1:9092"),
        ("KAFKA_PORT_9092_TCP_ADDR", "192.0.2.1"),
        ("KLAMM_SERVICE_HOST", "192.0.2.2"),
        ("KAFKA_NUM_PARTITONS", "9"),
    ];
    let mut node = site.spawn(&mut container(&variables));
    assert_eq!(node.line_after("match no configuration key: "), "KAFKA_NUM_PARTITONS");
    let address = node.address();
    assert!(node.output().contains("(cluster d5smHfTlRSeGUekGf7_DOg, node 5)"));
    klamm(&site, &format!("produce t -p 3 -b {address}"), "kept\n").unwrap();
    drop(node);

    let error = site.run(&mut container(&[("CLUSTER_ID", "8PYNeJbbSBmZxz4nBLCzTg")])).unwrap_err();
    assert!(error.contains("d5smHfTlRSeGUekGf7_DOg"), "{error}");
    let mut node = site.spawn(&mut container(&[]));
    assert_eq!(
        klamm(&site, &format!("consume t --from-beginning -e -b {}", node.address()), "").unwrap(),
        "kept\n"
    );
}

#[test]
fn an_error_names_the_variable_and_shows_no_password() {
    let site = Site::new("container-errors", "");
    assert!(
        site.run(&mut container(&[("KAFKA_NUM_PARTITIONS", "many")]))
            .unwrap_err()
            .contains("KAFKA_NUM_PARTITIONS")
    );
    let error = site.run(&mut container(&[("KAFKA_SSL_KEY_CREDENTIALS", "hunter2")])).unwrap_err();
    assert!(
        error.contains("KAFKA_SSL_KEY_CREDENTIALS must name a file") && !error.contains("hunter2"),
        "{error}"
    );
}

#[test]
fn variables_are_validated_like_the_lines_of_a_file() {
    let site = Site::new("container-checks", "");
    let cases = [
        ("KAFKA_ZOOKEEPER_CONNECT", "zookeeper:2181", "does not use ZooKeeper"),
        ("KAFKA_CFG_NODE_ID", "2", "Bitnami"),
        ("KAFKA_CFG_LISTENERS", "SASL_SSL://:9092", "Bitnami"),
        ("KAFKA_CLIENT_USERS", "ann", "Bitnami"),
        ("KAFKA_MIN_IN_SYNC_REPLICAS", "2", "`min.insync.replicas`"),
        ("KLAMM_MIN_IN_SYNC_REPLICAS", "2", "`min.insync.replicas`"),
        ("KAFKA_AUTHORIZER_CLASSNAME", "a.B", "`authorizer.class.name`"),
        ("KAFKA_CONTROLLER_QUORUM_VOTER", "1@a:1", "`controller.quorum.voters`"),
        ("KAFKA_LOG_DRIS", "volume", "`log.dirs`"),
        ("KAFKA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH", "required", "write `__`"),
        ("KAFKA_LISTENERS_NAME_A_SSL_CLIENT_AUTH", "required", "`listener.name.`"),
        ("KAFKA_LISTENER_NAME_JMX_PRINCIPAL_BUILDER_CLASS", "a.B", "principal builder"),
        (
            "KAFKA_SSL_TRUSTSTORE_CERTIFICATES",
            "-----BEGIN CERTIFICATE----- AA -----END CERTIFICATE-----\n-----BEGIN",
            "several lines",
        ),
        ("KAFKA_SUPER_USERS", "User:a;\nUser:b", "several lines"),
    ];
    let passes = |(name, value, why): &(&str, &str, &str)| {
        // The cluster id stops a node that gets past the validation.
        let error =
            site.run(&mut container(&[(name, value), ("CLUSTER_ID", "not valid")])).unwrap_err();
        !error.contains(name) || !error.contains(why) || error.contains("--cluster-id")
    };
    assert_eq!(cases.into_iter().filter(passes).collect::<Vec<_>>(), []);
}

#[test]
fn a_properties_file_that_cannot_be_reached_is_not_skipped() {
    let site = Site::new("container-link", "");
    std::fs::remove_file(site.path("server.properties")).unwrap();
    std::os::unix::fs::symlink("unmounted", site.path("server.properties")).unwrap();
    assert!(
        site.run(&mut container(&[("CLUSTER_ID", "not valid")]))
            .unwrap_err()
            .contains("cannot read server.properties")
    );
}

#[test]
fn a_value_has_the_syntax_of_a_properties_file() {
    let site = Site::new("container-syntax", "");
    let lines = "PLAINTEXT:PLAINTEXT,\nOTHER:PLAINTEXT\n";
    let mut node = site.spawn(&mut container(&[
        ("KAFKA_NODE_ID", "1\\\n  \\u0032\n"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", lines),
    ]));
    assert!(node.line_after("klamm is ready: ").ends_with("node 12)"));
}

#[test]
fn javas_security_options_cause_warnings() {
    let site = Site::new("container-options", "");
    let options =
        "-Dcom.sun.net.ssl.checkRevocation=true -Djavax.net.ssl.trustStorePassword=hunter2";
    let mut node = site.spawn(&mut container(&[("KAFKA_OPTS", options)]));
    node.address();
    let output = node.output();
    assert!(
        output.contains("no certificate revocation")
            && output.contains("trustStorePassword")
            && !output.contains("hunter2"),
        "{output}"
    );
}

#[test]
fn a_burst_of_signals_is_one_request_to_stop() {
    let site = Site::new("container-signals", "");
    let mut node = site.spawn(&mut container(&[]));
    node.address();
    // Two kinds, because the kernel would merge two pending signals of one kind.
    [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT]
        .into_iter()
        .for_each(|signal| node.signal(signal));
    assert!(
        node.wait().success() && site.path("data/clean-shutdown").is_file(),
        "{}",
        node.output()
    );
}

/// What Testcontainers' `KafkaContainer` sets, runs and waits for, with ports of the test's own.
#[test]
fn the_script_of_the_kafka_image_starts_a_node_that_logs_kafkas_line() {
    let site = Site::new("testcontainers", "");
    let [client, broker, controller] = [(); 3]
        .map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap())
        .map(|it| it.local_addr().unwrap());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/run");
    let mut command = Command::new(script);
    command
        .args(["--properties", "absent", "--data", "data"])
        .env_clear()
        .env("PATH", std::path::Path::new(KLAMM).parent().unwrap())
        .envs([
            ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
            (
                "KAFKA_LISTENERS",
                &format!("PLAINTEXT://{client},BROKER://{broker},CONTROLLER://{controller}"),
            ),
            ("KAFKA_ADVERTISED_LISTENERS", &format!("PLAINTEXT://{client},BROKER://{broker}")),
            (
                "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
                "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
            ("KAFKA_INTER_BROKER_LISTENER_NAME", "BROKER"),
            ("KAFKA_PROCESS_ROLES", "broker,controller"),
            ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
            ("KAFKA_NODE_ID", "1"),
            ("KAFKA_CONTROLLER_QUORUM_VOTERS", &format!("1@{controller}")),
            ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
            ("KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS", "1"),
            ("KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "1"),
            ("KAFKA_TRANSACTION_STATE_LOG_MIN_ISR", "1"),
            ("KAFKA_LOG_FLUSH_INTERVAL_MESSAGES", "9223372036854775807"),
            ("KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
        ]);
    let mut node = site.spawn(&mut command);
    node.line_after("Transitioning from RECOVERY to RUNNING");
    klamm(&site, &format!("topic create t -b {client}"), "").unwrap();
}

#[test]
fn a_volume_is_formatted_with_the_containers_variables() {
    let site = Site::new("container-format", "");
    let variables = [("KAFKA_NODE_ID", "2"), ("CLUSTER_ID", "d5smHfTlRSeGUekGf7_DOg")];
    let output = site.run(container(&variables).args(["--format-only", "--standalone"])).unwrap();
    assert!(
        output.contains("cluster id d5smHfTlRSeGUekGf7_DOg, node id 2")
            && !output.contains("is ready"),
        "{output}"
    );
    assert!(
        site.run(container(&variables).args(["--format-only", "--nonsense"]))
            .unwrap_err()
            .contains("--nonsense")
    );
}
