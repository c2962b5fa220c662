"""Moves three plaintext nodes to SASL_SSL and ACLs under acks=all load, then replaces their certificate authority without a restart.

Each of the first three steps is a rolling restart:
  1. Add secured client, inter-broker and controller listeners, and the authorizer, with User:ANONYMOUS as a super user.
     Then create the SCRAM users and the ACLs, and move the clients.
  2. Make the nodes connect to each other's secured listeners.
  3. Remove the plaintext listeners and User:ANONYMOUS.
  4. Replace the PEM files in place: trust both authorities, swap the keys, and drop the old authority.
Finally, the active controller restarts, so that all nodes connect to each other with the new certificates.
No acknowledged record may be lost. The listeners between nodes also require a client certificate, which shows what a node trusts.
"""

import contextlib
import enum
import signal
import ssl
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import acked
import harness
import records
import security
import wire
from cluster import Cluster
from harness import CheckError, accepted, require, retry
from security import Access, Authority, Connection, Identity, Listener, Login, concatenate, expect

TOPIC, PRIVATE = "events", "private"
TOPICS = {TOPIC: len(harness.SPREAD)}

PLAINTEXT = Listener("PLAINTEXT", "PLAINTEXT", 0)
CLIENT = Listener("CLIENT", "SASL_SSL", 10)
BROKER = Listener("BROKER", "SASL_SSL", 20)
CONTROLLER = Listener("CONTROLLER", "PLAINTEXT", 100)
QUORUM = Listener("QUORUM", "SASL_SSL", 110)
SECURED = (CLIENT, BROKER, QUORUM)

# Controllers use PLAIN: SCRAM credentials are in the metadata log, which a controller cannot load before it has joined the quorum.
CONTROLLER_LOGIN = Login("PLAIN", "node", "controller-secret")
BROKER_LOGIN = Login("SCRAM-SHA-512", "node", "broker-secret")
ADMIN = Login("SCRAM-SHA-512", "admin", "admin-secret")
APPLICATION = Login("SCRAM-SHA-512", "application", "application-secret")
RELOAD_SECONDS = 15


class Stage(enum.IntEnum):
    PLAINTEXT = 0
    LISTENERS_ADDED = 1
    NODES_MOVED = 2
    PLAINTEXT_REMOVED = 3


class Migration:
    """A cluster on its way through the stages, and its producers."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.stage = cluster, Stage.PLAINTEXT
        self.loads: list[acked.Load] = []

    def keystore(self, node: int) -> Path:
        return self.cluster.path(node) / "keystore.pem"

    def truststore(self, node: int) -> Path:
        return self.cluster.path(node) / "truststore.pem"

    def configure(self, node: int) -> None:
        controllers = {
            Stage.PLAINTEXT: [CONTROLLER],
            Stage.LISTENERS_ADDED: [CONTROLLER, QUORUM],
            Stage.NODES_MOVED: [QUORUM, CONTROLLER],
            Stage.PLAINTEXT_REMOVED: [QUORUM],
        }[self.stage]
        brokers = [PLAINTEXT] if self.stage < Stage.PLAINTEXT_REMOVED else []
        brokers += [CLIENT, BROKER] if self.stage >= Stage.LISTENERS_ADDED else []
        self.cluster.listeners = brokers + controllers
        settings = {"inter.broker.listener.name": (BROKER if self.stage >= Stage.NODES_MOVED else PLAINTEXT).name}
        self.cluster.configure(node, settings | (self.security_settings(node) if self.stage >= Stage.LISTENERS_ADDED else {}))

    def security_settings(self, node: int) -> dict[str, object]:
        super_users = [BROKER_LOGIN.user, ADMIN.user] + (["ANONYMOUS"] if self.stage < Stage.PLAINTEXT_REMOVED else [])
        return {
            **security.pem_stores(self.keystore(node), self.truststore(node)),
            "sasl.enabled.mechanisms": BROKER_LOGIN.mechanism,
            "sasl.mechanism.inter.broker.protocol": BROKER_LOGIN.mechanism,
            "sasl.mechanism.controller.protocol": CONTROLLER_LOGIN.mechanism,
            "listener.name.client.scram-sha-512.sasl.jaas.config": security.jaas(APPLICATION.mechanism),
            "listener.name.broker.scram-sha-512.sasl.jaas.config": BROKER_LOGIN.jaas(),
            "listener.name.broker.ssl.client.auth": "required",
            "listener.name.quorum.sasl.enabled.mechanisms": CONTROLLER_LOGIN.mechanism,
            "listener.name.quorum.plain.sasl.jaas.config": security.plain_jaas(CONTROLLER_LOGIN),
            "listener.name.quorum.ssl.client.auth": "required",
            "authorizer.class.name": security.AUTHORIZER,
            "super.users": ";".join(f"User:{user}" for user in super_users),
        }

    def start_load(self, name: str, listener: Listener, config: harness.Settings) -> acked.Load:
        load = acked.Load(name, self.cluster.servers(listener), TOPICS, 0.005, **{"compression.type": "none", **config})
        load.start()
        self.loads.append(load)
        return load

    def require_progress(self) -> None:
        """Every running producer must get new acknowledgements in every partition."""
        running = [load for load in self.loads if load.is_alive()]
        before = {(load, part): load.sent[part] for load in running for part in load.parts}

        def attempt() -> None:
            if exited := self.cluster.exited():
                raise CheckError(f"nodes exited (node: exit code): {exited}")
            for (load, part), sent in before.items():
                if load.failed:
                    raise CheckError(f"the {load.word} producer failed: {load.failed[0]}")
                require(len(load.acked[part]) > sent, f"the {load.word} producer is stuck in {part}")

        retry("client progress", attempt)

    def require_voters_caught_up(self) -> None:
        partition = self.cluster.quorum()
        behind = [voter["replicaId"] for voter in partition["currentVoters"] if voter["logEndOffset"] < partition["highWatermark"]]
        require(not behind, f"voters {behind} are behind")

    def require_voter_endpoints(self, *listeners: Listener) -> None:
        actual = {node["nodeId"]: {endpoint["name"] for endpoint in node["listeners"]} for node in self.cluster.describe_quorum()["nodes"]}
        require(
            actual == {node: {listener.name for listener in listeners} for node in self.cluster.ids}, f"the voters have endpoints {actual}"
        )

    def restart(self, node: int) -> None:
        # The JVM reports SIGTERM in its exit code even after a clean shutdown.
        if (code := self.cluster.signal(node, signal.SIGTERM)) not in (0, 128 + signal.SIGTERM):
            raise CheckError(f"node {node} stopped with exit code {code}")
        self.configure(node)
        self.cluster.start_brokers(node)
        self.cluster.wait_in_sync(TOPIC)
        retry("waiting for the voters", self.require_voters_caught_up)
        self.require_progress()

    def roll(self, stage: Stage) -> None:
        self.stage = stage
        for node in self.cluster.ids:
            self.restart(node)
        print(f"{stage.name.lower().replace('_', ' ')}: {sum(load.count() for load in self.loads)} records acknowledged", flush=True)

    def served_certificate(self, listener: Listener, node: int, tls: ssl.SSLContext) -> bytes | None:
        """The node's certificate, or None if either side rejects the other's."""
        try:
            with contextlib.closing(Connection(self.cluster.listener_port(listener, node), tls)) as connection:
                # With TLS 1.3, a client learns that its certificate was rejected only when it reads.
                connection.ask("ApiVersions", 0)
                return connection.certificate
        except ssl.SSLError, wire.Closed, BrokenPipeError, ConnectionResetError:
            return None


def migrate(migration: Migration, authorities: Path) -> None:
    cluster = migration.cluster
    plaintext = migration.start_load("plaintext", PLAINTEXT, {})
    migration.require_progress()
    migration.roll(Stage.LISTENERS_ADDED)
    if cluster.quorum_kind == "dynamic":
        retry("waiting for the voters' new endpoints", lambda: migration.require_voter_endpoints(CONTROLLER, QUORUM))
    for login in (BROKER_LOGIN, ADMIN, APPLICATION):
        cluster.create_user(login)
    cluster.create_acls([security.acl(APPLICATION.user, security.WRITE, TOPIC)])
    cluster.access = Access(CLIENT, authorities, ADMIN)
    migration.start_load("secured", CLIENT, Access(CLIENT, authorities, APPLICATION).librdkafka())
    migration.require_progress()
    migration.roll(Stage.NODES_MOVED)
    plaintext.finish()
    migration.roll(Stage.PLAINTEXT_REMOVED)
    if cluster.quorum_kind == "dynamic":
        retry("waiting for the voters to drop their old endpoints", lambda: migration.require_voter_endpoints(QUORUM))


def check_secured(cluster: Cluster) -> None:
    for node in cluster.ids:
        for listener in (PLAINTEXT, CONTROLLER):
            with contextlib.suppress(ConnectionRefusedError):
                Connection(cluster.listener_port(listener, node)).close()
                raise CheckError(f"node {node} still listens on {listener.name}")
        with contextlib.closing(Connection(cluster.listener_port(CLIENT, node), cluster.access.tls, APPLICATION)) as connection:
            (topic,) = connection.ask("Metadata", 9, topics=[{"name": PRIVATE}], allowAutoTopicCreation=False)["topics"]
            expect(f"a topic without an ACL on node {node}", topic["errorCode"], security.TOPIC_AUTHORIZATION_FAILED)


def issue_node_certificates(cluster: Cluster, authority: Authority, generation: str) -> dict[int, Identity]:
    return {node: authority.issue(f"{generation}-node-{node}", f"/CN=node-{node}") for node in cluster.ids}


def rotate(migration: Migration, old: Authority, new: Authority, authorities: Path, is_kafka: bool) -> None:
    cluster = migration.cluster
    old_client, new_client = (security.tls_context(authorities, each.issue(f"{each.key.stem}-probe", "/CN=probe")) for each in (old, new))
    identities = issue_node_certificates(cluster, new, "new")
    pids = {node: process.pid for node, process in cluster.processes.items()}

    def served(tls: ssl.SSLContext, *listeners: Listener) -> Iterator[tuple[str, int, bytes | None]]:
        for node in cluster.ids:
            for listener in listeners:
                yield f"{listener.name} of node {node}", node, migration.served_certificate(listener, node, tls)

    def require_trust(tls: ssl.SSLContext, is_trusted: bool) -> None:
        for where, _, certificate in served(tls, BROKER, QUORUM):
            require(bool(certificate) == is_trusted, f"{where} {'rejects' if is_trusted else 'accepts'} the client certificate")

    def require_new_certificates() -> None:
        for where, node, certificate in served(new_client, *SECURED):
            require(certificate == identities[node].der(), f"{where} does not serve the new certificate")

    def install(store: str, sources: dict[int, list[Path]]) -> None:
        for node in cluster.ids:
            path = concatenate(migration.keystore(node) if store == "keystore" else migration.truststore(node), *sources[node])
            # Kafka does not watch the files. It reloads one when its location is set, even to the same value.
            for listener in SECURED if is_kafka else ():
                key = f"listener.name.{listener.name.lower()}.ssl.{store}.location"
                resource = {
                    "resourceType": harness.BROKER_RESOURCE,
                    "resourceName": str(node),
                    "configs": [{"name": key, "value": str(path)}],
                }
                (result,) = cluster.ask(node, "IncrementalAlterConfigs", 1, resources=[resource])["responses"]
                expect(f"setting {key} ({result['errorMessage']})", result["errorCode"], 0)

    retry("before the rotation", lambda: require_trust(new_client, False), 0)
    install("truststore", {node: [old.certificate, new.certificate] for node in cluster.ids})
    retry("trusting both authorities", lambda: require_trust(new_client, True), RELOAD_SECONDS)
    retry("still trusting the old authority", lambda: require_trust(old_client, True), 0)
    install("keystore", {node: [identities[node].store] for node in cluster.ids})
    retry("swapping the keys", require_new_certificates, RELOAD_SECONDS)
    migration.require_progress()
    install("truststore", {node: [new.certificate] for node in cluster.ids})
    retry("dropping the old authority", lambda: require_trust(old_client, False), RELOAD_SECONDS)
    retry("after the rotation", require_new_certificates, 0)
    migration.require_progress()
    expect("the process ids after the rotation", {node: process.pid for node, process in cluster.processes.items()}, pids)
    print(f"certificates rotated: {sum(load.count() for load in migration.loads)} records acknowledged", flush=True)


def check_new_connections(migration: Migration) -> None:
    """Connections outlive a rotation. Restarting the active controller makes the other nodes connect with their reloaded files."""
    cluster = migration.cluster
    active = retry("finding the active controller", lambda: cluster.quorum()["leaderId"])
    migration.restart(active)
    # Its follower replicas are in sync again, but the other nodes connect to it only when it leads.
    replicas = [active, *(node for node in cluster.ids if node != active)]
    cluster.create(PRIVATE, [replicas], {"min.insync.replicas": len(replicas)})
    cluster.produce(PRIVATE, 0, records.batch([b"replicated"], at=int(time.time()) * 1000))


def read_back(cluster: Cluster) -> dict[tuple[str, int], list[bytes]]:
    found: dict[tuple[str, int], list[bytes]] = {}
    for partition in range(TOPICS[TOPIC]):
        values = found.setdefault((TOPIC, partition), [])
        while True:
            response = retry("reading back", partial(fetch, cluster, partition, len(values)))
            values += [value for offset, value in harness.values(response["records"] or b"").items() if offset >= len(values)]
            if len(values) >= response["highWatermark"]:
                break
    return found


def fetch(cluster: Cluster, partition: int, offset: int) -> harness.Body:
    topics = [{"topic": TOPIC, "partitions": [{"partition": partition, "fetchOffset": offset, "partitionMaxBytes": 1 << 20}]}]
    return accepted(cluster.ask(cluster.leader(TOPIC, partition), "Fetch", 12, topics=topics)["responses"][0]["partitions"][0])


@pytest.mark.limit(900)
@pytest.mark.parametrize("quorum_kind", ["dynamic", pytest.param("static", marks=pytest.mark.manual)])
def test_security_migration(new_cluster, klamm, folder, quorum_kind):
    if is_kafka := klamm == harness.KAFKA:
        harness.use_quick_jvms()
    cluster = new_cluster(quorum_kind=quorum_kind)
    migration = Migration(cluster)
    old, new = Authority(folder, "old"), Authority(folder, "new")
    # Clients trust both authorities from the start.
    authorities = concatenate(folder / "authorities.pem", old.certificate, new.certificate)
    for node, identity in issue_node_certificates(cluster, old, "old").items():
        concatenate(migration.keystore(node), identity.store)
        concatenate(migration.truststore(node), old.certificate)
    cluster.start_brokers()
    cluster.create(TOPIC, harness.SPREAD)
    migrate(migration, authorities)
    check_secured(cluster)
    rotate(migration, old, new, authorities, is_kafka)
    # Kafka's Raft client never reloads its stores, so its controllers need a restart after each step of a rotation.
    if not is_kafka:
        check_new_connections(migration)
    migration.loads[-1].finish()
    faults, total = acked.judge(migration.loads, read_back(cluster))
    if faults:
        raise CheckError("; ".join(faults))
    print(f"3 nodes moved to SASL_SSL and a new certificate authority; all {total} acknowledged records are there, once and in order")
