"""The cluster of the overload check: nodes under resource limits, and the conditions that they must keep."""

import contextlib
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import harness
from harness import CheckError, retry

ADDRESS_SPACE_BYTES = 3 << 30
DESCRIPTORS = 1024
RSS_MAX_MIB = 512
HEALTHY_TOPIC = "healthy"

# Start and end on the monotonic clock, which all processes share.
Window = tuple[float, float]


class LimitedCluster(harness.Cluster):
    def __init__(self, klamm: Path, folder: Path, port: int) -> None:
        # Restores the default, which the base class overrides.
        super().__init__(klamm, folder, port, {"group.initial.rebalance.delay.ms": 3000})
        self._windows: list[Window] = []
        self._epochs: dict[int, int] = {}

    def launch(self, n: int) -> tuple[str, int]:
        folder = Path(self.path(n))
        limits = ["prlimit", f"--as={ADDRESS_SPACE_BYTES}", f"--nofile={DESCRIPTORS}", "--core=0"]
        command = [*limits, self.klamm, "serve", str(folder / "server.properties")]
        with (folder / "node.log").open("ab") as log:
            start = log.tell()
            self.processes[n] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        return log.name, start

    def prepare(self) -> None:
        self.start_brokers()
        self.create(HEALTHY_TOPIC, harness.SPREAD)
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

    def peak_rss_mib(self) -> dict[int, float]:
        """The kernel's high-water mark for each running node, which misses no short peak."""
        running = {node: process.pid for node, process in self.processes.items() if process.poll() is None}
        found = {node: re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text()) for node, pid in running.items()}
        return {node: int(match[1]) / 1024 for node, match in found.items() if match}

    def check(self) -> None:
        """Fails if a node has exited, has exceeded the RSS limit, or was fenced since the previous call."""
        before, self._epochs = self._epochs, retry("reading the leader epochs", self._leader_epochs)
        if fenced := [node for node in self.ids if self._epochs[node] != before[node]]:
            raise CheckError(f"brokers {fenced} were fenced: their partitions of topic {HEALTHY_TOPIC} changed leader")
        if large := [node for node, peak in self.peak_rss_mib().items() if peak > RSS_MAX_MIB]:
            raise CheckError(f"the peak RSS of nodes {large} exceeds {RSS_MAX_MIB} MiB")

    def _leader_epochs(self) -> dict[int, int]:
        """The epoch of the partition that each broker leads at the start. Even a brief fencing raises it permanently."""
        if exited := self.exited():
            raise CheckError(f"nodes exited (node: exit code): {exited}")
        views = [self.partitions(HEALTHY_TOPIC, node) for node in self.ids]
        return {node: max(view[node - 1]["leaderEpoch"] for view in views) for node in self.ids}
