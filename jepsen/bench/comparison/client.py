"""Runs the load generator against a peer, and combines its result with the brokers' use of resources."""

import array
import contextlib
import json
import math
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness import CheckError

from . import memory, tools, usage
from .peers import Peer
from .results import Figures

KIB = 1024
LINGER_0 = "linger.ms=0"
# Among the properties of a case, it selects the Java clients.
JAVA = "java"
# Every record goes to a random partition, as with keys.
NO_STICKY_PARTITION = "sticky.partitioning.linger.ms=0"
# By default, librdkafka stops fetching for a while when its queue is full, which can hide the broker's speed.
LARGE_QUEUE = ("queued.min.messages=10000000", "queued.max.messages.kbytes=2000000")
# How long after the last intended send time a saturated peer may take to deliver all records.
DRAIN_SECONDS = 30
RECORD_OVERHEAD_BYTES = 12
JIT_THREADS = ("C1 Compiler", "C2 Compiler")


class Generator:
    """One process of LoadGen.java or of loadgen.c, which describes the protocol."""

    def __init__(self, peer: Peer, process: subprocess.Popen[str]) -> None:
        self.peer, self.process = peer, process

    def read_line(self) -> str:
        assert self.process.stdout and self.process.stderr
        line: str = self.process.stdout.readline()
        if not line:
            raise CheckError(self.process.stderr.read().strip() or f"the load generator exited with code {self.process.wait()}")
        return line

    def start(self) -> None:
        assert self.process.stdin
        for pid in self.peer.pids():
            usage.reset_peak_rss(pid)
        self.before = usage.Sample.take(self.peer.pids())
        print(file=self.process.stdin, flush=True)

    def stop_sending(self) -> None:
        self.process.send_signal(signal.SIGUSR1)

    def finish(self) -> Figures:
        self.read_line()
        before, after = self.before, usage.Sample.take(self.peer.pids())
        peak_rss = sum(map(usage.peak_rss_mib, self.peer.pids()))
        result = json.loads(self.read_line())
        self.start_time: float = result["start"]
        broker_cpu, millions = after.cpu_seconds - before.cpu_seconds, result["records"] / 1e6
        other_cpu = after.machine_seconds - before.machine_seconds - broker_cpu - result["cpu_seconds"]
        machine_seconds = (after.time - before.time) * (os.cpu_count() or 1)
        threads = after.thread_shares(before)
        return {
            "records": result["records"],
            "seconds": result["seconds"],
            "records_per_s": result["records"] / result["seconds"],
            "broker_cpu_s_per_million": broker_cpu / millions,
            "client_cpu_s_per_million": result["cpu_seconds"] / millions,
            "peak_rss_mib": peak_rss,
            "other_load": max(0, other_cpu) / machine_seconds,
            "steal_percent": 100 * (after.steal_seconds - before.steal_seconds) / machine_seconds,
            "switches_per_record": after.switches_since(before) / result["records"],
            "threads": threads,
            "jit_percent": 100 * sum(share for name, share in threads.items() if name.startswith(JIT_THREADS)),
        }


@contextlib.contextmanager
def connected(peer: Peer, mode: str, topic: str, properties: Sequence[str], **options: object) -> Iterator[Generator]:
    """A generator that is ready to start."""
    flags = [f"--{name}={value}" for name, value in options.items()]
    program = tools.HERE / "java" if JAVA in properties else tools.load_generator()
    command = [str(program), mode, peer.cluster.bootstrap, topic, *flags, *(it for it in properties if it != JAVA)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            generator = Generator(peer, process)
            generator.read_line()
            yield generator
        finally:
            process.kill()


def memory_for(peer: Peer, records: int, size: int) -> contextlib.AbstractContextManager[None]:
    return memory.reserved(records * (size + RECORD_OVERHEAD_BYTES) * peer.count)


def produce(peer: Peer, topic: str, records: int, size: int, *properties: str) -> Figures:
    with connected(peer, "produce", topic, properties, records=records, size=size) as generator, memory_for(peer, records, size):
        generator.start()
        return generator.finish()


def fill(peer: Peer, topic: str, records: int, size: int = KIB, keys: int = 0) -> None:
    """Writes records without measuring."""
    with connected(peer, "produce", topic, (), records=records, size=size, keys=keys, timeout=900) as generator:
        generator.start()
        generator.finish()


def consume(peer: Peer, topic: str, records: int, *properties: str) -> Figures:
    with connected(peer, "consume", topic, properties, records=records) as generator:
        generator.start()
        return generator.finish()


def samples_file(peer: Peer) -> Path:
    return peer.cluster.folder / "latencies"


def read_latencies(peer: Peer) -> Sequence[float]:
    """The seconds that each record of the last latency run took, in send order."""
    return array.array("d", samples_file(peer).read_bytes())


def percentiles(latencies: Sequence[float]) -> Figures:
    ordered = sorted(latencies)
    fractions = {"p50_ms": 0.5, "p99_ms": 0.99, "max_ms": 1.0}
    return {"samples": len(ordered)} | {name: 1000 * ordered[math.ceil(share * len(ordered)) - 1] for name, share in fractions.items()}


def tailing(peer: Peer, topic: str, rate: int, seconds: float, *properties: str) -> contextlib.AbstractContextManager[Generator]:
    """A producer of 1 KiB records at a fixed rate, and a consumer that reads them as they arrive."""
    records = int(rate * seconds)
    return connected(peer, "latency", topic, properties, records=records, rate=rate, timeout=DRAIN_SECONDS, samples=samples_file(peer))


def end_to_end(peer: Peer, topic: str, rate: int, warmup: float, seconds: float, *properties: str) -> Figures:
    """The percentiles exclude the warm-up. Throughput and CPU cover all records, until the last one is received."""
    with tailing(peer, topic, rate, warmup + seconds, *properties) as generator, memory_for(peer, int(rate * (warmup + seconds)), KIB):
        generator.start()
        figures = generator.finish()
    return figures | percentiles(read_latencies(peer)[int(rate * warmup) :])
