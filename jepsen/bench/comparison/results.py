"""The raw results: one JSON line for each case, peer and round."""

import contextlib
import json
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from harness import TRANSIENT, CheckError

Figures = dict[str, Any]
FILE = "results.jsonl"
PROGRESS_FIGURES = "records_per_s broker_cpu_s_per_million p50_ms p99_ms max_ms seconds core_percent rss_mib"


def progress(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr, flush=True)


class Results:
    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.path, self.failures = folder / FILE, 0

    def append(self, row: Figures) -> None:
        with self.path.open("a") as file:
            print(json.dumps(row), file=file)

    def record(self, part: str, case: str, peer: str, nodes: int, measure: Callable[[], Figures]) -> bool:
        """Appends the figures of `measure`, or else the reason for its failure. Returns whether it succeeded."""
        try:
            figures = measure()
            summary = " ".join(f"{name}={figures[name]:,.2f}" for name in PROGRESS_FIGURES.split() if name in figures)
        except (CheckError, *TRANSIENT) as error:
            figures = {"failure": str(error) or type(error).__name__}
            summary = f"FAILED: {figures['failure']}"
            self.failures += 1
        self.append({"part": part, "case": case, "peer": peer, "nodes": nodes, "time": round(time.time()), **figures})
        progress(f"{part} nodes={nodes} {peer}, {case}: {summary}")
        return "failure" not in figures

    @contextlib.contextmanager
    def stage(self, nodes: int) -> Iterator[None]:
        """Records a failure between cases, such as a node that does not start. It ends the block, but not the run."""
        try:
            yield
        except (CheckError, SystemExit, *TRANSIENT) as error:
            reason = str(error) or type(error).__name__
            self.failures += 1
            self.append({"part": "setup", "case": "remaining cases skipped", "peer": "all", "nodes": nodes, "failure": reason})
            progress(f"FAILED: {reason}; skipping the remaining cases on these clusters")


def read(folder: Path) -> list[Figures]:
    return [json.loads(line) for line in (folder / FILE).read_text().splitlines()]
