"""What tests and benchmarks share: paths, free ports, retries, and a reader of segment files."""

import argparse
import contextlib
import fcntl
import functools
import os
import re
import shutil
import signal
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import crc32c

import records
import wire

# A request or response, with Kafka's field names.
Body = dict[str, Any]
Settings = Mapping[str, object]

SYSTEM = Path(__file__).resolve().parents[1]
ROOT = SYSTEM.parents[1]
# Apache Kafka behind klamm's `format` and `serve` commands.
KAFKA = SYSTEM / "kafka/node"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "klamm-ci"
# Read before a test sets its own TMPDIR.
PORT_LOCKS = Path(tempfile.gettempdir()) / f"klamm-ci-ports-{os.getuid()}"
HOST = "127.0.0.1"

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


# Three partitions on three brokers, each of which leads one.
SPREAD = ((1, 2, 3), (2, 3, 1), (3, 1, 2))


def write_properties(path: Path, settings: Settings) -> Path:
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return path


def use_quick_jvms(*options: str) -> None:
    """The optimizing compiler costs a short-lived JVM more than it gains."""
    os.environ["JDK_JAVA_OPTIONS"] = " ".join(("-XX:TieredStopAtLevel=1", *options))


@contextlib.contextmanager
def reserved_ports() -> Iterator[int]:
    """Yields the first of 256 unused ports. A lock keeps other tests and other runs away from them.

    The search starts above the ports of the Rust tests, or at CI_PORT, and ends below Linux's ephemeral ports.
    """
    lowest = int(os.environ.get("CI_PORT") or 19200)
    PORT_LOCKS.mkdir(exist_ok=True)
    for first in range((lowest + 255) // 256 * 256, 32768, 256):
        with (PORT_LOCKS / str(first)).open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            sockets = "".join(path.read_text() for path in Path("/proc/net").glob("tcp*"))
            if not re.search(rf"^ *\d+: [0-9A-F]+:{first // 256:02X}", sockets, re.MULTILINE):
                yield first
                return
    raise CheckError(f"no 256 free ports between {lowest} and 32767")


def is_executable(path: Path) -> bool:
    return path.is_file() and os.access(path, os.X_OK)


def binary(text: str) -> Path:
    if not is_executable(Path(text)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(text).resolve()


def arguments(description: str | None) -> argparse.ArgumentParser:
    """The parser of a benchmark or a tool."""
    name = f"jepsen/bench/run {Path(sys.argv[0]).stem}"
    parser = argparse.ArgumentParser(name, None, description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=21000, help="the nodes use loopback ports PORT+1 to PORT+199 (default: %(default)s)")
    return parser


@contextlib.contextmanager
def workspace() -> Iterator[Path]:
    """The temporary folder of a benchmark or a tool. A failure keeps it and ends the program with exit code 1."""
    # Unwinding stops the nodes, which run in sessions of their own.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix=f"klamm-{Path(sys.argv[0]).stem}-"))
    try:
        yield folder
    except CheckError as error:
        sys.exit(f"FAILED: {error}; logs and data are in {folder}")
    shutil.rmtree(folder)
