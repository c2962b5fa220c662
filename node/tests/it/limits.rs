//! A node sizes its limits for its memory, and `klamm check` compares a directory of Kafka with
//! them.

use crate::process::{KLAMM, Site};
use klamm_config::limits::{Limit, Limits};
use klamm_config::{Layers, Properties};
use klamm_protocol::time::Timestamp;
use klamm_server::bootstrap::preflight::Inspection;
use std::process::Command;

/// It has groups, and transactions of which four were aborted.
fn kafka_site(name: &str) -> Site {
    let site = Site::new(name, "node.id=1\nlisteners=PLAINTEXT://127.0.0.1:0\nlog.dirs=data\n");
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/kafka-3.9/data.tar.gz");
    site.run(Command::new("tar").args(["-xzf", fixture])).expect("tar extracts the fixture");
    site
}

#[test]
fn check_warns_about_each_limit_that_kafkas_data_nearly_reaches() {
    let site = kafka_site("limits-check");
    let warnings = |option: &str| {
        let report =
            site.run(site.command("check").args(["-o", option])).expect("a warning is no refusal");
        report
            .lines()
            .filter_map(|line| line.strip_prefix("Warning: "))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    // It has 9 partitions.
    assert_eq!(warnings("max.partitions=12"), [""; 0]);
    for (key, value) in [
        ("max.partitions", 11),
        ("group.coordinator.max.groups", 1),
        ("group.coordinator.max.bytes", 2000),
        ("group.max.bytes", 1000),
        ("transaction.coordinator.max.bytes", 500),
        ("transaction.aborted.max.per.broker", 4),
    ] {
        let found = warnings(&format!("{key}={value}"));
        assert!(
            matches!(&found[..], [only] if only.starts_with(&format!("{key} ({value}) is at "))),
            "{key}: {found:?}"
        );
    }
}

#[test]
fn kafkas_producers_count_until_they_expire() {
    let (site, none) = (kafka_site("limits-producers"), Properties::new());
    let (inspection, limits) =
        (Inspection::of(&[site.path("data")]), Limits::new(Layers::of_static(&none)));
    let producers = |now| {
        inspection
            .usage(&limits, Timestamp(now))
            .iter()
            .find(|it| it.limit == Limit::BrokerProducers)
            .map(|it| it.used)
    };
    assert_eq!(producers(0), Some(6));
    assert_eq!(producers(i64::MAX), Some(2), "a transaction is open in two partitions");
}

#[test]
#[cfg(target_os = "linux")]
fn the_memory_is_detected_unless_it_is_stated() {
    let site = kafka_site("limits-memory");
    for (option, mib) in [("", 768), ("-o node.memory.bytes=4294967296", 4096)] {
        let script = format!("ulimit -d 786432 && exec \"$0\" check server.properties {option}");
        let report =
            site.run(Command::new("sh").args(["-c", &script, KLAMM])).expect("nothing is refused");
        assert!(report.contains(&format!("for {mib} MiB of memory")), "{report}");
    }
}
