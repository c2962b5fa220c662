"""plot.py FILE   draws latency against throughput as an SVG. Reads {label: [{records_per_s, p50_ms, p99_ms}, ...]} from stdin."""

import json
import sys

import matplotlib
from matplotlib.figure import Figure
from matplotlib.ticker import NullLocator

# Colors that stay distinct with color blindness, each with its own marker.
STYLES = (("#0072b2", "o"), ("#009e73", "s"), ("#d55e00", "^"), ("#777777", "D"))


def main() -> None:
    curves = json.load(sys.stdin)
    # Text stays text, and the same data gives the same bytes.
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "klamm", "font.size": 10})
    figure = Figure(figsize=(9, 4), layout="constrained")
    panels = figure.subplots(1, 2, sharey=True)
    for axes, percentile in zip(panels, ("p50", "p99"), strict=True):
        for (label, points), (color, marker) in zip(curves.items(), STYLES, strict=False):
            rates = [point["records_per_s"] for point in points]
            axes.plot(rates, [point[f"{percentile}_ms"] for point in points], color=color, marker=marker, label=label)
        axes.set(title=percentile, xlabel="Achieved throughput (records/s)", yscale="log")
        axes.set_xlim(left=0)
        axes.xaxis.set_major_formatter("{x:,.0f}")
        axes.yaxis.set_major_formatter("{x:,g}")
        axes.yaxis.set_minor_locator(NullLocator())
        axes.grid(color="#dddddd")
        axes.spines[["top", "right"]].set_visible(False)
    slowest = max(point["p99_ms"] for points in curves.values() for point in points)
    fastest = min(point["p50_ms"] for points in curves.values() for point in points)
    panels[0].set(ylabel="End-to-end latency (ms, log scale)", ylim=(min(1, fastest / 2), slowest * 2))
    figure.suptitle("One node, 1,000 partitions, 1 KiB records, acks=all, linger.ms=5")
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside lower center", ncols=len(curves), frameon=False)
    figure.savefig(sys.argv[1], metadata={"Date": None, "Creator": None})


if __name__ == "__main__":
    main()
