"""The `upkeep` part, on one node: the CPU time of compacting many keys, the bytes that klamm reads after a crash, and system calls."""

import contextlib
import re
import subprocess
import time
from collections.abc import Sequence
from functools import partial

from harness import TOPIC_RESOURCE, require, retry

from . import client, disk, usage
from .client import KIB, LINGER_0
from .load import RATE, WIDE_LAYOUTS
from .peers import FSYNC, KAFKA, Peer
from .results import Figures, Results

LIMIT_SECONDS = 400
SEGMENTS, VALUE_BYTES, RECORD_BYTES = 14, 24, 70
CRASH_PARTITIONS = 6


def cleaned_offset(peer: Peer, topic: str) -> int:
    with contextlib.suppress(FileNotFoundError):
        if peer.name == KAFKA:
            found = re.search(
                rf"^{re.escape(topic)} 0 (\d+)", (peer.cluster.data(1) / "cleaner-offset-checkpoint").read_text(), re.MULTILINE
            )
        else:
            found = re.search(r"^\d+ (\d+)", (peer.cluster.data(1) / f"{topic}-0/compaction-checkpoint").read_text(), re.MULTILINE)
        return int(found[1]) if found else 0
    return 0


def compaction(peer: Peer, keys: int) -> Figures:
    """No key repeats, so nothing is removed, and the offset map fills up as often as it can."""
    settings = {"segment.bytes": max(disk.MIB, keys * RECORD_BYTES // SEGMENTS), "min.cleanable.dirty.ratio": 0.01}
    with peer.topic("keys", [[1]], settings) as topic:
        client.fill(peer, topic, keys, size=VALUE_BYTES, keys=keys)
        peer.settle()
        (pid,), active = peer.pids(), int(peer.segments(topic, 1)[-1].stem)
        before = usage.cpu_seconds(pid)
        usage.reset_peak_rss(pid)
        peer.cluster.alter(TOPIC_RESOURCE, topic, "cleanup.policy", "compact")
        retry("compacting", lambda: require(cleaned_offset(peer, topic) >= active, "some segments are dirty"), LIMIT_SECONDS)
        return {"cpu_seconds": usage.cpu_seconds(pid) - before, "peak_rss_mib": usage.peak_rss_mib(pid)}


def crash(peer: Peer, size: int) -> Figures:
    """All records are in active segments, and none is in the page cache."""
    with peer.topic("crashed", peer.spread(CRASH_PARTITIONS)) as topic:
        client.fill(peer, topic, size // KIB)
        peer.cluster.crash()
        disk.evict(peer.segments(topic, 1))
        start = time.monotonic()
        peer.start_brokers()
        return {"seconds": time.monotonic() - start, "read_mib": usage.bytes_read_from_disk(peer.pids()[0]) / disk.MIB}


def system_calls(peer: Peer, seconds: float) -> Figures:
    """Counting slows each call down, so this is apart from the cases that measure latency."""
    (pid,) = peer.pids()
    command = ["perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", str(pid), "--", "sleep", str(seconds)]
    with peer.topic("calls") as topic, client.tailing(peer, topic, RATE, seconds + 2, LINGER_0) as tail:
        tail.start()
        time.sleep(1)
        counted = subprocess.run(command, capture_output=True, text=True, timeout=60)
        tail.finish()
    count = counted.stderr.partition(",")[0]
    require(count.isdigit(), f"perf cannot count system calls: {counted.stderr.strip()}")
    return {"system_calls_per_record": int(count) / (RATE * seconds)}


def run(results: Results, peers: Sequence[Peer], quick: bool) -> None:
    keys, sizes = (300_000, (1e8,)) if quick else (12_000_000, (1e9, 4e9))
    for peer in (peer for peer in peers if peer.name not in WIDE_LAYOUTS):
        results.record("upkeep", "end to end", peer.name, peer.count, partial(system_calls, peer, 1 if quick else 5))
        if peer.name in (FSYNC, KAFKA):
            results.record("upkeep", f"compaction of {keys:,} keys", peer.name, peer.count, partial(compaction, peer, keys))
        for size in sizes if peer.name == FSYNC else ():
            results.record("upkeep", f"start after a crash, {size / 1e9:g} GB", peer.name, peer.count, partial(crash, peer, int(size)))
        peer.settle()
