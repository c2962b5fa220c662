"""Checks that a Kafka Streams application with exactly_once_v2 produces exact counts while brokers and the application are killed.

Two instances count words on three nodes. The kills alternate between an instance and a node, and every word's count must advance after
each. In the end, a read_committed consumer must see each word's counts as 1, 2, ..., N, where N is how often the word was produced.

With `--protocol streams` the brokers assign the tasks (KIP-1071), each stateful task has a standby replica, and the check ends with each
command of kafka-streams-groups.
"""

import contextlib
import random
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

import harness
import transactions
from application import Application, Launcher
from harness import Body, CheckError, Cluster, Settings, accepted, require, retry
from transactions import PARTITIONS, expect, expect_line

WORDS = [f"word-{n}" for n in range(20)]
INSTANCES = 2
GROUP, GROUP_RESOURCE = "word-count", 32
TOOL = "org.apache.kafka.tools.streams.StreamsGroupCommand"
# Faster failover than by default, so that a kill takes seconds.
SETTINGS = transactions.SETTINGS | {"broker.heartbeat.interval.ms": 500, "broker.session.timeout.ms": 3000}
# Streams groups have no static members, so the tasks of a killed instance move only when its session expires.
STREAMS_SETTINGS = {f"group.streams.{bound}session.timeout.ms": 4000 for bound in ("", "min.")}
STREAMS_SETTINGS |= {f"group.streams.{bound}heartbeat.interval.ms": 300 for bound in ("", "min.")}
STREAMS_SETTINGS |= {"group.streams.initial.rebalance.delay.ms": 500}


class Source(threading.Thread):
    """An idempotent producer of about 500 words per second."""

    def __init__(self, connection: Mapping[str, Any]) -> None:
        super().__init__(daemon=True)
        self.stop = threading.Event()
        self.counts: Counter[str] = Counter()
        config = {"enable.idempotence": True, "linger.ms": 20, "reconnect.backoff.max.ms": 500, "log_level": 0}
        self.producer = Producer({**connection, **config})

    def run(self) -> None:
        while not self.stop.wait(0.02):
            for word in random.choices(WORDS, k=10):
                self.producer.produce("words", word.encode(), partition=random.choice(PARTITIONS))
                self.counts[word] += 1
            self.producer.poll(0)

    def finish(self) -> None:
        self.stop.set()
        self.join()
        if undelivered := self.producer.flush(60):
            raise CheckError(f"{undelivered} words were not delivered")


class Sink:
    """A read_committed consumer that follows the counts throughout, and fails at the first that is repeated or skipped."""

    def __init__(self, connection: Mapping[str, Any]) -> None:
        self.counts: Counter[str] = Counter()
        config = {"group.id": "sink", "enable.auto.commit": False, "auto.offset.reset": "error", "reconnect.backoff.max.ms": 500}
        self.consumer = Consumer({**connection, "isolation.level": "read_committed", "log_level": 0, **config})
        self.consumer.assign([TopicPartition("counts", partition, 0) for partition in PARTITIONS])

    def poll(self) -> None:
        for message in self.consumer.consume(100_000, 0.1):
            if message.error():
                raise CheckError(f"reading the counts: {message.error()}")
            word, count = (message.key() or b"").decode(), int(message.value() or b"")
            self.counts[word] += 1
            expect(f"count of {word} at counts-{message.partition()} offset {message.offset()}", count, self.counts[word])


class WordCount:
    """The instances, their input and their output. `connection` configures librdkafka, and `java` the instances. `stack` stops them all."""

    def __init__(self, stack: contextlib.ExitStack, cluster: Cluster, protocol: str, connection: Mapping[str, Any], java: Settings) -> None:
        self.cluster, self.connection = cluster, connection
        for topic in ("words", "counts"):
            cluster.create(topic, harness.SPREAD)
        if protocol == "streams":
            cluster.alter(GROUP_RESOURCE, GROUP, "streams.num.standby.replicas", 1)
        self.instances = []
        for folder in (Path(cluster.folder) / f"instance-{n}" for n in range(INSTANCES)):
            settings = {**java, "group.protocol": protocol, "state.dir": folder}
            if protocol == "classic":
                # A restarted instance takes over its tasks without waiting for the session timeout.
                settings["main.consumer.group.instance.id"] = folder.name
            arguments = (f"{key}={value}" for key, value in settings.items())
            self.instances.append(stack.enter_context(Application(folder.with_suffix(".log"), "WordCount", *arguments)))
        self.source, self.sink = Source(connection), Sink(connection)
        stack.callback(self.sink.consumer.close)
        stack.callback(self.source.stop.set)
        self.source.start()

    def check_running(self) -> None:
        if not (self.source.is_alive() or self.source.stop.is_set()):
            raise CheckError("the producer of words has failed")
        for instance in self.instances:
            instance.check_running()
        if exited := self.cluster.exited():
            raise CheckError(f"nodes exited (node: exit code): {exited}")

    def catch_up(self, sink: Sink | None = None) -> None:
        """Waits until the words produced so far have been counted."""
        reader, target = sink or self.sink, Counter({word: max(self.source.counts[word], 1) for word in WORDS})

        def attempt() -> None:
            self.check_running()
            reader.poll()
            require(reader.counts >= target, f"{(target - reader.counts).total()} words are not counted")

        retry("waiting for the counts", attempt, 120)

    def wait_until_stable(self) -> Body:
        """Waits until the instances share the tasks of the streams group, and returns its description."""

        def attempt() -> Body:
            self.check_running()
            group = describe(self.cluster)
            state, members = group["groupState"], len(group["members"])
            require((state, members) == ("Stable", INSTANCES), f"the group is {state} with {members} members")
            return group

        group = retry("waiting for a stable group", attempt, 120)
        active, standby = ([tasks(member, role) for member in group["members"]] for role in ("activeTasks", "standbyTasks"))
        stateless, stateful = ([(subtopology, partition) for partition in PARTITIONS] for subtopology in "01")
        expect("the active tasks", sorted(task for each in active for task in each), stateless + stateful)
        expect("the numbers of active tasks", [len(each) for each in active], [len(PARTITIONS)] * INSTANCES)
        expect("the standby tasks", standby, [each & set(stateful) for each in reversed(active)])
        return group


def describe(cluster: Cluster) -> Body:
    return accepted(cluster.ask(cluster.coordinator(GROUP), "StreamsGroupDescribe", 0, groupIds=[GROUP])["groups"][0])


def tasks(member: Body, role: str) -> set[tuple[str, int]]:
    return {(each["subtopologyId"], partition) for each in member["assignment"][role] for partition in each["partitions"]}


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


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test, or jepsen/system/kafka/node")
    parser.add_argument("--kills", type=int, default=20, help="of instances and nodes together (default: %(default)s)")
    parser.add_argument("--protocol", choices=("classic", "streams"), default="classic", help="group.protocol (default: %(default)s)")
    parser.add_argument("--original-protocol", action="store_true", help="lower transaction.version to 0 first")
    args = parser.parse_args()
    is_streams_group = args.protocol == "streams"
    settings = SETTINGS | (STREAMS_SETTINGS if is_streams_group else {})

    with harness.workspace() as folder, Cluster(args.klamm, folder, args.port, settings) as cluster, contextlib.ExitStack() as stack:
        cluster.start_brokers()
        if args.original_protocol:
            transactions.set_version(cluster, 0)
        connection = {"bootstrap.servers": cluster.bootstrap}
        application = WordCount(stack, cluster, args.protocol, connection, connection)
        application.catch_up()

        for kill in range(args.kills):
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
    print(f"exact counts of {produced.total()} words after {args.kills} kills; {aborted} aborted counts were not visible{tool}")


if __name__ == "__main__":
    main()
