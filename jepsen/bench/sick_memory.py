"""Freezes a disk of one of three nodes under a flood of writes, and fails if that node's memory keeps growing. Needs root and loop devices.

The second round turns demotion off, so that the producers keep sending to the frozen directory.
"""

import contextlib
import time
from pathlib import Path

import disks
import harness
import memory
import saturation
from cluster import Cluster
from harness import CheckError

MEMORY_MIB = 1024
# What the peak may grow in the second half of the stall.
TOLERANCE_MIB = 16


def measure(cluster: Cluster, folder: Path, seconds: float) -> list[float]:
    """Node 1's peak RSS before the stall, half way through it and at its end."""
    memory.start(cluster, MEMORY_MIB << 20)
    cluster.create("flood", harness.SPREAD * 4, {"segment.bytes": 8 << 20, "retention.bytes": 8 << 20})
    with contextlib.ExitStack() as stack:
        for index, acks in enumerate(("all", "1", "0")):
            process = stack.enter_context(saturation.producer(cluster, "flood", 10_000, 1 << 19, folder / f"producer-{index}", acks))
            stack.callback(process.kill)
        time.sleep(10)
        peaks = [memory.peak_rss_mib(cluster)[1]]
        with disks.frozen(folder / "n1/sick"):
            for _ in range(2):
                time.sleep(seconds / 2)
                peaks.append(memory.peak_rss_mib(cluster)[1])
    return peaks


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test")
    parser.add_argument("--seconds", type=float, default=60, help="how long the disk hangs (default: %(default)s)")
    memory.add_cgroup_option(parser)
    args = parser.parse_args()
    for demotes in ("true", "false"):
        settings = {"log.dir.demotion.enable": demotes, "log.retention.check.interval.ms": 200, "log.segment.delete.delay.ms": 200}
        with harness.workspace() as folder, disks.mounted(folder / "n1/sick"):
            with memory.sized(args, folder, MEMORY_MIB << 20, settings, log_dirs=("data", "sick/logs")) as cluster:
                before, half, end = measure(cluster, folder, args.seconds)
            result = f"log.dir.demotion.enable={demotes}: peak RSS {before:.0f} MiB before, {half:.0f} half way, {end:.0f} at the end"
            if end > min(half + TOLERANCE_MIB, MEMORY_MIB):
                raise CheckError(result)
            print(result, flush=True)


if __name__ == "__main__":
    main()
