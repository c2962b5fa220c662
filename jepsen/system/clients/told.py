"""What a member of a group tells its judge, one line each: see member. It stands in the file before the group hears of it."""

import signal
import sys
import threading
import time

BOOTSTRAP, TOPIC, GROUP, PROTOCOL = sys.argv[1:5]
SESSION_MS, HEARTBEAT_MS = 6000, 500
stopped = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopped.set())
_file = open(sys.argv[5], "a")
_holds = None


def _now():
    return time.time_ns() // 1_000_000


def holds(partitions):
    global _holds
    if partitions != _holds:
        _holds = partitions
        print("holds", _now(), *sorted(partitions), file=_file, flush=True)


def seen(records):
    """`records` are (partition, offset, value). Answers the offsets to commit, by partition."""
    for partition, offset, value in records:
        print("seen", partition, offset, value.split()[1].decode(), file=_file)
    _file.flush()
    return {partition: offset + 1 for partition, offset, _ in records}


def committed(offsets):
    for partition, offset in offsets.items():
        print("committed", _now(), partition, offset, file=_file, flush=True)


def refused(why):
    print("refused", _now(), why, file=_file, flush=True)
