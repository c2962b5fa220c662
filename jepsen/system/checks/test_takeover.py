"""Stops a secured Apache Kafka cluster, starts klamm on the same folders and configuration files, and goes back to Kafka.

Kafka, klamm and then Kafka again each write every kind of state: topics, configs, compacted and trimmed logs, group offsets, committed,
aborted and open transactions, ACLs, SCRAM users, quotas and a metadata snapshot. After each switch:
  - clients must see what they saw before it;
  - a retried batch must be recognized as a duplicate, and users must be able to log in;
  - group members must continue without rejoining, and producers must be able to continue and end their open transactions.
A share group consumes in every turn, and must get exactly the new and the released records, with their delivery counts.
`klamm check` must change no file.
"""

import argparse
import os
import re
import time
from pathlib import Path

import harness
import security
import takeover_state as state
from harness import CheckError, require, retry
from takeover_clients import Partition
from takeover_cluster import BROKERS, Layout, SharedCluster
from takeover_workload import Workload

START_SECONDS = 300
# Kafka logs these and continues, often after repairing a file. A coordinator also stops loading when it loses its partition or shuts down.
KAFKA_FAULTS = re.compile(
    r"Encountered .*\bfault\b|[Cc]orrupt|Found invalid|Failed to (load|replay)(?!.*(Stopped loading|loader is closed))|when cleaning"
)


def start(cluster: SharedCluster, name: str, binary: Path, ends: dict[Partition, int]) -> None:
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
    cluster.launch_all(binary)
    retry(f"starting {name}", served, START_SECONDS)
    print(f"{name}: all brokers are up and all partitions are served {time.monotonic() - begin:.2f} s after the start", flush=True)


def restore_leaders(cluster: SharedCluster) -> None:
    """After a shutdown one broker may lead every partition. This makes all of them lead again."""

    def attempt() -> None:
        cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
        for node in BROKERS:
            for topic in state.topics(cluster, node):
                for partition in topic["partitions"]:
                    leader, replicas, isr = partition["leaderId"], partition["replicaNodes"], partition["isrNodes"]
                    require(leader == replicas[0] and len(isr) == len(replicas), f"{topic['name']} has leader {leader} and ISR {isr}")

    retry("waiting for full ISRs and preferred leaders", attempt, START_SECONDS)


def record(workload: Workload, name: str) -> state.State:
    """Returns the state after checking it against the acknowledged writes."""
    workload.check_duplicates()
    expected, actual = workload.expected(), state.read(workload.cluster)
    state.compare(f"the state written on {name}", expected, {key: actual.get(key) for key in expected})
    return actual


def check_folders(cluster: SharedCluster, klamm: Path) -> None:
    before = cluster.files()
    for node in cluster.ids:
        security.run(klamm, "check", cluster.properties(node))
    state.compare("the list of files after `klamm check`", before, cluster.files())


def switch(workload: Workload, before: state.State, name: str, binary: Path, kill: bool) -> None:
    cluster = workload.cluster
    ends = retry("listing the end offsets", lambda: state.end_offsets(cluster))
    (cluster.crash if kill else cluster.stop)()
    if binary != security.KAFKA:
        check_folders(cluster, binary)
    elif not cluster.runs_kafka():
        for node in cluster.ids:
            security.run(Path(cluster.klamm), "prepare-for-kafka", cluster.properties(node))
    start(cluster, name, binary, ends)
    state.compare(f"the state after the switch to {name}", before, state.read(cluster))
    workload.check_duplicates()
    workload.check_logins()
    restore_leaders(cluster)
    print(f"{name}: all {len(before)} values are unchanged, and retried batches are duplicates", flush=True)


def check_kafka_output(cluster: SharedCluster) -> None:
    for node in cluster.ids:
        for line in cluster.output(node).read_text(errors="replace").splitlines():
            if re.match(r"\[[^]]*\] (WARN|ERROR|FATAL) ", line) and KAFKA_FAULTS.search(line):
                raise CheckError(f"Kafka logged on node {node}: {line}")


def kafka_3_9(text: str) -> str:
    if not re.fullmatch(r"3\.9\.\d+", text):
        raise argparse.ArgumentTypeError(f"{text} is not a 3.9 release, such as 3.9.1")
    return text


def parse_arguments() -> argparse.Namespace:
    parser = harness.arguments(__doc__)
    security.add_broker_arguments(parser)
    parser.add_argument("--gigabytes", type=float, default=0.02, help="of bulk data, counting all replicas (default: %(default)s)")
    parser.add_argument("--kill", action="store_true", help="stop the nodes with SIGKILL instead of SIGTERM at both switches")
    parser.add_argument("--static-quorum", action="store_true", help="use controller.quorum.voters instead of a dynamic quorum")
    parser.add_argument("--separate-controllers", action="store_true", help="run three brokers and three controllers")
    parser.add_argument("--metadata-dir", action="store_true", help="set metadata.log.dir to a folder outside log.dirs")
    parser.add_argument(
        "--kafka-version", type=kafka_3_9, metavar="3.9.N", help="use this release instead of that of jepsen/system/kafka/pom.xml"
    )
    return parser.parse_args()


def main() -> None:
    args = parse_arguments()
    klamm, name = (security.KAFKA, "Kafka in place of klamm") if args.kafka else (args.klamm, "klamm")
    if args.kafka_version:
        os.environ["CI_KAFKA_VERSION"] = args.kafka_version
    # The optimizing compiler costs a short-lived JVM more than it gains, but TLS is slow without it.
    if args.gigabytes < 0.2:
        os.environ["JDK_JAVA_OPTIONS"] = "-XX:TieredStopAtLevel=1"
    is_kafka_4 = not args.kafka_version
    layout = Layout(args.static_quorum, args.separate_controllers, args.metadata_dir)

    with harness.workspace() as folder, SharedCluster(folder, args.port, layout) as cluster:
        start(cluster, "Kafka", security.KAFKA, {})
        workload = Workload(cluster, is_kafka_4, int(args.gigabytes * 1e9))
        workload.write()
        switch(workload, record(workload, "Kafka"), name, klamm, args.kill)
        workload.write()
        switch(workload, record(workload, name), "Kafka again", security.KAFKA, args.kill)
        workload.write()
        record(workload, "Kafka again")
        check_kafka_output(cluster)
    print(f"{name} took over from Kafka, and Kafka took over again; clients saw no difference")


if __name__ == "__main__":
    main()
