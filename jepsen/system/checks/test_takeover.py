"""Stops a secured Apache Kafka cluster, starts klamm on the same folders and configuration files, and goes back to Kafka.

Kafka, klamm and then Kafka again each write every kind of state: topics, configs, compacted and trimmed logs, group offsets, committed,
aborted and open transactions, ACLs, SCRAM users, quotas and a metadata snapshot. After each switch:
  - clients must see what they saw before it;
  - a retried batch must be recognized as a duplicate, and users must be able to log in;
  - group members must continue without rejoining, and producers must be able to continue and end their open transactions.
A share group consumes in every turn, and must get exactly the new and the released records, with their delivery counts.
`klamm check` must change no file.
"""

import signal
from pathlib import Path

import pytest

import harness
import security
import takeover_state as state
from cluster import Cluster
from harness import retry
from switching import check_kafka_output, restore_leaders, start
from takeover_cluster import STOP_SECONDS, kafka_cluster
from takeover_workload import Workload


def record(workload: Workload, name: str) -> state.State:
    """Returns the state after checking it against the acknowledged writes."""
    workload.check_duplicates()
    expected, actual = workload.expected(), state.read(workload.cluster)
    state.compare(f"the state written on {name}", expected, {key: actual.get(key) for key in expected})
    return actual


def stop(cluster: Cluster) -> None:
    """Sends SIGTERM to all brokers at once, and then to all separate controllers."""
    # The JVM reports SIGTERM in its exit code even after a clean shutdown.
    expected = 128 + signal.SIGTERM if cluster.program == harness.KAFKA else 0
    for nodes in (cluster.brokers, [node for node in cluster.controllers if node not in cluster.brokers]):
        for node in nodes:
            cluster.processes[node].terminate()
        for node in nodes:
            security.expect(f"the exit code of node {node}", cluster.wait_exit(node, STOP_SECONDS), expected)


def files(cluster: Cluster) -> dict[str, object]:
    """Size, inode and change times of the configuration files and of everything in the data folders."""
    folders = {folder for node in cluster.ids for folder in (cluster.data(node), cluster.metadata_dir(node)) if folder.exists()}
    paths = [*map(cluster.properties, cluster.ids), *folders, *(path for folder in folders for path in folder.rglob("*"))]
    stats = {str(path): path.stat() for path in paths}
    return {path: (stat.st_size, stat.st_ino, stat.st_mtime_ns, stat.st_ctime_ns) for path, stat in stats.items()}


def check_folders(cluster: Cluster, klamm: Path) -> None:
    before = files(cluster)
    for node in cluster.ids:
        security.run(klamm, "check", cluster.properties(node))
    state.compare("the list of files after `klamm check`", before, files(cluster))


def switch(workload: Workload, before: state.State, name: str, binary: Path, kill: bool) -> None:
    cluster = workload.cluster
    ends = retry("listing the end offsets", lambda: state.end_offsets(cluster))
    if kill:
        cluster.crash()
    else:
        stop(cluster)
    if binary != harness.KAFKA:
        check_folders(cluster, binary)
    elif cluster.program != harness.KAFKA:
        for node in cluster.ids:
            security.run(cluster.program, "prepare-for-kafka", cluster.properties(node))
    start(cluster, name, binary, ends)
    state.compare(f"the state after the switch to {name}", before, state.read(cluster))
    workload.check_duplicates()
    workload.check_logins()
    restore_leaders(cluster)
    print(f"{name}: all {len(before)} values are unchanged, and retried batches are duplicates", flush=True)


@pytest.mark.limit(900)
@pytest.mark.parametrize(
    ("options", "kill", "gigabytes"),
    [
        pytest.param({}, False, 0.02, id="stop", marks=pytest.mark.full),
        pytest.param({}, True, 0.02, id="kill", marks=pytest.mark.manual),
        pytest.param({}, False, 2, id="2gb", marks=pytest.mark.manual),
        pytest.param({"quorum_kind": "static"}, False, 0.02, id="static-quorum", marks=pytest.mark.manual),
        pytest.param({"separate_controllers": True}, False, 0.02, id="separate-controllers", marks=pytest.mark.manual),
        pytest.param({"metadata_log_dir": "metadata"}, False, 0.02, id="metadata-dir", marks=pytest.mark.manual),
    ],
)
def test_takeover(new_cluster, klamm, folder, kafka_version, options, kill, gigabytes):
    """`gigabytes` of bulk data count all replicas."""
    is_kafka_4 = not kafka_version or kafka_version >= "4.3"
    assert is_kafka_4 or kafka_version.startswith("3.9."), "--kafka-version must be a 3.9 release, or one from 4.3 on"
    name = "Kafka in place of klamm" if klamm == harness.KAFKA else "klamm"
    # TLS is slow without the optimizing compiler.
    if gigabytes < 0.2:
        harness.use_quick_jvms()
    cluster = kafka_cluster(new_cluster, folder, **options)
    start(cluster, "Kafka", harness.KAFKA, {})
    workload = Workload(cluster, is_kafka_4, int(gigabytes * 1e9))
    workload.write()
    switch(workload, record(workload, "Kafka"), name, klamm, kill)
    workload.write()
    switch(workload, record(workload, name), "Kafka again", harness.KAFKA, kill)
    workload.write()
    record(workload, "Kafka again")
    check_kafka_output(cluster)
    print(f"{name} took over from Kafka, and Kafka took over again; clients saw no difference")
