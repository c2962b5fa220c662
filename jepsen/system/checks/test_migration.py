"""Replaces the nodes of a secured Apache Kafka cluster with klamm one at a time, and then goes back, each time in a seeded random order.

Idempotent producers (Java with five requests in flight, librdkafka with one), transactions, compaction and groups run throughout. After
each step every broker must see a new topic, and all replicas must be in sync.
Nothing may be lost, duplicated or wrongly visible on any replica, and every broker must enforce the ACLs.

With `share_and_streams`, a Kafka Streams application with group.protocol=streams must also count exactly, and a share consumer must get
every record, and none after its acknowledgement was confirmed. From Kafka 4.4 on, each record that it rejects must get a dead letter.
"""

import contextlib
import os
import random
import signal
import time
from dataclasses import dataclass, field
from pathlib import Path

import pytest

import dead_letters
import harness
import security
import switching
import wire
from cluster import Cluster
from harness import CheckError, require, retry
from migration_groups import FIRST_KAFKA_VERSION, Groups
from migration_workload import Workload
from security import DENY, READ, Access, Login
from takeover_cluster import BROKERS, CLIENT, ROLLING, STOP_SECONDS, kafka_cluster

# Of load after each step.
DWELL_SECONDS = 1
READER = Login("SCRAM-SHA-512", "reader", "reader-secret")
# The first release with address ranges in ACLs.
RANGES_KAFKA_VERSION = (4, 4)


@dataclass(frozen=True)
class Plan:
    # Options of the cluster.
    options: dict[str, object] = field(default_factory=dict)
    # SIGKILL instead of SIGTERM.
    kill: bool = False
    share_and_streams: bool = False
    # First measures a rolling restart of Kafka itself.
    baseline: bool = False
    # Instead of the reference release, or that of --kafka-version.
    kafka_version: str | None = None


def create_reader(cluster: Cluster, hosts: str) -> None:
    """It may read every topic, except `table` from `hosts`."""
    cluster.create_user(READER)
    allow, deny = security.acl(READER.user, READ, "*"), security.acl(READER.user, READ, "table", permission=DENY)
    cluster.create_acls([allow, deny | {"host": hosts}])


def check_reader(cluster: Cluster) -> None:
    topics = [{"topic": topic, "partitions": [{"partition": 0, "partitionMaxBytes": 1}]} for topic in ("plain", "table")]
    for node in BROKERS:
        with contextlib.closing(cluster.connect(node, Access(CLIENT, cluster.access.authorities, READER))) as connection:
            codes = {each["topic"]: each["partitions"][0]["errorCode"] for each in connection.ask("Fetch", 12, topics=topics)["responses"]}
        denied = [topic for topic, code in codes.items() if code == security.TOPIC_AUTHORIZATION_FAILED]
        security.expect(f"the topics that broker {node} denies to the reader", denied, ["table"])


def replace(cluster: Cluster, node: int, old: Path, new: Path, kill: bool) -> dict[str, float]:
    """Returns when each phase began."""
    phases = {"the signal": time.monotonic()}
    cluster.signal(node, signal.SIGKILL if kill else signal.SIGTERM, STOP_SECONDS)
    phases["the exit"] = time.monotonic()
    if old != new == harness.KAFKA:
        if node == BROKERS[0]:
            check_kafka_refuses(cluster, node)
        security.run(old, "prepare-for-kafka", cluster.properties(node))
    cluster.launch(node, new)
    cluster.wait_ready(node, seconds=switching.START_SECONDS)
    return phases | {"the node was ready": time.monotonic()}


def check_kafka_refuses(cluster: Cluster, node: int) -> None:
    """Kafka must exit on the directories of klamm until they are prepared."""
    start = cluster.output(node).stat().st_size
    cluster.launch(node, harness.KAFKA)
    code, output = cluster.wait_exit(node, switching.START_SECONDS), cluster.latest_output(node)
    require(code != 0 and b"first-run-klamm-prepare-for-kafka" in output, f"Kafka exited with {code}:\n{output[-2000:]!r}")
    os.truncate(cluster.output(node), start)


def run_pass(
    cluster: Cluster, workload: Workload, groups: Groups | None, order: list[int], change: tuple[Path, Path], klamm: Path, kill: bool
) -> float:
    """Returns the longest pause of a client."""
    names, began = ["Kafka" if program == harness.KAFKA else "klamm" for program in change], time.monotonic()
    client_file = harness.write_properties(cluster.folder / "client.conf", cluster.librdkafka_config())
    for node in order:
        step = time.monotonic()
        if names == ["Kafka", "klamm"]:
            security.run(klamm, "check", cluster.properties(node), "-F", client_file)
        phases = {"the previous step": step} | replace(cluster, node, *change, kill)
        cluster.create(f"after-{'-'.join(names)}-{node}", harness.SPREAD)
        switching.restore_leaders(cluster)
        controller = retry("waiting for the voters", lambda: switching.active_controller(cluster))
        check_reader(cluster)
        workload.wait_for_progress()
        groups_text = f"; {groups.wait_for_progress()}" if groups else ""
        time.sleep(DWELL_SECONDS)
        described = security.run(klamm, "cluster", "describe", "-F", client_file).decode()
        if node in BROKERS and not any(line.startswith(f"{node} ") and names[1] in line for line in described.splitlines()):
            raise CheckError(f"`klamm cluster describe` does not show that broker {node} runs {names[1]}:\n{described}")
        pause, start, client = workload.longest_pause(step)
        after, phase = min((max(start, step) - at, phase) for phase, at in phases.items() if at <= max(start, step))
        pause_text = f"longest pause {pause:.1f} s ({client}, from {after:.1f} s after {phase})"
        pause_text += f", {workload.longest_pause(phases['the signal'], phases['the exit'])[0]:.1f} s during the shutdown"
        print(f"node {node}: {' to '.join(names)}; controller {controller}; {pause_text}{groups_text}", flush=True)
    return workload.longest_pause(began)[0]


FULL = [pytest.mark.full, pytest.mark.limit(1500)]
MANUAL = [pytest.mark.manual, pytest.mark.limit(1500)]
PLANS = [
    pytest.param(Plan(), id="plain", marks=pytest.mark.limit(900)),
    pytest.param(Plan(share_and_streams=True), id="groups", marks=FULL),
    pytest.param(Plan(kafka_version="3.9.1"), id="kafka-3.9", marks=FULL),
    pytest.param(Plan(share_and_streams=True, kafka_version="4.3.1"), id="kafka-4.3", marks=FULL),
    pytest.param(Plan(baseline=True), id="baseline", marks=MANUAL),
    pytest.param(Plan(kill=True), id="kill", marks=MANUAL),
    pytest.param(Plan({"quorum_kind": "static"}), id="static-quorum", marks=MANUAL),
    pytest.param(Plan({"separate_controllers": True}), id="separate-controllers", marks=MANUAL),
]


@pytest.mark.parametrize("plan", PLANS)
def test_migration(new_cluster, klamm, folder, stack, kafka_version, pytestconfig, plan):
    os.environ["CI_KAFKA_VERSION"] = version = plan.kafka_version or kafka_version or wire.reference_version()
    release = tuple(map(int, version.split(".")[:2]))
    assert release >= FIRST_KAFKA_VERSION or not plan.share_and_streams, "this Kafka has no share groups and streams groups"
    harness.use_quick_jvms()
    kafka, rng = harness.KAFKA, random.Random(1 if pytestconfig.option.seed is None else pytestconfig.option.seed)
    protocols = ["classic"] if release < (4, 0) else ["classic", "consumer"]
    cluster = kafka_cluster(new_cluster, folder, ROLLING, **plan.options)
    switching.start(cluster, "Kafka", kafka, {})
    workload = Workload(cluster, protocols)
    create_reader(cluster, "127.0.0.0/8" if release >= RANGES_KAFKA_VERSION else harness.HOST)
    check_reader(cluster)
    workload.wait_for_progress()
    groups = Groups(stack, cluster, release >= dead_letters.FIRST_KAFKA_VERSION) if plan.share_and_streams else None
    if groups:
        groups.wait_for_progress()
    changes = [(kafka, kafka)] * plan.baseline + [(kafka, klamm), (klamm, kafka)]
    pauses = [
        run_pass(cluster, workload, groups, rng.sample(cluster.ids, len(cluster.ids)), change, klamm, plan.kill) for change in changes
    ]
    summary = workload.finish() + (f"; {groups.finish()}" if groups else "")
    stack.close()
    switching.verify_followers(cluster, workload)
    switching.check_kafka_output(cluster)
    baseline = f", {pauses[0]:.1f} s in Kafka's own restart" if plan.baseline else ""
    print(f"{summary}; longest pause {pauses[-2]:.1f} s to klamm, {pauses[-1]:.1f} s back{baseline}")
