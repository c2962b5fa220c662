"""A broker on one core, and the topics, groups and ACLs that a row creates on it."""

import argparse
import contextlib
import itertools
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import harness
import security
from cluster import CONTROLLER, PLAINTEXT
from comparison import peers, usage
from comparison.client import JIT_THREADS
from harness import Body, Settings, require, retry
from security import Access, Authority, Listener, Login

TLS, SASL = Listener("TLS", "SSL", 2), Listener("SASL", "SASL_PLAINTEXT", 4)
# It logs in at SASL, and ACLs apply to it. The other listeners are for a super user.
USER = Login("PLAIN", "user", "user-secret")
SETTINGS = {
    "authorizer.class.name": security.AUTHORIZER,
    "super.users": "User:ANONYMOUS",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl.plain.sasl.jaas.config": security.plain_jaas(USER),
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "group.streams.initial.rebalance.delay.ms": 0,
    # Members are silent while the other broker is measured.
    **{f"group.{kind}.{key}session.timeout.ms": 600_000 for kind in ("consumer", "share", "streams") for key in ("", "max.")},
}
INTERNAL_PARTITIONS = [f"{topic}.num.partitions" for topic in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")]
# The key types of FindCoordinator, each with a valid key.
COORDINATOR_KEYS = {0: "group", 1: "transactional-id", 2: "group:AAAAAAAAAAAAAAAAAAAAAQ:0"}
ANY_ACL = {"resourceTypeFilter": 1, "resourceNameFilter": None, "patternTypeFilter": 1, "principalFilter": None, "hostFilter": None}
ANY_ACL |= {"operation": 1, "permissionType": 1}
REQUEST_SECONDS = 120
# Of all topics, groups and transactional ids.
PREFIX = "bench-"


def error_codes(value: object) -> set[int]:
    """Those at all levels of a response."""
    if isinstance(value, dict):
        return {value.get("errorCode", 0), *error_codes(list(value.values()))} - {0}
    return {code for each in value for code in error_codes(each)} if isinstance(value, list) else set()


class Node(peers.Peer):
    def __init__(self, name: str, binary: Path, port: int, options: argparse.Namespace, more: Settings | None = None) -> None:
        self.options, self.folder = options, Path(tempfile.mkdtemp(prefix=f"{name}-", dir=options.folder))
        authority = Authority(self.folder, "authority")
        stores = security.pem_stores(authority.issue("node", "/CN=node").store, authority.certificate)
        self.tls_properties = harness.write_properties(self.folder / "client.properties", Access(TLS, authority.certificate).java())
        pinned = ("taskset", "-c", str(options.broker_core))
        shape = {"listeners": (PLAINTEXT, TLS, SASL, CONTROLLER), "prefix": lambda _: pinned, "http": name != peers.KAFKA}
        settings = SETTINGS | dict.fromkeys(INTERNAL_PARTITIONS if options.quick else (), 5)
        super().__init__(name, binary, self.folder, port, 1, {**settings, **stores, **(more or {})}, **shape)
        # What `clean` must undo first.
        self.undo = contextlib.ExitStack()
        self.topic_ids: dict[str, str] = {}
        self._numbers = itertools.count()
        self._compilers: list[Path] = []
        self._versions: dict[int, int] = {}

    @contextlib.contextmanager
    def running(self) -> Iterator[Node]:
        with peers.running(self, self.options.out / "logs"):
            self._versions = {api["apiKey"]: api["maxVersion"] for api in self.cluster.ask(1, "ApiVersions", 0)["apiKeys"]}
            threads = Path(f"/proc/{self.pid}/task").iterdir() if self.name == peers.KAFKA else ()
            for thread in threads:
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    if (thread / "comm").read_text().startswith(JIT_THREADS):
                        os.sched_setaffinity(int(thread.name), {self.options.broker_core, *os.sched_getaffinity(0)})
                        self._compilers.append(thread)
            for kind, key in COORDINATOR_KEYS.items():
                self.insist("FindCoordinator", keyType=kind, coordinatorKeys=[key])
            self.insist("ListGroups")
            # These reach most partitions of the transaction log, which Kafka loads one after the other.
            for index in range(100):
                self.insist("InitProducerId", transactionalId=f"{PREFIX}{index}", transactionTimeoutMs=60_000)
            yield self

    @property
    def pid(self) -> int:
        return self.pids()[0]

    def jit_seconds(self) -> float:
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in self._compilers) / 1e9

    def cpu_seconds(self) -> float:
        """Without the JIT compilers."""
        return usage.cpu_seconds(self.pid) - self.jit_seconds()

    def version(self, api: str) -> int:
        return self._versions[harness.schemas().key_of[api]]

    def ask(self, api: str, **body: Any) -> Body:
        """Sends a request in its latest version. The response must have no error."""
        with contextlib.closing(self.cluster.connect(1)) as connection:
            connection.sock.settimeout(REQUEST_SECONDS)
            response: Body = connection.ask(api, self.version(api), **body)
        codes = error_codes(response)
        require(not codes, f"{api} failed with error codes {sorted(codes)}")
        return response

    def insist(self, api: str, **body: Any) -> Body:
        return retry(api, lambda: self.ask(api, **body))

    def new_name(self, kind: str) -> str:
        return f"{PREFIX}{kind}-{next(self._numbers)}"

    def new_topics(self, count: int, partitions: int = 1, settings: Settings | None = None) -> list[str]:
        """Returns when all of their logs exist."""
        names = [self.new_name("topic") for _ in range(count)]
        configs = [{"name": name, "value": str(value)} for name, value in (settings or {}).items()]
        topics = [{"name": name, "numPartitions": partitions, "replicationFactor": 1, "configs": configs} for name in names]
        self.topic_ids |= {topic["name"]: topic["topicId"] for topic in self.ask("CreateTopics", topics=topics)["topics"]}
        self.insist("ListOffsets", **list_offsets(names[-1:], partitions))
        self.insist("ListOffsets", **list_offsets(names, partitions))
        return names

    def new_topic(self, partitions: int, settings: Settings | None = None) -> str:
        return self.new_topics(1, partitions, settings)[0]

    def named(self, topic: str) -> Body:
        """Both ways in which a request can name a topic. Each version uses one."""
        return {"name": topic, "topicId": self.topic_ids[topic]}

    def records_in(self, topic: str, partitions: int) -> int:
        return sum(each["offset"] for each in self.ask("ListOffsets", **list_offsets([topic], partitions))["topics"][0]["partitions"])

    def delete_topics(self) -> None:
        if self.topic_ids:
            self.ask("DeleteTopics", topics=[{"name": name} for name in self.topic_ids], timeoutMs=1000 * REQUEST_SECONDS)
            self.topic_ids.clear()
        retry("deleting topics", lambda: require(not any(self.cluster.data(1).glob(f"{PREFIX}*")), "their folders exist"), REQUEST_SECONDS)

    def clean(self) -> None:
        """Removes what a row has created, except for transactional ids."""
        self.undo.close()
        if groups := [group["groupId"] for group in self.ask("ListGroups")["groups"]]:
            self.ask("DeleteGroups", groupsNames=groups)
        self.delete_topics()
        self.settle()

    def settle(self) -> None:
        if not self.options.quick:
            super().settle()

    def wait_idle(self, step: float = 0.04, limit: float = 5) -> None:
        """Waits until the node uses less than a tenth of its core."""
        deadline = time.monotonic() + limit
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(step)
            if self.cpu_seconds() - before < step / 10:
                return


def list_offsets(topics: list[str], partitions: int, timestamp: int = -1) -> Body:
    wanted = [{"partitionIndex": index, "timestamp": timestamp} for index in range(partitions)]
    return {"replicaId": -1, "timeoutMs": 30_000, "topics": [{"name": topic, "partitions": wanted} for topic in topics]}
