"""Requests are encoded before a measurement and responses are decoded after it, so that Python takes little CPU from the nodes."""

import asyncio
import contextlib
import struct
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import crc32c

import harness
import records
import wire
from cluster import Cluster
from harness import Body, CheckError

TIMEOUT_SECONDS = 60
CLOSED = "connection closed"
ERROR_NAMES = {
    0: "NONE",
    3: "UNKNOWN_TOPIC_OR_PARTITION",
    10: "MESSAGE_TOO_LARGE",
    19: "NOT_ENOUGH_REPLICAS",
    28: "INVALID_COMMIT_OFFSET_SIZE",
    42: "INVALID_REQUEST",
    44: "POLICY_VIOLATION",
    81: "GROUP_MAX_SIZE_REACHED",
    87: "INVALID_RECORD",
    89: "THROTTLING_QUOTA_EXCEEDED",
}
# Responses for one topic whose partitions have a fixed size: the bytes before the topic array, a partition's layout, and the bytes after
# the array. The schema-driven decoder would take many seconds for them. The Fetch layout holds only without records.
FIXED_LAYOUTS = {("Produce", 7): (4, ">4xh24x", 4), ("Fetch", 4): (8, ">4xh24x", 0)}


@dataclass(frozen=True)
class Request:
    api: str
    version: int
    frame: bytes

    def renamed(self, old: str, new: str) -> Request:
        """A copy with one string replaced by another of the same length."""
        return Request(self.api, self.version, self.frame.replace(old.encode(), new.encode(), 1))


@dataclass(frozen=True)
class Response:
    api: str
    version: int
    # None if the node closed the connection instead.
    frame: bytes | None

    def body(self) -> Body:
        if self.frame is None:
            raise CheckError(f"{self.api}: {CLOSED}")
        message = wire.Message(harness.schemas().response(self.api), self.version)
        body: Body = message.decode(self.frame[5 if message.flexible else 4 :])
        return body

    def results(self) -> Counter[str]:
        if self.frame is None:
            return Counter([CLOSED])
        if layout := FIXED_LAYOUTS.get((self.api, self.version)):
            before, partition, after = layout
            (name_bytes,) = struct.unpack_from(">4xh", self.frame, before)
            codes = [code for (code,) in struct.iter_unpack(partition, self.frame[before + 10 + name_bytes : len(self.frame) - after])]
        else:
            codes = error_codes(self.body())
        return Counter({ERROR_NAMES.get(code, f"error code {code}"): count for code, count in Counter(codes).items()})


def error_codes(body: Body) -> list[int]:
    """The error of a structure, or else the error codes of its entries."""
    own = [body["errorCode"]] if "errorCode" in body else []
    entries = (entry for field in body.values() if isinstance(field, list) for entry in field if isinstance(entry, dict))
    return own if any(own) else [code for entry in entries for code in error_codes(entry)] or own


def results(responses: Iterable[Response]) -> Counter[str]:
    total = Counter[str]()
    for response, copies in Counter(responses).items():
        total.update({name: count * copies for name, count in response.results().items()})
    return total


def expect(what: str, responses: Iterable[Response], expected: Mapping[str, int]) -> None:
    if (found := results(responses)) != Counter(expected):
        raise CheckError(f"{what}: expected {dict(expected)}, got {dict(found)}")


def framed(api: str, version: int, body: bytes) -> Request:
    tags = b"\0" if wire.Message(harness.schemas().request(api), version).flexible else b""
    header = struct.pack(">hhi", harness.schemas().key_of[api], version, 0) + string("heavy") + tags
    return Request(api, version, struct.pack(">i", len(header) + len(body)) + header + body)


def request(api: str, version: int, **body: Any) -> Request:
    return framed(api, version, wire.Message(harness.schemas().request(api), version).encode(body))


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def array(entries: Sequence[bytes]) -> bytes:
    return struct.pack(">i", len(entries)) + b"".join(entries)


def produce(topic: str, batches: Iterable[tuple[int, bytes]], transactional_id: str | None = None) -> Request:
    """A request with acks=all for these pairs of partition and batch."""
    partitions = array([struct.pack(">ii", index, len(data)) + data for index, data in batches])
    owner = struct.pack(">h", -1) if transactional_id is None else string(transactional_id)
    return framed("Produce", 7, owner + struct.pack(">hi", -1, TIMEOUT_SECONDS * 1000) + array([string(topic) + partitions]))


def init_producer_id(transactional_id: str) -> Request:
    return framed("InitProducerId", 1, string(transactional_id) + struct.pack(">i", 900_000))


def record(value: bytes) -> bytes:
    encoded: bytes = records.record(0, value, b"k")
    return encoded


def batch(payload: bytes, codec: int = 0, count: int = 1, producer: int = -1, epoch: int = 0) -> bytes:
    """A batch around records that are already encoded and compressed."""
    now = int(time.time() * 1000)
    epoch, sequence = (-1, -1) if producer < 0 else (epoch, 0)
    checked = struct.pack(">hiqqqhii", codec, count - 1, now, now, producer, epoch, sequence, count) + payload
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c.crc32c(checked)) + checked


def exchange(cluster: Cluster, connections: Sequence[tuple[int, Sequence[Request]]], seconds: float = TIMEOUT_SECONDS) -> list[Response]:
    """Opens all connections at once, each to its node, and pipelines their requests. The responses are in the order of the requests."""
    received: list[list[Response]] = [[] for _ in connections]

    async def one(node: int, requests: Sequence[Request], responses: list[Response]) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", cluster.port + node)
        try:
            writer.writelines(each.frame for each in requests)
            for each in requests:
                frame = None
                with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                    frame = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                responses.append(Response(each.api, each.version, frame))
        finally:
            writer.transport.abort()

    async def together() -> None:
        async with asyncio.timeout(seconds):
            await asyncio.gather(*(one(*connection, responses) for connection, responses in zip(connections, received, strict=True)))

    try:
        asyncio.run(together())
    except TimeoutError:
        sent = Counter(each.api for _, requests in connections for each in requests)
        missing = sent - Counter(response.api for responses in received for response in responses)
        raise CheckError(f"no response within {seconds} s to {dict(missing)} of {dict(sent)}") from None
    return [response for responses in received for response in responses]
