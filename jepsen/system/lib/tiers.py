"""A cluster with tiered topics: the offsets of its tiers, its replica moves and its disk usage."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

import harness
from harness import accepted, require, retry

# The special timestamps of ListOffsets.
LATEST, EARLIEST, EARLIEST_LOCAL, PENDING_UPLOAD = -1, -2, -4, -6
TIERED = {"remote.storage.enable": "true"}


class TieredCluster(harness.Cluster):
    def offset(self, topic: str, partition: int, timestamp: int) -> int:
        def attempt() -> int:
            topics = [{"name": topic, "partitions": [{"partitionIndex": partition, "timestamp": timestamp}]}]
            response = self.ask(self.leader(topic, partition), "ListOffsets", 11, replicaId=-1, topics=topics, timeoutMs=5000)
            offset: int = accepted(response["topics"][0]["partitions"][0])["offset"]
            return offset

        return retry(f"listing offset {timestamp} of {topic}-{partition}", attempt)

    def offsets(self, topic: str, timestamp: int) -> list[int]:
        count = len(retry(f"describing {topic}", lambda: self.partitions(topic)))
        return [self.offset(topic, partition, timestamp) for partition in range(count)]

    def wait_uploaded(self, topic: str, until: int = PENDING_UPLOAD) -> list[int]:
        """Waits until all records are uploaded, or with `EARLIEST_LOCAL` until none is local. Returns the end offsets."""

        def attempt() -> list[int]:
            reached, ends = self.offsets(topic, until), self.offsets(topic, LATEST)
            require(reached == ends, f"offsets {reached} of {ends} are reached")
            return ends

        return retry(f"waiting for the uploads of {topic}", attempt, 120)

    def reassign(self, topic: str, partition: int, replicas: Sequence[int]) -> None:
        """Returns when exactly these replicas are in sync."""
        topics = [{"name": topic, "partitions": [{"partitionIndex": partition, "replicas": list(replicas)}]}]

        def start() -> None:
            response = accepted(self.ask(None, "AlterPartitionReassignments", 0, topics=topics, timeoutMs=5000))
            accepted(response["responses"][0]["partitions"][0])

        def complete() -> None:
            state = self.partitions(topic)[partition]
            require(set(state["isrNodes"]) == set(state["replicaNodes"]) == set(replicas), f"the ISR is {state['isrNodes']}")

        retry(f"reassigning {topic}-{partition}", start)
        retry(f"moving {topic}-{partition} to {replicas}", complete, 300)

    def disk_usage(self) -> int:
        """The bytes allocated to the largest data folder, including deleted files that are still open."""
        return max(map(self._disk_usage, self.ids))

    def _disk_usage(self, node: int) -> int:
        paths = [Path(folder, name) for folder, _, names in os.walk(self.data(node)) for name in names]
        if process := self.processes.get(node):
            with contextlib.suppress(OSError):
                paths += Path(f"/proc/{process.pid}/fd").iterdir()
        sizes = {}
        for path in paths:
            with contextlib.suppress(OSError):
                if (path.readlink() if path.is_symlink() else path).is_relative_to(self.data(node)):
                    status = path.stat()
                    sizes[status.st_ino] = status.st_blocks * 512
        return sum(sizes.values())

    def log(self, node: int) -> str:
        return (Path(self.path(node)) / "node.log").read_text()
