"""Upgrades three secured nodes from ad398ea and from 1a180d84, while Java and librdkafka commit and abort transactions.

The nodes use mutual TLS, SCRAM and ACLs, and have two log directories each. Each upgraded node moves its replicas to the other directory,
throttled, while compaction runs. A second rolling restart creates a topic with three replicas while each node is down.
No aborted record may be served at any step. At the end each node leads all partitions in turn, and must serve exactly what was committed.
"""

import signal
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import pytest

import harness
import records
import releases
import secure_upgrade_clients as clients
import security
from application import Application
from cluster import Cluster
from harness import BROKER_RESOURCE, TOPIC_RESOURCE, CheckError, accepted, require, retry
from secure_upgrade_clients import COMPACTED, PARTITIONS, PLAIN, TOPICS
from security import PREFIXED, READ, WRITE, Access, Authority, Listener, Login, expect

CLIENT = Listener("CLIENT", "SASL_SSL", 0)
BROKER = Listener("BROKER", "SSL", 10)
CONTROLLER = Listener("CONTROLLER", "SSL", 100)
APPLICATION = Login("SCRAM-SHA-512", "application", "application-secret")
GROUP_RESOURCE, TRANSACTIONAL_ID_RESOURCE = 3, 5
SMALL_SEGMENTS = {"internal.segment.bytes": 4096}
MOVE_RATE, COMPACTION_LAG = "replica.alter.log.dirs.io.max.bytes.per.second", "min.compaction.lag.ms"
HOUR_MS = 3_600_000
BACKOFF = {"reconnect.backoff.max.ms": 500}
SETTINGS = {
    "inter.broker.listener.name": BROKER.name,
    "ssl.client.auth": "required",
    "sasl.enabled.mechanisms": APPLICATION.mechanism,
    "listener.name.client.scram-sha-512.sasl.jaas.config": security.jaas(APPLICATION.mechanism),
    "authorizer.class.name": security.AUTHORIZER,
    "super.users": "User:CN=node",
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
    "log.cleaner.backoff.ms": 100,
}


def application_access(cluster: Cluster) -> Access:
    return Access(CLIENT, cluster.access.authorities, APPLICATION)


def librdkafka_config(cluster: Cluster) -> dict[str, object]:
    return cluster.librdkafka_config(application_access(cluster)) | BACKOFF


def java_properties(cluster: Cluster) -> Path:
    config = {"bootstrap.servers": cluster.bootstrap, "transactional.id": "app-java", **BACKOFF, **application_access(cluster).java()}
    config |= dict.fromkeys(("transaction.timeout.ms", "max.block.ms"), clients.TIMEOUT_SECONDS * 1000)
    return harness.write_properties(cluster.folder / "java.properties", config)


def prepare(cluster: Cluster) -> None:
    cluster.start_brokers()
    cluster.create(PLAIN, harness.SPREAD, SMALL_SEGMENTS)
    cluster.create(COMPACTED, harness.SPREAD, SMALL_SEGMENTS | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0})
    cluster.create_user(APPLICATION)
    grants = ((TOPIC_RESOURCE, READ), (TOPIC_RESOURCE, WRITE), (GROUP_RESOURCE, READ), (TRANSACTIONAL_ID_RESOURCE, WRITE))
    cluster.create_acls([security.acl(APPLICATION.user, action, "app-", PREFIXED) | {"resourceType": kind} for kind, action in grants])


def lead(cluster: Cluster, replicas: Sequence[Sequence[int]]) -> None:
    """Reorders the replicas of both topics, and elects the first of each partition."""
    partitions = [{"partitionIndex": index, "replicas": list(order)} for index, order in enumerate(replicas)]

    def attempt() -> None:
        topics = [{"name": topic, "partitions": partitions} for topic in TOPICS]
        accepted(cluster.ask(None, "AlterPartitionReassignments", 0, topics=topics, timeoutMs=5000))
        cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
        for topic, index in PARTITIONS:
            require(cluster.leader(topic, index) == replicas[index][0], f"{topic}-{index} has another leader")

    retry("electing leaders", attempt)


def locations(cluster: Cluster, node: int) -> dict[tuple[str, int], Path]:
    return {
        (topic["name"], partition["partitionIndex"]): Path(directory["logDir"])
        for directory in cluster.ask(node, "DescribeLogDirs", 4, topics=None)["results"]
        for topic in directory["topics"]
        for partition in topic["partitions"]
        if topic["name"] in TOPICS and not partition["isFutureKey"]
    }


def move_replicas(cluster: Cluster, node: int, run_load: Callable[[], None]) -> None:
    """Compaction is due only in the middle of the move, so that it neither precedes the copy nor cleans up after it."""
    cluster.alter(TOPIC_RESOURCE, COMPACTED, COMPACTION_LAG, HOUR_MS)
    run_load()
    cluster.alter(BROKER_RESOURCE, str(node), MOVE_RATE, 10_000)
    targets = {}
    for (topic, index), source in sorted(locations(cluster, node).items(), reverse=True):
        (targets[topic, index],) = {cluster.path(node) / name for name in cluster.log_dirs} - {source}
        request = [{"path": str(targets[topic, index]), "topics": [{"name": topic, "partitions": [index]}]}]
        (result,) = cluster.ask(node, "AlterReplicaLogDirs", 2, dirs=request)["results"]
        expect(f"moving {topic}-{index}", result["partitions"][0]["errorCode"], 0)
    for lag in (0, HOUR_MS):
        cluster.alter(TOPIC_RESOURCE, COMPACTED, COMPACTION_LAG, lag)
        time.sleep(1)
    expect("the throttled moves have finished", locations(cluster, node) == targets, False)
    cluster.alter(BROKER_RESOURCE, str(node), MOVE_RATE, 1 << 30)
    retry("moving replicas", lambda: require(locations(cluster, node) == targets, "a move has not finished"))
    lead(cluster, [harness.SPREAD[node - 1]] * len(harness.SPREAD))
    clients.read(librdkafka_config(cluster))
    lead(cluster, harness.SPREAD)
    cluster.alter(TOPIC_RESOURCE, COMPACTED, COMPACTION_LAG, 0)


def create_topic(cluster: Cluster, name: str) -> None:
    def attempt() -> None:
        topics = [{"name": name, "numPartitions": 1, "replicationFactor": 3}]
        (result,) = cluster.ask(None, "CreateTopics", 7, topics=topics, timeoutMs=5000)["topics"]
        require(result["errorCode"] in (0, harness.TOPIC_ALREADY_EXISTS), str(result["errorMessage"]))

    retry(f"creating {name}", attempt, 30)
    cluster.produce(name, 0, records.batch([b"first"]))


def roll(cluster: Cluster, run_load: Callable[[], None]) -> None:
    topics = [*TOPICS, "__transaction_state"]
    for is_upgrade in (True, False):
        for node in cluster.ids:
            expect(f"the exit code of node {node}", cluster.signal(node, signal.SIGTERM), 0)
            # An old controller refuses this, so it begins once no old node runs.
            if not is_upgrade or node == cluster.ids[-1]:
                topics.append(f"created-{len(topics)}")
                create_topic(cluster, topics[-1])
            run_load()
            cluster.start_brokers(node)
            cluster.wait_in_sync(*topics)
            lead(cluster, harness.SPREAD)
            if is_upgrade:
                move_replicas(cluster, node, run_load)
            clients.read(librdkafka_config(cluster))
            print(f"node {node} {'upgraded, and its replicas moved' if is_upgrade else 'restarted'}", flush=True)


@pytest.mark.full
@pytest.mark.limit(1500)
@pytest.mark.parametrize("release", ["ad398ea", "1a180d84"])
def test_secure_upgrade(new_cluster, klamm, folder, pytestconfig, release):
    old = pytestconfig.option.old or releases.binary(release)
    authority = Authority(folder, "authority")
    identity = authority.issue("node", "/CN=node")
    cluster = new_cluster(
        SETTINGS | security.pem_stores(identity.store, authority.certificate),
        program=old,
        listeners=(CLIENT, BROKER, CONTROLLER),
        access=Access(BROKER, authority.certificate, identity=identity),
        log_dirs=("data", "second"),
    )
    prepare(cluster)
    writer = clients.Writer(librdkafka_config(cluster), folder / "stop")
    writer.start()
    with Application(folder / "java.log", clients.JAVA_WRITER, java_properties(cluster), writer.stop) as java:

        def rounds() -> dict[str, int]:
            return {"librdkafka": writer.rounds, "java": java.log.read_text().count("finished round")}

        def require_progress(before: dict[str, int]) -> None:
            java.check_running()
            if not writer.is_alive() or cluster.exited():
                raise CheckError(f"librdkafka or a node has failed (node: exit code): {cluster.exited()}")
            require(all(count >= before[name] + 8 for name, count in rounds().items()), f"from {before} only to {rounds()}")

        def run_load() -> None:
            retry("transactions", partial(require_progress, rounds()), clients.TIMEOUT_SECONDS)

        run_load()
        cluster.program = klamm
        roll(cluster, run_load)
        run_load()
        writer.stop.touch()
        writer.join(clients.TIMEOUT_SECONDS)
        expect("the Java writer's exit code", java.process.wait(clients.TIMEOUT_SECONDS), 0)

    for order in harness.SPREAD:
        lead(cluster, [order] * len(harness.SPREAD))
        retry(f"the records of node {order[0]}", lambda: clients.require_exact(clients.read(librdkafka_config(cluster)), rounds()), 20)
        # Re-replication would hide a replica that was misread.
        log = cluster.output(order[0]).read_text()
        expect(f"node {order[0]} reports corruption", [line for line in log.splitlines() if "corrupt" in line], [])
    total = sum(rounds().values())
    releases.check_refuses_newer(cluster, old)
    print(f"3 secured nodes upgraded; each serves exactly the {total} committed transactions, and none of the {total} aborted ones")
