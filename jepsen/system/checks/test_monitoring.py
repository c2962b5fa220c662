"""Tests the alert rules in node/deploy with promtool, and then the rules and the Grafana dashboard with Prometheus on three nodes.

Every query of the dashboard must return a number, and every selector in a rule must match a series. Killing a node must raise its alerts.
"""

import json
import math
import re
import urllib.parse
from pathlib import Path
from typing import Any

import yaml

from cluster import CONTROLLER, HTTP_OFFSET, PLAINTEXT
from commands import DEPLOY, background, expect, get, lines, produce, run
from harness import CACHE, require, retry
from security import Listener

RULES = DEPLOY / "prometheus"
# Where jepsen/system/clients/install unpacks Prometheus.
TOOLS = CACHE / "prometheus/usr/bin"
PROMETHEUS = 99
SELECTOR = re.compile(r"\w+\{[^}]*\}")
# Function calls, label lists, ranges, offsets and operators. Any other word is a metric without a job label.
SYNTAX = re.compile(r"\b(?:sum|min|max) by \([^)]*\)|\w+\(|\[\w+\]|\boffset \w+|\b(?:and|or|unless)\b")
OUTAGE_ALERTS = {"KlammNodeDown", "KlammUnderReplicated", "KlammUnderMinIsr"}


def check_rules() -> list[str]:
    """Runs promtool, and returns the selectors of the rules."""
    run(TOOLS / "promtool", "check", "config", "--lint-fatal", RULES / "prometheus.yml")
    run(TOOLS / "promtool", "test", "rules", RULES / "alerts.test.yml")
    rules = [rule for group in yaml.safe_load((RULES / "alerts.yml").read_text())["groups"] for rule in group["rules"]]
    tests = yaml.safe_load((RULES / "alerts.test.yml").read_text())["tests"]
    fired = {case["alertname"] for test in tests for case in test["alert_rule_test"] if case.get("exp_alerts")}
    for rule in rules:
        expect(rule["alert"] in fired, f"no unit test fires {rule['alert']}")
        words = re.findall(r"[a-z_]+", SYNTAX.sub("", SELECTOR.sub("", rule["expr"])))
        expect(not words, f"{rule['alert']} uses {words} without a job label")
    return sorted({selector for rule in rules for selector in SELECTOR.findall(rule["expr"])})


def dashboard_queries() -> list[str]:
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    expect(len({panel["id"] for panel in panels}) == len(panels), "two panels have the same id")
    return [target["expr"].replace("$__rate_interval", "1m") for panel in panels if panel["type"] != "row" for target in panel["targets"]]


def prometheus_command(folder: Path, port: int) -> list[str | Path]:
    """Prometheus with the sample configuration, at a shorter interval and with the cluster's ports."""
    config = yaml.safe_load((RULES / "prometheus.yml").read_text())
    addresses = {f"127.0.0.1:{9643 + node}": f"127.0.0.1:{port + HTTP_OFFSET + node}" for node in (1, 2, 3)}
    for job in config["scrape_configs"]:
        for group in job["static_configs"]:
            group["targets"] = [addresses[target] for target in group["targets"]]
    config["global"] = {"scrape_interval": "500ms", "evaluation_interval": "500ms"}
    config["rule_files"] = [str(RULES / name) for name in config["rule_files"]]
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    options = {"config.file": folder / "prometheus.yml", "storage.tsdb.path": folder / "tsdb"}
    return [TOOLS / "prometheus", f"--web.listen-address=127.0.0.1:{port + PROMETHEUS}", *(f"--{k}={v}" for k, v in options.items())]


def api(port: int, path: str, **parameters: str) -> Any:
    status, body = get(port + PROMETHEUS, f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
    require(status != 503, "Prometheus is starting")
    expect(status == 200, f"{path} {parameters}: {status} {body}")
    return json.loads(body)["data"]


def has_data(port: int, query: str) -> bool:
    return any(math.isfinite(float(series["value"][1])) for series in api(port, "query", query=query)["result"])


def alerts(port: int) -> set[str]:
    """The alerts that are pending or firing."""
    return {alert["labels"]["alertname"] for alert in api(port, "alerts")["alerts"]}


def self_signed_store(folder: Path) -> Path:
    key, certificate, store = folder / "key.pem", folder / "certificate.pem", folder / "store.pem"
    options = ["-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost", "-days", "90"]
    run("openssl", "req", *options, "-keyout", key, "-out", certificate)
    store.write_text(key.read_text() + certificate.read_text())
    return store


def test_monitoring(new_cluster, klamm, folder, port, stack):
    selectors = check_rules()
    # Without a TLS listener there are no certificate metrics.
    settings = {
        "ssl.keystore.location": self_signed_store(folder),
        "offsets.topic.num.partitions": 3,
        "transaction.state.log.num.partitions": 3,
    }
    cluster = new_cluster(settings, listeners=(PLAINTEXT, Listener("SSL", "SSL", 20), CONTROLLER), http=True)
    cluster.start_brokers()
    bootstrap = ("-b", cluster.bootstrap)
    # The state behind metrics that are otherwise absent: a group with lag and deleted records, a share group, a group without
    # commits, and an open transaction.
    cluster.create("numbers", [(1, 2, 3)])
    cluster.create("strict", [(1, 2, 3)], {"min.insync.replicas": 3})
    produce(klamm, cluster.bootstrap, lines(0, 100))
    run(klamm, "consume", "numbers", "--group", "readers", "--from-beginning", "--count", "10", *bootstrap)
    run(klamm, "topic", "trim", "numbers", "--before", "20", *bootstrap)
    run(klamm, "group", "reset", "workers", "numbers", "--to", "20", "--share", *bootstrap)
    run(klamm, "consume", "numbers", "--group", "workers", "--protocol", "share", "--count", "1", *bootstrap)
    uncommitted = ["kcat", "-b", cluster.bootstrap, "-X", "enable.auto.offset.store=false", "-X", "enable.auto.commit=false"]
    stack.enter_context(background([*uncommitted, "-G", "uncommitted", "numbers"], folder / "uncommitted.log"))
    producer = stack.enter_context(background([klamm, "produce", "strict", "--transactional-id", "open", *bootstrap], folder / "open.log"))
    assert producer.stdin
    producer.stdin.write(b"uncommitted\n")
    producer.stdin.flush()
    stack.enter_context(background(prometheus_command(folder, port), folder / "prometheus.log"))

    def all_have_data() -> None:
        # Rates need traffic between two scrapes.
        produce(klamm, cluster.bootstrap, lines(0, 10))
        run(klamm, "consume", "numbers", "--from-beginning", "--count", "10", *bootstrap)
        empty = [query for query in dashboard_queries() + selectors if not has_data(port, query)]
        require(not empty, f"no data for {empty}")

    retry("querying Prometheus", all_have_data)
    unexpected = OUTAGE_ALERTS | {"KlammNoActiveController", "KlammPartitionsOffline", "KlammNodeNotReady", "KlammLagUnknown"}
    retry("waiting for a healthy cluster", lambda: require(not alerts(port) & unexpected, f"the alerts are {alerts(port)}"))
    cluster.signal(3)
    retry("waiting for the alerts of a dead node", lambda: require(alerts(port) >= OUTAGE_ALERTS, f"the alerts are {alerts(port)}"))
    for group in api(port, "rules")["groups"]:
        for rule in group["rules"]:
            expect(rule["health"] == "ok", f"{rule['name']} is {rule['health']}: {rule.get('lastError')}")
    print(f"{len(dashboard_queries())} dashboard queries and {len(selectors)} selectors of alert rules returned data")
