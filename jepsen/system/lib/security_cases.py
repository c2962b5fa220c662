"""The cases that test_security_clients gives to each client, and the client for librdkafka.

A client program reads a JSON array of cases from a file, runs them concurrently, and prints a JSON object with the outcome of each:
`ok`, or the error. The actions are:
  produce     writes the name of the case to the topic.
  consume     reads one record in the group, and commits.
  round-trip  does both, and compares.
  hold        writes a record, waits for `seconds` and writes another, without retries. It fails if the broker closes a connection.
              It does not write in between: on a busy machine, a request sent just before a session expires can arrive after that.
"""

import json
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

TIMEOUT_SECONDS = 30


@dataclass(frozen=True)
class Case:
    """An empty string means that a setting is not used. `authority` and `keystore` are PEM files."""

    name: str
    action: str
    topic: str
    group: str
    bootstrap: str
    authority: str
    keystore: str
    mechanism: str
    user: str
    secret: str
    seconds: float


class Librdkafka:
    """Runs one case."""

    def __init__(self, case: Case) -> None:
        self.case, self.deadline = case, time.monotonic() + TIMEOUT_SECONDS
        self.errors: list[KafkaError] = []
        self.connects = 0
        protocol = ("SASL_" if case.mechanism else "") + ("SSL" if case.authority else "PLAINTEXT")
        self.config: dict[str, Any] = {"bootstrap.servers": case.bootstrap, "security.protocol": protocol, "log_level": 0}
        self.config["error_cb"] = self.errors.append
        if case.authority:
            self.config["ssl.ca.location"] = case.authority
        if case.keystore:
            self.config |= {"ssl.key.location": case.keystore, "ssl.certificate.location": case.keystore}
        if case.mechanism == "OAUTHBEARER":
            self.config |= {"sasl.mechanism": case.mechanism, "oauth_cb": lambda _: (case.secret, time.time() + 3600)}
        elif case.mechanism:
            self.config |= {"sasl.mechanism": case.mechanism, "sasl.username": case.user, "sasl.password": case.secret}

    def outcome(self) -> str:
        try:
            if self.case.action != "consume":
                self.produce()
            if self.case.action in ("consume", "round-trip"):
                self.consume()
        except (KafkaException, RuntimeError) as error:
            return str(error)
        return "ok"

    def check(self) -> None:
        # librdkafka also reports this when it replaces its bootstrap connection.
        if errors := [error for error in self.errors if error.code() != KafkaError._ALL_BROKERS_DOWN]:
            raise KafkaException(errors[0])
        if time.monotonic() > self.deadline:
            raise RuntimeError("timed out")

    def count_connects(self, statistics: str) -> None:
        self.connects = max((broker["connects"] for broker in json.loads(statistics)["brokers"].values()), default=0)

    def produce(self) -> None:
        delivered = threading.Event()

        def report(error: KafkaError | None, _: Message) -> None:
            if error:
                self.errors.append(error)
            delivered.set()

        holding = {"retries": 0, "statistics.interval.ms": 100, "stats_cb": self.count_connects}
        producer = Producer(self.config | (holding if self.case.action == "hold" else {"enable.idempotence": True}))

        def send() -> None:
            delivered.clear()
            producer.produce(self.case.topic, self.case.name.encode(), on_delivery=report)
            poll_until(delivered.is_set)

        def poll_until(condition: Callable[[], bool]) -> None:
            while not condition():
                producer.poll(0.1)
                self.check()

        send()
        if self.case.action == "hold":
            end = time.monotonic() + self.case.seconds
            poll_until(lambda: time.monotonic() > end)
            send()
        if self.connects > 1:
            raise RuntimeError(f"connected {self.connects} times")

    def consume(self) -> None:
        consumer = Consumer(self.config | {"group.id": self.case.group, "auto.offset.reset": "earliest", "enable.auto.commit": False})
        try:
            consumer.subscribe([self.case.topic])
            while (message := consumer.poll(0.1)) is None:
                self.check()
            if message.error():
                raise KafkaException(message.error())
            if message.value() != self.case.name.encode():
                raise RuntimeError(f"read {message.value()!r}")
            consumer.commit(asynchronous=False)
        finally:
            consumer.close()


def run_librdkafka(cases: list[Case]) -> dict[str, str]:
    with ThreadPoolExecutor(len(cases)) as pool:
        return dict(pool.map(lambda case: (case.name, Librdkafka(case).outcome()), cases))
