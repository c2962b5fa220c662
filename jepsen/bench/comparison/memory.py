"""Keeps the cost of a virtual machine's first access to a page out of the measurements.

Every two seconds, Linux may report free blocks of 2 MiB to its host. Writing to them can then be ten times slower, so it is not enough to
touch and free memory before a case. A block is not reported while one of its pages is in use.
"""

import contextlib
import mmap
from collections.abc import Iterator

BLOCK_BYTES = 2 << 20
# For the clients and the brokers' heaps.
EXTRA_BYTES = 128 << 20
# Python has no name for it. On a part of a huge page, it splits that page, so that the rest can be freed.
MADV_COLD = 20


@contextlib.contextmanager
def reserved(size: int) -> Iterator[None]:
    """Touches memory for `size` bytes of page cache, and frees all but one page of each block. The kernel prefers such fragments."""
    blocks = (size * 5 // 4 + EXTRA_BYTES) // BLOCK_BYTES
    with mmap.mmap(-1, blocks * BLOCK_BYTES, flags=mmap.MAP_PRIVATE) as reserve:
        # The kernel may be built without huge pages. Consecutive pages are then mostly in one block too.
        with contextlib.suppress(OSError):
            reserve.madvise(mmap.MADV_HUGEPAGE)
        for position in range(0, len(reserve), mmap.PAGESIZE):
            reserve[position] = 1
        # Otherwise the kernel would fill the blocks again.
        with contextlib.suppress(OSError):
            reserve.madvise(mmap.MADV_NOHUGEPAGE)
        for start in range(0, len(reserve), BLOCK_BYTES):
            reserve.madvise(MADV_COLD, start, mmap.PAGESIZE)
            reserve.madvise(mmap.MADV_DONTNEED, start + mmap.PAGESIZE, BLOCK_BYTES - mmap.PAGESIZE)
        yield
