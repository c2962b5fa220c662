"""Replaces the nodes of a secured Apache Kafka cluster with klamm one at a time, and then goes back, each time in a seeded random order.

Idempotent producers (Java with five requests in flight, librdkafka with one), transactions, compaction and groups run throughout. After
each step every broker must see a new topic, and all replicas must be in sync.
Nothing may be lost, duplicated or wrongly visible on any replica.

With --share-and-streams, a Kafka Streams application with group.protocol=streams must also count exactly, and a share consumer must get
every record, and none after its acknowledgement was confirmed.
"""

import argparse
import contextlib
import os
import random
import signal
import subprocess
import time
from pathlib import Path

import harness
import migration_workload
import security
import takeover
from harness import CheckError, require, retry
from migration_groups import FIRST_KAFKA_VERSION, Groups
from migration_workload import Workload
from takeover_cluster import BROKERS, STOP_SECONDS, Layout, SharedCluster


class MixedCluster(SharedCluster):
    def configure(self, n: int, more: harness.Settings) -> None:
        super().configure(n, {**more, "group.consumer.session.timeout.ms": 45_000, "auto.leader.rebalance.enable": "false"})

    def replace(self, node: int, old: Path, new: Path, kill: bool) -> dict[str, float]:
        """Returns when each phase began."""
        phases = {"the signal": time.monotonic()}
        self.stop_node(node, kill)
        phases["the exit"] = time.monotonic()
        if old != new == security.KAFKA:
            if node == BROKERS[0]:
                self.check_kafka_refuses(node)
            security.run(old, "prepare-for-kafka", self.properties(node))
        self.wait_until_ready(node, *self.launch_node(node, new))
        return phases | {"the node was ready": time.monotonic()}

    def check_kafka_refuses(self, node: int) -> None:
        """Kafka must exit on the directories of klamm until they are prepared."""
        log, start = self.launch_node(node, security.KAFKA)
        code = self.processes_like(node)[node].wait(takeover.START_SECONDS)
        del self.processes_like(node)[node]
        output = Path(log).read_bytes()[start:]
        require(code != 0 and b"first-run-klamm-prepare-for-kafka" in output, f"Kafka exited with {code}:\n{output[-2000:]!r}")
        os.truncate(log, start)

    def processes_like(self, node: int) -> dict[int, subprocess.Popen[bytes]]:
        return self.controller_processes if node in self.controllers and node not in BROKERS else self.processes

    def stop_node(self, node: int, kill: bool = False) -> None:
        self.disconnect()
        process = self.processes_like(node)[node]
        process.send_signal(signal.SIGKILL if kill else signal.SIGTERM)
        process.wait(STOP_SECONDS)
        del self.processes_like(node)[node]

    def launch_node(self, node: int, program: Path) -> tuple[str, int]:
        """Returns the node's log file, and where the output of this run begins."""
        self.klamm = str(program)
        log, start = self.launch(node)
        self.processes_like(node)[node] = self.processes.pop(node)
        return log, start

    def wait_until_ready(self, node: int, log: str, start: int) -> None:
        def started() -> None:
            if self.processes_like(node)[node].poll() is not None:
                raise CheckError(f"node {node} has exited:\n{Path(log).read_text()[-2000:]}")
            require(self.is_ready(log, start), "it is not ready")

        retry(f"starting node {node}", started, takeover.START_SECONDS)

    def active_controller(self) -> int:
        topics = [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]
        quorum = harness.accepted(harness.accepted(self.ask(None, "DescribeQuorum", 1, topics=topics))["topics"][0]["partitions"][0])
        behind = [voter["replicaId"] for voter in quorum["currentVoters"] if voter["logEndOffset"] < quorum["highWatermark"] - 10]
        require(not behind, f"voters {behind} are behind")
        return int(quorum["leaderId"])

    def client_file(self) -> Path:
        path = Path(self.folder) / "client.conf"
        path.write_text("".join(f"{key}={value}\n" for key, value in self.librdkafka_config().items()))
        return path


def run_pass(
    cluster: MixedCluster, workload: Workload, groups: Groups | None, order: list[int], change: tuple[Path, Path], args: argparse.Namespace
) -> float:
    """Returns the longest pause of a client."""
    names, began = ["Kafka" if program == security.KAFKA else "klamm" for program in change], time.monotonic()
    for node in order:
        step = time.monotonic()
        if names == ["Kafka", "klamm"]:
            security.run(args.klamm, "check", cluster.properties(node), "-F", cluster.client_file())
        phases = {"the previous step": step} | cluster.replace(node, *change, args.kill)
        cluster.create(f"after-{'-'.join(names)}-{node}", harness.SPREAD)
        takeover.restore_leaders(cluster)
        controller = retry("waiting for the voters", cluster.active_controller)
        workload.wait_for_progress()
        groups_text = f"; {groups.wait_for_progress()}" if groups else ""
        time.sleep(args.dwell)
        described = security.run(args.klamm, "cluster", "describe", "-F", cluster.client_file()).decode()
        if node in BROKERS and not any(line.startswith(f"{node} ") and names[1] in line for line in described.splitlines()):
            raise CheckError(f"`klamm cluster describe` does not show that broker {node} runs {names[1]}:\n{described}")
        pause, start, client = workload.longest_pause(step)
        after, phase = min((max(start, step) - at, phase) for phase, at in phases.items() if at <= max(start, step))
        pause_text = f"longest pause {pause:.1f} s ({client}, from {after:.1f} s after {phase})"
        pause_text += f", {workload.longest_pause(phases['the signal'], phases['the exit'])[0]:.1f} s during the shutdown"
        print(f"node {node}: {' to '.join(names)}; controller {controller}; {pause_text}{groups_text}", flush=True)
    return workload.longest_pause(began)[0]


def verify_followers(cluster: MixedCluster, workload: Workload) -> None:
    """Makes each follower the leader in turn, and verifies its copy."""
    for shift in (1, 2):
        for topic in migration_workload.TOPICS:
            replicas = [[*it[shift:], *it[:shift]] for it in harness.SPREAD * (migration_workload.PARTITIONS // 3)]
            partitions = [{"partitionIndex": index, "replicas": it} for index, it in enumerate(replicas)]
            request = {"timeoutMs": 5000, "topics": [{"name": topic, "partitions": partitions}]}
            harness.accepted(cluster.ask(None, "AlterPartitionReassignments", 0, **request))
        time.sleep(1)
        takeover.restore_leaders(cluster)
        workload.verify()


def parse_arguments() -> argparse.Namespace:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test")
    parser.add_argument("--seed", type=int, default=1, help="of the orders (default: %(default)s)")
    parser.add_argument("--dwell", type=float, default=3, metavar="SECONDS", help="of load after each step (default: %(default)s)")
    parser.add_argument("--baseline", action="store_true", help="first measure a rolling restart of Kafka itself")
    parser.add_argument("--kill", action="store_true", help="stop the nodes with SIGKILL instead of SIGTERM")
    parser.add_argument("--static-quorum", action="store_true", help="use controller.quorum.voters instead of a dynamic quorum")
    parser.add_argument("--separate-controllers", action="store_true", help="run three brokers and three controllers")
    parser.add_argument("--kafka-version", metavar="VERSION", help="use this release instead of that of jepsen/system/kafka/pom.xml")
    parser.add_argument("--share-and-streams", action="store_true", help="also run a share group and a streams group (Kafka 4.2 or later)")
    args = parser.parse_args()
    if args.share_and_streams and args.kafka_version and tuple(map(int, args.kafka_version.split(".")[:2])) < FIRST_KAFKA_VERSION:
        parser.error(f"Kafka {args.kafka_version} does not enable share groups and streams groups")
    return args


def main() -> None:
    args, kafka = parse_arguments(), security.KAFKA
    if args.kafka_version:
        os.environ["CI_KAFKA_VERSION"] = args.kafka_version
    os.environ["JDK_JAVA_OPTIONS"] = "-XX:TieredStopAtLevel=1"
    rng, layout = random.Random(args.seed), Layout(args.static_quorum, args.separate_controllers, metadata_dir=False)
    protocols = ["classic"] if (args.kafka_version or "").startswith("3.") else ["classic", "consumer"]
    with harness.workspace() as folder, MixedCluster(folder, args.port, layout) as cluster, contextlib.ExitStack() as stack:
        takeover.start(cluster, "Kafka", kafka, {})
        workload = Workload(cluster, protocols)
        workload.wait_for_progress()
        groups = Groups(stack, cluster) if args.share_and_streams else None
        if groups:
            groups.wait_for_progress()
        changes = [(kafka, kafka)] * args.baseline + [(kafka, args.klamm), (args.klamm, kafka)]
        pauses = [run_pass(cluster, workload, groups, rng.sample(cluster.ids, len(cluster.ids)), change, args) for change in changes]
        summary = workload.finish() + (f"; {groups.finish()}" if groups else "")
        stack.close()
        verify_followers(cluster, workload)
        takeover.check_kafka_output(cluster)
    baseline = f", {pauses[0]:.1f} s in Kafka's own restart" if args.baseline else ""
    print(f"{summary}; longest pause {pauses[-2]:.1f} s to klamm, {pauses[-1]:.1f} s back{baseline}")


if __name__ == "__main__":
    main()
