"""Writes numbered orders, reads them back, and exits with status 1 unless each was written exactly once.

On a healthy cluster both versions pass. Under `klamm dev --chaos` only the one with --fixed does. See docs/testing/applications.md.
"""

import argparse
import sys
import time
import uuid

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

PARTITIONS = 6
TIMEOUT_SECONDS = 60
# The clients would log every closed connection.
QUIET = {"log_level": 2}


def buggy_producer(bootstrap: str) -> Producer:
    """If a response is lost, this producer sends the batch again, and the broker appends it again."""
    return Producer({"bootstrap.servers": bootstrap, "acks": "all", **QUIET})


def fixed_producer(bootstrap: str) -> Producer:
    """Batches carry sequence numbers, by which the broker recognizes a retry. In librdkafka this is off by default."""
    return Producer({"bootstrap.servers": bootstrap, "acks": "all", "enable.idempotence": True, **QUIET})


class Audit:
    """Reads the topic, and ends the program at the first order that it finds at two offsets."""

    def __init__(self, bootstrap: str, topic: str) -> None:
        self.started = time.monotonic()
        self.offsets: dict[bytes | None, int | None] = {}
        self.consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "enable.auto.commit": False, **QUIET})
        self.consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])

    def elapsed(self) -> float:
        return time.monotonic() - self.started

    def read(self, seconds: float) -> None:
        for record in self.consumer.consume(1000, seconds):
            if record.error():
                continue
            first = self.offsets.setdefault(record.value(), record.offset())
            if first != record.offset():
                order, place = (record.value() or b"").decode(), f"offsets {first} and {record.offset()} of partition {record.partition()}"
                sys.exit(f"DUPLICATE after {self.elapsed():.1f} s: {order} is at {place}")


def create_topic(bootstrap: str) -> str:
    topic = f"orders-{uuid.uuid4().hex[:8]}"
    admin = AdminClient({"bootstrap.servers": bootstrap, **QUIET})
    deadline = time.monotonic() + TIMEOUT_SECONDS
    # A failed request may have created the topic all the same.
    while error := admin.create_topics([NewTopic(topic, PARTITIONS)], request_timeout=10)[topic].exception():
        if error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS:
            break
        if time.monotonic() > deadline:
            sys.exit(f"cannot create a topic at {bootstrap}: {error}")
        time.sleep(0.2)
    return topic


def check_delivery(error: KafkaError | None, _: Message) -> None:
    if error:
        sys.exit(f"an order was not delivered: {error}")


def send(producer: Producer, topic: str, order: int) -> None:
    producer.produce(topic, f"order {order}".encode(), partition=order % PARTITIONS, on_delivery=check_delivery)
    producer.poll(0)


def flush(producer: Producer) -> None:
    if producer.flush(TIMEOUT_SECONDS):
        sys.exit(f"some orders were not acknowledged within {TIMEOUT_SECONDS} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bootstrap", default="127.0.0.1:9092", help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=30, help="how long to write (default: %(default)s)")
    parser.add_argument("--fixed", action="store_true", help="use the idempotent producer")
    args = parser.parse_args()

    topic = create_topic(args.bootstrap)
    producer = fixed_producer(args.bootstrap) if args.fixed else buggy_producer(args.bootstrap)
    audit, orders = Audit(args.bootstrap, topic), 0
    while audit.elapsed() < args.seconds:
        send(producer, topic, orders)
        orders += 1
        audit.read(0.01)

    flush(producer)
    # One last order in each partition: once these are read, so is every retry of an earlier one.
    for _ in range(PARTITIONS):
        send(producer, topic, orders)
        orders += 1
    flush(producer)
    deadline = audit.elapsed() + TIMEOUT_SECONDS
    while len(audit.offsets) < orders:
        if audit.elapsed() > deadline:
            sys.exit(f"MISSING: read only {len(audit.offsets)} of {orders} acknowledged orders")
        audit.read(0.1)
    print(f"OK: each of {orders} orders was written exactly once")


if __name__ == "__main__":
    main()
