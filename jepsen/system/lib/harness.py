"""What the checks share: a cluster of real processes on loopback, raw Kafka requests to it, and a reader of its segment files."""

import argparse
import contextlib
import functools
import os
import shutil
import signal
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import crc32c

import nodes
import records
import wire

# A request or response, with Kafka's field names.
Body = dict[str, Any]
Settings = Mapping[str, object]

METADATA_LOG = "__cluster_metadata-0"
BATCH_HEADER_BYTES = 61
TOPIC_RESOURCE, BROKER_RESOURCE = 2, 4
TOPIC_ALREADY_EXISTS = 36


class CheckError(Exception):
    """The cluster did not do what the check requires."""


class NotYetError(Exception):
    """A condition does not hold, but may later."""


# What a request to a node that is starting, stopping or overloaded can raise.
TRANSIENT = (NotYetError, OSError, wire.Closed)


def retry[T](what: str, attempt: Callable[[], T], seconds: float = 60) -> T:
    """Calls `attempt` until it raises no transient error."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except TRANSIENT as error:
            if time.monotonic() > deadline:
                raise CheckError(f"{what}: still failing after {seconds:.0f} s: {str(error) or type(error).__name__}") from None
        time.sleep(0.05)


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise NotYetError(otherwise)


def accepted(response: Body) -> Body:
    require(response["errorCode"] == 0, f"error code {response['errorCode']}")
    return response


@functools.cache
def schemas() -> wire.Schemas:
    return wire.Schemas(wire.kafka_jars())


def produce_request(topic: str, partition: int, batch: bytes, acks: int = -1) -> Body:
    return {"acks": acks, "timeoutMs": 15000, "topicData": [{"name": topic, "partitionData": [{"index": partition, "records": batch}]}]}


def commit_request(group: str, topic: str, offset: int) -> Body:
    return {"groupId": group, "topics": [{"name": topic, "partitions": [{"partitionIndex": 0, "committedOffset": offset}]}]}


def batches(data: bytes) -> Iterator[bytes]:
    """The record batches in `data`, up to the first that is incomplete or fails its checksum."""
    start = 0
    while start + BATCH_HEADER_BYTES <= len(data):
        length, _, _, checksum = struct.unpack_from(">iibI", data, start + 8)
        end = start + 12 + length
        if not start + BATCH_HEADER_BYTES <= end <= len(data) or crc32c.crc32c(data[start + 21 : end]) != checksum:
            return
        yield data[start:end]
        start = end


def values(data: bytes) -> dict[int, bytes]:
    """Values by offset of the valid batches in `data`, which must be uncompressed."""
    return {offset: value for batch in batches(data) for offset, _, value in records.records_of(batch)}


class Cluster(nodes.Cluster):
    """Nodes 1..count at PORT+n and PORT+100+n. Leaving the `with` block kills them."""

    def __init__(self, klamm: Path, folder: Path, port: int, settings: Settings | None = None, count: int = 3) -> None:
        super().__init__(str(klamm), folder, port, count, **(settings or {}))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.crash()

    def crash(self) -> None:
        """Sends SIGKILL to all nodes before waiting for any, so that none sees another die."""
        for process in self.processes.values():
            process.kill()
        self.kill_all()

    def data(self, node: int) -> Path:
        return Path(self.path(node)) / "data"

    def exited(self) -> dict[int, int]:
        """Exit codes of the nodes that ended by themselves."""
        return {node: process.returncode for node, process in self.processes.items() if process.poll() is not None}

    def stored(self, node: int, log: str) -> dict[int, bytes]:
        """Values by offset in one replica's segment files."""
        return {offset: value for path in (self.data(node) / log).glob("*.log") for offset, value in values(path.read_bytes()).items()}

    def connect(self, node: int) -> wire.Conn:
        return wire.Conn(schemas(), "127.0.0.1", self.port + node, "check")

    def ask(self, node: int | None, api: str, version: int, **body: Any) -> Body:
        """Sends one request to `node`, or to the first node that runs."""
        if node is None:
            running = self.processes.keys() - self.exited().keys()
            require(running, "no node runs")
            node = min(running)
        with contextlib.closing(self.connect(node)) as connection:
            response: Body = connection.ask(api, version, **body)
        return response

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

    def start_brokers(self, *which: int) -> None:
        """Starts these nodes, or all, and waits until the cluster lists every running node as a broker."""
        self.start(*(which or self.ids))

        def listed() -> None:
            brokers = {broker["nodeId"] for broker in self.ask(None, "Metadata", 9, topics=[])["brokers"]}
            require(brokers >= self.processes.keys(), f"only brokers {sorted(brokers)} are listed")

        retry("waiting for the brokers", listed)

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
                for node in self.processes:
                    for partition in self.partitions(topic, node):
                        isr = partition["isrNodes"]
                        is_full = len(isr) == len(partition["replicaNodes"])
                        require(is_full, f"{topic}-{partition['partitionIndex']} has ISR {isr} on node {node}")

        retry("waiting for a full ISR", attempt, seconds)


# Three partitions on three brokers, each of which leads one.
SPREAD = ((1, 2, 3), (2, 3, 1), (3, 1, 2))


def binary(text: str) -> Path:
    if not (os.access(text, os.X_OK) and Path(text).is_file()):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(text).resolve()


def arguments(description: str | None) -> argparse.ArgumentParser:
    name = Path(sys.argv[0]).stem
    parser = argparse.ArgumentParser(
        f"jepsen/system/checks/run {name}", None, description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--port", type=int, default=21000, help="the nodes use loopback ports PORT+1 to PORT+199 (default: %(default)s)")
    return parser


@contextlib.contextmanager
def workspace() -> Iterator[Path]:
    """A temporary folder for the nodes. A failure keeps it and ends the program with exit code 1."""
    # Unwinding stops the nodes, which run in sessions of their own.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix=f"klamm-{Path(sys.argv[0]).stem}-"))
    try:
        yield folder
    except (CheckError, SystemExit) as error:
        sys.exit(f"FAILED: {error}; logs and data are in {folder}")
    shutil.rmtree(folder)
