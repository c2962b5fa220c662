"""Checks that a Kafka Streams application with exactly_once_v2 produces exact counts while brokers and the application are killed.

Two instances count words on three nodes. The kills alternate between an instance and a node, and every word's count must advance after
each. In the end, a read_committed consumer must see each word's counts as 1, 2, ..., N, where N is how often the word was produced.
"""

import contextlib
import random
import threading
import time
from collections import Counter, defaultdict

from confluent_kafka import Consumer, Producer, TopicPartition

import harness
import transactions
from application import Application
from harness import CheckError, Cluster, require, retry

WORDS = [f"word-{n}" for n in range(20)]
INSTANCES = 2
# Faster failover than by default, so that a kill takes seconds.
SETTINGS = transactions.SETTINGS | {"broker.heartbeat.interval.ms": 500, "broker.session.timeout.ms": 3000}


class Source(threading.Thread):
    """An idempotent producer of about 500 words per second."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(daemon=True)
        self.stop = threading.Event()
        self.counts: Counter[str] = Counter()
        config = {"enable.idempotence": True, "linger.ms": 20, "reconnect.backoff.max.ms": 500, "log_level": 0}
        self.producer = Producer({"bootstrap.servers": bootstrap, **config})

    def run(self) -> None:
        while not self.stop.wait(0.02):
            for word in random.choices(WORDS, k=10):
                self.producer.produce("words", word.encode(), partition=random.choice(transactions.PARTITIONS))
                self.counts[word] += 1
            self.producer.poll(0)

    def finish(self) -> None:
        self.stop.set()
        self.join()
        if undelivered := self.producer.flush(60):
            raise CheckError(f"{undelivered} words were not delivered")


class Sink:
    """A read_committed consumer that follows the counts throughout, and fails at the first that is repeated or skipped."""

    def __init__(self, bootstrap: str) -> None:
        self.counts: Counter[str] = Counter()
        config = {"group.id": "sink", "enable.auto.commit": False, "auto.offset.reset": "error", "reconnect.backoff.max.ms": 500}
        self.consumer = Consumer({"bootstrap.servers": bootstrap, "isolation.level": "read_committed", "log_level": 0, **config})
        self.consumer.assign([TopicPartition("counts", partition, 0) for partition in transactions.PARTITIONS])

    def poll(self) -> None:
        for message in self.consumer.consume(100_000, 0.1):
            if message.error():
                raise CheckError(f"reading the counts: {message.error()}")
            word, count = (message.key() or b"").decode(), int(message.value() or b"")
            self.counts[word] += 1
            transactions.expect(f"count of {word} at counts-{message.partition()} offset {message.offset()}", count, self.counts[word])


def catch_up(cluster: Cluster, instances: list[Application], source: Source, sink: Sink) -> None:
    """Waits until the words produced so far have been counted."""
    target = Counter({word: max(source.counts[word], 1) for word in WORDS})

    def attempt() -> None:
        if not (source.is_alive() or source.stop.is_set()):
            raise CheckError("the producer of words has failed")
        for instance in instances:
            instance.check_running()
        if exited := cluster.exited():
            raise CheckError(f"nodes exited (node: exit code): {exited}")
        sink.poll()
        require(sink.counts >= target, f"{(target - sink.counts).total()} words are not counted")

    retry("waiting for the counts", attempt, 120)


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test, or .ci/kafka/node")
    parser.add_argument("--kills", type=int, default=20, help="of instances and nodes together (default: %(default)s)")
    parser.add_argument("--original-protocol", action="store_true", help="lower transaction.version to 0 first")
    args = parser.parse_args()

    with harness.workspace() as folder, Cluster(args.klamm, folder, args.port, SETTINGS) as cluster, contextlib.ExitStack() as stack:
        cluster.start_brokers()
        if args.original_protocol:
            transactions.set_version(cluster, 0)
        for topic in ("words", "counts"):
            cluster.create(topic, harness.SPREAD)
        names = [f"instance-{n}" for n in range(INSTANCES)]
        instances = [Application(folder / f"{name}.log", "WordCount", cluster.bootstrap, name, folder / name) for name in names]
        for instance in instances:
            stack.enter_context(instance)
        source, sink = Source(cluster.bootstrap), Sink(cluster.bootstrap)
        stack.callback(sink.consumer.close)
        stack.callback(source.stop.set)
        source.start()
        catch_up(cluster, instances, source, sink)

        for kill in range(args.kills):
            # At a random point of the commit interval, with all tasks running.
            time.sleep(random.uniform(0.5, 1))
            started, turn = time.monotonic(), kill // 2
            if kill % 2 == 0:
                victim = names[turn % INSTANCES]
                instances[turn % INSTANCES].kill()
                instances[turn % INSTANCES].start()
            else:
                # Each transaction coordinator in turn.
                node = cluster.leader(transactions.STATE_TOPIC, turn % len(transactions.PARTITIONS))
                victim = f"node {node}"
                cluster.signal(node)
                time.sleep(0.5)
                catch_up(cluster, instances, source, sink)
                cluster.start_brokers(node)
                cluster.wait_in_sync("words", "counts", transactions.STATE_TOPIC, "__consumer_offsets")
                cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
            time.sleep(0.5)
            catch_up(cluster, instances, source, sink)
            print(f"kill {kill + 1}: {victim}; caught up after {time.monotonic() - started:.0f} s", flush=True)

        source.finish()
        catch_up(cluster, instances, source, sink)
        stored = defaultdict(list)
        for records in transactions.read(cluster, "counts"):
            for word, count in records:
                stored[word].append(int(count))
        if wrong := [word for word in WORDS if stored[word] != list(range(1, source.counts[word] + 1))]:
            raise CheckError(f"the counts of {wrong} are not 1, 2, ..., N")
        total = source.counts.total()
        aborted = sum(map(len, transactions.read(cluster, "counts", "read_uncommitted"))) - total
    print(f"exact counts of {total} words after {args.kills} kills; {aborted} aborted counts were not visible")


if __name__ == "__main__":
    main()
