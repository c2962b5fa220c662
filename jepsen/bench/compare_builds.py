"""Compares the throughput and the broker CPU per message of two binaries in one interleaved run.

Each binary runs one node with page-cache durability and a cluster of three with the default, fsync. Every row is measured in pairs, in
alternating order, with the old binary's `klamm bench` as the client of both. The table shows medians, and the median and range of the
pairs' ratios (new / old). The check fails when the geometric mean of a column's ratios is worse than the tolerance.
"""

import contextlib
import json
import os
import statistics
import subprocess
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import harness
from cluster import Cluster
from harness import CheckError, retry

SETUPS = {1: {"log.durability": "page-cache"}, 3: {}}
PARTITIONS = 6


@dataclass(frozen=True)
class Row:
    name: str
    nodes: int
    # Arguments of `klamm bench`. A row that consumes reads what the row before it wrote.
    bench: str


ROWS = [
    Row("produce acks=1 100 B", 1, "produce --acks 1 -s 100 -n 1000000"),
    Row("consume 100 B", 1, "consume -n 1000000"),
    Row("produce acks=all 1 KiB", 1, "produce -s 1024 -n 150000"),
    Row("consume 1 KiB", 1, "consume -n 150000"),
    Row("produce 1 KiB lz4", 1, "produce -s 1024 -n 300000 -z lz4"),
    Row("produce 1 KiB zstd", 1, "produce -s 1024 -n 200000 -z zstd"),
    Row("produce 1 record a batch", 1, "produce -s 100 -n 20000 --batch-size 1 --linger 0"),
    Row("3 nodes fsync 100 B", 3, "produce -s 100 -n 300000"),
    Row("3 nodes fsync 1 KiB", 3, "produce -s 1024 -n 30000"),
]


@dataclass(frozen=True)
class Sample:
    records_per_second: float
    cpu_seconds_per_million: float


def cpu_seconds(cluster: Cluster) -> float:
    # Linux's clock id for a process's CPU time: exact, where /proc counts in ticks of 10 ms.
    return sum(time.clock_gettime((~process.pid << 3) | 2) for process in cluster.processes.values())


def measure(client: Path, cluster: Cluster, topic: str, row: Row) -> Sample:
    before = cpu_seconds(cluster)
    command = [str(client), "bench", "-b", cluster.bootstrap, "-t", topic, *row.bench.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode:
        raise CheckError(f"{row.name} on {cluster.program}: {done.stderr.strip()}")
    figures = json.loads(done.stdout)
    return Sample(figures["records_per_second"], (cpu_seconds(cluster) - before) / figures["records"] * 1e6)


def recreate(cluster: Cluster, topic: str, previous: str) -> None:
    """Replaces the previous topic, which bounds the disk space of a run."""
    retry("deleting a topic", lambda: cluster.ask(None, "DeleteTopics", 5, topicNames=[previous], timeoutMs=5000))
    replicas = [[1]] * PARTITIONS if len(cluster.ids) == 1 else harness.SPREAD * (PARTITIONS // 3)
    cluster.create(topic, replicas)


def await_deletions(cluster: Cluster, topic: str) -> None:
    """Freeing a deleted topic's blocks stalls the disk, and would slow down whichever binary is measured next."""

    def gone() -> None:
        folders = [folder.name for node in cluster.ids for folder in cluster.data(node).glob(f"{topic}-*")]
        if folders:
            raise harness.NotYetError(f"not deleted yet: {folders}")

    retry("deleting a topic's files", gone)
    os.sync()


def report(pairs: dict[Row, list[tuple[Sample, Sample]]]) -> tuple[float, float]:
    """Prints the table, and returns the mean ratios of throughput and of CPU."""
    print(
        f"{'':26}{'old msg/s':>11}{'new msg/s':>11}{'ratio':>7}{'range':>11}{'old CPU s/M':>13}{'new CPU s/M':>13}{'ratio':>7}{'range':>11}"
    )
    medians = defaultdict(list)
    for row, samples in pairs.items():
        line = f"{row.name:26}"
        for field, style in (("records_per_second", "11,.0f"), ("cpu_seconds_per_million", "13.3f")):
            old, new = ([getattr(pair[side], field) for pair in samples] for side in (0, 1))
            ratios = [after / before for before, after in zip(old, new, strict=True)]
            medians[field].append(statistics.median(ratios))
            line += f"{statistics.median(old):{style}}{statistics.median(new):{style}}"
            line += f"{medians[field][-1]:7.2f}{f'{min(ratios):.2f}-{max(ratios):.2f}':>11}"
        print(line)
    throughput, cpu = map(statistics.geometric_mean, medians.values())
    return throughput, cpu


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("old", type=harness.binary)
    parser.add_argument("new", type=harness.binary)
    parser.add_argument("--seconds", type=float, default=170, help="no new pass over the rows starts after this (default: %(default)s)")
    parser.add_argument("--tolerance", type=float, default=5, help="in percent (default: %(default)s)")
    args = parser.parse_args()

    with harness.workspace() as folder, contextlib.ExitStack() as stack:
        deadline = time.monotonic() + args.seconds
        clusters: dict[tuple[int, int], Cluster] = {}
        for side, klamm in enumerate((args.old, args.new)):
            for nodes, settings in SETUPS.items():
                # The scrubber and deleted files would add background work that no message causes.
                quiet = {"log.scrub.max.bytes.per.second": 0, "log.segment.delete.delay.ms": 0}
                cluster = Cluster(klamm, folder / f"{side}-{nodes}", args.port + 10 * len(clusters), settings | quiet, nodes)
                clusters[side, nodes] = stack.enter_context(cluster)
                cluster.start_brokers()

        pairs = defaultdict(list)
        passes, topic, newest = 0, "", dict.fromkeys(SETUPS, "none")
        while passes == 0 or time.monotonic() < deadline:
            for index, row in enumerate(ROWS):
                if row.bench.startswith("produce"):
                    topic = f"bench-{passes}-{index}"
                    for side in (0, 1):
                        recreate(clusters[side, row.nodes], topic, newest[row.nodes])
                        await_deletions(clusters[side, row.nodes], newest[row.nodes])
                    newest[row.nodes] = topic
                order = (0, 1) if (passes + index) % 2 else (1, 0)
                samples = {side: measure(args.old, clusters[side, row.nodes], topic, row) for side in order}
                pairs[row].append((samples[0], samples[1]))
            passes += 1

    throughput, cpu = report(pairs)
    summary = f"{passes} pairs a row; new / old: throughput {throughput:.3f}, CPU per message {cpu:.3f}"
    if throughput < 1 - args.tolerance / 100 or cpu > 1 + args.tolerance / 100:
        raise SystemExit(f"FAILED: {summary}")
    print(summary)


if __name__ == "__main__":
    main()
