"""The clients of test_tiered.py: a transactional writer that remembers what it committed, and two readers."""

import random
import subprocess
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

import crc32c
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

import harness
from application import JVM
from commands import expect
from harness import CheckError
from secure_upgrade_clients import TIMEOUT_SECONDS
from secure_upgrade_clients import Writer as Transactions

TOPIC, PARTITIONS = "events", range(len(harness.SPREAD))
RECORD_BYTES = 50_000
ABORT_EVERY = 5
READ_TIMEOUT_SECONDS = 900


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: int
    checksum: int

    @classmethod
    def of(cls, message: Message) -> Record:
        return cls(message.partition() or 0, message.offset() or 0, message.timestamp()[1], crc32c.crc32c(message.value() or b""))


@dataclass
class Transaction:
    producer: Producer
    commits: bool
    records: list[Record] = field(default_factory=list)
    errors: list[KafkaError] = field(default_factory=list)

    def on_delivery(self, timestamp: int, checksum: int, error: KafkaError | None, message: Message) -> None:
        if error:
            self.errors.append(error)
        else:
            # The report of a retried batch has the batch's largest timestamp, as with Kafka.
            self.records.append(Record.of(message)._replace(timestamp=timestamp, checksum=checksum))


class Writer:
    """Two librdkafka producers take turns, so that their transactions overlap and some are open at every fault."""

    def __init__(self, bootstrap: str, transaction_bytes: int, committed: Sequence[Record] = ()) -> None:
        config = {"bootstrap.servers": bootstrap, "transaction.timeout.ms": TIMEOUT_SECONDS * 1000, "log_level": 0}
        config |= {"reconnect.backoff.max.ms": 500, "retry.backoff.max.ms": 200}
        self.idle = deque(Producer({**config, "transactional.id": f"writer-{index}"}) for index in range(2))
        for producer in self.idle:
            Transactions.complete(producer.init_transactions)
        self.open: deque[Transaction] = deque()
        self.records_each = max(transaction_bytes // RECORD_BYTES, len(PARTITIONS))
        self.noise = random.randbytes(20 * RECORD_BYTES)
        self.committed = list(committed)
        self.transactions = self.bytes = 0

    def write(self) -> None:
        """Begins a transaction, and returns while its records are in flight."""
        if not self.idle:
            self.end()
        self.transactions += 1
        transaction = Transaction(self.idle.popleft(), self.transactions % ABORT_EVERY != 0)
        transaction.producer.begin_transaction()
        for index in range(self.records_each):
            start = random.randrange(len(self.noise) - RECORD_BYTES)
            value, timestamp = self.noise[start : start + RECORD_BYTES], int(time.time() * 1000)
            on_delivery = partial(transaction.on_delivery, timestamp, crc32c.crc32c(value))
            transaction.producer.produce(TOPIC, value, partition=index % len(PARTITIONS), timestamp=timestamp, on_delivery=on_delivery)
        self.open.append(transaction)
        self.bytes += self.records_each * RECORD_BYTES

    def end(self) -> None:
        transaction = self.open.popleft()
        producer = transaction.producer
        # An abort would discard the records that are not sent yet.
        expect(not producer.flush(TIMEOUT_SECONDS) and not transaction.errors, f"producing failed: {transaction.errors[:1] or 'timed out'}")
        try:
            Transactions.complete(producer.commit_transaction if transaction.commits else producer.abort_transaction)
        except KafkaException as error:
            raise CheckError(f"ending a transaction: {error}") from None
        self.committed += transaction.records if transaction.commits else []
        self.idle.append(producer)

    def finish(self) -> list[Record]:
        """Ends all transactions. Returns the committed records, by partition and offset."""
        while self.open:
            self.end()
        return sorted(self.committed)


def consumer(bootstrap: str, group: str) -> Consumer:
    config = {"bootstrap.servers": bootstrap, "group.id": group, "isolation.level": "read_committed", "enable.partition.eof": True}
    config |= {"enable.auto.commit": False, "auto.offset.reset": "error", "fetch.queue.backoff.ms": 10, "log_level": 0}
    return Consumer(config)


def commit(bootstrap: str, group: str, offsets: Sequence[int]) -> None:
    member = consumer(bootstrap, group)
    member.commit(offsets=[TopicPartition(TOPIC, *position) for position in enumerate(offsets)], asynchronous=False)
    member.close()


def read_with_librdkafka(bootstrap: str, group: str | None = None) -> list[Record]:
    """From offset 0, or as a member of `group` from its committed offsets."""
    reader = consumer(bootstrap, group or "unused")
    if group:
        reader.subscribe([TOPIC])
    else:
        reader.assign([TopicPartition(TOPIC, partition, 0) for partition in PARTITIONS])
    found: list[Record] = []
    unfinished, deadline = set(PARTITIONS), time.monotonic() + READ_TIMEOUT_SECONDS
    while unfinished:
        expect(time.monotonic() < deadline, f"librdkafka cannot read partitions {sorted(unfinished)} to the end")
        if (message := reader.poll(1)) is None:
            continue
        if error := message.error():
            expect(error.code() == KafkaError._PARTITION_EOF, f"librdkafka reports {error}")
            unfinished.discard(message.partition() or 0)
        else:
            found.append(Record.of(message))
    reader.close()
    return found


def read_with_java(bootstrap: str, log: Path) -> list[Record]:
    with log.open("ab") as errors:
        done = subprocess.run([JVM, "Checksums", bootstrap, TOPIC], stdout=subprocess.PIPE, stderr=errors, timeout=READ_TIMEOUT_SECONDS)
    expect(done.returncode == 0, f"the Java reader exited with code {done.returncode}, see {log.name}")
    return [Record(*map(int, line.split())) for line in done.stdout.splitlines()]


def expect_records(reader: str, found: Sequence[Record], expected: Sequence[Record]) -> None:
    """The order within each partition counts."""
    if sorted(found, key=lambda record: record.partition) != list(expected):
        missing, extra = sorted(set(expected) - set(found)), sorted(set(found) - set(expected))
        raise CheckError(f"{reader} read {len(found)} records instead of {len(expected)}; missing {missing[:3]}, unexpected {extra[:3]}")
