"""Subscribes with kafka-client-metrics to the metrics of Java, librdkafka and franz-go clients on three nodes.

The clients start while all nodes are down after a crash. The metrics of each must appear at /metrics/clients in a form that
Prometheus accepts, follow a change of the subscription, and disappear with it.
"""

import contextlib
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from confluent_kafka import Producer

import harness
from cluster import Cluster
from commands import background, expect, get, run
from harness import CACHE, SYSTEM, require, retry

TOOL = SYSTEM / "kafka/tool"
TOPIC, EMPTY_TOPIC = "orders", "empty"
# A metric of each client, by its client id.
EXPECTED = {
    "java": "kafka_client_producer_record_send_total",
    "librdkafka": "kafka_client_producer_connection_creation_total",
    "kgo": "kafka_client_consumer_node_request_latency_max",
}


@contextlib.contextmanager
def librdkafka_producer(bootstrap: str, client_id: str) -> Iterator[None]:
    producer = Producer({"bootstrap.servers": bootstrap, "client.id": client_id, "log_level": 0})
    stop = threading.Event()

    def produce() -> None:
        while not stop.wait(0.1):
            producer.produce(TOPIC, b"record")
            producer.poll(0)

    thread = threading.Thread(target=produce)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@contextlib.contextmanager
def java_producer(bootstrap: str, log: Path) -> Iterator[None]:
    load = ["--topic", TOPIC, "--num-records", "100000", "--record-size", "10", "--throughput", "20"]
    command = [str(TOOL), "kafka-producer-perf-test", *load, "--bootstrap-server", bootstrap, "--command-property", "client.id=java"]
    # The script's JVM is in its process group.
    with log.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=file, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def exported(cluster: Cluster) -> dict[str, set[str]]:
    """The names of the metrics of each client id, on all nodes, after the next push."""
    time.sleep(0.5)
    found: dict[str, set[str]] = {}
    for node in cluster.ids:
        status, page = get(cluster.http_port(node), "/metrics/clients")
        require(status == 200, f"node {node} responds with {status}: {page}")
        expect(not re.search(r"^klamm_client_instances_left_out.* [1-9]", page, re.MULTILINE), f"node {node} has left out a client")
        # Exit code 3 is for remarks on style, such as a metric without a help text.
        lint = subprocess.run(
            [CACHE / "prometheus/usr/bin/promtool", "check", "metrics"], input=page, text=True, capture_output=True, check=False
        )
        expect(lint.returncode in (0, 3), f"Prometheus cannot parse the page of node {node}: {lint.stderr}")
        for name, client in re.findall(r'^(kafka_client_\w+)\{.*?\bclient_id="([^"]*)"', page, re.MULTILINE):
            found.setdefault(client, set()).add(name)
    return found


def await_all(cluster: Cluster) -> dict[str, set[str]]:
    def attempt() -> dict[str, set[str]]:
        found = exported(cluster)
        expect("unmatched" not in found, "a client that the subscription does not match is exported")
        missing = {client: sorted(found.get(client, ())) for client, name in EXPECTED.items() if name not in found.get(client, ())}
        require(not missing, f"these clients have only {missing}")
        return found

    return retry("waiting for the metrics of all clients", attempt, 90)


def test_client_metrics(new_cluster, folder):
    cluster = new_cluster({"offsets.topic.num.partitions": 3}, http=True)
    cluster.start_brokers()
    for topic in (TOPIC, EMPTY_TOPIC):
        cluster.create(topic, harness.SPREAD)

    def tool(*arguments: str) -> str:
        return run(TOOL, "kafka-client-metrics", "--bootstrap-server", cluster.bootstrap, *arguments)

    tool("--alter", "--name", "s", "--metrics", "org.apache.kafka.", "--interval", "500", "--match", f"client_id={'|'.join(EXPECTED)}")
    cluster.crash()
    with (
        java_producer(cluster.bootstrap, folder / "java.log"),
        librdkafka_producer(cluster.bootstrap, "librdkafka"),
        librdkafka_producer(cluster.bootstrap, "unmatched"),
        background([CACHE / "bin/member", cluster.bootstrap, EMPTY_TOPIC, "g", "classic", folder / "member.txt"], folder / "franz.log"),
    ):
        retry(
            "waiting for Java to connect",
            lambda: require("could not be established" in (folder / "java.log").read_text(), "no attempt"),
        )
        cluster.start_brokers()
        counts = {client: len(names) for client, names in sorted(await_all(cluster).items())}
        expect("interval.ms=500" in tool("--describe"), "the subscription has not survived the restart")
        tool("--alter", "--name", "s", "--metrics", "org.apache.kafka.consumer.")
        retry("waiting for the change", lambda: require((found := set(exported(cluster))) == {"kgo"}, f"exported are {found}"))
        tool("--delete", "--name", "s")
        retry("waiting for the deletion", lambda: require(not (found := set(exported(cluster))), f"exported are {found}"))
    print(f"exported metrics by client id: {counts}")
