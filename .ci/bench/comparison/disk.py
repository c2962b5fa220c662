"""Control of the page cache, and the disk's own write rate."""

import os
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path

MIB = 1 << 20
MIB_PER_SYNC = 8
BLOCK = os.urandom(MIB)


def touch_memory(folder: Path, size: int) -> None:
    """Writes and deletes a file of `size` bytes.

    A virtual machine may return free pages to its host, which makes their next use several times slower. A write that directly follows
    this call reuses pages that are still mapped.
    """
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        for _ in range(size // MIB):
            file.write(BLOCK)


def synced_mib_per_second(folder: Path, size: int) -> float:
    """The rate of 1 MiB appends to one file, with an fdatasync after every few."""
    syncs = max(1, size // MIB // MIB_PER_SYNC)
    os.sync()
    touch_memory(folder, size)
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        start = time.monotonic()
        for _ in range(syncs):
            for _ in range(MIB_PER_SYNC):
                file.write(BLOCK)
            os.fdatasync(file.fileno())
        return syncs * MIB_PER_SYNC / (time.monotonic() - start)


def evict(paths: Iterable[Path]) -> None:
    """Removes these files from the page cache."""
    os.sync()
    for path in paths:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
