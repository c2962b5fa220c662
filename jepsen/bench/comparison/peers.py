"""The clusters under comparison, and their topics."""

import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from cluster import Cluster
from harness import CheckError, Settings, accepted, require, retry

from . import usage
from .tools import HERE, minimal_broker

FSYNC, PAGE_CACHE, OLD, KAFKA, MINIMAL = "fsync", "page-cache", "old", "kafka", "minimal"
# Options of minimal.c.
HAND_OFF, FILES, JOURNAL, NO_SYNC, VERIFY = "hand-off", "files", "journal", "no-sync", "verify"
FILES_NO_SYNC = "files-no-sync"
# One process of minimal.c for each node, with klamm's layout and an equal share of the leaders. They take part only in latency cases.
LEADERS, LEADERS_NO_SYNC = "leaders", "leaders-no-sync"
# The same, where each replica takes about as much CPU time for a small batch as klamm in page-cache mode.
WORK, WORK_NO_SYNC = "work", "work-no-sync"
LEADER_PEERS = {
    LEADERS: [HAND_OFF, JOURNAL, VERIFY],
    LEADERS_NO_SYNC: [HAND_OFF, FILES, VERIFY, NO_SYNC],
    WORK: [HAND_OFF, JOURNAL, VERIFY, "work=100"],
    WORK_NO_SYNC: [HAND_OFF, FILES, VERIFY, NO_SYNC, "work=100"],
}
OPTIONS = {MINIMAL: [], FILES: [FILES, VERIFY], FILES_NO_SYNC: [FILES, VERIFY, NO_SYNC], JOURNAL: [JOURNAL, VERIFY], **LEADER_PEERS}
# The cluster sizes at which each is measured.
MINIMAL_PEERS = {
    **dict.fromkeys((MINIMAL, WORK), (1, 3)),
    **dict.fromkeys((HAND_OFF, FILES, FILES_NO_SYNC, JOURNAL), (1,)),
    **dict.fromkeys((LEADERS, LEADERS_NO_SYNC, WORK_NO_SYNC), (3,)),
}
# In the order of the report.
TITLES = {
    FSYNC: "klamm (default, fsync)",
    PAGE_CACHE: "klamm (page-cache)",
    OLD: "old klamm (page-cache)",
    KAFKA: "Kafka",
    MINIMAL: "minimal.c",
    HAND_OFF: "minimal.c, hand-off",
    FILES: "minimal.c, files",
    FILES_NO_SYNC: "minimal.c, files, no sync",
    JOURNAL: "minimal.c, journal",
    LEADERS: "minimal.c, three leaders",
    LEADERS_NO_SYNC: "minimal.c, three leaders, no sync",
    WORK: "minimal.c, work",
    WORK_NO_SYNC: "minimal.c, work, no sync",
}
PARTITIONS, WIDE_PARTITIONS = 6, 1000
# The server.properties of Kafka's distribution, where it differs from the defaults. The last key lets topic deletion work from the start.
KAFKA_SETTINGS = {"num.recovery.threads.per.data.dir": 2, "log.initial.task.delay.ms": 1000}
# By default, the files of a deleted topic stay for a minute, and would be written back during another peer's case.
COMMON_SETTINGS = {"log.segment.delete.delay.ms": 500}
SETTLED_CORES, SETTLE_STEP_SECONDS, SETTLE_MAX_SECONDS = 0.25, 0.2, 3
SETTLED_SECTORS = 2048


class Peer:
    has_format_command = True

    def __init__(self, name: str, binary: Path, folder: Path, port: int, count: int) -> None:
        self.name, self.count = name, count
        settings: Settings = {"log.durability": FSYNC if name == FSYNC else PAGE_CACHE}
        if name == KAFKA:
            binary, settings = HERE / "kafka", KAFKA_SETTINGS
        self.cluster = Cluster(
            binary,
            folder,
            port,
            {**COMMON_SETTINGS, **settings},
            count,
            node_settings=lambda node: {"broker.rack": f"r{node}"},
            format_nodes=self.has_format_command,
        )

    def start_brokers(self, *which: int) -> None:
        self.cluster.start_brokers(*which)

    def create(self, topic: str, replicas: Sequence[Sequence[int]], settings: Settings | None = None) -> None:
        self.cluster.create(topic, replicas, settings)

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
        self.create(topic, replicas or self.spread(PARTITIONS), settings)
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


class MinimalPeer(Peer):
    """One or three processes of minimal.c. Its topics are files, and it serves only librdkafka and franz-go."""

    has_format_command = False

    def __init__(self, name: str, binary: Path, folder: Path, port: int, count: int) -> None:
        super().__init__(name, binary, folder, port, count if name in LEADER_PEERS else 1)
        self.count = count
        self.arguments = OPTIONS.get(name, [name]) + (["replicas"] if count > len(self.cluster.ids) else [])
        for n in self.cluster.ids:
            self.cluster.data(n).mkdir()

    def start_brokers(self, *_: int) -> None:
        for n in self.cluster.ids:
            self.start_process(n)

    def start_process(self, n: int) -> None:
        command = [str(minimal_broker()), str(self.cluster.port + n), str(self.cluster.data(n)), *self.arguments]
        if len(self.cluster.ids) > 1:
            command.append(f"node={n}")
        path = self.cluster.output(n)
        with path.open("wb") as log:
            self.cluster.processes[n] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        retry("starting minimal.c", lambda: require(self.pids() and path.read_text() == "ready\n", "it does not listen"))

    def create(self, topic: str, replicas: Sequence[Sequence[int]], settings: Settings | None = None) -> None:
        if settings:
            raise CheckError("minimal.c has no topic configs")
        for n in self.cluster.ids:
            (folder := self.cluster.data(n) / f"{topic}-{len(replicas)}").mkdir()
            (folder / "0.log").touch()

    def delete(self, topic: str) -> None:
        for n in self.cluster.ids:
            paths = self.segments(topic, n)
            for path in paths:
                # The process keeps it open.
                os.truncate(path, 0)
            shutil.rmtree(paths[0].parent)


@contextlib.contextmanager
def running(name: str, binary: Path, folder: Path, port: int, count: int, logs: Path) -> Iterator[Peer]:
    """A started cluster in `folder`. The end of the block kills it, copies its nodes' logs to `logs` and deletes its data."""
    peer = (MinimalPeer if name in MINIMAL_PEERS else Peer)(name, binary, folder, port, count)
    try:
        with peer.cluster:
            peer.start_brokers()
            yield peer
    finally:
        logs.mkdir(exist_ok=True)
        for log in folder.glob("*/node.log"):
            shutil.copy(log, logs / f"{folder.name}-{log.parent.name}.log")
        shutil.rmtree(folder)
