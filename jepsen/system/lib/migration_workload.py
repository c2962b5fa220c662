"""Clients that keep working while the nodes of a cluster are replaced, and the verdict on what they wrote."""

import itertools
import json
import math
import os
import subprocess
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

import harness
from application import JVM
from cluster import Cluster
from harness import CheckError, require, retry

PARTITIONS = 6
KEYS = 50
# With more, librdkafka can write a batch twice after a new Kafka leader has answered OUT_OF_ORDER_SEQUENCE_NUMBER.
PRODUCER = {"enable.idempotence": True, "max.in.flight": 1, "message.timeout.ms": 120_000}
BACKOFFS = {"reconnect.backoff.max.ms": 500, "retry.backoff.max.ms": 200}
TOPICS: dict[str, harness.Settings] = {
    "plain": {},
    "pipelined": {},
    "transactions-a": {"segment.ms": 5000},
    "transactions-b": {"cleanup.policy": "compact", "segment.ms": 5000, "min.cleanable.dirty.ratio": 0.01},
    "table": {"cleanup.policy": "compact", "segment.ms": 2000, "min.cleanable.dirty.ratio": 0.01},
}
TRANSACTIONAL = [(topic, partition) for topic in ("transactions-a", "transactions-b") for partition in range(PARTITIONS)]


class JavaProducer(threading.Thread):
    """Kafka's verifiable producer, idempotent and with five requests in flight. Its keys spread the records over all partitions."""

    def __init__(self, cluster: Cluster, failures: list[str]) -> None:
        super().__init__(daemon=True)
        self._failures, self._is_stopping = failures, False
        # The offset of each value. Retries can make the acknowledgements arrive in another order than the records were sent in.
        self.acknowledged: dict[int, dict[bytes, int]] = {partition: {} for partition in range(PARTITIONS)}
        self.successes: dict[int, list[float]] = {partition: [0] for partition in range(PARTITIONS)}
        settings: dict[str, object] = {"enable.idempotence": "true", "max.in.flight.requests.per.connection": 5, "retries": 2**31 - 1}
        # Small batches keep several in flight for one partition.
        settings |= {"linger.ms": 0, "batch.size": 256, **BACKOFFS, **cluster.access.java()}
        config = harness.write_properties(cluster.folder / "java.properties", settings)
        command: list[str | Path] = [JVM, "org.apache.kafka.tools.VerifiableProducer", "--topic", "pipelined", "--command-config", config]
        command += ["--bootstrap-server", cluster.librdkafka_config()["bootstrap.servers"]]
        command += ["--throughput", "200", "--repeating-keys", str(KEYS)]
        # The client is the same release whichever the brokers are.
        environment = os.environ | {"CI_KAFKA_VERSION": ""}
        with config.with_suffix(".log").open("ab") as log:
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=environment)
        self.start()

    def run(self) -> None:
        for event in (json.loads(line) for line in self._process.stdout or () if line.startswith(b"{")):
            if event["name"] == "producer_send_success":
                self.acknowledged[event["partition"]][event["value"].encode()] = event["offset"]
                self.successes[event["partition"]].append(time.monotonic())
            # SIGTERM closes the producer while its main thread may still be sending.
            elif event["name"] == "producer_send_error" and not (self._is_stopping and "close" in str(event["message"])):
                self._failures.append(f"a write of the Java producer failed: {event}")
        if not self._is_stopping:
            self._failures.append("the Java producer has exited")

    def finish(self) -> None:
        self._is_stopping = True
        self._process.terminate()
        self.join()


class Workload:
    def __init__(self, cluster: Cluster, protocols: list[str]) -> None:
        for topic, settings in TOPICS.items():
            cluster.create(topic, harness.SPREAD * (PARTITIONS // 3), settings)
        self._config, self._stop = cluster.librdkafka_config() | BACKOFFS, threading.Event()
        self._failures: list[str] = []
        # When each client has succeeded.
        self._successes: dict[str, list[float]] = defaultdict(list)
        self._written = 0
        self._table: dict[bytes, bytes | None] = {}
        # By transaction: whether it was committed, or None if its producer never learned that.
        self._outcomes: dict[bytes, bool | None] = {}
        self._consumed: dict[str, set[tuple[int, bytes]]] = {protocol: set() for protocol in protocols}
        self._java = JavaProducer(cluster, self._failures)
        self._writers = [self._spawn(self._write), *(self._spawn(self._transact, name) for name in "abc")]
        for protocol in protocols:
            self._spawn(self._consume, protocol)

    def _spawn(self, work: Callable[..., None], *arguments: str) -> threading.Thread:
        def run() -> None:
            try:
                work(*arguments)
            except (KafkaException, CheckError) as error:
                self._failures.append(f"{work.__name__}{arguments}: {error}")

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _write(self) -> None:
        producer = Producer(self._config | PRODUCER)

        def delivered(error: KafkaError | None, message: Message) -> None:
            if error:
                self._failures.append(f"an idempotent write failed: {error}")
            elif message.topic() == "plain":
                self._successes[f"writes to plain-{message.partition()}"].append(time.monotonic())

        while not self._stop.is_set():
            value, key = b"%d" % self._written, self._written % KEYS
            for partition in range(PARTITIONS):
                producer.produce("plain", value, partition=partition, on_delivery=delivered)
            self._table[b"%d" % key] = stored = None if self._written % 7 == 0 else value
            producer.produce("table", stored, b"%d" % key, partition=key % PARTITIONS, on_delivery=delivered)
            self._written += 1
            producer.poll(0)
            time.sleep(0.05)
        if producer.flush(120):
            raise CheckError("some writes were never acknowledged")

    def _transact(self, name: str) -> None:
        producer = None
        for number in itertools.count():
            if producer is None:
                producer = Producer(self._config | PRODUCER | {"transactional.id": name, "message.timeout.ms": 60_000})
                producer.init_transactions(120)
            if self._stop.wait(0.1):
                return
            key, commits = b"%s%d" % (name.encode(), number), number % 2 == 0
            self._outcomes[key] = None if commits else False
            try:
                producer.begin_transaction()
                for topic, partition in TRANSACTIONAL:
                    producer.produce(topic, b"x", key, partition=partition)
                producer.flush(60)
                (producer.commit_transaction if commits else producer.abort_transaction)(60)
                self._outcomes[key] = commits
                self._successes[f"transactions of {name}"].append(time.monotonic())
            except KafkaException:
                producer = None

    def _consume(self, protocol: str) -> None:
        settings = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500}
        consumer = Consumer(self._config | settings)
        consumer.subscribe(["plain"])
        while True:
            for message in consumer.consume(1000, 0.1):
                if not message.error():
                    self._consumed[protocol].add((message.partition() or 0, message.value() or b""))
                    self._successes[f"reads of the {protocol} group"].append(time.monotonic())

    def wait_for_progress(self) -> None:
        since = time.monotonic()

        def attempt() -> None:
            if self._failures:
                raise CheckError("; ".join(self._failures[:3]))
            require(len(self._successes) == PARTITIONS + 3 + len(self._consumed), f"only these have begun: {list(self._successes)}")
            stuck = [name for name, times in list(self._successes.items()) if times[-1] < since]
            stuck += [f"writes to pipelined-{partition}" for partition, times in self._java.successes.items() if times[-1] < since]
            require(not stuck, f"no progress of {stuck}")

        retry("waiting for the clients", attempt, 120)

    def longest_pause(self, since: float, until: float = math.inf) -> tuple[float, float, str]:
        """Its length, its start and its client, among the pauses that overlap this period."""
        pauses = ((start, end, name) for name, times in list(self._successes.items()) for start, end in itertools.pairwise(times))
        return max((end - start, start, name) for start, end, name in pauses if end > since and start < until)

    def writes(self, partition: int) -> dict[str, list[float]]:
        """When each idempotent producer has succeeded in this partition of its topic."""
        return {"librdkafka": self._successes[f"writes to plain-{partition}"], "Java": self._java.successes[partition]}

    def _read(self, topic: str) -> dict[int, list[tuple[bytes | None, bytes | None]]]:
        """The committed keys and values of each partition."""
        consumer = Consumer(self._config | {"group.id": "verdict", "enable.partition.eof": True, "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, partition, -2) for partition in range(PARTITIONS)])
        found: dict[int, list[tuple[bytes | None, bytes | None]]] = {partition: [] for partition in range(PARTITIONS)}
        unfinished, deadline = set(found), time.monotonic() + 120
        while unfinished:
            if time.monotonic() > deadline:
                raise CheckError(f"cannot read {topic} to its end")
            for message in consumer.consume(10_000, 0.2):
                if (error := message.error()) is None:
                    found[message.partition() or 0].append((message.key(), message.value()))
                elif error.code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(message.partition() or 0)
        consumer.close()
        return found

    def finish(self) -> str:
        """Ends the writers, verifies their records, and returns a summary."""
        self._stop.set()
        self._java.finish()
        for thread in self._writers:
            thread.join()
        if self._failures:
            raise CheckError("; ".join(self._failures[:3]))
        return self.verify()

    def verify(self) -> str:
        expected = [b"%d" % number for number in range(self._written)]
        for partition, records in self._read("plain").items():
            if [value for _, value in records] != expected:
                raise CheckError(f"plain-{partition} has {len(records)} records that differ from the {len(expected)} acknowledged ones")
        for partition, records in self._read("pipelined").items():
            offsets = self._java.acknowledged[partition]
            if [value for _, value in records] != (sent := sorted(offsets, key=int)):
                raise CheckError(f"pipelined-{partition} has {len(records)} records that differ from the {len(sent)} acknowledged ones")
            if [offsets[value] for value in sent] != list(range(len(sent))):
                raise CheckError(f"pipelined-{partition} has records at other offsets than were acknowledged")
        table = {key: value for records in self._read("table").values() for key, value in records}
        if {key: value for key, value in table.items() if value} != {key: value for key, value in self._table.items() if value}:
            raise CheckError("the compacted topic does not have the last value of each key")
        retry("verifying the transactions", self._verify_transactions, 30)
        groups, total = self._consumed.values(), PARTITIONS * self._written
        retry("waiting for the groups", lambda: require(all(len(it) == total for it in groups), "records are missing"))
        outcomes = Counter(self._outcomes.values())
        transactions = f"{outcomes[True]} committed, {outcomes[False]} aborted and {outcomes[None]} undecided transactions"
        return f"{total} records of librdkafka, {sum(map(len, self._java.acknowledged.values()))} of Java, {transactions}"

    def _verify_transactions(self) -> None:
        """The last markers may still be on their way, so a missing record is retried."""
        seen = {(topic, partition): records for topic in dict(TRANSACTIONAL) for partition, records in self._read(topic).items()}
        counts = {partition: Counter(key for key, _ in records) for partition, records in seen.items()}
        for key, outcome in self._outcomes.items():
            copies = {counts[partition][key] for partition in TRANSACTIONAL}
            if max(copies) > (outcome is not False):
                raise CheckError(f"transaction {key.decode()} ({outcome=}) is visible up to {max(copies)} times in a partition")
            require(copies == {1} or (copies == {0} and not outcome), f"transaction {key.decode()} ({outcome=}) is incomplete")
