"""The `load` part: throughput, CPU and latency on 6 and on 1,000 partitions. Also the warm-up of all parts."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import client, disk
from .client import KIB, LARGE_QUEUE, LINGER_0, NO_STICKY_PARTITION
from .peers import KAFKA, WIDE_PARTITIONS, Peer
from .results import Figures, Results, progress

RATE = 2000
WIDE_TOPIC = "wide"
PRODUCE_1_KIB = "produce 1 KiB"
DISK_CASE = "synced sequential write"


@dataclass(frozen=True)
class Sizes:
    records_100_b: int
    records_1_kib: int
    records_wide: int
    warmup_seconds: float = 2
    seconds: float = 6


# By number of nodes. Each produce case takes a few seconds on two cores.
SIZES = {1: Sizes(3_000_000, 1_000_000, 300_000), 3: Sizes(2_000_000, 400_000, 150_000)}
QUICK = Sizes(100_000, 20_000, 5000, warmup_seconds=0.25, seconds=0.5)


def warm_up(peer: Peer, quick: bool) -> None:
    """The JVM needs about a minute of small and large requests to compile its hot paths."""
    progress(f"warming up {peer.name}")
    seconds, records = (0.5, 5000) if quick else (45, 1_000_000) if peer.name == KAFKA else (2, 100_000)
    with peer.topic("warmup") as topic:
        client.end_to_end(peer, topic, 3000, 0, seconds, LINGER_0)
        client.fill(peer, topic, 6 * records, size=100)
        client.fill(peer, topic, records)
        client.consume(peer, topic, 7 * records, *LARGE_QUEUE)
    peer.settle()


def create_wide_topic(peer: Peer, quick: bool) -> None:
    progress(f"creating {WIDE_PARTITIONS:,} partitions on {peer.name}")
    peer.create(WIDE_TOPIC, peer.spread(WIDE_PARTITIONS))
    client.fill(peer, WIDE_TOPIC, 2000 if quick else 20_000, keys=1_000_000)
    peer.settle()


def record(results: Results, case: str, peer: Peer, measure: Callable[[], Figures]) -> bool:
    return results.record("load", case, peer.name, peer.count, measure)


def throughput(results: Results, peer: Peer, label: str, records: int, size: int) -> None:
    with peer.topic("throughput") as topic:
        if record(results, f"produce {label}", peer, partial(client.produce, peer, topic, records, size)):
            record(results, f"consume {label}", peer, partial(client.consume, peer, topic, records))
            if size < KIB:
                record(results, f"consume {label}, large queue", peer, partial(client.consume, peer, topic, records, *LARGE_QUEUE))
    peer.settle()


def latency(peer: Peer, topic: str, sizes: Sizes) -> Figures:
    return client.end_to_end(peer, topic, RATE, sizes.warmup_seconds, sizes.seconds, LINGER_0)


def disk_rate(folder: Path, size: int) -> Figures:
    return {"mib_per_s": disk.synced_mib_per_second(folder, size)}


def narrow_round(results: Results, peers: Sequence[Peer], sizes: Sizes) -> None:
    nodes = peers[0].count
    results.record("disk", DISK_CASE, "disk", nodes, partial(disk_rate, Path(peers[0].folder), sizes.records_1_kib * KIB * nodes))
    for peer in peers:
        throughput(results, peer, "100 B", sizes.records_100_b, 100)
    for peer in peers:
        throughput(results, peer, "1 KiB", sizes.records_1_kib, KIB)
    for peer in peers:
        with peer.topic("latency") as topic:
            record(results, "end to end", peer, partial(latency, peer, topic, sizes))
        peer.settle()


def wide_round(results: Results, peers: Sequence[Peer], sizes: Sizes) -> None:
    for peer in peers:
        record(results, f"end to end, {WIDE_PARTITIONS:,} partitions", peer, partial(latency, peer, WIDE_TOPIC, sizes))
        peer.settle()
    for peer in peers:
        measure = partial(client.produce, peer, WIDE_TOPIC, sizes.records_wide, KIB, NO_STICKY_PARTITION)
        record(results, f"{PRODUCE_1_KIB}, {WIDE_PARTITIONS:,} partitions", peer, measure)
        peer.settle()
