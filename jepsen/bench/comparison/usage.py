"""CPU, memory and disk reads of processes, from /proc."""

import contextlib
import os
import re
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def name_and_ticks(stat: Path) -> tuple[str, int]:
    head, _, tail = stat.read_text().rpartition(")")
    user, system = tail.split()[11:13]
    return head.partition("(")[2], int(user) + int(system)


def cpu_seconds(pid: int) -> float:
    """From the clock that clock_getcpuclockid(3) returns on Linux. The 10 ms ticks of /proc are too coarse for short cases."""
    return time.clock_gettime(~pid << 3 | 2)


def field(pid: int, file: str, name: str) -> int:
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/{file}").read_text().splitlines())
    return int(fields[name].split()[0])


def rss_mib(pid: int) -> float:
    return field(pid, "status", "VmRSS") / 1024


def peak_rss_mib(pid: int) -> float:
    return field(pid, "status", "VmHWM") / 1024


def reset_peak_rss(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def bytes_read(pid: int) -> int:
    return field(pid, "io", "rchar")


def discarded_sectors(folder: Path) -> int:
    """Of the block device that holds `folder`, or 0 if there is none."""
    device = folder.stat().st_dev
    with contextlib.suppress(FileNotFoundError):
        return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[13])
    return 0


def bytes_read_from_disk(pid: int) -> int:
    return field(pid, "io", "read_bytes")


def context_switches(task: Path) -> int:
    return sum(int(line.split()[1]) for line in (task / "status").read_text().splitlines() if "ctxt_switches" in line)


def machine_seconds() -> tuple[float, float]:
    """The busy time of all cores, and the time for which the hypervisor has kept them waiting (steal)."""
    user, nice, system, _, _, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + irq + softirq) / TICKS_PER_SECOND, steal / TICKS_PER_SECOND


@dataclass(frozen=True)
class Sample:
    """The CPU time that some processes have used so far."""

    time: float
    cpu_seconds: float
    machine_seconds: float
    steal_seconds: float
    # Name and ticks by thread id.
    threads: dict[int, tuple[str, int]]
    switches: dict[int, int]

    @classmethod
    def take(cls, pids: Sequence[int]) -> Self:
        threads, switches = {}, {}
        for pid in pids:
            for task in Path(f"/proc/{pid}/task").iterdir():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    threads[int(task.name)] = name_and_ticks(task / "stat")
                    switches[int(task.name)] = context_switches(task)
        return cls(time.monotonic(), sum(map(cpu_seconds, pids)), *machine_seconds(), threads, switches)

    def switches_since(self, before: Self) -> int:
        """Without those of the threads that have exited meanwhile."""
        return sum(count - before.switches.get(thread, 0) for thread, count in self.switches.items())

    def thread_shares(self, before: Self) -> dict[str, float]:
        """The share of the CPU time since `before` by thread name, without the number that ends a name."""
        ticks: Counter[str] = Counter()
        for thread, (name, used) in self.threads.items():
            ticks[re.sub(r"[-#_ \d]+$", "", name)] += used - before.threads.get(thread, (name, 0))[1]
        # The remainder belongs to threads that have exited, or is lost to each thread's rounding.
        ticks["unattributed"] = max(0, round((self.cpu_seconds - before.cpu_seconds) * TICKS_PER_SECOND) - ticks.total())
        return {name: round(used / ticks.total(), 3) for name, used in ticks.most_common() if used > 0}
