"""The clusters under comparison, and their topics."""

import contextlib
import os
import shutil
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from cluster import Cluster
from harness import CheckError, Settings, accepted, require, retry

from . import usage
from .tools import HERE

FSYNC, PAGE_CACHE, OLD, KAFKA = "fsync", "page-cache", "old", "kafka"
# In the order of the report.
TITLES = {FSYNC: "klamm (default, fsync)", PAGE_CACHE: "klamm (page-cache)", OLD: "old klamm (page-cache)", KAFKA: "Kafka"}
PARTITIONS, WIDE_PARTITIONS = 6, 1000
# The server.properties of Kafka's distribution, where it differs from the defaults. The last key lets topic deletion work from the start.
KAFKA_SETTINGS = {"num.recovery.threads.per.data.dir": 2, "log.initial.task.delay.ms": 1000}
# By default, the files of a deleted topic stay for a minute, and would be written back during another peer's case.
COMMON_SETTINGS = {"log.segment.delete.delay.ms": 500}
SETTLED_CORES, SETTLE_STEP_SECONDS, SETTLE_MAX_SECONDS = 0.25, 0.2, 3
SETTLED_SECTORS = 2048


class Peer:
    def __init__(self, name: str, binary: Path, folder: Path, port: int, count: int, more: Settings | None = None, **options: Any) -> None:
        """`options` are those of `Cluster`."""
        self.name, self.count = name, count
        settings: Settings = {"log.durability": FSYNC if name == FSYNC else PAGE_CACHE}
        if name == KAFKA:
            binary, settings = HERE / "kafka", KAFKA_SETTINGS
        settings = {**COMMON_SETTINGS, **settings, **(more or {})}
        self.cluster = Cluster(binary, folder, port, settings, count, node_settings=lambda node: {"broker.rack": f"r{node}"}, **options)

    def pids(self) -> list[int]:
        if exited := self.cluster.exited():
            raise CheckError(f"nodes have exited; exit codes by node: {exited}")
        return [process.pid for process in self.cluster.processes.values()]

    def spread(self, partitions: int) -> list[list[int]]:
        """Replicas on every node, with the leaders distributed evenly."""
        return [[(partition + replica) % self.count + 1 for replica in range(self.count)] for partition in range(partitions)]

    def segments(self, topic: str, node: int) -> list[Path]:
        return sorted(self.cluster.data(node).glob(f"{topic}-*/*.log"))

    @contextlib.contextmanager
    def topic(self, name: str, replicas: Sequence[Sequence[int]] | None = None, settings: Settings | None = None) -> Iterator[str]:
        """A topic, by default of six partitions, that is deleted at the end of the block."""
        topic = f"{name}.{time.monotonic_ns()}"
        self.cluster.create(topic, replicas or self.spread(PARTITIONS), settings)
        try:
            yield topic
        finally:
            self.delete(topic)

    def delete(self, topic: str) -> None:
        accepted(self.cluster.ask(None, "DeleteTopics", 5, topicNames=[topic], timeoutMs=5000)["responses"][0])

        def is_removed() -> None:
            require(not any(self.segments(topic, node) for node in self.cluster.ids), "its segments still exist")

        retry(f"deleting {topic}", is_removed)

    def settle(self) -> None:
        """Writes dirty pages back and waits for idle nodes and pending discards, so that the next case does not pay for the last."""
        os.sync()
        deadline = time.monotonic() + SETTLE_MAX_SECONDS
        while time.monotonic() < deadline:
            cpu, discarded = sum(map(usage.cpu_seconds, self.pids())), usage.discarded_sectors(self.cluster.folder)
            time.sleep(SETTLE_STEP_SECONDS)
            is_idle = sum(map(usage.cpu_seconds, self.pids())) - cpu <= SETTLED_CORES * SETTLE_STEP_SECONDS
            if is_idle and usage.discarded_sectors(self.cluster.folder) - discarded <= SETTLED_SECTORS:
                return


@contextlib.contextmanager
def running[P: Peer](peer: P, logs: Path) -> Iterator[P]:
    """Starts the cluster. The end of the block kills it, copies its nodes' logs to `logs` and deletes its data."""
    folder = peer.cluster.folder
    try:
        with peer.cluster:
            peer.cluster.start_brokers()
            yield peer
    finally:
        logs.mkdir(exist_ok=True)
        for log in folder.glob("*/node.log"):
            shutil.copy(log, logs / f"{folder.name}-{log.parent.name}.log")
        shutil.rmtree(folder)
