"""Control of the page cache, and the disk's own speed."""

import json
import os
import subprocess
import tempfile
import time
import zlib
from collections.abc import Iterable
from pathlib import Path

from harness import CheckError

from . import memory, tools
from .results import Figures, progress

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


def floor(folder: Path, *arguments: object) -> Figures:
    """Runs floor.c, which uses the disk of `folder` without a broker."""
    done = subprocess.run([tools.compiled("floor"), *map(str, arguments)], cwd=folder, capture_output=True, text=True)
    if done.returncode:
        raise CheckError(done.stderr.strip())
    figures: Figures = json.loads(done.stdout)
    return figures


def append_rate(folder: Path, method: str, size: int) -> Figures:
    os.sync()
    with memory.reserved(size):
        return floor(folder, "append", method, size // MIB)


def rewrite(path: Path, pieces: int, keep_one_in: int) -> None:
    """Checksums a file. Then it does so again, while it copies some of each piece to a new file and syncs that."""
    with path.open("rb", buffering=0) as source:
        while block := source.read(MIB):
            zlib.crc32(block)
        blocks = source.tell() // MIB // pieces
        source.seek(0)
        for _ in range(pieces):
            with tempfile.TemporaryFile(dir=path.parent, buffering=0) as copy:
                for _ in range(blocks):
                    zlib.crc32(block := source.read(MIB))
                    copy.write(block[: MIB // keep_one_in])
                os.fdatasync(copy.fileno())


def copy(path: Path, target: Path) -> None:
    """Syncs after each MiB, as a follower does after each fetch."""
    with path.open("rb", buffering=0) as source, target.open("wb", buffering=0) as file:
        while block := source.read(MIB):
            file.write(block)
            os.fdatasync(file.fileno())


def evict(paths: Iterable[Path]) -> None:
    """Removes these files from the page cache."""
    os.sync()
    for path in paths:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
