"""Checks that a distributed Kafka Connect worker with exactly-once source support delivers each line of a growing file once.

The worker is killed inside a transaction and restarted. It must then fence its former task and resume from the committed source offset.
"""

import contextlib
import http.client
import json
from pathlib import Path

import harness
import transactions
from application import Application
from harness import CheckError, require, retry
from security import expect

TOPIC = CONNECTOR = "lines"
GROUP = "connect"
TASK = f"{GROUP}-{CONNECTOR}-0"
LINES = 1000
# Long enough to kill the worker between a write and its commit.
COMMIT_INTERVAL_MS = 3000


def write_properties(path: Path, bootstrap: str, port: int) -> None:
    properties = {
        "bootstrap.servers": bootstrap,
        "listeners": f"http://127.0.0.1:{port}",
        "group.id": GROUP,
        "exactly.once.source.support": "enabled",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "config.storage.topic": "connect-configs",
        "offset.storage.topic": "connect-offsets",
        "offset.storage.partitions": 3,
        "status.storage.topic": "connect-status",
        "plugin.discovery": "service_load",
        "session.timeout.ms": 6000,
        "heartbeat.interval.ms": 1000,
        "scheduled.rebalance.max.delay.ms": 0,
    }
    harness.write_properties(path, properties)


def create_connector(worker: Application, port: int, file: Path) -> None:
    config = {
        "connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector",
        "file": str(file),
        "topic": TOPIC,
        "exactly.once.support": "required",
        "transaction.boundary": "interval",
        "transaction.boundary.interval.ms": str(COMMIT_INTERVAL_MS),
    }
    worker.check_running()
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("PUT", f"/connectors/{CONNECTOR}/config", json.dumps(config), {"Content-Type": "application/json"})
        response = connection.getresponse()
        require(response.status in (200, 201), f"status {response.status}: {response.read().decode()}")


def test_connect(new_cluster, folder, port):
    rest_port, lines = port + 50, list[str]()

    cluster = new_cluster(transactions.SETTINGS)
    file, properties = folder / "lines.txt", folder / "worker.properties"

    def append() -> None:
        more = [f"line {len(lines) + n}" for n in range(LINES)]
        with file.open("a") as out:
            out.write("".join(f"{line}\n" for line in more))
        lines.extend(more)

    def delivered(isolation: str) -> list[str]:
        return [value for values in transactions.read_values(cluster, TOPIC, isolation) for value in values]

    def await_lines(isolation: str) -> None:
        def attempt() -> None:
            worker.check_running()
            missing = set(lines) - set(delivered(isolation))
            require(not missing, f"{len(missing)} lines are missing with {isolation}")

        retry("waiting for the lines", attempt)

    cluster.start_brokers()
    cluster.create(TOPIC, harness.SPREAD)
    write_properties(properties, cluster.bootstrap, rest_port)
    append()
    with Application(folder / "worker.log", "org.apache.kafka.connect.cli.ConnectDistributed", properties) as worker:
        retry("creating the connector", lambda: create_connector(worker, rest_port, file))
        await_lines("read_committed")
        # A kill that comes after the commit is repeated.
        for _ in range(3):
            append()
            await_lines("read_uncommitted")
            worker.kill()
            is_open = transactions.describe(cluster, TASK)["transactionState"] == "Ongoing"
            worker.start()
            append()
            await_lines("read_committed")
            if is_open:
                break
        committed = delivered("read_committed")
        aborted = len(delivered("read_uncommitted")) - len(committed)
    expect("number of committed lines", len(committed), len(lines))
    if not aborted:
        raise CheckError("no kill interrupted a transaction")
    print(f"Connect delivered each of {len(lines)} lines once; {aborted} lines of the killed worker were aborted")
