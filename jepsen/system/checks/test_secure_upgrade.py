"""Upgrades three secured nodes from the latest release, while Java and librdkafka commit and abort transactions.

The nodes use mutual TLS, SCRAM and ACLs, and have two log directories each. Each upgraded node moves its replicas to the other directory,
throttled, while compaction runs. A second rolling restart creates a topic with three replicas while each node is down.
No aborted record may be served at any step. At the end each node leads all partitions in turn, and must serve exactly what was committed.
"""

import signal
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import harness
import records
import secure_upgrade_clients as clients
import security
import upgrade
from application import Application
from harness import BROKER_RESOURCE, TOPIC_RESOURCE, CheckError, accepted, require, retry
from secure_upgrade_clients import COMPACTED, PARTITIONS, PLAIN, TOPICS
from security import PREFIXED, READ, WRITE, Authority, Listener, Login, SecureCluster, expect

CLIENT = Listener("CLIENT", "SASL_SSL", 0)
BROKER = Listener("BROKER", "SSL", 10)
CONTROLLER = Listener("CONTROLLER", "SSL", 100)
APPLICATION = Login("SCRAM-SHA-512", "application", "application-secret")
GROUP_RESOURCE, TRANSACTIONAL_ID_RESOURCE = 3, 5
SMALL_SEGMENTS = {"internal.segment.bytes": 4096}
MOVE_RATE, COMPACTION_LAG = "replica.alter.log.dirs.io.max.bytes.per.second", "min.compaction.lag.ms"
HOUR_MS = 3_600_000
SETTINGS = {
    "inter.broker.listener.name": BROKER.name,
    "ssl.keystore.type": "PEM",
    "ssl.truststore.type": "PEM",
    "ssl.client.auth": "required",
    "sasl.enabled.mechanisms": APPLICATION.mechanism,
    "listener.name.client.scram-sha-512.sasl.jaas.config": security.jaas(APPLICATION.mechanism),
    "authorizer.class.name": security.AUTHORIZER,
    "super.users": "User:CN=node",
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
    "log.cleaner.backoff.ms": 100,
}


class Secured(SecureCluster):
    entrance = BROKER

    def __init__(self, binary: Path, folder: Path, port: int) -> None:
        authority = Authority(folder, "authority")
        identity = authority.issue("node", "/CN=node")
        self.authority, self.tls = authority.certificate, security.tls_context(authority.certificate, identity)
        stores = {"ssl.keystore.location": identity.store, "ssl.truststore.location": authority.certificate}
        super().__init__(binary, folder, port, SETTINGS | stores)

    def directories(self, node: int) -> list[Path]:
        return [self.data(node), self.data(node).with_name("second")]

    def configure(self, n: int, more: harness.Settings) -> None:
        directories = ",".join(map(str, self.directories(n)))
        super().configure(n, {**more, **self.listeners(n, (CLIENT, BROKER, CONTROLLER)), "log.dirs": directories})

    def client_config(self) -> dict[str, object]:
        common = {"bootstrap.servers": self.bootstrap, "security.protocol": CLIENT.protocol, "sasl.mechanism": APPLICATION.mechanism}
        return {**common, "reconnect.backoff.max.ms": 500}

    def librdkafka_config(self) -> dict[str, object]:
        login = {"sasl.username": APPLICATION.user, "sasl.password": APPLICATION.secret}
        return self.client_config() | login | {"ssl.ca.location": str(self.authority), "log_level": 0}

    def java_properties(self) -> Path:
        config = self.client_config() | {"sasl.jaas.config": APPLICATION.jaas(), "transactional.id": "app-java"}
        config |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.authority}
        config |= dict.fromkeys(("transaction.timeout.ms", "max.block.ms"), clients.TIMEOUT_SECONDS * 1000)
        path = Path(self.folder) / "java.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in config.items()))
        return path


def prepare(cluster: Secured) -> None:
    cluster.start_brokers()
    cluster.create(PLAIN, harness.SPREAD, SMALL_SEGMENTS)
    cluster.create(COMPACTED, harness.SPREAD, SMALL_SEGMENTS | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0})
    cluster.create_user(APPLICATION)
    grants = ((TOPIC_RESOURCE, READ), (TOPIC_RESOURCE, WRITE), (GROUP_RESOURCE, READ), (TRANSACTIONAL_ID_RESOURCE, WRITE))
    cluster.create_acls([security.acl(APPLICATION.user, action, "app-", PREFIXED) | {"resourceType": kind} for kind, action in grants])


def lead(cluster: Secured, replicas: Sequence[Sequence[int]]) -> None:
    """Reorders the replicas of both topics, and elects the first of each partition."""
    partitions = [{"partitionIndex": index, "replicas": list(order)} for index, order in enumerate(replicas)]

    def attempt() -> None:
        topics = [{"name": topic, "partitions": partitions} for topic in TOPICS]
        accepted(cluster.ask(None, "AlterPartitionReassignments", 0, topics=topics, timeoutMs=5000))
        cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
        for topic, index in PARTITIONS:
            require(cluster.leader(topic, index) == replicas[index][0], f"{topic}-{index} has another leader")

    retry("electing leaders", attempt)


def locations(cluster: Secured, node: int) -> dict[tuple[str, int], Path]:
    return {
        (topic["name"], partition["partitionIndex"]): Path(directory["logDir"])
        for directory in cluster.ask(node, "DescribeLogDirs", 4, topics=None)["results"]
        for topic in directory["topics"]
        for partition in topic["partitions"]
        if topic["name"] in TOPICS and not partition["isFutureKey"]
    }


def move_replicas(cluster: Secured, node: int, run_load: Callable[[], None]) -> None:
    """Compaction is due only in the middle of the move, so that it neither precedes the copy nor cleans up after it."""
    cluster.alter(TOPIC_RESOURCE, COMPACTED, COMPACTION_LAG, HOUR_MS)
    run_load()
    cluster.alter(BROKER_RESOURCE, str(node), MOVE_RATE, 10_000)
    targets = {}
    for (topic, index), source in sorted(locations(cluster, node).items(), reverse=True):
        (targets[topic, index],) = set(cluster.directories(node)) - {source}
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
    clients.read(cluster.librdkafka_config())
    lead(cluster, harness.SPREAD)
    cluster.alter(TOPIC_RESOURCE, COMPACTED, COMPACTION_LAG, 0)


def create_topic(cluster: Secured, name: str) -> None:
    def attempt() -> None:
        topics = [{"name": name, "numPartitions": 1, "replicationFactor": 3}]
        (result,) = cluster.ask(None, "CreateTopics", 7, topics=topics, timeoutMs=5000)["topics"]
        require(result["errorCode"] in (0, harness.TOPIC_ALREADY_EXISTS), str(result["errorMessage"]))

    retry(f"creating {name}", attempt, 30)
    cluster.produce(name, 0, records.batch([b"first"]))


def roll(cluster: Secured, run_load: Callable[[], None]) -> None:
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
            clients.read(cluster.librdkafka_config())
            print(f"node {node} {'upgraded, and its replicas moved' if is_upgrade else 'restarted'}", flush=True)


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("--old", type=harness.binary, help="the binary to upgrade from (default: the latest release, built once)")
    parser.add_argument("new", type=harness.binary)
    args = parser.parse_args()
    old = args.old or Path(upgrade.build("jepsen/system/baseline", "binary"))

    with harness.workspace() as folder, Secured(old, folder, args.port) as cluster:
        prepare(cluster)
        writer = clients.Writer(cluster.librdkafka_config(), folder / "stop")
        writer.start()
        with Application(folder / "java.log", clients.JAVA_WRITER, cluster.java_properties(), writer.stop) as java:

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
            cluster.klamm = str(args.new)
            roll(cluster, run_load)
            run_load()
            writer.stop.touch()
            writer.join(clients.TIMEOUT_SECONDS)
            expect("the Java writer's exit code", java.process.wait(clients.TIMEOUT_SECONDS), 0)

        for order in harness.SPREAD:
            lead(cluster, [order] * len(harness.SPREAD))
            retry(f"the records of node {order[0]}", lambda: clients.require_exact(clients.read(cluster.librdkafka_config()), rounds()), 20)
            # Re-replication would hide a replica that was misread.
            log = (Path(cluster.path(order[0])) / "node.log").read_text()
            expect(f"node {order[0]} reports corruption", [line for line in log.splitlines() if "corrupt" in line], [])
        total = sum(rounds().values())
        upgrade.check_refuses_journal(cluster, old)
    print(f"3 secured nodes upgraded; each serves exactly the {total} committed transactions, and none of the {total} aborted ones")


if __name__ == "__main__":
    main()
