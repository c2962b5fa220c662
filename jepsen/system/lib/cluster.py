"""A cluster of klamm or Kafka processes on loopback, and raw requests to it."""

import contextlib
import hashlib
import secrets
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Any, Literal, Self

import harness
import nodes
from harness import HOST, TOPIC_ALREADY_EXISTS, Body, CheckError, Settings, accepted, produce_request, require, retry, values
from security import SCRAM_HASHES, SCRAM_ITERATIONS, Access, Connection, Listener, Login, expect, run

PLAINTEXT, CONTROLLER = Listener("PLAINTEXT", "PLAINTEXT", 0), Listener("CONTROLLER", "PLAINTEXT", 100)
HTTP_OFFSET = 50


@dataclass(eq=False)
class Cluster:
    """Nodes 1..count, formatted but not started. Node n has the folder `n{n}`. Leaving the `with` block kills the nodes.

    A test may change the options later. `program` applies from a node's next start, and the properties from its next `configure`.
    """

    # klamm, an earlier release, or `harness.KAFKA`.
    program: Path
    folder: Path
    port: int
    settings: Settings = field(default_factory=dict)
    count: int = 3
    _: KW_ONLY
    # Override `program` and `settings` for single nodes.
    programs: dict[int, Path] = field(default_factory=dict)
    node_settings: Callable[[int], Settings] = lambda _: {}
    # The command that a node's command is appended to, such as `prlimit`.
    prefix: Callable[[int], Sequence[str]] = lambda _: ()
    quorum_kind: Literal["dynamic", "static", "standalone"] = "dynamic"
    # Adds `count` nodes that are only controllers, and makes the others only brokers.
    separate_controllers: bool = False
    # The first is for clients and, unless `settings` names another, between brokers.
    listeners: Sequence[Listener] = (PLAINTEXT, CONTROLLER)
    # How raw requests reach a broker.
    access: Access = field(default_factory=lambda: Access(PLAINTEXT))
    # SCRAM users that exist from the start.
    users: Sequence[Login] = ()
    # Relative to a node's folder.
    log_dirs: Sequence[str] = ("data",)
    metadata_log_dir: str | None = None
    http: bool = False
    # One connection per broker, because a TLS handshake and a login cost a new JVM far more than a request.
    keep_connections: bool = False
    # Makes every request fail once a node has exited by itself.
    fail_on_exit: bool = False
    # False for a program without a `format` command.
    format_nodes: bool = True

    def __post_init__(self) -> None:
        self.folder, self.cluster_id = self.folder.absolute(), nodes.name()
        self.brokers = list(range(1, self.count + 1))
        self.controllers = [node + self.count * self.separate_controllers for node in self.brokers]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._directory_ids = {node: nodes.name() for node in self.controllers}
        self._connections: dict[int, Connection] = {}
        self._output_starts: dict[int, int] = {}
        for node in self.ids:
            self.configure(node)
            if self.format_nodes:
                self._format(node)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.crash()

    # Folders and addresses

    @property
    def ids(self) -> list[int]:
        return sorted({*self.brokers, *self.controllers})

    def path(self, node: int) -> Path:
        return self.folder / f"n{node}"

    def properties(self, node: int) -> Path:
        return self.path(node) / "server.properties"

    def data(self, node: int) -> Path:
        return self.path(node) / self.log_dirs[0]

    def metadata_dir(self, node: int) -> Path:
        return self.path(node) / (self.metadata_log_dir or self.log_dirs[0])

    def output(self, node: int) -> Path:
        return self.path(node) / "node.log"

    def stored(self, node: int, log: str) -> dict[int, bytes]:
        """Values by offset in one replica's segment files."""
        return {offset: value for path in (self.data(node) / log).glob("*.log") for offset, value in values(path.read_bytes()).items()}

    def listener_port(self, listener: Listener, node: int = 1) -> int:
        return self.port + listener.offset + node

    def http_port(self, node: int) -> int:
        return self.port + HTTP_OFFSET + node

    def address(self, listener: Listener, node: int = 1) -> str:
        return f"{HOST}:{self.listener_port(listener, node)}"

    def servers(self, listener: Listener) -> str:
        return ",".join(self.address(listener, node) for node in (self.controllers if listener.is_controller else self.brokers))

    @property
    def bootstrap(self) -> str:
        return self.servers(self.listeners[0])

    def librdkafka_config(self, access: Access | None = None) -> dict[str, Any]:
        access = access or self.access
        return {"bootstrap.servers": self.servers(access.listener), "log_level": 0, **access.librdkafka()}

    # Configuration

    def configure(self, node: int, more: Settings | None = None) -> None:
        """Writes a node's properties from the options, and `more`."""
        roles = ["broker"] * (node in self.brokers) + ["controller"] * (node in self.controllers)
        own = [each for each in self.listeners if ("controller" if each.is_controller else "broker") in roles]
        addresses = ",".join(f"{each.name}://{self.address(each, node)}" for each in own)
        replicas = min(3, self.count)
        settings: dict[str, object] = {
            "process.roles": ",".join(roles),
            "node.id": node,
            "listeners": addresses,
            "advertised.listeners": addresses,
            "controller.listener.names": ",".join(each.name for each in self.listeners if each.is_controller),
            "inter.broker.listener.name": self.listeners[0].name,
            "listener.security.protocol.map": ",".join(f"{each.name}:{each.protocol}" for each in self.listeners),
            "controller.quorum.bootstrap.servers": self.servers(self._quorum_listener()),
            "log.dirs": ",".join(str(self.path(node) / name) for name in self.log_dirs),
            "default.replication.factor": replicas,
            "min.insync.replicas": min(2, replicas),
            "offsets.topic.replication.factor": replicas,
            "group.initial.rebalance.delay.ms": 0,
        }
        if self.quorum_kind == "static":
            settings |= {
                "controller.quorum.voters": ",".join(map(self._voter, self.controllers)),
                "controller.quorum.bootstrap.servers": "",
            }
        if self.metadata_log_dir:
            settings["metadata.log.dir"] = self.metadata_dir(node)
        if self.http:
            settings["http.listen"] = f"{HOST}:{self.http_port(node)}"
        self.path(node).mkdir(parents=True, exist_ok=True)
        harness.write_properties(self.properties(node), {**settings, **self.settings, **self.node_settings(node), **(more or {})})

    def add_broker(self, node: int, program: Path) -> None:
        """Formats a further node that is only a broker."""
        self.brokers.append(node)
        self.programs[node] = program
        self.configure(node)
        self._format(node, has_users=False)

    def _quorum_listener(self) -> Listener:
        return next(each for each in self.listeners if each.is_controller)

    def _voter(self, node: int) -> str:
        return f"{node}@{self.address(self._quorum_listener(), node)}"

    def _format(self, node: int, has_users: bool = True) -> None:
        voters = ",".join(f"{self._voter(each)}:{directory}" for each, directory in self._directory_ids.items())
        dynamic = ["--initial-controllers", voters] if node in self.controllers else ["--no-initial-controllers"]
        options = {"dynamic": dynamic, "static": [], "standalone": ["--standalone"]}[self.quorum_kind]
        for user in self.users if has_users else ():
            options += ["--add-scram", f"{user.mechanism}=[name={user.user},password={user.secret}]"]
        run(self.programs.get(node, self.program), "format", "--cluster-id", self.cluster_id, *options, self.properties(node))

    # Processes

    def launch(self, node: int, program: Path | None = None) -> None:
        """Starts a node without waiting for it. It keeps `program` for later starts."""
        if program:
            self.programs[node] = program
        command: list[str | Path] = [*self.prefix(node), self.programs.get(node, self.program), "serve", self.properties(node)]
        with self.output(node).open("ab") as log:
            self._output_starts[node] = log.tell()
            self.processes[node] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)

    def latest_output(self, node: int) -> bytes:
        """What a node has logged since its last start."""
        with self.output(node).open("rb") as log:
            log.seek(self._output_starts[node])
            return log.read()

    def wait_ready(self, *which: int, seconds: float = 60) -> None:
        """Waits until these nodes log that they are ready. An open port could be another process's."""
        deadline = time.monotonic() + seconds
        for node in which:
            while not (b"klamm is ready" in (output := self.latest_output(node)) or b"Kafka Server started" in output):
                if (code := self.processes[node].poll()) is not None or time.monotonic() > deadline:
                    raise CheckError(f"node {node} is not ready (exit code {code}):\n{output[-2000:].decode(errors='replace')}")
                time.sleep(0.005)

    def start_brokers(self, *which: int) -> None:
        """Starts these nodes, or all, and waits until the cluster lists every running broker."""
        for node in which or self.ids:
            self.launch(node)
        self.wait_ready(*which or self.ids)

        def listed() -> None:
            brokers = {broker["nodeId"] for broker in self.ask(None, "Metadata", 9, topics=[])["brokers"]}
            require(brokers >= set(self.started_brokers()), f"only brokers {sorted(brokers)} are listed")

        retry("waiting for the brokers", listed)

    def started_brokers(self) -> list[int]:
        """Those that the test has not stopped, including any that exited by themselves."""
        return [node for node in self.brokers if node in self.processes]

    def exited(self) -> dict[int, int]:
        """Exit codes of the nodes that ended by themselves."""
        return {node: process.returncode for node, process in self.processes.items() if process.poll() is not None}

    def signal(self, node: int, number: int = signal.SIGKILL, seconds: float | None = None) -> int:
        """Ends a node, and returns its exit code."""
        self.processes[node].send_signal(number)
        return self.wait_exit(node, seconds)

    def wait_exit(self, node: int, seconds: float | None = None) -> int:
        while self._connections:
            self._connections.popitem()[1].close()
        try:
            code = self.processes[node].wait(seconds)
        except subprocess.TimeoutExpired:
            raise CheckError(f"node {node} is still running after {seconds} s") from None
        del self.processes[node]
        return code

    def crash(self) -> None:
        """Sends SIGKILL to all nodes before waiting for any, so that none sees another die."""
        for process in self.processes.values():
            process.kill()
        for node in list(self.processes):
            self.wait_exit(node)

    # Requests

    def connect(self, node: int, access: Access | None = None) -> Connection:
        access = access or self.access
        return Connection(self.listener_port(access.listener, node), access.tls, access.login)

    def ask(self, node: int | None, api: str, version: int, **body: Any) -> Body:
        """Sends one request to `node`, or to the first broker that runs."""
        if self.fail_on_exit and (exited := self.exited()):
            raise CheckError(f"nodes exited (node: exit code): {exited}\n{self.output(min(exited)).read_text()[-2000:]}")
        if node is None:
            running = set(self.started_brokers()) - self.exited().keys()
            require(running, "no node runs")
            node = min(running)
        connection = self._connections.pop(node, None) or self.connect(node)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(connection.close)
            response: Body = connection.ask(api, version, **body)
            if self.keep_connections:
                cleanup.pop_all()
                self._connections[node] = connection
        return response

    def describe_quorum(self, node: int | None = None, version: int = 2) -> Body:
        topics = [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]
        return accepted(self.ask(node, "DescribeQuorum", version, topics=topics))

    def quorum(self, node: int | None = None, version: int = 2) -> Body:
        """The leader, voters and high watermark of the metadata log."""
        return accepted(self.describe_quorum(node, version)["topics"][0]["partitions"][0])

    def controller(self) -> int:
        """The active controller, or 0 if no broker knows one."""
        for node in self.started_brokers():
            with contextlib.suppress(*harness.TRANSIENT):
                return int(self.quorum(node, 0)["leaderId"])
        return 0

    def partitions(self, topic: str, node: int | None = None) -> list[Body]:
        response = self.ask(node, "Metadata", 9, topics=[{"name": topic}], allowAutoTopicCreation=False)
        return sorted(accepted(response["topics"][0])["partitions"], key=lambda partition: partition["partitionIndex"])

    def leader(self, topic: str, partition: int) -> int:
        leader: int = self.partitions(topic)[partition]["leaderId"]
        require(leader >= 0, f"{topic}-{partition} has no leader")
        return leader

    def coordinator(self, group: str) -> int:
        node: int = accepted(self.ask(None, "FindCoordinator", 3, key=group))["nodeId"]
        return node

    def create(self, topic: str, replicas: Sequence[Sequence[int]], settings: Settings | None = None) -> None:
        """Creates a topic with one partition for each list of `replicas`."""
        assignments = [{"partitionIndex": index, "brokerIds": list(brokers)} for index, brokers in enumerate(replicas)]
        configs = [{"name": name, "value": str(value)} for name, value in (settings or {}).items()]
        request = {"name": topic, "numPartitions": -1, "replicationFactor": -1, "assignments": assignments, "configs": configs}

        def attempt() -> None:
            result = self.ask(None, "CreateTopics", 7, topics=[request], timeoutMs=5000)["topics"][0]
            require(result["errorCode"] in (0, TOPIC_ALREADY_EXISTS), f"error code {result['errorCode']}: {result['errorMessage']}")

        retry(f"creating {topic}", attempt)
        self.wait_in_sync(topic)

    def alter(self, resource: int, name: str, key: str, value: object) -> None:
        request = {"resourceType": resource, "resourceName": name, "configs": [{"name": key, "configOperation": 0, "value": str(value)}]}
        retry(f"setting {key}", lambda: accepted(self.ask(None, "IncrementalAlterConfigs", 1, resources=[request])["responses"][0]))

    def produce(self, topic: str, partition: int, batch: bytes) -> int:
        """Writes a batch with acks=all and returns its base offset."""

        def attempt() -> int:
            response = self.ask(self.leader(topic, partition), "Produce", 9, **produce_request(topic, partition, batch))
            offset: int = accepted(response["responses"][0]["partitionResponses"][0])["baseOffset"]
            return offset

        return retry(f"producing to {topic}-{partition}", attempt)

    def wait_in_sync(self, *topics: str, seconds: float = 60) -> None:
        """Waits until every running node reports a full ISR for all partitions of these topics."""

        def attempt() -> None:
            for topic in topics:
                for node in self.started_brokers():
                    for partition in self.partitions(topic, node):
                        isr = partition["isrNodes"]
                        is_full = len(isr) == len(partition["replicaNodes"])
                        require(is_full, f"{topic}-{partition['partitionIndex']} has ISR {isr} on node {node}")

        retry("waiting for a full ISR", attempt, seconds)

    def create_topics(self, names: Iterable[str], partitions: int = 1) -> None:
        topics = [{"name": name, "numPartitions": partitions, "replicationFactor": -1} for name in names]
        for result in self.ask(None, "CreateTopics", 7, topics=topics, timeoutMs=5000)["topics"]:
            expect(f"creating {result['name']}", result["errorCode"], 0)
        self.wait_in_sync(str(topics[-1]["name"]))

    def end_offset(self, topic: str) -> int:
        """The high watermark of partition 0."""
        request = [{"name": topic, "partitions": [{"partitionIndex": 0, "timestamp": -1}]}]
        response = self.ask(self.leader(topic, 0), "ListOffsets", 6, replicaId=-1, topics=request)
        offset: int = accepted(response["topics"][0]["partitions"][0])["offset"]
        return offset

    def create_acls(self, acls: Sequence[Body]) -> None:
        """Returns when every running node lists the last of them."""
        with contextlib.closing(self.connect(self.started_brokers()[0])) as connection:
            for start in range(0, len(acls), 1000):
                for result in connection.ask("CreateAcls", 3, creations=acls[start : start + 1000])["results"]:
                    expect(f"CreateAcls ({result['errorMessage']})", result["errorCode"], 0)
        last = acls[-1]
        query = {"resourceTypeFilter": last["resourceType"], "resourceNameFilter": last["resourceName"]}
        query |= {"patternTypeFilter": last["resourcePatternType"], "principalFilter": last["principal"], "hostFilter": last["host"]}
        query |= {"operation": last["operation"], "permissionType": last["permissionType"]}

        def listed() -> None:
            for node in self.started_brokers():
                require(accepted(self.ask(node, "DescribeAcls", 3, **query))["resources"], f"node {node} does not list the ACL")

        retry("waiting for the ACLs", listed)

    def create_user(self, login: Login) -> None:
        salt = secrets.token_bytes(16)
        salted = hashlib.pbkdf2_hmac(SCRAM_HASHES[login.mechanism], login.secret.encode(), salt, SCRAM_ITERATIONS)
        self.alter_user(login, "upsertions", iterations=SCRAM_ITERATIONS, salt=salt, saltedPassword=salted)

    def delete_user(self, login: Login) -> None:
        self.alter_user(login, "deletions")

    def alter_user(self, login: Login, change: str, **fields: object) -> None:
        credential = {"name": login.user, "mechanism": 1 + list(SCRAM_HASHES).index(login.mechanism), **fields}
        (result,) = self.ask(None, "AlterUserScramCredentials", 0, **{change: [credential]})["results"]
        expect(f"altering user {login.user} ({result['errorMessage']})", result["errorCode"], 0)
