"""Measures klamm and Apache Kafka side by side, with the same clients and acks=all. It needs an idle machine.

  load      Produce, consume and end-to-end latency, on 6 and on 1,000 partitions, in interleaved rounds. Some cases run with the
            Java clients as well as with librdkafka.
  latency   Only the latency cases of `load`.
  mixed     The latency of a tailing consumer during a cold read and compaction (one node), and a replica rebuild (three nodes).
  scale     Creation, first writes, idle cost, failover and restart with many topics, on three nodes of klamm alone.
  failover  The longest end-to-end latency while one of three nodes stops. Kafka is not warmed up, and has one round.

The peers of one cluster size start once and are warmed up, Kafka until its JIT compilers are nearly idle. Only one is under load at a time.
Latency counts from a record's intended send time. A case that loses or fails a record is a failure, and the exit code is then 1.

Results are appended to OUT/results.jsonl, so a second run with the same OUT adds rounds. The report goes to stdout.
The nodes' data is kept under TMPDIR, which must be on the disk to be measured and have about 40 GB free.
"""

import argparse
import contextlib
import os
import resource
import signal
import sys
import tempfile
import time
from pathlib import Path

import harness

from . import disk, failover, load, mixed, peers, report, scale, tools
from .peers import FSYNC, KAFKA, OLD, PAGE_CACHE, Peer
from .results import FILE, Results, progress

PARTS = ("load", "latency", "mixed", "scale", "failover")
DEFAULT_PEERS = (FSYNC, PAGE_CACHE, KAFKA)
PORTS_PER_PEER = 10


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("jepsen/bench/compare", None, __doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("klamm", nargs="?", type=harness.binary, metavar="KLAMM", help="a release build")
    add("--report", type=Path, metavar="OUT", help="print the tables of earlier results, without measuring")
    add("--part", action="append", choices=PARTS, help="may be repeated (default: all)")
    add("--rounds", type=int, help="rounds of `load`, `latency`, `mixed` and `failover`; `scale` runs once (default: 3)")
    add("--nodes", default="1,3", choices=("1", "3", "1,3"), metavar="1,3", help="cluster sizes; `scale` and `failover` always have three")
    add("--peers", default=",".join(DEFAULT_PEERS), help="a subset of the default, %(default)s")
    add("--old", type=harness.binary, metavar="BINARY", help="another klamm build, added as a peer in page-cache mode")
    add("--out", type=Path, help="the folder for results and node logs (default: a new one in target/bench)")
    add("--port", type=int, default=24000, help="the nodes use loopback ports PORT+1 to PORT+199 (default: %(default)s)")
    add("--backlog-gb", type=float, help="`mixed`: the size of the cold backlog (default: 10)")
    add("--topics", type=int, help="`scale`: the number of topics (default: 18000)")
    add("--keep", type=float, default=0, metavar="SECONDS", help="`scale`: print the pids and stay idle this long, for a profiler")
    add("--kill-controller", action="store_true", help="`scale`: kill the active controller's node instead of another one")
    add("--quick", action="store_true", help="a smoke test with tiny sizes, whose figures mean nothing")
    options = parser.parse_args()

    if bool(options.klamm) == bool(options.report):
        parser.error("expected either KLAMM or --report")
    if options.report and not (options.report / FILE).is_file():
        parser.error(f"{options.report / FILE} does not exist")
    for name, (full, quick) in {"rounds": (3, 1), "backlog_gb": (10, 0.3), "topics": (18_000, 300)}.items():
        if getattr(options, name) is None:
            setattr(options, name, quick if options.quick else full)
        if getattr(options, name) <= 0:
            parser.error(f"--{name.replace('_', '-')} must be positive")
    options.peers = list(dict.fromkeys(options.peers.split(",")))
    if unknown := set(options.peers) - set(DEFAULT_PEERS):
        parser.error(f"unknown peers: {', '.join(sorted(unknown))}")
    options.peers += [OLD] if options.old else []
    options.nodes = [int(count) for count in options.nodes.split(",")]
    options.part = options.part or PARTS
    options.out = options.out or tools.HERE.parents[2] / "target/bench" / time.strftime("%Y%m%d-%H%M%S")
    return options


def compare(options: argparse.Namespace, results: Results, folder: Path, nodes: int) -> None:
    """Runs the parts that share the clusters of one size."""
    has_latency = "load" in options.part or "latency" in options.part
    names = [name for name in options.peers if has_latency or ("mixed" in options.part and name in mixed.PEERS)]
    if not names:
        return
    tools.load_generator()
    rounds = range(options.rounds if "load" in options.part else 0)
    sizes = load.QUICK if options.quick else load.SIZES[nodes]
    with contextlib.ExitStack() as stack:
        clusters: list[Peer] = []
        for index, name in enumerate(names):
            progress(f"starting {nodes}-node {name}")
            binary, port = options.old if name == OLD else options.klamm, options.port + PORTS_PER_PEER * index
            clusters.append(
                stack.enter_context(peers.running(Peer(name, binary, folder / f"{name}-{nodes}", port, nodes), options.out / "logs"))
            )
        for peer in clusters:
            load.warm_up(peer, sizes, options.quick)
        if has_latency:
            load.narrow_latency(results, clusters, sizes, options.rounds)
        for _ in rounds:
            load.narrow_throughput(results, clusters, sizes)
        for _ in range(options.rounds if "mixed" in options.part else 0):
            mixed.run(results, clusters, options.backlog_gb, options.quick)
        if not has_latency:
            return
        # Last, because even idle partitions cost CPU, which would count against the cases above.
        for peer in clusters:
            load.create_wide_topic(peer, sizes, options.quick)
        disk.wait_until_calm(folder, sizes.calm_seconds)
        load.wide_latency(results, clusters, sizes, options.rounds)
        for _ in rounds:
            load.wide_throughput(results, clusters, sizes)


def measure_scale(options: argparse.Namespace, results: Results, folder: Path) -> None:
    with peers.running(Peer(FSYNC, options.klamm, folder / "scale", options.port, scale.NODES), options.out / "logs") as peer:
        scale.run(results, peer, options.topics, options.keep, options.kill_controller, options.quick)


def measure_failover(options: argparse.Namespace, results: Results, folder: Path) -> None:
    for name in (name for name in options.peers if name in (FSYNC, KAFKA)):
        with peers.running(
            Peer(name, options.klamm, folder / f"failover-{name}", options.port, failover.NODES), options.out / "logs"
        ) as peer:
            failover.run(results, peer, 1 if name == KAFKA else options.rounds)


def describe_run(quick: bool) -> str:
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    machine = f"{os.cpu_count()} cores and {memory_gib:.0f} GiB of memory, shared by brokers and clients; Linux {os.uname().release}."
    return f"**Smoke test: do not quote these figures.** {machine}" if quick else machine


def main() -> None:
    options = parse_arguments()
    if options.report:
        report.print_report(options.report)
        return
    # Unwinding stops the nodes, which run in sessions of their own.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    results = Results(options.out)
    results.append({"part": "run", "description": describe_run(options.quick), "arguments": sys.argv[1:]})
    with tempfile.TemporaryDirectory(prefix="klamm-compare-") as folder:
        for nodes in options.nodes:
            with results.stage(nodes):
                compare(options, results, Path(folder), nodes)
        if "scale" in options.part:
            with results.stage(scale.NODES):
                measure_scale(options, results, Path(folder))
        if "failover" in options.part:
            with results.stage(failover.NODES):
                measure_failover(options, results, Path(folder))
    report.print_report(options.out)
    progress(f"results are in {options.out}; failures: {results.failures}")
    sys.exit(1 if results.failures else 0)


if __name__ == "__main__":
    main()
