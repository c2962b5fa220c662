"""The rows that produce and fetch records."""

import contextlib
from dataclasses import dataclass, replace
from functools import partial

from cluster import PLAINTEXT
from comparison import client, disk, memory, mixed
from comparison.client import JAVA, KIB, LINGER_0, RECORD_OVERHEAD_BYTES
from comparison.disk import MIB
from comparison.load import RATE
from comparison.results import Figures
from security import Listener, expect

from . import generator
from .node import REQUEST_SECONDS, TLS, Node
from .row import HALF, SAME, Rounds, Row, Work

PARTITIONS, MANY_PARTITIONS = 6, 100
# Java's `max.request.size`.
REQUEST_BYTES = 1_000_000


def round_bytes(node: Node) -> int:
    """The most that a round writes, and the size of a backlog."""
    return (32 if node.options.quick else 256) * MIB


@dataclass(frozen=True)
class Records:
    values: str
    value_bytes: int
    # Before compression. A batch has at least one record.
    batch_bytes: int = 64 * KIB
    codec: str = "none"
    is_single: bool = False

    def count(self, size: int) -> int:
        return max(1, size // (self.value_bytes + RECORD_OVERHEAD_BYTES))

    def producing(
        self, node: Node, topic: str, listener: Listener = PLAINTEXT, connections: int = 4
    ) -> contextlib.AbstractContextManager[generator.Run]:
        flags = {"values": self.values, "value-bytes": self.value_bytes, "codec": self.codec}
        flags |= {"batch-records": self.count(self.batch_bytes), "connections": generator.CONNECTIONS if self.is_single else connections}
        flags |= {"request-batches": 1 if self.is_single else REQUEST_BYTES // max(self.batch_bytes, self.value_bytes)}
        return generator.started(node, "produce", topic, *(f"--{name}={value}" for name, value in flags.items()), listener=listener)

    def fill(self, node: Node, topic: str, size: int) -> int:
        """Returns the number of records."""
        with self.producing(node, topic, connections=1) as run:
            return int(run(REQUEST_SECONDS, self.count(size)).units)


SINGLE = Records("json", 100, 0, is_single=True)
SMALL, EVENTS = Records("json", 100), Records("json", 500)
RANDOM, LARGE = Records("random", KIB), Records("random", 100 * KIB)
SMALL_BATCHES = replace(RANDOM, batch_bytes=5 * KIB)


def page_cache(node: Node) -> contextlib.AbstractContextManager[None]:
    return contextlib.nullcontext() if node.options.quick else memory.reserved(round_bytes(node))


def produce(records: Records, node: Node, partitions: int, stored_as: str = "producer", listener: Listener = PLAINTEXT) -> Rounds:
    topic = node.new_topic(partitions, {"compression.type": stored_as})
    acknowledged = 0.0

    def write() -> Work:
        nonlocal acknowledged
        work = run(node.options.seconds, records.count(round_bytes(node)))
        acknowledged += work.units
        return work

    # A request takes tens of milliseconds to recompress, so that more of them would only lengthen the round.
    with records.producing(node, topic, listener, 4 if stored_as == "producer" else 1) as run:
        while True:
            with page_cache(node):
                yield write
            expect("the records in the log", node.records_in(topic, partitions), acknowledged)


def append(node: Node, _: int) -> Rounds:
    """Durable appends to six files, without a broker."""

    def write() -> Work:
        size = round_bytes(node)
        return Work(RANDOM.count(size), size / MIB / disk.append_rate(node.folder, size))

    while True:
        with page_cache(node):
            yield write


def fetch(records: Records, partition_bytes: int, node: Node, partitions: int, listener: Listener = PLAINTEXT) -> Rounds:
    """The backlog is in the page cache."""
    records.fill(node, topic := node.new_topic(partitions), round_bytes(node))
    node.settle()
    return generator.rounds(node, "fetch", topic, "--connections=6", f"--partition-bytes={partition_bytes}", listener=listener)


def transactions(node: Node, partitions: int) -> Rounds:
    return generator.rounds(node, "transact", node.new_topic(partitions), "--connections=64")


def percentile(figures: Figures, key: str) -> Work:
    return Work(1, figures[key] / 1000, figures.get("broker_cpu_s_per_million", 0) / 1e6)


def latency(key: str, properties: list[str], node: Node, partitions: int) -> Rounds:
    topic, seconds = node.new_topic(partitions), 4 * node.options.seconds
    # The first write to a partition costs more.
    SMALL_BATCHES.fill(node, topic, partitions * SMALL_BATCHES.batch_bytes)
    disk.wait_until_calm(node.folder, 0 if node.options.quick else seconds)
    while True:
        yield lambda: percentile(client.end_to_end(node, topic, RATE, seconds / 2, seconds, LINGER_0, *properties), key)


def cold_read(node: Node, _: int) -> Rounds:
    while True:
        yield lambda: percentile(mixed.cold_backlog(node, 4 * round_bytes(node)), "p50_ms")


def produce_row(name: str, records: Records, size: int = PARTITIONS, stored_as: str = "producer", listener: Listener = PLAINTEXT) -> Row:
    return Row(f"Produce {name}", size, "partitions", "record", partial(produce, records, stored_as=stored_as, listener=listener), HALF)


def latency_row(name: str, size: int, key: str, *properties: str) -> Row:
    return Row(f"Latency {name}", size, "partitions", "record", partial(latency, key, list(properties)), SAME, is_timed=True)


# Many small requests, so that the JVM compiles the paths that large ones take too rarely.
WARM_UP = [partial(produce, SINGLE), partial(fetch, SMALL_BATCHES, 16 * KIB)]
ROWS = [
    produce_row("100 B, one per request", SINGLE),
    produce_row("100 B JSON", SMALL),
    produce_row("1 KiB random", RANDOM),
    produce_row("100 KiB random", LARGE),
    produce_row("1 KiB, small batches", SMALL_BATCHES, MANY_PARTITIONS),
    produce_row("1 KiB, TLS", RANDOM, listener=TLS),
    *(produce_row(f"JSON, {codec}", replace(EVENTS, codec=codec)) for codec in ("gzip", "snappy", "lz4", "zstd")),
    *(produce_row(f"random, {codec}", replace(RANDOM, codec=codec)) for codec in ("lz4", "zstd")),
    *(produce_row(f"JSON, stored as {codec}", EVENTS, stored_as=codec) for codec in ("gzip", "snappy", "lz4", "zstd")),
    replace(produce_row("1 KiB", RANDOM), target=0.9, peer=("disk", append), is_timed=True, grows=False),
    Row("Fetch backlog", PARTITIONS, "partitions", "record", partial(fetch, RANDOM, MIB), SAME),
    Row("Fetch backlog, small batches", MANY_PARTITIONS, "partitions", "record", partial(fetch, SMALL_BATCHES, MIB), SAME),
    Row("Fetch 16 KiB per partition", PARTITIONS, "partitions", "record", partial(fetch, SMALL_BATCHES, 16 * KIB), HALF),
    Row("Fetch backlog, TLS", PARTITIONS, "partitions", "record", partial(fetch, RANDOM, MIB, listener=TLS), HALF),
    Row("Transaction", 3, "partitions", "commit", transactions, SAME),
    latency_row("p50, librdkafka", PARTITIONS, "p50_ms"),
    latency_row("p99, librdkafka", MANY_PARTITIONS, "p99_ms"),
    replace(latency_row("p50, Java", PARTITIONS, "p50_ms", JAVA), grows=False),
    Row("Latency p50 during a cold read", PARTITIONS, "partitions", "record", cold_read, SAME, is_timed=True, grows=False),
]
