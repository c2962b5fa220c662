"""The rows of what a broker does by itself: idling, rolling and compacting segments, and starting."""

import contextlib
import itertools
import re
import signal
import time
from functools import partial

import records
from comparison import client, usage
from comparison.peers import FSYNC, KAFKA
from harness import BROKER_RESOURCE, TOPIC_RESOURCE, Settings, require, retry
from security import expect

from . import groups
from .apis import an_hour_ago, write
from .node import REQUEST_SECONDS, Node
from .row import HALF, SAME, Rounds, Row, Work

OWN_PORTS = 20
PARTITIONS = 200


def own_node(usual: Node, settings: Settings | None = None) -> contextlib.AbstractContextManager[Node]:
    options = usual.options
    return Node(FSYNC, options.klamm, options.port + OWN_PORTS, options, settings).running()


def idle(node: Node, partitions: int) -> Rounds:
    def wait() -> Work:
        time.sleep(seconds := 6 * node.options.seconds)
        return Work(seconds)

    node.ask("Produce", **write(node, node.new_topic(partitions), partitions, records.batch([b"value"], at=an_hour_ago())))
    node.settle()
    while True:
        yield wait


def roll(node: Node, partitions: int) -> Rounds:
    """One request makes every partition roll, because of its timestamp."""
    topic, start = node.new_topic(partitions, {"segment.ms": 1000}), an_hour_ago()

    def append(step: int) -> Work:
        node.ask("Produce", **write(node, topic, partitions, records.batch([b"value"], at=start + 2000 * step)))
        return Work(partitions)

    append(0)
    for step in itertools.count(1):
        yield partial(append, step)
        expect("the number of segments", len(node.segments(topic, 1)), (step + 1) * partitions)


def hurry_cleaner(node: Node) -> None:
    node.cluster.alter(BROKER_RESOURCE, "", "log.cleaner.backoff.ms", 100)
    node.undo.callback(node.cluster.alter, BROKER_RESOURCE, "", "log.cleaner.backoff.ms", 15_000)


def require_clean(node: Node, topic: str, partition: int, offset: int) -> None:
    if node.name == KAFKA:
        file, pattern = "cleaner-offset-checkpoint", rf"^{re.escape(topic)} {partition} (\d+)"
    else:
        file, pattern = f"{topic}-{partition}/compaction-checkpoint", r"^\d+ (\d+)"
    found = re.search(pattern, (node.cluster.data(1) / file).read_text(), re.MULTILINE)
    require(found and int(found[1]) >= offset, "it is dirty")


def compact(node: Node, topic: str, ends: list[int], units: int) -> Work:
    """Enables compaction, and waits until it has reached these offsets."""
    node.cluster.alter(TOPIC_RESOURCE, topic, "cleanup.policy", "compact")
    for partition, end in enumerate(ends):
        retry(f"compacting {topic}-{partition}", partial(require_clean, node, topic, partition, end), REQUEST_SECONDS)
    return Work(units)


def compact_keys(node: Node, keys: int) -> Rounds:
    """No key repeats."""
    hurry_cleaner(node)
    while True:
        topic = node.new_topic(1, {"segment.ms": 60_000, "min.cleanable.dirty.ratio": 0.01})
        client.fill(node, topic, keys, size=24, keys=keys)
        # A later record closes the segment.
        node.ask("Produce", **write(node, topic, 1, records.batch([b"value"], keys=[b"key"], at=int(time.time() + 120) * 1000)))
        yield partial(compact, node, topic, [keys], keys)
        node.delete_topics()


def compact_partitions(node: Node, partitions: int) -> Rounds:
    hurry_cleaner(node)
    topic, start = node.new_topic(partitions, {"segment.ms": 1000, "min.cleanable.dirty.ratio": 0}), an_hour_ago()
    for step in itertools.count():
        node.cluster.alter(TOPIC_RESOURCE, topic, "cleanup.policy", "delete")
        batch = records.batch([b"old", b"new"], keys=[b"key"] * 2, at=start + 2000 * step)
        node.ask("Produce", **write(node, topic, partitions, batch))
        if step:
            yield partial(compact, node, topic, [2 * step] * partitions, partitions)


def start(node: Node, count: int) -> Rounds:
    """From exec until the coordinators have loaded."""

    def load() -> Work:
        # ListGroups would cost more than the load.
        node.insist("OffsetFetch", groups=[{"groupId": name, "topics": None} for name in names[:500]])
        return Work(count, cpu_seconds=usage.cpu_seconds(node.pid))

    names, _ = groups.create_groups(node, count)
    while True:
        node.cluster.signal(1, signal.SIGTERM)
        node.cluster.start_brokers()
        yield load


ROWS = [
    Row("Idle", PARTITIONS, "partitions", "second", idle, HALF),
    Row("Roll segments", PARTITIONS, "partitions", "segment", roll, SAME, is_per_item=True),
    Row("Compact keys", 100_000, "keys", "key", compact_keys, SAME, is_per_item=True),
    Row("Compact partitions", 100, "partitions", "partition", compact_partitions, is_per_item=True),
    Row("Start", 2000, "groups", "group", start, own_node=own_node, is_per_item=True),
]
