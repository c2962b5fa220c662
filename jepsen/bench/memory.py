"""A cluster whose nodes have a given amount of memory, with their peak RSS and the usage of their limits."""

import argparse
import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

import harness
from deploy_common import get
from harness import CheckError, Settings

HTTP = 50


def add_cgroup_option(parser: argparse.ArgumentParser) -> None:
    text = "a delegated memory cgroup (v1 or v2), in which each node gets a cgroup with its limit (default: set node.memory.bytes)"
    parser.add_argument("--cgroup", type=Path, metavar="DIR", help=text)


class SizedCluster(harness.Cluster):
    # The command that starts a node, if any.
    wrapper: Sequence[str] = ()

    def __init__(self, args: argparse.Namespace, folder: Path, memory: int, settings: Settings, count: int = 3) -> None:
        super().__init__(args.klamm, folder, args.port, count=count)
        self._memory = memory
        self._cgroups: dict[int, Path] = {node: args.cgroup / f"klamm-{os.getpid()}-{node}" for node in self.ids if args.cgroup}
        stated = {} if args.cgroup else {"node.memory.bytes": memory}
        for node in self.ids:
            self.configure(node, {**settings, **stated, "http.listen": f"127.0.0.1:{self.port + HTTP + node}"})

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        for cgroup in filter(Path.exists, self._cgroups.values()):
            cgroup.rmdir()

    def launch(self, n: int) -> tuple[str, int]:
        folder = Path(self.path(n))
        command = [*self._enter_cgroup(n), *self.wrapper, self.klamm, "serve", str(folder / "server.properties")]
        with (folder / "node.log").open("ab") as log:
            start = log.tell()
            self.processes[n] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        return log.name, start

    def _enter_cgroup(self, node: int) -> list[str]:
        """Creates the node's cgroup, and returns a command that runs its arguments in it."""
        if not (cgroup := self._cgroups.get(node)):
            return []
        try:
            cgroup.mkdir(exist_ok=True)
            limits = [path for path in (cgroup / "memory.max", cgroup / "memory.limit_in_bytes") if path.exists()]
            if not limits:
                raise CheckError(f"the children of {cgroup.parent} have no memory controller")
            limits[0].write_text(str(self._memory))
        except OSError as error:
            raise CheckError(f"cannot create the cgroup {cgroup}: {error}") from None
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(cgroup / "cgroup.procs")]

    def start_brokers(self, *which: int) -> None:
        super().start_brokers(*which)
        for node in which or self.ids:
            if (found := self.metric(node, "klamm_node_memory_bytes")) != self._memory:
                raise CheckError(f"node {node} sizes its limits for {found} bytes instead of {self._memory}")

    def metric(self, node: int, series: str) -> int:
        def attempt() -> int:
            values = re.findall(f"^{re.escape(series)} (.*)$", get(self.port + HTTP + node, "/metrics")[1], re.MULTILINE)
            harness.require(values, "it is absent")
            return int(values[0])

        return harness.retry(f"reading {series}", attempt)

    def usage(self, node: int, key: str) -> tuple[int, int]:
        """What is used of a limit, and its capacity. They can be a second old."""
        return self.metric(node, f'klamm_limit_used{{limit="{key}"}}'), self.metric(node, f'klamm_limit_capacity{{limit="{key}"}}')

    def peak_rss_mib(self) -> dict[int, float]:
        """The kernel's high-water mark for each running node, which misses no short peak."""
        running = {node: process.pid for node, process in self.processes.items() if process.poll() is None}
        found = {node: re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text()) for node, pid in running.items()}
        return {node: int(match[1]) / 1024 for node, match in found.items() if match}
