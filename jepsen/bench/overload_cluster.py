"""The cluster of the overload check: nodes under resource limits, and the conditions that they must keep."""

import argparse
import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import harness
import memory
from cluster import Cluster
from harness import CheckError, retry

ADDRESS_SPACE_BYTES = 3 << 30
DESCRIPTORS = 1024
MEMORY_MIB = 1024
RSS_MAX_MIB = 512
HEALTHY_TOPIC = "healthy"

# Start and end on the monotonic clock, which all processes share.
Window = tuple[float, float]


def limited(args: argparse.Namespace, folder: Path) -> contextlib.AbstractContextManager[Cluster]:
    wrapper = ("prlimit", f"--as={ADDRESS_SPACE_BYTES}", f"--nofile={DESCRIPTORS}", "--core=0")
    # Restores the default, which `Cluster` overrides.
    return memory.sized(args, folder, MEMORY_MIB << 20, {"group.initial.rebalance.delay.ms": 3000}, wrapper)


class Run:
    def __init__(self, cluster: Cluster, is_full: bool) -> None:
        self.cluster = cluster
        self._rss_max_mib = MEMORY_MIB if is_full else RSS_MAX_MIB
        self._windows: list[Window] = []
        self._epochs: dict[int, int] = {}

    def prepare(self) -> None:
        memory.start(self.cluster, MEMORY_MIB << 20)
        self.cluster.create(HEALTHY_TOPIC, harness.SPREAD)
        self._epochs = self._leader_epochs()

    @contextlib.contextmanager
    def measured(self) -> Iterator[None]:
        """Attributes the healthy client's records of this period to the current phase."""
        start = time.monotonic()
        try:
            yield
        finally:
            self._windows.append((start, time.monotonic()))

    def take_windows(self) -> list[Window]:
        windows, self._windows = self._windows, []
        return windows

    def check(self) -> None:
        """Fails if a node has exited, has exceeded the RSS limit, or was fenced since the previous call."""
        before, self._epochs = self._epochs, retry("reading the leader epochs", self._leader_epochs)
        if fenced := [node for node in self.cluster.ids if self._epochs[node] != before[node]]:
            raise CheckError(f"brokers {fenced} were fenced: their partitions of topic {HEALTHY_TOPIC} changed leader")
        if large := [node for node, peak in memory.peak_rss_mib(self.cluster).items() if peak > self._rss_max_mib]:
            raise CheckError(f"the peak RSS of nodes {large} exceeds {self._rss_max_mib} MiB")

    def _leader_epochs(self) -> dict[int, int]:
        """The epoch of the partition that each broker leads at the start. Even a brief fencing raises it permanently."""
        if exited := self.cluster.exited():
            raise CheckError(f"nodes exited (node: exit code): {exited}")
        views = [self.cluster.partitions(HEALTHY_TOPIC, node) for node in self.cluster.ids]
        return {node: max(view[node - 1]["leaderEpoch"] for view in views) for node in self.cluster.ids}
