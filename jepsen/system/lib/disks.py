"""Disk faults on a file system that the caller has mounted, and how long clients pause. Needs root and loop devices."""

import contextlib
import itertools
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness import CheckError

# A slow disk stops for this long, and then works for a fifth of it.
PULSE = 0.5
# When each stream of operations has succeeded.
Successes = dict[str, list[float]]


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def mounted(point: Path) -> Iterator[None]:
    image = point.with_suffix(".img")
    point.mkdir(parents=True)
    run("truncate", "--size", "1G", image)
    run("mkfs.ext4", "-q", "-m", "0", image)
    run("mount", "-o", "loop", image, point)
    try:
        yield
    finally:
        run("umount", "--lazy", point)
        image.unlink()


@contextlib.contextmanager
def frozen(point: Path) -> Iterator[None]:
    if not point.is_mount():
        raise CheckError(f"{point} is not the file system that this check has mounted")
    run("fsfreeze", "--freeze", point)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", point)


@contextlib.contextmanager
def filled(point: Path) -> Iterator[None]:
    space = os.statvfs(point)
    run("fallocate", "--length", str(space.f_bavail * space.f_frsize - (8 << 20)), point / "filler")
    try:
        yield
    finally:
        (point / "filler").unlink()


def recovery(successes: Successes, began: float, ended: float, is_slow: bool) -> tuple[float, str]:
    """How long after `began` the last long pause of any stream ended, and which stream that was. `ended` ends all pauses."""
    pause = 0.8 * PULSE if is_slow else 1
    worst = 0.0, "none"
    for name, times in list(successes.items()):
        during = [began, *(at for at in times if began < at < ended), ended]
        worst = max([worst, *((end - began, name) for start, end in itertools.pairwise(during) if end - start > pause)])
    return worst
