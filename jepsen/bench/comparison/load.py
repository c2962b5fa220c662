"""The `load` part: throughput, CPU and latency on 6 and on 1,000 partitions. Also the warm-up of all parts."""

import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from . import client, disk
from .client import JAVA, KIB, LARGE_QUEUE, LINGER_0, NO_STICKY_PARTITION
from .peers import KAFKA, WIDE_PARTITIONS, Peer
from .results import Figures, Results, progress

RATE = 2000
WIDE_TOPIC = "wide"
PRODUCE_1_KIB = "produce 1 KiB"
# Six of them fill one request of the Java producer. Its default is 16 KiB.
LARGE_BATCHES = "batch.size=170000"
# Kafka is warm when its JIT compilers use at most this share of its CPU time. No load is repeated for longer than the limit.
WARM_JIT_PERCENT, WARM_UP_LIMIT_SECONDS = 5, 60


@dataclass(frozen=True)
class Sizes:
    records_100_b: int
    records_1_kib: int
    records_wide: int
    warmup_seconds: float = 2
    seconds: float = 6
    # A virtual disk can stall for this long after gigabytes were written or deleted, which would count against the first peer of a round.
    calm_seconds: float = 30


# By number of nodes. Each produce case takes a few seconds on two fast cores.
SIZES = {1: Sizes(8_000_000, 2_500_000, 1_000_000), 3: Sizes(4_000_000, 800_000, 400_000)}
QUICK = Sizes(100_000, 20_000, 5000, warmup_seconds=0.25, seconds=0.5, calm_seconds=0)


def repeat_until_warm(peer: Peer, load: Callable[[], Figures], quick: bool) -> None:
    """Runs `load` once, or more often while a JVM is still compiling it."""
    deadline = time.monotonic() + (0 if quick else WARM_UP_LIMIT_SECONDS)
    while (percent := load()["jit_percent"]) > WARM_JIT_PERCENT:
        if time.monotonic() > deadline:
            progress(f"the JIT compilers of {peer.name} still use {percent:.0f}% of its CPU time")
            return


def warm_up(peer: Peer, sizes: Sizes, quick: bool) -> None:
    """Small and large requests take different paths through the JVM."""
    progress(f"warming up {peer.name}")

    def bulk(records: int, size: int) -> Figures:
        with peer.topic("warmup") as topic:
            figures = client.produce(peer, topic, records, size)
            client.consume(peer, topic, records, *LARGE_QUEUE)
        return figures

    with peer.topic("warmup") as topic:
        loads = [
            partial(client.end_to_end, peer, topic, 2 * RATE, 0, sizes.seconds if peer.name == KAFKA else sizes.warmup_seconds, LINGER_0),
            partial(bulk, sizes.records_100_b // 2, 100),
            partial(bulk, sizes.records_1_kib // 2, KIB),
        ]
        if peer.name == KAFKA:
            loads.insert(1, partial(client.end_to_end, peer, topic, 2 * RATE, 0, sizes.seconds, LINGER_0, JAVA))
        for load in loads:
            repeat_until_warm(peer, load, quick)
    peer.settle()


def create_wide_topic(peer: Peer, sizes: Sizes, quick: bool) -> None:
    """Also warms the peer up for it."""
    progress(f"creating {WIDE_PARTITIONS:,} partitions on {peer.name}")
    peer.cluster.create(WIDE_TOPIC, peer.spread(WIDE_PARTITIONS))
    client.fill(peer, WIDE_TOPIC, 2000 if quick else 20_000, keys=1_000_000)
    load = partial(client.produce, peer, WIDE_TOPIC, sizes.records_wide // 2, KIB, NO_STICKY_PARTITION)
    repeat_until_warm(peer, load, quick)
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


def latency(results: Results, case: str, peer: Peer, topic: str, sizes: Sizes) -> None:
    clients = {case: [LINGER_0], f"{case}, Java": [LINGER_0, JAVA]}
    for name, properties in clients.items():
        record(results, name, peer, partial(client.end_to_end, peer, topic, RATE, sizes.warmup_seconds, sizes.seconds, *properties))
    # At the full rate, three nodes and the client saturate two cores.
    if peer.count > 1:
        measure = partial(client.end_to_end, peer, topic, RATE // 2, sizes.warmup_seconds, sizes.seconds, LINGER_0)
        record(results, f"{case}, half the rate", peer, measure)


def narrow_throughput(results: Results, peers: Sequence[Peer], sizes: Sizes) -> None:
    for peer in peers:
        throughput(results, peer, "100 B", sizes.records_100_b, 100)
    for peer in peers:
        throughput(results, peer, "1 KiB", sizes.records_1_kib, KIB)
    for peer in peers:
        with peer.topic("throughput") as topic:
            measure = partial(client.produce, peer, topic, sizes.records_1_kib // 2, KIB, JAVA, LARGE_BATCHES)
            record(results, f"{PRODUCE_1_KIB}, Java", peer, measure)
        peer.settle()


def narrow_latency(results: Results, peers: Sequence[Peer], sizes: Sizes, rounds: int) -> None:
    """No topic is deleted before the last round has ended."""
    with contextlib.ExitStack() as stack:
        topics = [(peer, stack.enter_context(peer.topic("latency"))) for peer in peers]
        disk.wait_until_calm(peers[0].cluster.folder, sizes.calm_seconds)
        for _ in range(rounds):
            for peer, topic in topics:
                latency(results, "end to end", peer, topic, sizes)
                peer.settle()


def wide_latency(results: Results, peers: Sequence[Peer], sizes: Sizes, rounds: int) -> None:
    for peer in rounds * list(peers):
        latency(results, f"end to end, {WIDE_PARTITIONS:,} partitions", peer, WIDE_TOPIC, sizes)
        peer.settle()


def wide_throughput(results: Results, peers: Sequence[Peer], sizes: Sizes) -> None:
    for peer in peers:
        measure = partial(client.produce, peer, WIDE_TOPIC, sizes.records_wide, KIB, NO_STICKY_PARTITION)
        record(results, f"{PRODUCE_1_KIB}, {WIDE_PARTITIONS:,} partitions", peer, measure)
        peer.settle()
