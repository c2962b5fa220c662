"""Reads and describes transactions, and runs one scenario with Java, librdkafka, franz-go, sarama or KafkaJS.

Each client runs the same scenario, with NAME as its topic, group and transactional id. Each step writes to all three partitions.
  1. It commits `committed`, and aborts `aborted`.
  2. It writes `fenced`, starts a second producer, and prints the error with which the first one's commit fails.
  3. The second producer commits `last`.
  4. It reads NAME with read_committed, and commits a copy to NAME-output together with the offsets.
  5. It writes `aborted` to NAME-output, sends offset 1 if the client can, and aborts.
`check_client` then checks the topics and the offsets.
"""

import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, TopicPartition

import harness
from cluster import Cluster
from harness import CACHE, SYSTEM, Body, CheckError, accepted, require, retry
from security import expect

PARTITIONS = range(len(harness.SPREAD))
STATE_TOPIC = "__transaction_state"
SETTINGS = {"offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3}
FEATURE = "transaction.version"
TRANSACTION_KEY = 1
UPGRADE, SAFE_DOWNGRADE = 1, 2

# For each client: its command, the error that reports fencing, and whether it implements transaction version 2.
CLIENTS: dict[str, tuple[list[str | Path], str, bool]] = {
    "java": ([SYSTEM / "clients/jvm", "Transactions"], "ProducerFencedException", True),
    "librdkafka": ([CACHE / "python/bin/python", SYSTEM / "clients/transactions_confluent.py"], "code=_FENCED", False),
    "franz": ([CACHE / "bin/transactions", "franz"], "PRODUCER_FENCED", True),
    "sarama": ([CACHE / "bin/transactions", "sarama"], "There is a newer producer", False),
    "kafkajs": (
        ["env", f"NODE_PATH={CACHE}/node/node_modules", "node", SYSTEM / "clients/node/transactions.js"],
        "INVALID_PRODUCER_EPOCH",
        False,
    ),
}


def expect_line(what: str, output: str, pattern: str) -> None:
    if not re.search(pattern, output, re.MULTILINE):
        raise CheckError(f"{what}: no line matches `{pattern}` in:\n{output[-3000:]}")


def run(command: Sequence[str | Path], seconds: float = 90) -> str:
    """The output of a command, which must succeed."""
    text = " ".join(map(str, command))
    try:
        result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=seconds, check=False)
    except subprocess.TimeoutExpired as error:
        raise CheckError(f"`{text}` timed out:\n{(error.stdout or b'')[-3000:].decode()}") from None
    if result.returncode:
        raise CheckError(f"`{text}` exited with code {result.returncode}:\n{result.stdout[-3000:]}")
    return result.stdout


def read(cluster: Cluster, topic: str, isolation: str = "read_committed") -> list[list[tuple[str, str]]]:
    """The keys and values in each partition of a topic, up to its last stable offset or its high watermark."""
    config = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 20, "log_level": 0}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "isolation.level": isolation, **config})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in PARTITIONS])
    records: list[list[tuple[str, str]]] = [[] for _ in PARTITIONS]
    remaining = set(PARTITIONS)
    while remaining:
        if (message := consumer.poll(60)) is None:
            raise CheckError(f"reading {topic}: no response for partitions {remaining}")
        partition, error = message.partition() or 0, message.error()
        if error is None:
            records[partition].append(((message.key() or b"").decode(), (message.value() or b"").decode()))
        elif error.code() == KafkaError._PARTITION_EOF:
            remaining.discard(partition)
        else:
            raise CheckError(f"reading {topic}: {error}")
    consumer.close()
    return records


def read_values(cluster: Cluster, topic: str, isolation: str = "read_committed") -> list[list[str]]:
    return [[value for _, value in records] for records in read(cluster, topic, isolation)]


def coordinator(cluster: Cluster, transactional_id: str) -> int:
    node: int = accepted(cluster.ask(None, "FindCoordinator", 3, key=transactional_id, keyType=TRANSACTION_KEY))["nodeId"]
    return node


def describe(cluster: Cluster, transactional_id: str) -> Body:
    response = cluster.ask(coordinator(cluster, transactional_id), "DescribeTransactions", 0, transactionalIds=[transactional_id])
    return accepted(response["transactionStates"][0])


def await_state(cluster: Cluster, transactional_id: str, state: str) -> Body:
    def attempt() -> Body:
        description = describe(cluster, transactional_id)
        require(description["transactionState"] == state, f"it is {description['transactionState']}")
        return description

    return retry(f"waiting for {transactional_id} to be {state}", attempt)


def set_version(cluster: Cluster, level: int) -> None:
    """Raises `transaction.version` to 2, or lowers it, and waits until every node reports the new level."""

    def reported() -> None:
        for node in cluster.ids:
            response = cluster.ask(node, "ApiVersions", 4, clientSoftwareName="check", clientSoftwareVersion="1")
            actual = {feature["name"]: feature["maxVersionLevel"] for feature in response["finalizedFeatures"]}.get(FEATURE, 0)
            require(actual == level, f"node {node} reports {actual}")

    update = {"feature": FEATURE, "maxVersionLevel": level, "upgradeType": UPGRADE if level == 2 else SAFE_DOWNGRADE}
    response = cluster.ask(None, "UpdateFeatures", 2, featureUpdates=[update], timeoutMs=5000)
    expect(f"error code of UpdateFeatures ({response['errorMessage']})", response["errorCode"], 0)
    retry(f"waiting for {FEATURE} {level}", reported)


def check_client(cluster: Cluster, client: str, transaction_version: int) -> None:
    """Runs the scenario on a cluster whose `transaction.version` is `transaction_version`."""
    command, fencing_error, has_v2 = CLIENTS[client]
    name = f"{client}-{transaction_version}"
    for topic in (name, f"{name}-output"):
        cluster.create(topic, harness.SPREAD)
    # KafkaJS does not wait for the internal topics to be created.
    retry("finding the coordinators", lambda: (cluster.coordinator(name), coordinator(cluster, name)))
    expect_line(name, run([*command, cluster.bootstrap, name]), f"^fenced: .*{fencing_error}")

    epoch = await_state(cluster, name, "CompleteAbort")["producerEpoch"]
    for topic, isolation, values in (
        (name, "read_uncommitted", ["committed", "aborted", "fenced", "last"]),
        (name, "read_committed", ["committed", "last"]),
        (f"{name}-output", "read_uncommitted", ["committed", "last", "aborted"]),
        (f"{name}-output", "read_committed", ["committed", "last"]),
    ):
        expect(f"{topic} with {isolation}", read_values(cluster, topic, isolation), [values] * len(PARTITIONS))
    response = accepted(cluster.ask(cluster.coordinator(name), "OffsetFetch", 7, groupId=name, topics=None, requireStable=True))
    offsets = [partition["committedOffset"] for topic in response["topics"] for partition in topic["partitions"]]
    # Four records, and three markers between them.
    expect(f"offsets of group {name}", offsets, [7] * len(PARTITIONS))
    # Fencing takes two epochs. In version 2, each of the five other transactions takes one more.
    is_v2 = has_v2 and transaction_version == 2
    expect(f"producer epoch of {name}", epoch, 7 if is_v2 else 2)
    print(f"{client}: commits, aborts, commits offsets and is fenced ({'version 2' if is_v2 else 'original protocol'})", flush=True)
