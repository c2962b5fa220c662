//! The container entry point, as a process.

use crate::process::{KLAMM, Site};
use crate::security::klamm;
use std::process::Command;

fn container(variables: &[(&str, &str)]) -> Command {
    let mut command = Command::new(KLAMM);
    command.args(["container", "--properties", "server.properties", "--secrets", "secrets", "--data", "data"]);
    command.env_clear().env("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0").envs(variables.iter().copied());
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
    assert_eq!(klamm(&site, &format!("consume t --from-beginning -e -b {}", node.address()), "").unwrap(), "kept\n");
}

#[test]
fn an_error_names_the_variable_and_shows_no_password() {
    let site = Site::new("container-errors", "");
    assert!(site.run(&mut container(&[("KAFKA_NUM_PARTITIONS", "many")])).unwrap_err().contains("KAFKA_NUM_PARTITIONS"));
    let error = site.run(&mut container(&[("KAFKA_SSL_KEY_CREDENTIALS", "hunter2")])).unwrap_err();
    assert!(error.contains("KAFKA_SSL_KEY_CREDENTIALS must name a file") && !error.contains("hunter2"), "{error}");
}
