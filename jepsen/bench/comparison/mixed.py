"""The `mixed` part: the latency of a tailing consumer while the broker does bulk work."""

import contextlib
import shutil
import time
from collections.abc import Callable, Sequence
from functools import partial

from harness import TOPIC_RESOURCE, CheckError, accepted, require, retry

from . import client, disk, memory, usage
from .client import KIB, LARGE_QUEUE, LINGER_0
from .load import RATE
from .peers import FSYNC, KAFKA, Peer
from .results import Figures, Results

PEERS = (FSYNC, KAFKA)
QUIET = "quiet"
WARMUP_SECONDS, LIMIT_SECONDS = 2, 300
MIN_SAMPLES = 100
SEGMENTS, RECORDS_PER_KEY = 16, 4
# A broker that reads this much in one step is compacting: the tailing clients and the scrubber cause less than half of it.
CLEANER_READ_BYTES, CLEANER_STEP_SECONDS = 8_000_000, 0.2


def during(peer: Peer, interference: Callable[[], float | None], cached_bytes: int = 0) -> Figures:
    """The latency of the records that are due to be sent while `interference` runs.

    An interference that starts after a delay returns its start time. It adds up to `cached_bytes` to the page cache.
    """
    peer.settle()
    disk.wait_until_calm(peer.cluster.folder)
    with (
        memory.reserved(cached_bytes),
        peer.topic("tail") as topic,
        client.tailing(peer, topic, RATE, WARMUP_SECONDS + 2 * LIMIT_SECONDS, LINGER_0) as tail,
    ):
        tail.start()
        time.sleep(WARMUP_SECONDS)
        start = time.monotonic()
        start = interference() or start
        end = time.monotonic()
        # Lets a sender that is behind schedule reach the end of the interval.
        time.sleep(0.5)
        tail.stop_sending()
        figures = tail.finish()
    first, last = (int((moment - tail.start_time) * RATE) for moment in (start, end))
    if last > figures["records"]:
        raise CheckError("the producer stopped before the interference ended")
    if last - first < MIN_SAMPLES:
        raise CheckError(f"the interference lasted only {end - start:.3f} s")
    return client.percentiles(client.read_latencies(peer)[first:last]) | {"seconds": end - start, "steal_percent": figures["steal_percent"]}


def segment_sizes(peer: Peer, topic: str, node: int) -> dict[str, int]:
    sizes = {}
    for path in peer.segments(topic, node):
        with contextlib.suppress(FileNotFoundError):
            sizes[path.name] = path.stat().st_size
    return sizes


def quiet(peer: Peer, seconds: float) -> Figures:
    return during(peer, partial(time.sleep, seconds))


def cold_backlog(peer: Peer, size: int) -> Figures:
    if (free := shutil.disk_usage(peer.cluster.folder).free) < 1.2 * size:
        raise CheckError(f"only {free / 1e9:.1f} GB of disk space is free; lower --backlog-gb")
    records, (pid,) = size // KIB, peer.pids()
    with peer.topic("backlog") as topic:
        client.fill(peer, topic, records)
        disk.evict(peer.segments(topic, 1))
        before = usage.bytes_read_from_disk(pid)
        with client.connected(peer, "consume", topic, LARGE_QUEUE, records=records, timeout=LIMIT_SECONDS) as reader:

            def read() -> None:
                reader.start()
                reader.finish()

            figures = during(peer, read, size)
        from_disk = usage.bytes_read_from_disk(pid) - before
    if from_disk < 0.8 * size:
        raise CheckError(f"the backlog was not cold: {from_disk:,} of {size:,} bytes were read from disk")
    return figures | {"bytes_from_disk": from_disk}


def wait_for_cleaner(peer: Peer) -> float:
    """The time at which the cleaner starts to read. Until then, it sleeps for up to log.cleaner.backoff.ms."""
    (pid,), deadline = peer.pids(), time.monotonic() + 60
    while (start := time.monotonic()) < deadline:
        before = usage.bytes_read(pid)
        time.sleep(CLEANER_STEP_SECONDS)
        if usage.bytes_read(pid) - before >= CLEANER_READ_BYTES:
            return start
    raise CheckError("compaction did not start within 60 s")


def compaction(peer: Peer, size: int) -> Figures:
    """Fills a topic and then enables compaction. Keys are random, so compaction shrinks every closed segment."""
    records = size // KIB
    with peer.topic("compacted", [[1]], {"segment.bytes": size // SEGMENTS}) as topic:
        client.fill(peer, topic, records, keys=records // RECORDS_PER_KEY)
        before = segment_sizes(peer, topic, 1)
        closed = set(sorted(before.items())[:-1])

        def is_compacted() -> None:
            unchanged = closed & segment_sizes(peer, topic, 1).items()
            require(not unchanged, f"{len(unchanged)} of {len(closed)} segments are unchanged")

        def compact() -> float:
            peer.cluster.alter(TOPIC_RESOURCE, topic, "cleanup.policy", "compact")
            start = wait_for_cleaner(peer)
            retry("waiting for compaction", is_compacted, LIMIT_SECONDS)
            return start

        figures = during(peer, compact, size)
        bytes_before, bytes_after = sum(before.values()), sum(segment_sizes(peer, topic, 1).values())
    if bytes_after > bytes_before / 2:
        raise CheckError(f"compaction left {bytes_after:,} of {bytes_before:,} bytes")
    return figures | {"bytes_before": bytes_before, "bytes_after": bytes_after}


def replica_rebuild(peer: Peer, size: int) -> Figures:
    """Adds node 3 to a partition on nodes 1 and 2, without a throttle, and measures until it is in the ISR."""
    with peer.topic("rebuilt", [[1, 2]]) as topic:
        client.fill(peer, topic, size // KIB)

        def rebuild() -> None:
            target = [{"name": topic, "partitions": [{"partitionIndex": 0, "replicas": [1, 2, 3]}]}]
            response = accepted(peer.cluster.ask(1, "AlterPartitionReassignments", 0, topics=target, timeoutMs=5000))
            accepted(response["responses"][0]["partitions"][0])
            retry(
                "rebuilding", lambda: require(3 in peer.cluster.partitions(topic)[0]["isrNodes"], "node 3 is not in the ISR"), LIMIT_SECONDS
            )
            if (copied := sum(segment_sizes(peer, topic, 3).values())) < size // KIB * KIB:
                raise CheckError(f"node 3 joined the ISR with {copied:,} of {size:,} bytes")

        return during(peer, rebuild, size)


def run(results: Results, peers: Sequence[Peer], backlog_gb: float, quick: bool) -> None:
    size = 200_000_000 if quick else 1_000_000_000
    cases: dict[str, Callable[[Peer], Figures]] = {QUIET: partial(quiet, seconds=1 if quick else 10)}
    if peers[0].count == 1:
        cases[f"cold read of {backlog_gb:g} GB"] = partial(cold_backlog, size=int(backlog_gb * 1e9))
        cases[f"compaction of {size / 1e9:g} GB"] = partial(compaction, size=size)
    else:
        cases[f"replica rebuild of {size / 1e9:g} GB"] = partial(replica_rebuild, size=size)
    for case, measure in cases.items():
        for peer in peers:
            if peer.name in PEERS:
                results.record("mixed", case, peer.name, peer.count, partial(measure, peer))
                peer.settle()
