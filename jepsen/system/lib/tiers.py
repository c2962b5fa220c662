"""For clusters with tiered topics: the offsets of the tiers, replica moves and disk usage."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from cluster import Cluster
from harness import accepted, require, retry

# The special timestamps of ListOffsets.
LATEST, EARLIEST, EARLIEST_LOCAL, PENDING_UPLOAD = -1, -2, -4, -6
TIERED = {"remote.storage.enable": "true"}


def offset(cluster: Cluster, topic: str, partition: int, timestamp: int) -> int:
    def attempt() -> int:
        topics = [{"name": topic, "partitions": [{"partitionIndex": partition, "timestamp": timestamp}]}]
        response = cluster.ask(cluster.leader(topic, partition), "ListOffsets", 11, replicaId=-1, topics=topics, timeoutMs=5000)
        return int(accepted(response["topics"][0]["partitions"][0])["offset"])

    return retry(f"listing offset {timestamp} of {topic}-{partition}", attempt)


def offsets(cluster: Cluster, topic: str, timestamp: int) -> list[int]:
    count = len(retry(f"describing {topic}", lambda: cluster.partitions(topic)))
    return [offset(cluster, topic, partition, timestamp) for partition in range(count)]


def wait_uploaded(cluster: Cluster, topic: str, until: int = PENDING_UPLOAD) -> list[int]:
    """Waits until all records are uploaded, or with `EARLIEST_LOCAL` until none is local. Returns the end offsets."""

    def attempt() -> list[int]:
        reached, ends = offsets(cluster, topic, until), offsets(cluster, topic, LATEST)
        require(reached == ends, f"offsets {reached} of {ends} are reached")
        return ends

    return retry(f"waiting for the uploads of {topic}", attempt, 120)


def reassign(cluster: Cluster, topic: str, partition: int, replicas: Sequence[int]) -> None:
    """Returns when exactly these replicas are in sync."""
    topics = [{"name": topic, "partitions": [{"partitionIndex": partition, "replicas": list(replicas)}]}]

    def start() -> None:
        response = accepted(cluster.ask(None, "AlterPartitionReassignments", 0, topics=topics, timeoutMs=5000))
        accepted(response["responses"][0]["partitions"][0])

    def complete() -> None:
        state = cluster.partitions(topic)[partition]
        require(set(state["isrNodes"]) == set(state["replicaNodes"]) == set(replicas), f"the ISR is {state['isrNodes']}")

    retry(f"reassigning {topic}-{partition}", start)
    retry(f"moving {topic}-{partition} to {replicas}", complete, 300)


def disk_usage(cluster: Cluster) -> int:
    """The bytes allocated to the largest data folder, including deleted files that are still open."""
    return max(_disk_usage(cluster, node) for node in cluster.ids)


def _disk_usage(cluster: Cluster, node: int) -> int:
    paths = [Path(folder, name) for folder, _, names in os.walk(cluster.data(node)) for name in names]
    if process := cluster.processes.get(node):
        with contextlib.suppress(OSError):
            paths += Path(f"/proc/{process.pid}/fd").iterdir()
    sizes = {}
    for path in paths:
        with contextlib.suppress(OSError):
            if (path.readlink() if path.is_symlink() else path).is_relative_to(cluster.data(node)):
                status = path.stat()
                sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())
