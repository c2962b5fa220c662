"""The dead-letter topic of a share group (KIP-1191)."""

import contextlib
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, TopicPartition

from cluster import Cluster
from harness import CheckError

GROUP_RESOURCE = 32
FIRST_KAFKA_VERSION = (4, 4)


@dataclass(frozen=True, order=True)
class Letter:
    """The record that a dead letter stands for."""

    group: str
    topic: str
    partition: int
    offset: int
    value: bytes | None
    is_by_kafka: bool = field(default=False, compare=False)

    @classmethod
    def of(cls, message: Message) -> Self:
        headers: dict[str, Any] = dict(message.headers() or ())
        group, topic, partition, offset = (headers[f"__dlq.errors.{name}"].decode() for name in ("group", "topic", "partition", "offset"))
        return cls(group, topic, int(partition), int(offset), message.value(), "__dlq.klamm.topic.id" not in headers)


def topic_of(group: str) -> str:
    return f"dlq.{group}"


def enable(cluster: Cluster, group: str, replicas: Sequence[Sequence[int]]) -> None:
    """Creates the group's topic. Its dead letters have the keys and values of their records."""
    cluster.create(topic_of(group), replicas, {"errors.deadletterqueue.group.enable": "true"})
    cluster.alter(GROUP_RESOURCE, group, "errors.deadletterqueue.copy.record.enable", "true")
    cluster.alter(GROUP_RESOURCE, group, "errors.deadletterqueue.topic.name", topic_of(group))


def committed_records(connection: Mapping[str, Any], topic: str, partitions: int) -> list[Message]:
    config = {**connection, "group.id": "verdict", "enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 50}
    found: list[Message] = []
    unfinished, deadline = set(range(partitions)), time.monotonic() + 60
    with contextlib.closing(Consumer(config)) as consumer:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unfinished])
        while unfinished:
            if time.monotonic() > deadline:
                raise CheckError(f"cannot read {topic} to its end")
            for message in consumer.consume(10_000, 0.1):
                if (error := message.error()) is None:
                    found.append(message)
                elif error.code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(message.partition() or 0)
    return found


def read(connection: Mapping[str, Any], group: str, partitions: int) -> list[Letter]:
    letters = []
    for message in committed_records(connection, topic_of(group), partitions):
        letters.append(letter := Letter.of(message))
        if message.partition() != letter.partition % partitions:
            raise CheckError(f"{letter} is in {message.topic()}-{message.partition()}")
    return letters
