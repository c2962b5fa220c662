"""Tests transactions on three nodes with five clients, `kafka-transactions` and `kafka-dump-log`."""

import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Producer

import harness
from cluster import Cluster
from harness import SYSTEM, accepted, require, retry
from records import batch
from security import expect
from transactions import CLIENTS, SETTINGS, STATE_TOPIC, await_state, check_client, expect_line, read_values, run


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
        return run([SYSTEM / "kafka/tool", "kafka-transactions", "--bootstrap-server", cluster.bootstrap, *arguments])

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
        output = run([SYSTEM / "kafka/tool", "kafka-dump-log", "--files", ",".join(files), *options])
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
    statuses = re.findall(rf'"transactionalId":"{topic}".*"producerId":{producer_id},.*"transactionStatus":"(\w+)"', state)
    abort, commit = (["Ongoing", f"Prepare{end}", f"Complete{end}"] for end in ("Abort", "Commit"))
    expect(f"statuses in {STATE_TOPIC}", statuses, ["Empty", *abort, *commit, *abort])
    expect_line("__consumer_offsets", dump("__consumer_offsets-*/*.log", "--offsets-decoder"), "endTxnMarker: COMMIT")
    print(f"kafka-dump-log: reads the markers, the transaction indexes and {STATE_TOPIC}", flush=True)


def test_transactions(new_cluster):
    settings = {**SETTINGS, "internal.topic.protection.enable": "false"}
    cluster = new_cluster(settings)
    cluster.start_brokers()
    check_tool(cluster)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda client: check_client(cluster, client, 2), CLIENTS))
    check_files(cluster)
    print(f"transactions work with {len(CLIENTS)} clients, kafka-transactions and kafka-dump-log")
