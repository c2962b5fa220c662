"""Control of the page cache, and the disk's own speed."""

import contextlib
import os
import tempfile
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO

from .results import progress

FILES = 6
MIB = 1 << 20
BLOCK = os.urandom(MIB)
STALL_SECONDS, CALM_LIMIT_SECONDS = 0.02, 30


def wait_until_calm(folder: Path, seconds: float = 4) -> None:
    """Waits until small syncs have not stalled for `seconds`. A virtual disk still stalls after discards have completed."""
    began = stalled = now = time.monotonic()
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        while now - stalled < seconds and now - began < seconds + CALM_LIMIT_SECONDS:
            time.sleep(0.005)
            start = time.monotonic()
            os.pwrite(file.fileno(), BLOCK[:4096], 0)
            os.fdatasync(file.fileno())
            if (now := time.monotonic()) - start > STALL_SECONDS:
                stalled = now
    if now - stalled < seconds:
        progress("the disk still stalls; measuring anyway")


def append_rate(folder: Path, size: int) -> float:
    """MiB per second without a broker. Each of six threads appends 1 MiB at a time to its file, and syncs it."""

    def append(file: IO[bytes]) -> None:
        for _ in range(blocks):
            file.write(BLOCK)
            os.fdatasync(file.fileno())

    blocks = size // MIB // FILES
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(FILES) as pool:
        files = [stack.enter_context(tempfile.TemporaryFile(dir=folder, buffering=0)) for _ in range(FILES)]
        start = time.monotonic()
        list(pool.map(append, files))
        return FILES * blocks / (time.monotonic() - start)


def evict(paths: Iterable[Path]) -> None:
    """Removes these files from the page cache."""
    os.sync()
    for path in paths:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
