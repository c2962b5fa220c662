"""The `curve` part: end-to-end latency against throughput, on one node with 1,000 partitions and linger.ms=5."""

from collections.abc import Sequence
from functools import partial

from . import client
from .load import WIDE_TOPIC
from .peers import Peer
from .results import Results

RATES = (1000, 2000, 5000, 20_000, 50_000, 100_000)


def run(results: Results, peers: Sequence[Peer], quick: bool) -> None:
    rates, warmup, seconds = (RATES[:3], 0.25, 0.5) if quick else (RATES, 1, 4)
    for rate in rates:
        for peer in peers:
            measure = partial(client.end_to_end, peer, WIDE_TOPIC, rate, warmup, seconds, "linger.ms=5")
            results.record("curve", f"{rate:,} records/s offered", peer.name, peer.count, measure)
            peer.settle()
