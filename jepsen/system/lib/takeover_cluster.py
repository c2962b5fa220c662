"""A secured cluster whose folders and configuration files are used by Apache Kafka and klamm in turn."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import security
from cluster import Cluster
from harness import KAFKA, Settings
from security import Access, Authority, Listener, Login
from takeover_clients import SESSION_TIMEOUT_MS

BROKERS = (1, 2, 3)
CLIENT = Listener("CLIENT", "SASL_SSL", 0)
BROKER = Listener("BROKER", "SASL_SSL", 20)
CONTROLLER = Listener("CONTROLLER", "SASL_SSL", 100)

# Controllers use PLAIN: SCRAM credentials are in the metadata log, which a controller cannot load before it has joined the quorum.
CONTROLLER_LOGIN = Login("PLAIN", "node", "controller-secret")
BROKER_LOGIN = Login("SCRAM-SHA-512", "node", "broker-secret")
ADMIN = Login("SCRAM-SHA-512", "admin", "admin-secret")

# A Kafka broker waits five minutes for its controlled shutdown if the other nodes have already taken the quorum down.
STOP_SECONDS = 360

SETTINGS = {
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    "share.coordinator.state.topic.num.partitions": 1,
    "group.consumer.session.timeout.ms": SESSION_TIMEOUT_MS,
    "group.consumer.max.session.timeout.ms": SESSION_TIMEOUT_MS,
    "group.share.session.timeout.ms": SESSION_TIMEOUT_MS,
    "group.share.max.session.timeout.ms": SESSION_TIMEOUT_MS,
    "log.cleaner.backoff.ms": 200,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
    "log.initial.task.delay.ms": 200,
    "log.flush.start.offset.checkpoint.interval.ms": 500,
    "metadata.log.max.record.bytes.between.snapshots": 32 << 10,
    "inter.broker.listener.name": BROKER.name,
    "sasl.enabled.mechanisms": ",".join(security.SCRAM_HASHES),
    "sasl.mechanism.inter.broker.protocol": BROKER_LOGIN.mechanism,
    "sasl.mechanism.controller.protocol": CONTROLLER_LOGIN.mechanism,
    "listener.name.client.scram-sha-256.sasl.jaas.config": security.jaas("SCRAM-SHA-256"),
    "listener.name.client.scram-sha-512.sasl.jaas.config": security.jaas("SCRAM-SHA-512"),
    "listener.name.broker.sasl.enabled.mechanisms": BROKER_LOGIN.mechanism,
    "listener.name.broker.scram-sha-512.sasl.jaas.config": BROKER_LOGIN.jaas(),
    "listener.name.controller.sasl.enabled.mechanisms": CONTROLLER_LOGIN.mechanism,
    "listener.name.controller.plain.sasl.jaas.config": security.plain_jaas(CONTROLLER_LOGIN),
    "authorizer.class.name": security.AUTHORIZER,
    "super.users": f"User:{BROKER_LOGIN.user};User:{ADMIN.user}",
}
# For clusters whose nodes are replaced one at a time, under real clients.
ROLLING = {"group.consumer.session.timeout.ms": 45_000, "auto.leader.rebalance.enable": "false"}


def kafka_cluster(new_cluster: Callable[..., Cluster], folder: Path, settings: Settings | None = None, **options: Any) -> Cluster:
    """Kafka formats the nodes."""
    authority = Authority(folder, "authority")
    return new_cluster(
        {**SETTINGS, **(settings or {})},
        program=KAFKA,
        node_settings=lambda node: security.pem_stores(authority.issue(f"node-{node}", f"/CN=node-{node}").store, authority.certificate),
        listeners=(CLIENT, BROKER, CONTROLLER),
        access=Access(CLIENT, authority.certificate, ADMIN),
        users=(BROKER_LOGIN, ADMIN),
        keep_connections=True,
        fail_on_exit=True,
        **options,
    )
