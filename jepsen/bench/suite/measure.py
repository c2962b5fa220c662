"""Measures the loads of one row at one size, in alternating rounds."""

import contextlib
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor

from comparison.load import WARM_JIT_PERCENT
from comparison.peers import KAFKA
from comparison.results import Figures
from harness import TRANSIENT, CheckError

from .node import REQUEST_SECONDS, Node
from .row import Load, Round, Rounds

KLAMM = "klamm"
PROBE_INTERVAL_SECONDS = 0.005


def one_round(node: Node, work: Round) -> Figures:
    """The CPU time includes what the broker has deferred, until it is idle again."""
    node.wait_idle()
    cpu, jit, start = node.cpu_seconds(), node.jit_seconds(), time.monotonic()
    done = work()
    seconds = time.monotonic() - start
    node.wait_idle()
    cpu, jit = node.cpu_seconds() - cpu, node.jit_seconds() - jit
    if not done.units:
        raise CheckError("a round completed no work")
    return {
        "units": done.units,
        "seconds": seconds if done.seconds is None else done.seconds,
        "cpu_seconds": cpu if done.cpu_seconds is None else done.cpu_seconds,
        "broker_seconds": cpu,
        "jit_seconds": jit,
    }


def is_warm(figures: Figures) -> bool:
    return bool(100 * figures["jit_seconds"] <= WARM_JIT_PERCENT * (figures["broker_seconds"] + figures["jit_seconds"]))


def warm_up(node: Node, rounds: Rounds, seconds: float) -> None:
    """Runs one round, and more for up to `seconds` while a JVM is still compiling."""
    deadline = time.monotonic() + seconds
    while not is_warm(one_round(node, next(rounds))) and time.monotonic() < deadline:
        pass


@contextlib.contextmanager
def probing(node: Node) -> Iterator[list[float]]:
    """Collects the response times of a trivial request. The longest is an upper bound of the broker's longest step."""
    times: list[float] = []
    stop = threading.Event()

    def probe() -> None:
        while not stop.is_set():
            start = time.monotonic()
            connection.ask("Metadata", 9, topics=[])
            times.append(time.monotonic() - start)
            stop.wait(PROBE_INTERVAL_SECONDS)

    with contextlib.closing(node.cluster.connect(1)) as connection, ThreadPoolExecutor() as pool:
        connection.sock.settimeout(REQUEST_SECONDS)
        running = pool.submit(probe)
        try:
            yield times
        finally:
            stop.set()
        running.result()


def longest_stall(node: Node, work: Round) -> float:
    """In a round of its own, because the probes cost CPU time."""
    with probing(node) as times:
        work()
        time.sleep(10 * PROBE_INTERVAL_SECONDS)
    return max(times)


def compare(loads: Mapping[str, tuple[Node, Load]], size: int, count: int, warm_up_seconds: float) -> dict[str, Figures]:
    """The sums of `count` rounds, by the name of the load. A median could leave out periodic work, such as garbage collection."""
    with contextlib.ExitStack() as stack:
        for node in {node for node, _ in loads.values()}:
            stack.callback(node.clean)
        started: dict[str, tuple[Node, Rounds]] = {}
        sums: dict[str, Figures] = {name: {} for name in loads}
        for name, (node, load) in loads.items():
            with blaming(name):
                rounds = stack.enter_context(contextlib.closing(load(node, size)))
                started[name] = node, rounds
                if name == KLAMM:
                    sums[name]["stall_ms"] = 1000 * longest_stall(node, next(rounds))
                else:
                    warm_up(node, rounds, warm_up_seconds if name == KAFKA else 0)
        for _ in range(count):
            for name, (node, rounds) in started.items():
                with blaming(name):
                    for key, value in one_round(node, next(rounds)).items():
                        sums[name][key] = sums[name].get(key, 0) + value
        return sums


@contextlib.contextmanager
def blaming(name: str) -> Iterator[None]:
    try:
        yield
    except (CheckError, *TRANSIENT) as error:
        raise CheckError(f"{name}: {str(error) or type(error).__name__}") from None
