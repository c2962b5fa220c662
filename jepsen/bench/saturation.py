"""Writes to three healthy nodes as fast as they accept, and fails if a replica is demoted or leaves an ISR.

Two Java producers write batches of 512 KiB, and one of 1 KiB. Retention deletes segments all the time.
"""

import contextlib
import re
import subprocess
import time
from pathlib import Path

import harness
from application import JVM
from cluster import Cluster
from harness import CheckError

CONDITION = re.compile(r"log directory \S+ is (stalled|slow)")
MOVED = re.compile(r"ISR shrank|removing it from|fenced broker|no longer the active controller")


def producer(cluster: Cluster, topic: str, size: int, batch: int, output: Path, acks: str = "all") -> subprocess.Popen[bytes]:
    command: list[str | Path] = [JVM, "org.apache.kafka.tools.ProducerPerformance", "--topic", topic]
    command += ["--bootstrap-server", cluster.bootstrap, "--num-records", str(10**12), "--throughput", "-1", "--payload-file", output]
    command += ["--command-property", f"acks={acks}", f"batch.size={batch}"]
    output.write_text("x" * size)
    with output.with_suffix(".log").open("wb") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test")
    parser.add_argument("--seconds", type=float, default=600, help="default: %(default)s")
    args = parser.parse_args()
    settings = {"log.retention.check.interval.ms": 1000, "log.segment.delete.delay.ms": 1000}
    with harness.workspace() as folder, Cluster(args.klamm, folder, args.port, settings) as cluster:
        cluster.start_brokers()
        loads = [("large", 10_000, 1 << 19), ("large", 10_000, 1 << 19), ("small", 100, 1 << 10)]
        for topic in ("large", "small"):
            cluster.create(topic, harness.SPREAD * 4, {"segment.bytes": 32 << 20, "retention.bytes": 64 << 20, "min.insync.replicas": 2})
        logs = [cluster.output(node) for node in cluster.ids]
        before = [log.stat().st_size for log in logs]
        with contextlib.ExitStack() as stack:
            for index, load in enumerate(loads):
                process = stack.enter_context(producer(cluster, *load, folder / f"producer-{index}"))
                stack.callback(process.kill)
            time.sleep(args.seconds)
        lines = [line for log, start in zip(logs, before, strict=True) for line in log.read_bytes()[start:].decode().splitlines()]
        reports = [re.findall(r"^(\d+) records sent", (folder / f"producer-{index}.log").read_text(), re.MULTILINE) for index in range(3)]
        if not all(reports) or cluster.exited():
            raise CheckError(f"a producer has sent nothing, or a node has exited: {cluster.exited()}")
        if moved := [line for line in lines if MOVED.search(line)]:
            raise CheckError(f"{len(moved)} changes of an ISR or the controller, first: {moved[0]}")
        sent = sum(int(count) * size for counts, (_, size, _) in zip(reports, loads, strict=True) for count in counts)
        conditions = sum(bool(CONDITION.search(line)) for line in lines)
        print(f"{sent / args.seconds / 2**20:.0f} MiB/s for {args.seconds:.0f} s: no demotion; {conditions} slow or stalled episodes")


if __name__ == "__main__":
    main()
