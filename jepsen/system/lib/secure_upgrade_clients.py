"""The transactional clients of test_secure_upgrade.py, and what they must leave in the topics.

In each round, a writer commits a new key and a hot key to every partition of both topics, then overwrites both and aborts.
"""

import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

import harness
from harness import SYSTEM, CheckError

PLAIN, COMPACTED = TOPICS = ("app-events", "app-state")
PARTITIONS = [(topic, index) for topic in TOPICS for index in range(len(harness.SPREAD))]
JAVA_WRITER = SYSTEM / "clients/java/Ledger.java"
TIMEOUT_SECONDS = 120
Records = list[tuple[str, str]]


class Writer(threading.Thread):
    """The librdkafka writer. It runs until the file `stop` exists; an error that is not retriable ends it."""

    def __init__(self, config: Mapping[str, Any], stop: Path) -> None:
        super().__init__(daemon=True)
        self.producer = Producer({**config, "transactional.id": "app-librdkafka", "transaction.timeout.ms": TIMEOUT_SECONDS * 1000})
        self.stop, self.rounds = stop, 0

    def run(self) -> None:
        self.complete(self.producer.init_transactions)
        while not self.stop.exists():
            for outcome, end in (("committed", self.producer.commit_transaction), ("aborted", self.producer.abort_transaction)):
                self.producer.begin_transaction()
                for topic, index in PARTITIONS:
                    for key in (self.rounds, "hot"):
                        self.producer.produce(topic, f"{outcome}-{self.rounds}", f"librdkafka-{key}", index)
                self.producer.flush(TIMEOUT_SECONDS)
                self.complete(end)
            self.rounds += 1
            time.sleep(0.05)

    @staticmethod
    def complete(call: Callable[[float], None]) -> None:
        def attempt() -> None:
            try:
                call(TIMEOUT_SECONDS)
            except KafkaException as error:
                harness.require(not error.args[0].retriable(), str(error))
                raise

        harness.retry(call.__name__, attempt)


def read(config: Mapping[str, Any]) -> dict[tuple[str, int], Records]:
    """Reads all partitions with read_committed, each until it has reached its last stable offset. Fails at an aborted record."""
    settings = {"group.id": "app-reader", "enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    consumer = Consumer({**config, **settings, "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for topic, index in PARTITIONS])
    found: dict[tuple[str, int], Records] = {partition: [] for partition in PARTITIONS}
    unfinished, deadline = set(PARTITIONS), time.monotonic() + TIMEOUT_SECONDS
    while unfinished:
        if time.monotonic() > deadline:
            raise CheckError(f"cannot read {sorted(unfinished)} to the end")
        if (message := consumer.poll(1)) is None:
            continue
        partition = (message.topic() or "", message.partition() or 0)
        if error := message.error():
            if error.code() != KafkaError._PARTITION_EOF:
                raise CheckError(f"reading {partition}: {error}")
            unfinished.discard(partition)
            continue
        key, value = ((data or b"").decode() for data in (message.key(), message.value()))
        if value.startswith("aborted"):
            raise CheckError(f"{partition} serves the aborted record {key}={value} at offset {message.offset()}")
        found[partition].append((key, value))
    consumer.close()
    return found


def require_exact(found: Mapping[tuple[str, int], Records], rounds: Mapping[str, int]) -> None:
    """Each writer's committed records are there once and in order, except that compaction has removed old values of its hot key."""
    for (topic, index), records in found.items():
        for writer, count in rounds.items():
            actual = [record for record in records if record[0].startswith(writer)]
            expected = [(f"{writer}-{key}", f"committed-{number}") for number in range(count) for key in (number, "hot")]
            if topic == COMPACTED:
                removed = {record for record in expected[:-1] if record[0].endswith("hot")} - set(actual)
                harness.require(removed, f"{topic}-{index} was never compacted")
                expected = [record for record in expected if record not in removed]
            difference = sorted(set(actual) ^ set(expected))[:5]
            harness.require(actual == expected, f"{topic}-{index} has {len(actual)} records of {writer}, not {len(expected)}: {difference}")
