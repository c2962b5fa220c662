"""Nodes with a given amount of memory, their peak RSS and the usage of their limits."""

import argparse
import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import harness
from cluster import Cluster
from commands import get
from harness import CheckError, Settings


def add_cgroup_option(parser: argparse.ArgumentParser) -> None:
    text = "a delegated memory cgroup (v1 or v2), in which each node gets a cgroup with its limit (default: set node.memory.bytes)"
    parser.add_argument("--cgroup", type=Path, metavar="DIR", help=text)


@contextlib.contextmanager
def sized(
    args: argparse.Namespace, folder: Path, memory: int, settings: Settings, wrapper: Sequence[str] = (), **options: Any
) -> Iterator[Cluster]:
    """A cluster whose nodes have `memory` bytes each, and run under the command `wrapper`."""
    cgroups: set[Path] = set()

    def prefix(node: int) -> list[str]:
        if not args.cgroup:
            return [*wrapper]
        cgroups.add(cgroup := args.cgroup / f"klamm-{os.getpid()}-{node}")
        return [*enter_cgroup(cgroup, memory), *wrapper]

    stated = {} if args.cgroup else {"node.memory.bytes": memory}
    try:
        with Cluster(args.klamm, folder, args.port, {**settings, **stated}, prefix=prefix, http=True, **options) as cluster:
            yield cluster
    finally:
        for cgroup in filter(Path.exists, cgroups):
            cgroup.rmdir()


def enter_cgroup(cgroup: Path, memory: int) -> list[str]:
    """Creates the cgroup, and returns a command that runs its arguments in it."""
    try:
        cgroup.mkdir(exist_ok=True)
        limits = [path for path in (cgroup / "memory.max", cgroup / "memory.limit_in_bytes") if path.exists()]
        if not limits:
            raise CheckError(f"the children of {cgroup.parent} have no memory controller")
        limits[0].write_text(str(memory))
    except OSError as error:
        raise CheckError(f"cannot create the cgroup {cgroup}: {error}") from None
    return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(cgroup / "cgroup.procs")]


def start(cluster: Cluster, memory: int) -> None:
    """Starts all nodes, which must size their limits for `memory` bytes."""
    cluster.start_brokers()
    for node in cluster.ids:
        if (found := metric(cluster, node, "klamm_node_memory_bytes")) != memory:
            raise CheckError(f"node {node} sizes its limits for {found} bytes instead of {memory}")


def metric(cluster: Cluster, node: int, series: str) -> int:
    def attempt() -> int:
        values = re.findall(f"^{re.escape(series)} (.*)$", get(cluster.http_port(node), "/metrics")[1], re.MULTILINE)
        harness.require(values, "it is absent")
        return int(values[0])

    return harness.retry(f"reading {series}", attempt)


def usage(cluster: Cluster, node: int, key: str) -> tuple[int, int]:
    """What is used of a limit, and its capacity. They can be a second old."""
    return metric(cluster, node, f'klamm_limit_used{{limit="{key}"}}'), metric(cluster, node, f'klamm_limit_capacity{{limit="{key}"}}')


def peak_rss_mib(cluster: Cluster) -> dict[int, float]:
    """The kernel's high-water mark for each running node, which misses no short peak."""
    running = {node: process.pid for node, process in cluster.processes.items() if process.poll() is None}
    found = {node: re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text()) for node, pid in running.items()}
    return {node: int(match[1]) / 1024 for node, match in found.items() if match}
