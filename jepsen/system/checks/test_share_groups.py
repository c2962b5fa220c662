"""Consumes committed and aborted transactions with the share consumers of librdkafka and franz-go, on three nodes.

Each client releases some records once. It must get each committed record exactly as often as that implies, also after all nodes crashed.
"""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

import dead_letters
import harness
from application import JVM
from commands import expect, run
from harness import CACHE

TOPIC, GROUP_RESOURCE, COUNT = "jobs", 32, 300

# A value and its delivery count.
Delivery = tuple[str, int]


def produce(bootstrap: str, prefix: str) -> list[Delivery]:
    """Commits COUNT records between aborted ones. Returns the deliveries that a group must see."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "jobs", "log_level": 0})
    producer.init_transactions(60)
    for first in range(0, COUNT, 50):
        for name, end in ((prefix, producer.commit_transaction), ("aborted", producer.abort_transaction)):
            producer.begin_transaction()
            for number in range(first, first + 50):
                producer.produce(TOPIC, f"{name}-{number}".encode(), partition=number % len(harness.SPREAD))
            producer.flush(60)
            end(60)
    return sorted((f"{prefix}-{number}", count) for number in range(COUNT) for count in ((1, 2) if number % 10 == 0 else (1,)))


def librdkafka(bootstrap: str) -> list[Delivery]:
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": "librdkafka", "share.acknowledgement.mode": "explicit"})
    consumer.subscribe([TOPIC])
    deliveries: list[Delivery] = []
    accepted, deadline = 0, time.monotonic() + 60
    while accepted < COUNT and time.monotonic() < deadline:
        for message in consumer.poll(1):
            expect(message.error() is None, f"librdkafka reports {message.error()}")
            value, count = (message.value() or b"").decode(), message.delivery_count() or 0
            deliveries.append((value, count))
            is_released = count == 1 and value.endswith("0")
            consumer.acknowledge(message, AcknowledgeType.RELEASE if is_released else AcknowledgeType.ACCEPT)
            accepted += not is_released
        outcomes = consumer.commit_sync()
        expect(not any(outcomes.values()), f"acknowledging has failed: {outcomes}")
    consumer.close()
    return deliveries


def franz_go(bootstrap: str) -> list[Delivery]:
    lines = run(CACHE / "bin/share", bootstrap, TOPIC, "franz-go", str(COUNT)).splitlines()
    return [(value, int(count)) for value, count in map(str.split, lines)]


@pytest.mark.full
def test_share_groups(new_cluster, stack):
    clients = {"librdkafka": librdkafka, "franz-go": franz_go}
    settings = {f"{topic}.num.partitions": 3 for topic in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")}

    cluster, pool = new_cluster(settings), stack.enter_context(ThreadPoolExecutor())
    cluster.start_brokers()
    cluster.create(TOPIC, harness.SPREAD)
    for group in clients:
        cluster.alter(GROUP_RESOURCE, group, "share.auto.offset.reset", "earliest")
        cluster.alter(GROUP_RESOURCE, group, "share.isolation.level", "read_committed")
    for prefix in ("before", "after"):
        expected = produce(cluster.bootstrap, prefix)
        if prefix == "after":
            cluster.crash()
            cluster.start_brokers()
            cluster.wait_in_sync(TOPIC)
        for group, found in [(group, pool.submit(consume, cluster.bootstrap)) for group, consume in clients.items()]:
            seen = sorted(found.result())
            expect(seen == expected, f"{group} has {len(seen)} deliveries, and differs in {sorted(set(seen) ^ set(expected))[:20]}")
    print(f"{len(clients)} clients had {len(expected)} exact deliveries each, before and after a crash")


def test_share_markers(new_cluster, klamm, stack):
    """Each marker is fetched alone, after its record was accepted. It must not remain as lag."""
    cluster = new_cluster(count=1)
    cluster.start_brokers()
    cluster.create(TOPIC, [[1]])
    cluster.alter(GROUP_RESOURCE, "workers", "share.auto.offset.reset", "earliest")
    consumer = ShareConsumer({"bootstrap.servers": cluster.bootstrap, "group.id": "workers"})
    stack.callback(consumer.close)
    consumer.subscribe([TOPIC])
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "jobs", "log_level": 0})
    producer.init_transactions(60)

    def caught_up():
        expect(not consumer.poll(0.5), "a record was delivered twice")
        group = json.loads(run(klamm, "group", "describe", "workers", "--json", "-b", cluster.bootstrap))
        harness.require(group["total_lag"] == 0, f"the group has not passed the marker: {group}")

    for end in (producer.commit_transaction, producer.abort_transaction, producer.commit_transaction):
        producer.begin_transaction()
        producer.produce(TOPIC, b"job")
        producer.flush(60)
        harness.retry("the delivery", lambda: harness.require(consumer.poll(0.5), "no record"))
        harness.retry("the acknowledgement", caught_up)
        written = cluster.end_offset(TOPIC)
        end(60)
        harness.retry("the marker", lambda written=written: harness.require(cluster.end_offset(TOPIC) > written, "no marker"))
        # Less than the lock's duration, after which the broker would find the marker by itself.
        harness.retry("skipping the marker", caught_up, 20)
    print("the group passed 3 markers")


def test_dead_letters(new_cluster, klamm):
    """The Java consumer rejects one record, and releases one up to the delivery limit. An aborted record gets no dead letter."""
    cluster = new_cluster(count=1)
    cluster.start_brokers()
    for key, value in {"auto.offset.reset": "earliest", "isolation.level": "read_committed", "delivery.count.limit": 2}.items():
        cluster.alter(GROUP_RESOURCE, "workers", f"share.{key}", value)
    dead_letters.enable(cluster, "workers", [[1]])
    cluster.create(TOPIC, [[1]])
    connection = cluster.librdkafka_config()
    producer = Producer(connection | {"transactional.id": "jobs"})
    producer.init_transactions(60)
    for end, values in ((producer.abort_transaction, ["REJECT"]), (producer.commit_transaction, ["ACCEPT", "REJECT", "RELEASE"])):
        producer.begin_transaction()
        for value in values:
            producer.produce(TOPIC, value.encode(), value.lower().encode())
        producer.flush(60)
        end(60)

    deliveries = run(JVM, "ShareWorker", cluster.bootstrap, "workers", TOPIC, "4").splitlines()
    expect(deliveries == ["ACCEPT 1", "REJECT 1", "RELEASE 1", "RELEASE 2"], f"the deliveries are {deliveries}")
    harness.retry("the dead letters", lambda: harness.require(cluster.end_offset(dead_letters.topic_of("workers")) >= 2, "too few"))
    letters = sorted(dead_letters.read(connection, "workers", 1))
    expected = [dead_letters.Letter("workers", TOPIC, 0, offset, value) for offset, value in ((3, b"REJECT"), (4, b"RELEASE"))]
    expect(letters == expected, f"the dead letters are {letters}")

    for _ in range(2):
        run(klamm, "group", "redrive", "workers", "-b", cluster.bootstrap)

    def sent_back():
        found = sorted((each.key(), each.value()) for each in dead_letters.committed_records(connection, TOPIC, 1)[3:])
        harness.require(found == [(b"reject", b"REJECT"), (b"release", b"RELEASE")], f"two redrives have appended {found}")

    harness.retry("the redrive", sent_back, 10)
    print("2 records got dead letters, and were sent back once")
