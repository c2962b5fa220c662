"""Measures tiered storage with SeaweedFS on loopback, each figure beside its baseline. The client is `klamm bench`, with records of 1 KB.

produce   throughput and CPU of one node with and without tiering, at full speed and at two rates that uploads sustain
memory    a node's peak memory while it uploads and serves a backlog, and with a million remote segments
replica   the time to add a replica to a partition, and to one with ten times as much in the bucket
"""

import argparse
import contextlib
import json
import os
import re
import shutil
import statistics
import struct
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import crc32c

import harness
import tiers
from cluster import Cluster
from commands import expect
from harness import Settings, require, retry
from tiered_stores import Seaweed
from tiers import EARLIEST_LOCAL, LATEST, TIERED

MB, RECORD_BYTES = 10**6, 1000
# Of the rate that uploads sustain without a consumer. On a small machine, the last can overload the node and fail.
PACED_PERCENT = (50, 80)
REMOTE_ONLY = TIERED | {"local.retention.bytes": 0}
# Shorter than the defaults, so that the last records of a load do not wait for minutes.
INTERVALS = {"remote.log.upload.interval.ms": 1000, "remote.log.manager.task.interval.ms": 1000, "log.segment.delete.delay.ms": 0}
MANIFEST_HEADER, MANIFEST_ENTRY = struct.Struct(">4sQQiiqqQI"), struct.Struct(">qqQIIIqii")


def cpu_seconds(process: subprocess.Popen[bytes]) -> float:
    # Linux's clock id for a process's CPU time.
    return time.clock_gettime((~process.pid << 3) | 2)


def peak_mib(cluster: Cluster) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{cluster.processes[1].pid}/status").read_text())[0]) / 1024


def bench(cluster: Cluster, topic: str, *arguments: object) -> dict[str, float]:
    command = [str(cluster.program), "bench", "-b", cluster.bootstrap, "-t", topic, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    expect(done.returncode == 0, f"{' '.join(command)}: {done.stderr.strip()}")
    return dict(json.loads(done.stdout))


def produce(cluster: Cluster, topic: str, megabytes: int) -> float:
    """Returns MB/s."""
    return bench(cluster, topic, "produce", "-s", RECORD_BYTES, "-n", megabytes * MB // RECORD_BYTES)["megabytes_per_second"]


def consume(cluster: Cluster, topic: str, megabytes: int) -> float:
    """Returns MB/s."""
    return bench(cluster, topic, "consume", "-n", megabytes * MB // RECORD_BYTES)["megabytes_per_second"]


def show(name: str, unit: str, baseline: tuple[str, list[float]], measured: tuple[str, list[float]]) -> None:
    """Prints medians, with their ranges."""

    def figure(label: str, values: list[float]) -> str:
        spread = f" ({min(values):.1f} to {max(values):.1f})" if len(values) > 1 else ""
        return f"{label} {statistics.median(values):.1f}{spread}"

    before, after = statistics.median(baseline[1]), statistics.median(measured[1])
    print(
        f"{name}, {unit}: {figure(*baseline)}; {figure(*measured)}; ratio {after / before:.2f}, difference {after - before:+.1f}",
        flush=True,
    )


class Benchmarks:
    def __init__(self, args: argparse.Namespace, folder: Path, store: Seaweed) -> None:
        self.args, self.folder, self.store = args, folder, store
        self.megabytes: int = args.mb
        self.rounds = range(args.rounds)

    @contextlib.contextmanager
    def cluster(self, name: str, count: int = 1) -> Iterator[Cluster]:
        settings: Settings = self.store.settings(name) | INTERVALS
        with Cluster(self.args.klamm, self.folder / name, self.args.port, settings, count) as cluster:
            cluster.start_brokers()
            yield cluster
        shutil.rmtree(self.folder / name)

    def produce(self) -> None:
        configs: dict[str, Settings] = {"local": {}, "tiered": TIERED}
        figures: dict[tuple[str, str], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        sustained, store_cpu = [], []
        with self.cluster("produce") as cluster:
            for round in self.rounds:
                for kind in sorted(configs, reverse=round % 2 == 1):
                    cluster.create(topic := f"{kind}-{round}", [[1]] * 3, configs[kind])
                    start, node_start, store_start = time.monotonic(), cpu_seconds(cluster.processes[1]), cpu_seconds(self.store.process)
                    figures["produce at full speed", "MB/s"][kind].append(produce(cluster, topic, self.megabytes))
                    if configs[kind]:
                        tiers.wait_uploaded(cluster, topic)
                        sustained.append(self.megabytes / (time.monotonic() - start))
                        store_cpu.append((cpu_seconds(self.store.process) - store_start) / self.megabytes * 1000)
                    figures["node CPU", "ms per MB"][kind].append((cpu_seconds(cluster.processes[1]) - node_start) / self.megabytes * 1000)
            for (name, unit), values in figures.items():
                show(name, unit, ("local", values["local"]), ("tiered", values["tiered"]))
            print(f"uploads sustain {statistics.median(sustained):.0f} MB/s; the store's CPU: {statistics.median(store_cpu):.1f} ms per MB")
            for percent in PACED_PERCENT:
                rate, paced = statistics.median(sustained) * percent / 100, {}
                for kind, config in configs.items():
                    cluster.create(topic := f"{kind}-paced-{percent}", [[1]] * 3, config)
                    # SeaweedFS does not sync, and the writeback of earlier uploads would delay these commits.
                    os.sync()
                    paced[kind] = bench(cluster, topic, "e2e", "-s", RECORD_BYTES, "--rate", int(rate * MB / RECORD_BYTES), "--seconds", 5)
                    if config:
                        tiers.wait_uploaded(cluster, topic)
                for name, unit, key in (("produce and consume", "MB/s", "megabytes_per_second"), ("end-to-end p99", "ms", "p99_ms")):
                    show(f"{name} at {rate:.0f} MB/s", unit, ("local", [paced["local"][key]]), ("tiered", [paced["tiered"][key]]))

    def memory(self) -> None:
        peaks = {}
        for kind, config in (("local", {}), ("tiered", REMOTE_ONLY)):
            with self.cluster(f"memory-{kind}") as cluster, ThreadPoolExecutor() as pool:
                for topic in ("backlog", "live"):
                    cluster.create(topic, [[1]] * 6, config)
                produce(cluster, "backlog", self.megabytes // 2)
                if config:
                    tiers.wait_uploaded(cluster, "backlog", EARLIEST_LOCAL)
                for load in [
                    pool.submit(load, cluster, topic, self.megabytes // 2) for load, topic in ((produce, "live"), (consume, "backlog"))
                ]:
                    load.result()
                peaks[kind] = [peak_mib(cluster)]
        show("peak memory under writes and backlog reads", "MiB", ("local", peaks["local"]), ("tiered", peaks["tiered"]))

        with self.cluster("manifest") as cluster:
            cluster.create("long", [[1]], TIERED)
            tiers.wait_uploaded(cluster, "long")
            before = peak_mib(cluster)
            cluster.crash()
            folder, sequence = max(key for key in self.store.keys("manifest/") if "/manifests/" in key).rsplit("/", 1)
            self.store.request("PUT", f"{folder}/{int(sequence) + 1:020}", body=manifest(int(sequence) + 1, self.args.segments))
            cluster.start_brokers()
            retry(
                "loading the manifest", lambda: require(tiers.offset(cluster, "long", 0, LATEST) == self.args.segments, "the log is empty")
            )
            show("peak memory", "MiB", ("no segments", [before]), (f"{self.args.segments} segments", [peak_mib(cluster)]))

    def replica(self) -> None:
        def add(topic: str) -> float:
            """Returns milliseconds."""
            start = time.monotonic()
            tiers.reassign(cluster, topic, 0, [1, 2])
            elapsed = time.monotonic() - start
            tiers.reassign(cluster, topic, 0, [1])
            retry("waiting for the replica's deletion", lambda: require(not (cluster.data(2) / f"{topic}-0").exists(), "it exists"))
            return elapsed * 1000

        with self.cluster("replica", 2) as cluster:
            cluster.create("local", [[1]], {"min.insync.replicas": 1})
            cluster.create(
                "tiered", [[1]], TIERED | {"min.insync.replicas": 1, "segment.bytes": 128 * MB, "local.retention.bytes": 128 * MB}
            )
            times = []
            for topic, loads in (("local", 1), ("tiered", 1), ("tiered", 9)):
                for _ in range(loads):
                    produce(cluster, topic, self.megabytes)
                    if topic == "tiered":
                        tiers.wait_uploaded(cluster, topic)
                times.append([add(topic) for _ in self.rounds])
        small = f"{self.megabytes} MB tiered", times[1]
        show("adding a replica", "ms", (f"{self.megabytes} MB local", times[0]), small)
        show("adding a replica", "ms", small, (f"{10 * self.megabytes} MB tiered", times[2]))


def manifest(sequence: int, count: int) -> bytes:
    """A manifest in the format of docs/internals/formats.md, with segments of one offset each. Their objects need not exist."""
    now = int(time.time() * 1000)
    entries = b"".join(MANIFEST_ENTRY.pack(offset, offset + 1, sequence, offset, 16 << 20, 400, now, 0, 0) for offset in range(count))
    content = MANIFEST_HEADER.pack(b"KLM1", sequence, sequence, 0, 0, 0, count, 0, 0) + entries
    return content + crc32c.crc32c(content).to_bytes(4)


def main() -> None:
    parts = {part.__name__: part for part in (Benchmarks.produce, Benchmarks.memory, Benchmarks.replica)}
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to measure")
    parser.add_argument("--part", action="append", choices=parts, help="may be repeated (default: all)")
    parser.add_argument("--mb", type=int, default=1000, help="the size of each load (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--segments", type=int, default=1_000_000, help="the length of the manifest (default: %(default)s)")
    parser.add_argument("--store-dir", type=Path, help="a directory for the store's data, such as /dev/shm (default: the nodes' disk)")
    args = parser.parse_args()
    with (
        harness.workspace() as folder,
        tempfile.TemporaryDirectory(dir=args.store_dir) if args.store_dir else contextlib.nullcontext(folder) as store_folder,
        Seaweed(Path(store_folder), args.port) as store,
    ):
        store.warm_up()
        for part in args.part or parts:
            parts[part](Benchmarks(args, folder, store))


if __name__ == "__main__":
    main()
