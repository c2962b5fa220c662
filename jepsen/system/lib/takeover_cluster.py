"""A secured cluster whose folders and configuration files are used by Apache Kafka and klamm in turn."""

import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import harness
import nodes
import security
from harness import Body, CheckError, Settings
from security import Authority, Connection, Listener, Login, SecureCluster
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
    "ssl.keystore.type": "PEM",
    "ssl.truststore.type": "PEM",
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


@dataclass(frozen=True)
class Layout:
    static_quorum: bool
    separate_controllers: bool
    metadata_dir: bool


class SharedCluster(SecureCluster):
    """Kafka formats the nodes. `processes` holds the brokers, and `controller_processes` the nodes that are only controllers."""

    entrance, login = CLIENT, ADMIN

    def __init__(self, folder: Path, port: int, layout: Layout) -> None:
        self.layout = layout
        self.controllers = (4, 5, 6) if layout.separate_controllers else BROKERS
        self.directory_ids = {node: nodes.name() for node in self.controllers}
        self.controller_processes: dict[int, subprocess.Popen[bytes]] = {}
        self.connections: dict[int, Connection] = {}
        self.authority = Authority(folder, "authority")
        self.tls = security.tls_context(self.authority.certificate)
        super().__init__(security.KAFKA, folder, port, SETTINGS, max(self.controllers))

    def properties(self, node: int) -> Path:
        return Path(self.path(node)) / "server.properties"

    def output(self, node: int) -> Path:
        return Path(self.path(node)) / "node.log"

    def metadata_dir(self, node: int) -> Path:
        return Path(self.path(node)) / "metadata" if self.layout.metadata_dir else self.data(node)

    def configure(self, n: int, more: Settings) -> None:
        roles = {"broker": [CLIENT, BROKER]} if n in BROKERS else {}
        roles |= {"controller": [CONTROLLER]} if n in self.controllers else {}
        settings = self.listeners(n, [listener for listeners in roles.values() for listener in listeners])
        addresses = {node: self.address(CONTROLLER, node) for node in self.controllers}
        settings |= {
            "process.roles": ",".join(roles),
            "inter.broker.listener.name": BROKER.name,
            "listener.security.protocol.map": ",".join(f"{each.name}:{each.protocol}" for each in (CLIENT, BROKER, CONTROLLER)),
            "controller.quorum.bootstrap.servers": "" if self.layout.static_quorum else ",".join(addresses.values()),
            "ssl.keystore.location": self.authority.issue(f"node-{n}", f"/CN=node-{n}").store,
            "ssl.truststore.location": self.authority.certificate,
        }
        if self.layout.static_quorum:
            settings["controller.quorum.voters"] = ",".join(f"{node}@{address}" for node, address in addresses.items())
        if self.layout.metadata_dir:
            settings["metadata.log.dir"] = self.metadata_dir(n)
        super().configure(n, {**more, **settings})

    def format(self, n: int, *_: str) -> None:
        options = [f"--add-scram={each.mechanism}=[name={each.user},password={each.secret}]" for each in (BROKER_LOGIN, ADMIN)]
        if not self.layout.static_quorum:
            voters = ",".join(f"{node}@{self.address(CONTROLLER, node)}:{directory}" for node, directory in self.directory_ids.items())
            options += ["--initial-controllers", voters] if n in self.controllers else ["--no-initial-controllers"]
        super().format(n, *options)

    def launch_all(self, binary: Path) -> None:
        self.klamm = str(binary)
        for node in self.ids:
            self.launch(node)
            if node not in BROKERS:
                self.controller_processes[node] = self.processes.pop(node)

    def stop(self) -> None:
        """Sends SIGTERM to all brokers at once, and then to all separate controllers."""
        self.disconnect()
        for processes in (self.processes, self.controller_processes):
            for process in processes.values():
                process.terminate()
            for node, process in list(processes.items()):
                try:
                    code = process.wait(STOP_SECONDS)
                except subprocess.TimeoutExpired:
                    raise CheckError(f"node {node} is still running {STOP_SECONDS} s after SIGTERM") from None
                del processes[node]
                # The JVM reports SIGTERM in its exit code even after a clean shutdown.
                security.expect(f"the exit code of node {node}", code, 128 + signal.SIGTERM if self.runs_kafka() else 0)

    def crash(self) -> None:
        self.disconnect()
        self.processes.update(self.controller_processes)
        self.controller_processes.clear()
        super().crash()

    def runs_kafka(self) -> bool:
        return bool(self.klamm == str(security.KAFKA))

    def disconnect(self) -> None:
        while self.connections:
            self.connections.popitem()[1].close()

    def ask(self, node: int | None, api: str, version: int, **body: Any) -> Body:
        """Keeps one connection per broker, because a TLS handshake and a login cost a new JVM far more than a request."""
        for each, process in (self.processes | self.controller_processes).items():
            if process.poll() is not None:
                raise CheckError(f"node {each} exited with code {process.returncode}:\n{self.output(each).read_text()[-2000:]}")
        node = BROKERS[0] if node is None else node
        connection = self.connections.pop(node, None) or self.connect(node)
        try:
            response: Body = connection.ask(api, version, **body)
        except harness.TRANSIENT:
            connection.close()
            raise
        self.connections[node] = connection
        return response

    def librdkafka_config(self) -> dict[str, Any]:
        return {
            "bootstrap.servers": ",".join(self.address(CLIENT, node) for node in BROKERS),
            "security.protocol": CLIENT.protocol,
            "ssl.ca.location": str(self.authority.certificate),
            "sasl.mechanism": ADMIN.mechanism,
            "sasl.username": ADMIN.user,
            "sasl.password": ADMIN.secret,
            "log_level": 0,
        }

    def files(self) -> dict[str, object]:
        """Size, inode and change times of the configuration files and of everything in the data folders."""
        folders = {folder for node in self.ids for folder in (self.data(node), self.metadata_dir(node)) if folder.exists()}
        paths = [*map(self.properties, self.ids), *folders, *(path for folder in folders for path in folder.rglob("*"))]
        stats = {str(path): path.stat() for path in paths}
        return {path: (stat.st_size, stat.st_ino, stat.st_mtime_ns, stat.st_ctime_ns) for path, stat in stats.items()}
