"""Upgrades three nodes from the first release one by one under load, and checks that nothing acknowledged is lost.

Two idempotent librdkafka producers write with acks=all while one group of each protocol consumes and commits. After each restart the ISR
must fill and preferred leaders are elected, so that old nodes follow new ones and new nodes follow old ones.

Transactions must be unavailable until the last node is upgraded, then work in the original protocol without any further step, and in
version 2 once `transaction.version` is raised.
"""

import signal
import threading
import time
from collections import defaultdict
from functools import partial

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

import acked
import harness
import releases
import transactions
from cluster import Cluster
from harness import CheckError, require, retry
from security import expect

TOPIC = "events"
TOPICS = {TOPIC: len(harness.SPREAD)}
COORDINATOR_NOT_AVAILABLE = 15
LOAD_SECONDS = 5


class Member(threading.Thread):
    """The only member of a group: remembers the offsets that it has read and the commits that were acknowledged."""

    def __init__(self, bootstrap: str, protocol: str) -> None:
        super().__init__(daemon=True)
        self.group, self.stop = protocol, threading.Event()
        self.seen: dict[int, set[int]] = defaultdict(set)
        self.committed: dict[int, int] = {}
        # With `error`, an offset that the cluster has lost stops the member instead of being reset silently.
        config = {"group.id": protocol, "group.protocol": protocol, "enable.auto.commit": False, "auto.offset.reset": "error"}
        self.consumer = Consumer({"bootstrap.servers": bootstrap, "log_level": 0, **config})

    def run(self) -> None:
        self.consumer.subscribe([TOPIC])
        while not self.stop.is_set():
            for message in self.consumer.consume(10000, 0.2):
                partition, offset = message.partition(), message.offset()
                if not message.error() and partition is not None and offset is not None:
                    self.seen[partition].add(offset)
            try:
                results = self.consumer.commit(asynchronous=False) or []
            except KafkaException:
                continue
            self.committed |= {result.partition: result.offset for result in results if not result.error and result.offset >= 0}
        self.consumer.close()

    def require_caught_up(self, ends: dict[int, int]) -> None:
        counts = {partition: len(self.seen[partition]) for partition in ends}
        require(counts == ends == self.committed, f"read {counts} and committed {self.committed} of {ends} records")


def committed(cluster: Cluster, group: str) -> dict[int, int]:
    response = harness.accepted(cluster.ask(cluster.coordinator(group), "OffsetFetch", 7, groupId=group, topics=None))
    return {partition["partitionIndex"]: partition["committedOffset"] for topic in response["topics"] for partition in topic["partitions"]}


def join(cluster: Cluster, protocol: str) -> Member:
    member = Member(cluster.bootstrap, protocol)
    start = [TopicPartition(TOPIC, partition, 0) for partition in range(TOPICS[TOPIC])]
    retry("finding the coordinator", lambda: committed(cluster, member.group))
    member.consumer.commit(offsets=start, asynchronous=False)
    member.start()
    return member


def elect_preferred(cluster: Cluster) -> None:
    cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
    leaders = [partition["leaderId"] for partition in cluster.partitions(TOPIC)]
    require(leaders == [replicas[0] for replicas in harness.SPREAD], f"the leaders are {leaders}")


def run_load(cluster: Cluster, loads: list[acked.Load], members: list[Member]) -> None:
    """Lets the clients run for a while. Each of them must make progress in every partition."""

    def progress() -> list[int]:
        produced = [len(load.acked[TOPIC, partition]) for load in loads for partition in range(TOPICS[TOPIC])]
        return produced + [member.committed.get(partition, 0) for member in members for partition in range(TOPICS[TOPIC])]

    before = progress()
    time.sleep(LOAD_SECONDS)
    retry("client progress", lambda: require(all(now > then for now, then in zip(progress(), before, strict=True)), "a client is stuck"))
    if exited := cluster.exited():
        raise CheckError(f"nodes exited (node: exit code): {exited}")


def check_no_transactions(cluster: Cluster, node: int) -> None:
    """An upgraded node must not start transactions while a broker that cannot write markers is registered."""
    response = cluster.ask(node, "FindCoordinator", 3, key="early", keyType=transactions.TRANSACTION_KEY)
    expect(f"FindCoordinator on node {node} during the upgrade", response["errorCode"], COORDINATOR_NOT_AVAILABLE)


def check_transactions(cluster: Cluster) -> None:
    for level in (0, 2):
        if level:
            transactions.set_version(cluster, level)
        for client in ("java", "franz"):
            transactions.check_client(cluster, client, level)


@pytest.mark.limit(1500)
@pytest.mark.parametrize("kill", [pytest.param(False, id="stop"), pytest.param(True, id="kill", marks=pytest.mark.manual)])
def test_upgrade(new_cluster, klamm, pytestconfig, kill):
    old = pytestconfig.option.old or releases.binary("945bcb1")
    cluster = new_cluster({"offsets.topic.num.partitions": 3}, program=old)
    cluster.start_brokers()
    cluster.create(TOPIC, harness.SPREAD, {"segment.bytes": 1 << 20})
    members = [join(cluster, protocol) for protocol in ("classic", "consumer")]
    loads = [acked.Load(codec, cluster.bootstrap, TOPICS, 0.002, **{"compression.type": codec}) for codec in ("none", "zstd")]
    for load in loads:
        load.start()
    run_load(cluster, loads, members)

    cluster.program = klamm
    for node in cluster.ids:
        code = cluster.signal(node, signal.SIGKILL if kill else signal.SIGTERM)
        if code and not kill:
            raise CheckError(f"node {node} stopped with exit code {code}")
        cluster.start_brokers(node)
        cluster.wait_in_sync(TOPIC, "__consumer_offsets")
        retry("electing preferred leaders", lambda: elect_preferred(cluster))
        is_mixed = node != cluster.ids[-1]
        if is_mixed:
            check_no_transactions(cluster, node)
        run_load(cluster, loads, members)
        if is_mixed:
            # The first request would only have started to create the state topic.
            check_no_transactions(cluster, node)
        print(f"node {node} upgraded; {sum(load.count() for load in loads)} records acknowledged", flush=True)

    for load in loads:
        load.finish()
    found = acked.read_back(cluster.bootstrap, TOPICS)
    faults, total = acked.judge(loads, found)
    if faults:
        raise CheckError("; ".join(faults))
    ends = {partition: len(values) for (_, partition), values in found.items()}
    for member in members:
        retry(f"group {member.group}", partial(member.require_caught_up, ends))
        member.stop.set()
        member.join(30)
        if (offsets := retry("fetching offsets", partial(committed, cluster, member.group))) != ends:
            raise CheckError(f"group {member.group} has offsets {offsets}, but committed {ends}")
    check_transactions(cluster)
    releases.check_refuses_newer(cluster, old)
    print(f"3 nodes upgraded; all {total} acknowledged records are there, once and in order, both groups read them, and transactions work")
