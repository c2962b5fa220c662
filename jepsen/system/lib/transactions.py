"""Tests transactions on three nodes with Java, librdkafka, franz-go, sarama and KafkaJS, `kafka-transactions` and `kafka-dump-log`.

Each client runs the same scenario, with NAME as its topic, group and transactional id. Each step writes to all three partitions.
  1. It commits `committed`, and aborts `aborted`.
  2. It writes `fenced`, starts a second producer, and prints the error with which the first one's commit fails.
  3. The second producer commits `last`.
  4. It reads NAME with read_committed, and commits a copy to NAME-output together with the offsets.
  5. It writes `aborted` to NAME-output, sends offset 1 if the client can, and aborts.
This script then checks the topics and the offsets.
"""

import os
import re
import signal
import subprocess
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

import harness
from harness import Body, CheckError, Cluster, accepted, require, retry
from records import batch

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "klamm-ci"
PARTITIONS = range(len(harness.SPREAD))
STATE_TOPIC = "__transaction_state"
SETTINGS = {"offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3}
FEATURE = "transaction.version"
TRANSACTION_KEY = 1
UPGRADE, SAFE_DOWNGRADE = 1, 2

# For each client: its command, the error that reports fencing, and whether it implements transaction version 2.
CLIENTS: dict[str, tuple[list[str | Path], str, bool]] = {
    "java": ([HERE / "jvm", "Transactions"], "ProducerFencedException", True),
    "librdkafka": ([CACHE / "python/bin/python", HERE / "transactions_confluent.py"], "code=_FENCED", False),
    "franz": ([CACHE / "bin/transactions", "franz"], "PRODUCER_FENCED", True),
    "sarama": ([CACHE / "bin/transactions", "sarama"], "There is a newer producer", False),
    "kafkajs": (["env", f"NODE_PATH={CACHE}/node/node_modules", "node", HERE / "node/transactions.js"], "INVALID_PRODUCER_EPOCH", False),
}


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise CheckError(f"{what}: expected {expected}, got {actual}")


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


def new_producer(cluster: Cluster, transactional_id: str) -> Producer:
    config = {"transactional.id": transactional_id, "transaction.timeout.ms": 600000, "log_level": 0}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **config})
    producer.init_transactions(60)
    return producer


def open_transaction(cluster: Cluster, transactional_id: str, topic: str) -> int:
    """Leaves a transaction open in partition 0, with a record that is an hour old. Returns its producer id."""
    producer = new_producer(cluster, transactional_id)
    producer.begin_transaction()
    producer.produce(topic, b"open", partition=0, timestamp=int(time.time() - 3600) * 1000)
    producer.flush(60)
    producer_id: int = await_state(cluster, transactional_id, "Ongoing")["producerId"]
    return producer_id


def check_tool(cluster: Cluster) -> None:
    """Runs each command of `kafka-transactions` on an open transaction at offset 1 and a hanging one at offset 0."""

    def tool(*arguments: str) -> str:
        return run([HERE / "../kafka/tool", "kafka-transactions", "--bootstrap-server", cluster.bootstrap, *arguments])

    topic = "tool"
    cluster.create(topic, harness.SPREAD)
    hanging = open_transaction(cluster, "hanging", topic)
    # The transaction hangs once its coordinator has lost its state.
    accepted(cluster.ask(None, "DeleteTopics", 5, topicNames=[STATE_TOPIC], timeoutMs=5000)["responses"][0])
    ongoing = open_transaction(cluster, "ongoing", topic)
    partition = ("--topic", topic, "--partition", "0")

    expect_line("list", tool("list"), rf"^ongoing\s+\d\s+{ongoing}\s+Ongoing")
    described = tool("describe", "--transactional-id", "ongoing")
    expect_line("describe", described, rf"^\d\s+ongoing\s+{ongoing}\s+0\s+Ongoing\s+600000\s+\d+\s+\d+\s+tool-0")
    producers = tool("describe-producers", *partition)
    for offset, producer_id in enumerate((hanging, ongoing)):
        expect_line("describe-producers", producers, rf"^{producer_id}\s+0\s+-1\s+0\s+\d+\s+{offset}\s*$")
    found = tool("find-hanging", "--broker-id", str(cluster.leader(topic, 0)))
    expect("producers of find-hanging", re.findall(r"^tool\s+0\s+(\d+)", found, re.MULTILINE), [str(hanging)])

    cluster.produce(topic, 0, batch([b"plain"], at=int(time.time()) * 1000))
    tool("forceTerminateTransaction", "--transactionalId", "ongoing")
    await_state(cluster, "ongoing", "Empty")
    expect("records behind a hanging transaction", read_values(cluster, topic)[0], [])
    tool("abort", *partition, "--start-offset", "0")
    expect("records after the abort", read_values(cluster, topic)[0], ["plain"])
    print("kafka-transactions: list, describe, describe-producers, find-hanging, forceTerminateTransaction and abort work", flush=True)


def check_files(cluster: Cluster) -> None:
    """Reads a follower's markers and transaction indexes, and the state topic, with `kafka-dump-log`. Stops that node."""

    def dump(pattern: str, *options: str) -> str:
        files = sorted(str(path) for path in cluster.data(node).glob(pattern) if path.stat().st_size)
        output = run([HERE / "../kafka/tool", "kafka-dump-log", "--files", ",".join(files), *options])
        expect(f"errors in {pattern}", re.findall(r".*(?:isvalid: false|Exception|Error|ERROR|[Uu]nknown).*", output), [])
        return output

    topic, node = "files", 2
    cluster.create(topic, harness.SPREAD, {"segment.bytes": 1 << 20})
    producer = new_producer(cluster, topic)
    # Records are at offsets 0, 2 and 4, and the third rolls the segment.
    for end in (producer.abort_transaction, producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        producer.produce(topic, bytes(400_000), partition=0)
        producer.flush(60)
        end(60)
    producer_id = await_state(cluster, topic, "CompleteAbort")["producerId"]
    rolled = cluster.data(node) / f"{topic}-0/{0:020}.txnindex"
    retry("waiting for the index of the rolled segment", lambda: require(rolled.exists() and rolled.stat().st_size, "it is missing"), 10)
    expect(f"exit code of node {node}", cluster.signal(node, signal.SIGTERM), 0)

    markers = re.findall(r"offset: (\d+) .*endTxnMarker: (\w+) coordinatorEpoch: \d+", dump(f"{topic}-0/*.log", "--deep-iteration"))
    expect("markers", markers, [("1", "ABORT"), ("3", "COMMIT"), ("5", "ABORT")])
    entry = rf"version: 0 producerId: {producer_id} firstOffset: (\d+) lastOffset: (\d+) lastStableOffset: (\d+)"
    expect("aborted transactions", re.findall(entry, dump(f"{topic}-0/*.txnindex")), [("0", "1", "2"), ("4", "5", "6")])
    state = dump(f"{STATE_TOPIC}-*/*.log", "--transaction-log-decoder")
    statuses = re.findall(rf'"transactionalId":"{topic}".*"producerId":{producer_id},.*"transactionStatus":(\d)', state)
    # Empty is 0 and Ongoing 1. PrepareCommit and CompleteCommit are 2 and 4, PrepareAbort and CompleteAbort 3 and 5.
    expect(f"statuses in {STATE_TOPIC}", " ".join(statuses), "0 1 3 5 1 2 4 1 3 5")
    expect_line("__consumer_offsets", dump("__consumer_offsets-*/*.log", "--offsets-decoder"), "endTxnMarker: COMMIT")
    print(f"kafka-dump-log: reads the markers, the transaction indexes and {STATE_TOPIC}", flush=True)


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.prog = "jepsen/system/clients/transactions"
    parser.add_argument("klamm", type=harness.binary, help="the binary to test, or jepsen/system/kafka/node")
    args = parser.parse_args()
    settings = {**SETTINGS, "internal.topic.protection.enable": "false"}
    with harness.workspace() as folder, Cluster(args.klamm, folder, args.port, settings) as cluster:
        cluster.start_brokers()
        check_tool(cluster)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda client: check_client(cluster, client, 2), CLIENTS))
        check_files(cluster)
    print(f"transactions work with {len(CLIENTS)} clients, kafka-transactions and kafka-dump-log")


if __name__ == "__main__":
    main()
