"""Overload phases with record batches that are small on the wire and expensive or impossible to read."""

import json
import random

import lz4.frame
import zstandard

import harness
import records
from harness import require, retry
from overload_cluster import Run
from overload_wire import Response, batch, exchange, expect, produce, record, request

GZIP, LZ4, ZSTD = 1, 3, 4
# The position of the byte with a batch's codec.
CODEC_AT = 22
HEADERS = 60_000_000


def large_value(mib: int) -> bytes:
    return batch(zstandard.compress(record(bytes(mib << 20))), ZSTD)


def many_headers(count: int) -> bytes:
    """`count` records with the same key, which share `HEADERS` empty headers."""
    rest = records.blob(b"k") + records.blob(b"") + records.zigzag(HEADERS // count) + bytes(2 * HEADERS // count)
    payload = b"".join(records.blob(b"\0\0" + records.zigzag(delta) + rest) for delta in range(count))
    return batch(zstandard.compress(payload), ZSTD, count)


def to_each_leader(run: Run, topic: str, batches: list[bytes], requests: int = 1) -> list[Response]:
    """Sends each node the batches in one request, for its partitions of a topic that is assigned by `harness.SPREAD`."""
    connections = [
        (node, [produce(topic, [(3 * index + node - 1, data) for index, data in enumerate(batches)])] * requests)
        for node in run.cluster.ids
    ]
    with run.measured():
        return exchange(run.cluster, connections)


def stored(run: Run, node: int, log: str) -> list[bytes]:
    return [data for path in (run.cluster.data(node) / log).glob("*.log") for data in harness.batches(path.read_bytes())]


def unreadable_batches(run: Run) -> None:
    """LZ4 frames with linked blocks, and record lengths of six varint bytes."""
    run.cluster.create("unreadable", harness.SPREAD)
    independent, linked = (batch(lz4.frame.compress(record(bytes(200_000)), block_linked=link), LZ4) for link in (False, True))
    short = record(b"value")
    overlong = batch(bytes([short[0] | 0x80, 0x80, 0x80, 0x80, 0x80, 0]) + short[1:])
    expect("independent LZ4 blocks", to_each_leader(run, "unreadable", [independent]), {"NONE": 3})
    for what, data in (("linked LZ4 blocks", linked), ("a six-byte varint", overlong)):
        expect(what, to_each_leader(run, "unreadable", [data], 2000), {"INVALID_RECORD": 6000})


def decompression(run: Run) -> None:
    """Requests of 20 zstd batches of 4 KB that decompress to 120 MB each, and batches of 200 MiB."""
    run.cluster.create("inflated", harness.SPREAD * 20)
    batches = [many_headers(1)] * 20
    expect("an unknown topic", to_each_leader(run, "missing", batches), {"UNKNOWN_TOPIC_OR_PARTITION": 60})
    expect("20 large batches", to_each_leader(run, "inflated", batches), {"NONE": 3, "MESSAGE_TOO_LARGE": 57})
    expect("a batch of 200 MiB", to_each_leader(run, "inflated", [large_value(200)], 5), {"MESSAGE_TOO_LARGE": 15})


def recompression(run: Run) -> None:
    """A zstd batch that decompresses to 120 MiB, and batches of 0.9 MB of JSON, for a gzip topic."""
    run.cluster.create("gzip", harness.SPREAD, {"compression.type": "gzip"})
    rng = random.Random(0)
    text = json.dumps([{"id": index, "price": rng.random()} for index in range(20_000)]).encode()
    expect("120 MiB of zeros", to_each_leader(run, "gzip", [large_value(120)]), {"NONE": 3})
    expect("0.9 MB of JSON", to_each_leader(run, "gzip", [batch(record(text))], 10), {"NONE": 30})
    codecs = {data[CODEC_AT] & 7 for data in stored(run, 1, "gzip-0")}
    require(codecs == {GZIP}, f"the gzip topic holds batches with codecs {codecs}")


def record_headers(run: Run) -> None:
    """Batches with 60 million record headers are produced, searched by time and compacted."""
    run.cluster.create("headers", [[1, 2, 3]], {"cleanup.policy": "compact", "segment.bytes": 1 << 20, "min.cleanable.dirty.ratio": 0})
    heavy = [produce("headers", [(0, many_headers(count))]) for count in (1, 600)]
    search = request("ListOffsets", 4, replicaId=-1, topics=[{"name": "headers", "partitions": [{"partitionIndex": 0, "timestamp": 0}]}])
    # The first supersedes the heavy records, and the second rolls the segment.
    newer = [produce("headers", [(0, batch(record(bytes(600_000))))])] * 2

    def compacted() -> None:
        for node in run.cluster.processes.keys() - run.cluster.exited().keys():
            codecs = {data[CODEC_AT] & 7 for data in stored(run, node, "headers-0")}
            require(codecs == {0}, f"node {node} holds batches with codecs {codecs}")

    with run.measured():
        responses = exchange(run.cluster, [(1, [*heavy, search, *newer])])
        expect("produce and ListOffsets", responses, {"NONE": 5})
        retry("compaction", compacted)
    offset = responses[len(heavy)].body()["topics"][0]["partitions"][0]["offset"]
    require(offset == 0, f"ListOffsets by time returned offset {offset}, not 0")
