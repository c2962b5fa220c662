//! Generates `docs/reference/metrics.md` from the declarations of the metric families.
//!
//! It reads the source, because the declarations are private and a running node exports some
//! metrics only during a failure.

use super::{assert_page_is_current, files_under, read, repository, table};
use regex::Regex;

#[test]
fn reference_is_current() {
    let node = metrics_table("node/src/monitoring/status");
    let clients = metrics_table("node/src/monitoring/clients");
    let lag = metrics_table("node/src/monitoring/lag");
    let page = format!(
        "\
# Metrics

The Prometheus metrics that klamm exports. [Monitoring](../guide/monitor.md) explains their names and labels, and which ones to alert on.

## Node

Served at `/metrics` on the address in `http.listen`.

{node}

## Clients

Served at `/metrics/clients`, beside the [metrics that clients push](../guide/monitor.md#client-metrics).

{clients}

## Consumer lag

Served at `/metrics` by the [lag monitor](../guide/lag.md), and at `/lag/metrics` by a broker.

{lag}
"
    );
    assert_page_is_current("metrics.md", &page);
}

/// The metrics that are declared in this directory, sorted by name.
fn metrics_table(directory: &str) -> String {
    let declaration =
        Regex::new(r#"Family::(gauge|counter|histogram)\(\s*"(\w+)",\s*"([^"\\]*)",?\s*\)"#)
            .expect("a valid expression");
    let source: String =
        files_under(&repository().join(directory), "rs").iter().map(|path| read(path)).collect();
    let continuation = Regex::new(r"\\\n\s*").expect("a valid expression");
    let source = continuation.replace_all(&source, "");
    let mut rows: Vec<_> = declaration
        .captures_iter(&source)
        .map(|found| {
            let (_, [kind, name, help]) = found.extract();
            [format!("`{name}`"), kind.to_owned(), help.to_owned()]
        })
        .collect();
    assert!(!rows.is_empty(), "no metrics are declared in {directory}");
    assert_eq!(
        rows.len(),
        source.matches("Family::").count(),
        "a metric in {directory} is not declared with two plain string literals"
    );
    rows.sort();
    table(["Metric", "Type", "Description"], rows)
}
