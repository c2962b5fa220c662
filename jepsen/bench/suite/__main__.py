"""Prints one table of klamm's cost for each feature, beside that of Apache Kafka or another peer, worst ratio first.

It needs an idle machine with two cores. The broker runs on one, and the load on another. Each row is measured at a usual size and at
ten times that. docs/reference/performance.md explains the columns and the method.

OUT gets the table, the raw results and the brokers' logs. The brokers' data is kept under TMPDIR, which must be on the disk to be
measured and have about 20 GB free. The exit code is 1 if a row has failed.
"""

import argparse
import contextlib
import os
import re
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import commands
import harness
import wire
from comparison import results
from comparison.peers import FSYNC, KAFKA
from comparison.results import Figures, Results, progress
from harness import TRANSIENT, CheckError

from . import apis, background, groups, measure, programs, report, tiering, traffic
from .measure import KLAMM
from .node import Node
from .row import Row

ROWS = [*traffic.ROWS, *apis.ROWS, *groups.ROWS, *background.ROWS, *programs.ROWS, *tiering.ROWS]
PEER_PORTS = 10
# The limits on Kafka's warm-up: with each load of `traffic.WARM_UP`, and with a row at each of its sizes.
FIRST_WARM_UP_SECONDS, WARM_UP_SECONDS = 20, (8, 3)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("jepsen/bench/table", None, __doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("klamm", nargs="?", type=harness.binary, metavar="KLAMM", help="an optimized build")
    add("--jepsen", type=harness.binary, metavar="BINARY", help="klamm-jepsen, which generates the load (default: the one beside KLAMM)")
    add("--rows", default="", metavar="REGEX", help="only the rows whose name contains a match, in any case")
    add("--list", action="store_true", help="print the names of the rows")
    peers = parser.add_mutually_exclusive_group().add_argument
    peers("--saved", type=Path, metavar="OUT", help="do not run Kafka, but use its figures from an earlier run")
    peers("--old", type=harness.binary, metavar="BINARY", help="run another build of klamm in place of Kafka")
    peers("--no-kafka", action="store_true", help="leave Kafka's columns empty")
    add("--quick", action="store_true", help="one short round with smaller sizes, and only the JVM's fast compiler")
    add("--rounds", type=int, help="measured rounds of each load (default: 2, or 1 with --quick)")
    add("--out", type=Path, help="a new folder for the results (default: one in target/bench)")
    add("--port", type=int, default=24000, help="it uses loopback ports PORT+1 to PORT+199 (default: %(default)s)")
    options = parser.parse_args()

    try:
        options.rows = [row for row in ROWS if re.search(options.rows, row.name, re.IGNORECASE)]
    except re.PatternError as error:
        parser.error(f"--rows: {error}")
    if options.quick:
        options.rows = [replace(row, size=max(min(row.size, traffic.PARTITIONS), row.size // 5)) for row in options.rows]
    if options.list:
        print("\n".join(row.name for row in options.rows))
        parser.exit()
    if not options.klamm or not options.rows:
        parser.error("expected KLAMM" if options.rows else "no row matches --rows; --list prints their names")
    options.jepsen = options.jepsen or options.klamm.with_name("klamm-jepsen")
    if not harness.is_executable(options.jepsen):
        parser.error(f"{options.jepsen} does not exist; build it, or use --jepsen")
    if len(cores := sorted(os.sched_getaffinity(0))) < 2:
        parser.error("it needs two cores")
    options.load_core, options.broker_core = cores[0], cores[-1]
    options.seconds = 0.25 if options.quick else 0.5
    options.rounds = (1 if options.quick else 2) if options.rounds is None else options.rounds
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    options.out = options.out or harness.ROOT / "target/bench" / time.strftime("%Y%m%d-%H%M%S")
    if (options.out / results.FILE).exists():
        parser.error(f"{options.out} already has results")
    if options.saved:
        if not (options.saved / results.FILE).is_file():
            parser.error(f"{options.saved / results.FILE} does not exist")
        run, *earlier = results.read(options.saved)
        if run.get("is_quick") != options.quick:
            parser.error("--saved needs a run of this command in the same mode: with --quick, or without")
        options.kafka_figures = {(it["row"], it["size"]): it["loads"][KAFKA] for it in earlier if KAFKA in it.get("loads", {})}
        if missing := [row.name for row in options.rows if row.needs_kafka and not has_saved(options, row)]:
            parser.error(f"{options.saved} has no figures of Kafka for: {'; '.join(missing)}")
    return options


def has_saved(options: argparse.Namespace, row: Row) -> bool:
    return all((row.name, size) in options.kafka_figures for size in row.sizes)


def describe(options: argparse.Namespace) -> str:
    peer = f"Kafka {wire.reference_version()}" if not options.old else f"**{commands.run(options.old, '--version').strip()}, not Kafka**"
    processor = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or [os.uname().machine]
    text = f"{commands.run(options.klamm, '--version').strip()} against {peer}, on {processor[0]} with Linux {os.uname().release}."
    return f"**Quick mode: Kafka is not optimized, so do not quote these figures.** {text}" if options.quick else text


def measure_row(options: argparse.Namespace, row: Row, node: Node, rival: Node | None, out: Results) -> None:
    for size, warm_up_seconds in zip(row.sizes, WARM_UP_SECONDS, strict=False):
        result: Figures = {"row": row.name, "size": size}
        try:
            with row.own_node(node) if row.own_node else contextlib.nullcontext(node) as own:
                loads = {KLAMM: (own, row.load)}
                if row.peer:
                    loads[row.peer[0]] = own, row.peer[1]
                elif row.needs_kafka and rival:
                    loads["old" if options.old else KAFKA] = rival, row.load
                result["loads"] = measure.compare(loads, size, options.rounds, 0 if options.quick else warm_up_seconds)
            if row.needs_kafka and options.saved:
                result["loads"][KAFKA] = options.kafka_figures[row.name, size] | {"is_saved": True}
            summary = "; ".join(map(summarize, result["loads"].items()))
        except (CheckError, *TRANSIENT) as error:
            result["failure"] = str(error) or type(error).__name__
            summary = f"FAILED: {result['failure']}"
            out.failures += 1
        out.append(result)
        progress(f"{row.name}, {size:,} {row.of}: {summary}")


def summarize(load: tuple[str, Figures]) -> str:
    name, figures = load
    rate, cores = figures["units"] / figures["seconds"], figures["cpu_seconds"] / figures["seconds"]
    return f"{name} {rate:,.0f}/s on {cores:.2f} cores"


def measure_rows(options: argparse.Namespace, rows: Sequence[Row], out: Results) -> None:
    with contextlib.ExitStack() as stack:
        # For what several rows share.
        options.cleanup = stack
        node, rival = stack.enter_context(Node(FSYNC, options.klamm, options.port, options).running()), None
        if not (options.saved or options.no_kafka) and any(row.needs_kafka for row in rows):
            name, binary = (FSYNC, options.old) if options.old else (KAFKA, harness.KAFKA)
            progress(f"starting {options.old or KAFKA}")
            rival = stack.enter_context(Node(name, binary, options.port + PEER_PORTS, options).running())
            for load in () if options.quick or options.old else traffic.WARM_UP:
                with contextlib.closing(load(rival, traffic.PARTITIONS)) as rounds:
                    measure.warm_up(rival, rounds, FIRST_WARM_UP_SECONDS)
                rival.clean()
        for row in rows:
            measure_row(options, row, node, rival, out)


def main() -> None:
    options = parse_arguments()
    # Unwinding stops the nodes, which run in sessions of their own.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    os.sched_setaffinity(0, {options.load_core})
    if options.quick:
        harness.use_quick_jvms()
    out = Results(options.out)
    out.append({"description": describe(options), "is_quick": options.quick})
    try:
        with tempfile.TemporaryDirectory(prefix="klamm-table-") as options.folder:
            measure_rows(options, options.rows, out)
    except (CheckError, KeyboardInterrupt, *TRANSIENT) as error:
        out.append({"row": "the remaining rows", "size": 0, "failure": str(error) or type(error).__name__})
        out.failures += 1
    measured = results.read(options.out)
    (options.out / "table.md").write_text(report.render(options.rows, measured, is_aligned=False))
    print(report.render(options.rows, measured, is_aligned=True), end="")
    progress(f"results are in {options.out}; failures: {out.failures}")
    sys.exit(1 if out.failures else 0)


if __name__ == "__main__":
    main()
