"""Prints the medians of the raw results as Markdown tables."""

import statistics
from collections.abc import Iterable, Sequence
from pathlib import Path

from . import results
from .mixed import QUIET
from .peers import FSYNC, KAFKA, OLD, PAGE_CACHE, TITLES
from .results import Figures

LABELS = {
    "records_per_s": "records/s",
    "p50_ms": "p50, ms",
    "p99_ms": "p99, ms",
    "max_ms": "longest latency, ms",
    "broker_cpu_s_per_million": "broker CPU, s per million records",
    "client_cpu_s_per_million": "client CPU, s per million records",
    "peak_rss_mib": "peak RSS of all nodes, MiB",
    "switches_per_record": "brokers' context switches per record",
    "steal_percent": "steal time, % of the machine",
    "jit_percent": "JIT compilers, % of broker CPU",
    "seconds": "duration, s",
    "core_percent": "CPU of the busiest node, % of a core",
    "rss_mib": "RSS of the largest node, MiB",
}
# The rounds of one case, by peer.
Case = dict[str, list[Figures]]
# By number of nodes and name.
Cases = dict[tuple[int, str], Case]


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 99.95 else f"{value:#.3g}" if value >= 1 else f"{value:.2g}"


def median(rounds: Sequence[Figures], figure: str) -> float | None:
    """None if any round failed: the other rounds alone would give too good a figure."""
    if not rounds or any(figure not in row for row in rounds):
        return None
    return float(statistics.median(row[figure] for row in rounds))


def cell(case: Case, peer: str, figure: str, baseline: str = KAFKA) -> str:
    rounds = case.get(peer, [])
    value, reference = median(rounds, figure), median(case.get(baseline, []), figure)
    if value is None:
        return f"**failed** ({sum('failure' in row for row in rounds)} of {len(rounds)})" if rounds else "not run"
    if peer == baseline or not reference:
        return number(value)
    ratio = value / reference
    text = f"{number(value)} ({ratio:.2f}x)" if ratio >= 0.1 else f"{number(value)} ({ratio:.2g}x)"
    is_loss = round(ratio, 2) < 1 if figure == "records_per_s" else round(ratio, 2) > 1
    return f"**{text}**" if is_loss else text


def table(title: str, header: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    lines = ["| " + " | ".join(map(str, row)) + " |" for row in rows]
    if lines:
        print(f"## {title}\n", "| " + " | ".join(header) + " |", "|" + "---|" * len(header), *lines, "", sep="\n")


def cases_of(rows: Sequence[Figures], part: str) -> Cases:
    cases: Cases = {}
    for row in rows:
        if row["part"] == part:
            cases.setdefault((row["nodes"], row["case"]), {}).setdefault(row["peer"], []).append(row)
    return dict(sorted(cases.items(), key=lambda item: item[0][0]))


def peers_of(cases: Cases) -> list[str]:
    return [peer for peer in TITLES if any(peer in case for case in cases.values())]


def comparison(title: str, cases: Cases, figures: Sequence[str], peers: Sequence[str] = (), baseline: str = KAFKA) -> None:
    """One row for each case and figure. At a fixed rate, `load` has latencies in place of a throughput."""
    peers = peers or peers_of(cases)
    rows = []
    for (nodes, name), case in cases.items():
        measured = {figure for rounds in case.values() for row in rounds for figure in row}
        if name.startswith("end to end"):
            measured.discard("records_per_s")
        for figure in [figure for figure in figures if figure in measured] or figures[:1]:
            rows.append(
                [nodes, name, LABELS[figure] if figure in measured else "", *(cell(case, peer, figure, baseline) for peer in peers)]
            )
    table(title, ["Nodes", "Case", "Figure", *(TITLES[peer] for peer in peers)], rows)


def ratio_text(value: float | None, reference: float | None) -> str:
    return "no figure" if value is None or not reference else f"{value / reference:.2f}x"


def slowdown_table(mixed: Cases) -> None:
    def slowdown(nodes: int, case: Case, peer: str) -> str:
        return ratio_text(median(case.get(peer, []), "p99_ms"), median(mixed.get((nodes, QUIET), {}).get(peer, []), "p99_ms"))

    peers = peers_of(mixed)
    rows = [[nodes, name, *(slowdown(nodes, case, peer) for peer in peers)] for (nodes, name), case in mixed.items() if name != QUIET]
    table("Mixed load: p99 relative to the same peer when quiet", ["Nodes", "Case", *(TITLES[peer] for peer in peers)], rows)


def thread_table(cases: Cases) -> None:
    def shares(rounds: Sequence[Figures]) -> str:
        samples = [row["threads"] for row in rounds if "threads" in row]
        medians = {name: statistics.median(sample.get(name, 0) for sample in samples) for name in sorted(set().union(*samples))}
        return ", ".join(f"`{name}` {share:.0%}" for name, share in sorted(medians.items(), key=lambda item: -item[1]) if share >= 0.01)

    peers = [peer for peer in peers_of(cases) if peer in (FSYNC, PAGE_CACHE)]
    rows = [[nodes, name, *texts] for (nodes, name), case in cases.items() if any(texts := [shares(case.get(peer, [])) for peer in peers])]
    table("Share of broker CPU by thread name", ["Nodes", "Case", *(TITLES[peer] for peer in peers)], rows)


def print_report(folder: Path) -> None:
    rows = results.read(folder)
    load, mixed, scale = (cases_of(rows, part) for part in ("load", "mixed", "scale"))
    for description in dict.fromkeys(row["description"] for row in rows if row["part"] == "run"):
        print(description)
    print("Figures are medians. Ratios are to Kafka, and losses are in bold. A case with a failed round has no figure.")
    if noise := [row["other_load"] for row in rows if "other_load" in row]:
        typical, worst = statistics.median(noise), max(noise)
        print(f"Other processes and kernel threads used {typical:.0%} of the machine in the median case, and {worst:.0%} at most.")
    print()

    main_figures = ("records_per_s", "p50_ms", "p99_ms", "broker_cpu_s_per_million")
    comparison("Throughput, latency and CPU", load, main_figures)
    comparison("Other resources", load, ("peak_rss_mib", "client_cpu_s_per_million", "switches_per_record", "steal_percent"))
    if KAFKA in peers_of(load):
        comparison("How warm Kafka was", load, ("jit_percent",), (KAFKA,))
    if {OLD, PAGE_CACHE} <= set(peers_of(load)):
        comparison("Page-cache mode: ratios to the old build", load, main_figures, (PAGE_CACHE, OLD), baseline=OLD)
    comparison("Mixed load: a tailing consumer", mixed, ("p50_ms", "p99_ms", "seconds", "steal_percent"))
    slowdown_table(mixed)
    comparison("Many topics", scale, ("seconds", "core_percent", "rss_mib"))
    comparison("Failover", cases_of(rows, "failover"), ("max_ms",))
    thread_table(load | scale)
    failures = [
        [row["nodes"], row["case"], TITLES.get(row["peer"], row["peer"]), " ".join(row["failure"].split())]
        for row in rows
        if "failure" in row
    ]
    table("Failures", ["Nodes", "Case", "Peer", "Reason"], failures)
