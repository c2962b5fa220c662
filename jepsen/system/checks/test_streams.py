"""Checks that a Kafka Streams application with exactly_once_v2 produces exact counts while brokers and the application are killed.

Two instances count words on three nodes. The kills alternate between an instance and a node, and every word's count must advance after
each. In the end, a read_committed consumer must see each word's counts as 1, 2, ..., N, where N is how often the word was produced.

With group.protocol=streams the brokers assign the tasks (KIP-1071), each stateful task has a standby replica, and the check ends with each
command of kafka-streams-groups.
"""

import contextlib
import os
import random
import time
from collections import defaultdict

import pytest

import transactions
from application import Launcher
from harness import CheckError, accepted, require, retry
from security import expect
from transactions import PARTITIONS, expect_line
from word_count import GROUP, INSTANCES, WORDS, WordCount, describe, tasks

KILLS = int(os.environ.get("CI_STREAMS_KILLS", 4))
TOOL = "org.apache.kafka.tools.streams.StreamsGroupCommand"
# Faster failover than by default, so that a kill takes seconds.
SETTINGS = transactions.SETTINGS | {"broker.heartbeat.interval.ms": 500, "broker.session.timeout.ms": 3000}
# Streams groups have no static members, so the tasks of a killed instance move only when its session expires.
STREAMS_SETTINGS = {f"group.streams.{bound}session.timeout.ms": 4000 for bound in ("", "min.")}
STREAMS_SETTINGS |= {f"group.streams.{bound}heartbeat.interval.ms": 300 for bound in ("", "min.")}
STREAMS_SETTINGS |= {"group.streams.initial.rebalance.delay.ms": 500}


def check_tool(application: WordCount, java: Launcher) -> None:
    """Runs kafka-streams-groups on the group when it has counted all words, and again after the instances are killed."""
    cluster = application.cluster

    def tool(arguments: str, status: int = 0) -> str:
        return java.run(TOOL, "--bootstrap-server", cluster.bootstrap, *arguments.split(), status=status)

    def committed() -> list[int]:
        request = {"groupId": GROUP, "topics": [{"name": "words", "partitionIndexes": list(PARTITIONS)}], "requireStable": True}
        (topic,) = accepted(cluster.ask(cluster.coordinator(GROUP), "OffsetFetch", 7, **request))["topics"]
        return [offset for _, offset in sorted((each["partitionIndex"], accepted(each)["committedOffset"]) for each in topic["partitions"])]

    def internal_topics() -> list[str]:
        return [topic["name"] for topic in cluster.ask(None, "Metadata", 9, topics=None)["topics"] if topic["name"].startswith(GROUP)]

    group, ends = application.wait_until_stable(), [len(records) for records in transactions.read(cluster, "words")]
    expect("the committed offsets", retry("fetching the offsets", committed), ends)
    expect("the list of groups", tool("--list").split(), [GROUP])
    expect_line("the list of stable groups", tool("--list --state Stable"), rf"^{GROUP} +Stable")
    state = tool(f"--describe --group {GROUP} --state --verbose")
    expect_line("the state", state, rf"^{GROUP} .* Stable +{group['groupEpoch']} +{group['assignmentEpoch']} +{INSTANCES}\b")
    members = tool(f"--describe --group {GROUP} --members --verbose")
    for member in group["members"]:
        role = "STANDBY" if tasks(member, "standbyTasks") else "ACTIVE"
        expect_line("the members", members, rf"^{GROUP} .* {member['memberId']} .* {member['processId']} .* {role}: ")
    offsets = tool(f"--describe --group {GROUP} --offsets --verbose")
    for partition, end in enumerate(ends):
        expect_line("the offsets", offsets, rf"^{GROUP} +words +{partition} +{end} +\S+ +{end} +0\b")

    reset = f"--reset-offsets --group {GROUP} --input-topic words --to-offset 1"
    delete_offsets = f"--delete-offsets --group {GROUP} --input-topic words"
    expect_line("resetting an active group", tool(f"{reset} --execute"), "only be reset if the group .* is inactive")
    expect_line("deleting offsets of an active group", tool(delete_offsets), "actively subscribed")
    expect_line("deleting an active group", tool(f"--delete --group {GROUP}"), "not EMPTY")
    expect("the offsets of the active group", retry("fetching the offsets", committed), ends)

    for instance in application.instances:
        instance.kill()
    retry("waiting for the sessions to expire", lambda: require(describe(cluster)["groupState"] == "Empty", "the group has members"))
    for arguments, expected in ((f"{reset} --dry-run", ends), (f"{reset} --execute", [1] * len(ends)), (delete_offsets, [-1] * len(ends))):
        tool(arguments)
        expect(f"the offsets after {arguments}", retry("fetching the offsets", committed), expected)
    expect("the number of internal topics", len(internal_topics()), 2)
    expect_line("deleting the group", tool(f"--delete --group {GROUP} --delete-all-internal-topics"), "was successful")
    expect("the list of groups after the deletion", tool("--list").split(), [])
    retry("waiting for the deletion of the internal topics", lambda: require(not internal_topics(), "they exist"), 10)


@pytest.mark.parametrize(
    ("protocol", "kills", "transaction_version"),
    [
        pytest.param("streams", 2, 2, id="groups"),
        pytest.param("streams", 20, 2, id="groups-long", marks=[pytest.mark.full, pytest.mark.limit(900)]),
        pytest.param("classic", KILLS, 2, id="classic", marks=[pytest.mark.full, pytest.mark.busy, pytest.mark.limit(600)]),
        pytest.param("classic", KILLS, 0, id="original-protocol", marks=[pytest.mark.manual, pytest.mark.limit(600)]),
    ],
)
def test_streams(new_cluster, folder, stack, protocol, kills, transaction_version):
    is_streams_group = protocol == "streams"
    settings = SETTINGS | (STREAMS_SETTINGS if is_streams_group else {})

    cluster = new_cluster(settings)
    cluster.start_brokers()
    if transaction_version == 0:
        transactions.set_version(cluster, 0)
    connection = {"bootstrap.servers": cluster.bootstrap}
    application = WordCount(stack, cluster, protocol, connection, connection)
    application.catch_up()

    for kill in range(kills):
        if is_streams_group:
            application.wait_until_stable()
        # At a random point of the commit interval, with all tasks running.
        time.sleep(random.uniform(0.5, 1))
        started, turn = time.monotonic(), kill // 2
        if kill % 2 == 0:
            victim = f"instance-{turn % INSTANCES}"
            application.instances[turn % INSTANCES].kill()
            application.instances[turn % INSTANCES].start()
        else:
            # Each transaction coordinator in turn. With the streams protocol, every other kill is of the group coordinator.
            if is_streams_group and turn % 2 == 0:
                node = retry("finding the group coordinator", lambda: cluster.coordinator(GROUP))
            else:
                node = cluster.leader(transactions.STATE_TOPIC, turn % len(PARTITIONS))
            victim = f"node {node}"
            cluster.signal(node)
            time.sleep(0.5)
            application.catch_up()
            cluster.start_brokers(node)
            cluster.wait_in_sync("words", "counts", transactions.STATE_TOPIC, "__consumer_offsets")
            cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
        time.sleep(0.5)
        application.catch_up()
        print(f"kill {kill + 1}: {victim}; caught up after {time.monotonic() - started:.0f} s", flush=True)

    application.source.finish()
    application.catch_up()
    produced, stored = application.source.counts, defaultdict(list)
    for records in transactions.read(cluster, "counts"):
        for word, count in records:
            stored[word].append(int(count))
    if wrong := [word for word in WORDS if stored[word] != list(range(1, produced[word] + 1))]:
        raise CheckError(f"the counts of {wrong} are not 1, 2, ..., N")
    aborted = sum(map(len, transactions.read(cluster, "counts", "read_uncommitted"))) - produced.total()
    if is_streams_group:
        check_tool(application, stack.enter_context(contextlib.closing(Launcher(folder))))
    tool = "; kafka-streams-groups works" if is_streams_group else ""
    print(f"exact counts of {produced.total()} words after {kills} kills; {aborted} aborted counts were not visible{tool}")
