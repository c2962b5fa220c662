"""A Kafka Streams application with exactly_once_v2 that counts words, with its input and its output."""

import contextlib
import random
import threading
from collections import Counter
from collections.abc import Mapping
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

import harness
from application import Application
from cluster import Cluster
from harness import Body, CheckError, Settings, accepted, require, retry
from security import expect
from transactions import PARTITIONS

WORDS = [f"word-{n}" for n in range(20)]
INSTANCES = 2
GROUP, GROUP_RESOURCE = "word-count", 32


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
        for folder in (cluster.folder / f"instance-{n}" for n in range(INSTANCES)):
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
