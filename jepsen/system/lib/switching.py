"""Starts and verifies a cluster whose nodes switch between Apache Kafka and klamm."""

import re
import time
from pathlib import Path

import harness
import migration_workload
import takeover_state as state
from cluster import Cluster
from harness import CheckError, require, retry
from migration_workload import Workload
from takeover_clients import Partition
from takeover_cluster import BROKERS

START_SECONDS = 300
# Kafka logs these and continues, often after repairing a file. A coordinator also stops loading when it loses its partition or shuts down.
KAFKA_FAULTS = re.compile(
    r"Encountered .*\bfault\b|[Cc]orrupt|Found invalid|Failed to (load|replay)(?!.*(Stopped loading|loader is closed))|when cleaning"
)


def start(cluster: Cluster, name: str, binary: Path, ends: dict[Partition, int]) -> None:
    """Starts all nodes, and prints how long it takes until every partition is served up to its offset in `ends`."""

    def served() -> None:
        for node in BROKERS:
            brokers = {broker["nodeId"] for broker in cluster.ask(node, "Metadata", 9, topics=[])["brokers"]}
            require(brokers == set(BROKERS), f"broker {node} lists only brokers {sorted(brokers)}")
        actual = state.end_offsets(cluster)
        behind = {
            state.label(partition): (actual.get(partition), end) for partition, end in ends.items() if actual.get(partition, -1) < end
        }
        require(not behind, f"high watermarks are too low (actual, expected): {behind}")

    begin = time.monotonic()
    cluster.program = binary
    for node in cluster.ids:
        cluster.launch(node)
    retry(f"starting {name}", served, START_SECONDS)
    print(f"{name}: all brokers are up and all partitions are served {time.monotonic() - begin:.2f} s after the start", flush=True)


def restore_leaders(cluster: Cluster) -> None:
    """After a shutdown one broker may lead every partition. This makes all of them lead again."""

    def attempt() -> None:
        cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
        for node in BROKERS:
            for topic in state.topics(cluster, node):
                for partition in topic["partitions"]:
                    leader, replicas, isr = partition["leaderId"], partition["replicaNodes"], partition["isrNodes"]
                    require(leader == replicas[0] and len(isr) == len(replicas), f"{topic['name']} has leader {leader} and ISR {isr}")

    retry("waiting for full ISRs and preferred leaders", attempt, START_SECONDS)


def check_kafka_output(cluster: Cluster) -> None:
    for node in cluster.ids:
        for line in cluster.output(node).read_text(errors="replace").splitlines():
            if re.match(r"\[[^]]*\] (WARN|ERROR|FATAL) ", line) and KAFKA_FAULTS.search(line):
                raise CheckError(f"Kafka logged on node {node}: {line}")


def active_controller(cluster: Cluster) -> int:
    """Requires that all voters have caught up."""
    quorum = cluster.quorum(version=1)
    behind = [voter["replicaId"] for voter in quorum["currentVoters"] if voter["logEndOffset"] < quorum["highWatermark"] - 10]
    require(not behind, f"voters {behind} are behind")
    return int(quorum["leaderId"])


def verify_followers(cluster: Cluster, workload: Workload) -> None:
    """Makes each follower the leader in turn, and verifies its copy."""
    for shift in (1, 2):
        for topic in migration_workload.TOPICS:
            replicas = [[*it[shift:], *it[:shift]] for it in harness.SPREAD * (migration_workload.PARTITIONS // 3)]
            partitions = [{"partitionIndex": index, "replicas": it} for index, it in enumerate(replicas)]
            request = {"timeoutMs": 5000, "topics": [{"name": topic, "partitions": partitions}]}
            harness.accepted(cluster.ask(None, "AlterPartitionReassignments", 0, **request))
        time.sleep(1)
        restore_leaders(cluster)
        workload.verify()
