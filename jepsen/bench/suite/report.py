"""Turns the results into the table, worst ratio first."""

from collections.abc import Sequence

from comparison.peers import KAFKA
from comparison.report import number
from comparison.results import Figures

from .measure import KLAMM, is_warm
from .row import GROWTH_TARGET, STALL_TARGET_MS, Row

HEADER = ("Row", "Size", "Per", "klamm, µs", "Peer, µs", "Ratio", "At 10x", "Target", "Growth", "Stall, ms")
NOTES = {
    "†": "Kafka's figures are **saved from an earlier run**.",
    "‡": "Kafka's JIT compilers were still busy, so the ratio may be too high.",
}


def cost(figures: Figures, key: str) -> float:
    return float(1e6 * figures[key] / figures["units"])


def flagged(value: float, is_miss: bool) -> str:
    return f"**{number(value)}**" if is_miss else number(value)


def line(row: Row, results: Sequence[Figures]) -> tuple[tuple[float, float], list[str]]:
    """The sort key and the cells of a row, from its result at each size."""
    cells = [row.name + (f" ({row.peer[0]})" if row.peer else ""), f"{row.size:,} {row.of}", row.unit + " ⏱" * row.is_timed]
    if any("failure" in result for result in results):
        return (0, 0), [*cells, "**failed**", *[""] * 6]
    key = "seconds" if row.is_timed else "cpu_seconds"
    own = [result["loads"][KLAMM] for result in results]
    peers = [(name, figures) for result in results for name, figures in result["loads"].items() if name != KLAMM]
    ratios, ratio_cells = [], ["", ""]
    for index, (name, figures) in enumerate(peers):
        ratios.append(ratio := cost(figures, key) / cost(own[index], key))
        marks = "†" * figures.get("is_saved", False) + "‡" * (name == KAFKA and not is_warm(figures))
        ratio_cells[index] = flagged(ratio, ratio < (row.target or 0)) + marks
    growth = cost(own[-1], "cpu_seconds") / cost(own[0], "cpu_seconds") * (10 if row.is_per_item else 1) if row.grows else 0
    stall = max(figures["stall_ms"] for figures in own)
    cells += [number(cost(own[0], key)), number(cost(peers[0][1], key)) if peers else "", *ratio_cells]
    cells += [f"{row.target:g}" if row.target else "", flagged(growth, growth > GROWTH_TARGET) if row.grows else ""]
    return (min(ratios, default=float("inf")), -growth), [*cells, flagged(round(stall, 1), stall > STALL_TARGET_MS)]


def render(rows: Sequence[Row], results: Sequence[Figures], is_aligned: bool) -> str:
    """Markdown. Alignment is for a terminal."""
    measured = [(row, [result for result in results if result.get("row") == row.name]) for row in rows]
    lines = [HEADER, *(cells for _, cells in sorted(line(row, found) for row, found in measured if len(found) == len(row.sizes)))]
    widths = [max(len(cells[column]) for cells in lines) * is_aligned for column in range(len(HEADER))]
    lines.insert(1, ["-" * max(1, width) for width in widths])
    table = "\n".join(f"|{'|'.join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))}|" for cells in lines)
    notes = [f"{mark} {note}" for mark, note in NOTES.items() if mark in table]
    notes += [f"Failed: {result['row']} at size {result['size']}: {result['failure']}" for result in results if "failure" in result]
    return "\n\n".join([results[0]["description"], table, *notes]) + "\n"
