"""The healthy client of the overload check: an idempotent producer and a group of two consumers, in a process of their own."""

import gc
import multiprocessing
import os
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer

import harness
from harness import CheckError

RECORDS_PER_SECOND = 200
RECORD_BYTES = 512
PARTITIONS = len(harness.SPREAD)
CONSUMERS = 2
DRAIN_SECONDS = 20


@dataclass(frozen=True)
class Sample:
    """Times of one record. Latency counts from when it was due, so a stalled client omits nothing."""

    due: float
    acknowledged: float
    consumed: float


@dataclass(frozen=True)
class Outcome:
    samples: list[Sample]
    problems: list[str]


class Workload:
    def __init__(self, bootstrap: str, topic: str) -> None:
        self.bootstrap, self.topic = bootstrap, topic
        self.producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 0})
        # Times by record value.
        self.due: dict[bytes | None, float] = {}
        self.acknowledged: dict[bytes | None, float] = {}
        self.consumed: dict[bytes | None, float] = {}
        self.errors: list[str] = []

    def consume(self) -> None:
        settings: dict[str, Any] = {"group.id": "healthy", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500}
        consumer = Consumer(settings | {"bootstrap.servers": self.bootstrap, "on_commit": self.on_commit})
        consumer.subscribe([self.topic])
        while True:
            if (message := consumer.poll(1)) is None:
                continue
            if error := message.error():
                self.errors.append(f"consume failed with {error.name()}")
            else:
                self.consumed.setdefault(message.value(), time.monotonic())

    def on_commit(self, error: KafkaError | None, _: object) -> None:
        if error and error.name() != "_NO_OFFSET":
            self.errors.append(f"commit failed with {error.name()}")

    def on_delivery(self, error: KafkaError | None, message: Message) -> None:
        if error:
            self.errors.append(f"produce failed with {error.name()}")
        else:
            self.acknowledged[message.value()] = time.monotonic()

    def produce(self, due: float) -> None:
        while (left := due - time.monotonic()) > 0:
            # A shorter timeout is rounded to zero and would spin.
            self.producer.poll(max(left, 0.001))
        number = len(self.due)
        value = str(number).encode().ljust(RECORD_BYTES)
        self.due[value] = due
        self.producer.produce(self.topic, value, partition=number % PARTITIONS, on_delivery=self.on_delivery)

    def drain(self, since: float) -> Outcome:
        """Waits for the outstanding records. The samples are those that were due from `since` on."""
        deadline = time.monotonic() + DRAIN_SECONDS
        while min(len(self.acknowledged), len(self.consumed)) < len(self.due) and time.monotonic() < deadline:
            self.producer.poll(0.05)
        problems = [f"{error} ({count} times)" for error, count in Counter(self.errors).items()]
        complete = [value for value in self.acknowledged if value in self.consumed]
        if unacknowledged := len(self.due) - len(self.acknowledged):
            problems.append(f"{unacknowledged} of {len(self.due)} records were not acknowledged")
        if lost := len(self.acknowledged) - len(complete):
            problems.append(f"{lost} of {len(self.acknowledged)} acknowledged records were not consumed")
        samples = [Sample(self.due[value], self.acknowledged[value], self.consumed[value]) for value in complete]
        return Outcome([sample for sample in samples if sample.due >= since], problems)


def run(bootstrap: str, topic: str, log: Path, parent: Connection) -> None:
    """Sends one outcome after the warm-up, and another when the parent asks for it."""
    with log.open("w") as file:
        os.dup2(file.fileno(), sys.stderr.fileno())
    # Collection pauses would count as latency.
    gc.disable()
    workload = Workload(bootstrap, topic)
    for _ in range(CONSUMERS):
        threading.Thread(target=workload.consume, daemon=True).start()
    for _ in range(PARTITIONS):
        workload.produce(time.monotonic())
    parent.send(workload.drain(0))
    start = due = time.monotonic()
    while not parent.poll():
        workload.produce(due)
        due += 1 / RECORDS_PER_SECOND
    parent.send(workload.drain(start))


class HealthyClient:
    def __init__(self, bootstrap: str, topic: str, log: Path) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, other_end = context.Pipe()
        self._process = context.Process(target=run, args=(bootstrap, topic, log, other_end))
        self._process.start()
        other_end.close()

    def wait_ready(self) -> None:
        if problems := self._outcome().problems:
            raise CheckError(f"before any heavy input: {'; '.join(problems)}")

    def finish(self) -> Outcome:
        if self._process.is_alive():
            self._pipe.send(None)
        return self._outcome()

    def close(self) -> None:
        self._process.kill()
        self._process.join()

    def _outcome(self) -> Outcome:
        if not self._pipe.poll(2 * DRAIN_SECONDS):
            raise CheckError("the healthy client does not respond, see client.log")
        try:
            outcome: Outcome = self._pipe.recv()
        except EOFError:
            raise CheckError("the healthy client exited, see client.log") from None
        return outcome
