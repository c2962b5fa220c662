"""The `scale` part: creation, first writes, idle cost, failover and restart of many single-partition topics on three klamm nodes."""

import contextlib
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import records
from harness import TRANSIENT, CheckError, accepted, require, retry

from . import metadata, usage
from .metadata import Partition
from .peers import Peer
from .results import Figures, Results, progress

NODES = 3
# Well within the limits on one request, of klamm (docs/reference/limits.md) and of Kafka.
TOPICS_PER_REQUEST = 2000
WRITTEN_TOPICS = 1000
CREATE_LIMIT_SECONDS, FAILOVER_LIMIT_SECONDS, RESTART_LIMIT_SECONDS = 180, 60, 120
# Each poll makes a broker list all topics, so frequent polls would slow down what they measure.
POLL_SECONDS = 0.2


def topic_name(index: int) -> str:
    return f"topic-{index:05}"


def wait_for_all(peer: Peer, topics: int, state: str, holds: Callable[[Partition], bool], start: float, limit: float) -> Figures:
    """The time from `start` until every running node has reported that all partitions are in this state."""
    for node in list(peer.cluster.processes):
        while True:
            peer.pids()
            try:
                count = sum(map(holds, metadata.all_partitions(peer.cluster, node)))
                if count >= topics:
                    break
                problem = f"node {node} reports {count:,} of {topics:,} partitions {state}"
            except TRANSIENT as error:
                problem = f"no response from node {node}: {error!r}"
            if time.monotonic() > start + limit:
                raise CheckError(f"timed out after {limit} s: {problem}")
            time.sleep(POLL_SECONDS)
    return {"seconds": time.monotonic() - start}


def create(peer: Peer, topics: int) -> Figures:
    start = time.monotonic()
    with contextlib.closing(peer.cluster.connect(1)) as connection:
        for first in range(0, topics, TOPICS_PER_REQUEST):
            names = map(topic_name, range(first, min(first + TOPICS_PER_REQUEST, topics)))
            batch = [{"name": name, "numPartitions": 1, "replicationFactor": NODES} for name in names]
            remaining = max(0.001, start + CREATE_LIMIT_SECONDS - time.monotonic())
            connection.sock.settimeout(remaining)
            try:
                response = connection.ask("CreateTopics", 4, topics=batch, timeoutMs=int(remaining * 1000))
            except TimeoutError:
                raise CheckError(f"timed out after {CREATE_LIMIT_SECONDS} s with {first:,} topics created") from None
            for result in response["topics"]:
                if result["errorCode"]:
                    raise CheckError(f"cannot create {result['name']}: error code {result['errorCode']}: {result['errorMessage']}")
    return wait_for_all(peer, topics, "with a leader", lambda partition: partition.leader >= 0, start, CREATE_LIMIT_SECONDS)


def wait_for_logs(peer: Peer, topics: int, start: float) -> Figures:
    """Metadata can name a leader before the replicas have created their logs."""

    def exist() -> None:
        for node in peer.cluster.ids:
            count = sum(name.startswith("topic-") for name in os.listdir(peer.cluster.data(node)))
            require(count >= topics, f"node {node} has {count:,} of {topics:,}")

    retry("waiting for the log directories", exist, CREATE_LIMIT_SECONDS)
    return {"seconds": time.monotonic() - start}


def write_each(peer: Peer, topics: int) -> Figures:
    """Sends each leader one request with a record for each of its partitions among the first `topics`."""
    partitions = sorted(metadata.all_partitions(peer.cluster, 1))[:topics]
    data = [{"index": 0, "records": records.batch([b"x" * 100])}]

    def write(node: int) -> None:
        led = [{"name": each.topic, "partitionData": data} for each in partitions if each.leader == node]
        for topic in peer.cluster.ask(node, "Produce", 9, acks=-1, timeoutMs=30_000, topicData=led)["responses"]:
            accepted(topic["partitionResponses"][0])

    peer.settle()
    start = time.monotonic()
    with ThreadPoolExecutor() as pool:
        list(pool.map(write, {each.leader for each in partitions}))
    return {"seconds": time.monotonic() - start}


def idle(peer: Peer, settle_seconds: float, seconds: float) -> Figures:
    """The figures of the most expensive node, and those of each node."""
    peer.settle()
    time.sleep(settle_seconds)
    pids = peer.pids()
    before = [usage.cpu_seconds(pid) for pid in pids]
    sample = usage.Sample.take(pids)
    time.sleep(seconds)
    percents = [100 * (usage.cpu_seconds(pid) - used) / seconds for pid, used in zip(peer.pids(), before, strict=True)]
    rss = [usage.rss_mib(pid) for pid in pids]
    threads = usage.Sample.take(pids).thread_shares(sample)
    return {
        "core_percent": max(percents),
        "rss_mib": max(rss),
        "core_percent_by_node": percents,
        "rss_mib_by_node": rss,
        "threads": threads,
    }


def fail_over(peer: Peer, topics: int, victim: int) -> Figures:
    start = time.monotonic()
    peer.cluster.signal(victim)
    return wait_for_all(peer, topics, "with a live leader", lambda each: each.leader not in (victim, -1), start, FAILOVER_LIMIT_SECONDS)


def restart(peer: Peer, victim: int, start: float) -> Figures:
    peer.cluster.launch(victim)

    def responds() -> None:
        peer.pids()
        peer.cluster.partitions(topic_name(0), victim)

    retry("timed out waiting for a Metadata response", responds, RESTART_LIMIT_SECONDS)
    return {"seconds": time.monotonic() - start}


def run(results: Results, peer: Peer, topics: int, keep_seconds: float, kill_controller: bool, quick: bool) -> None:
    def record(case: str, measure: Callable[[], Figures]) -> bool:
        return results.record("scale", f"{topics:,} topics: {case}", peer.name, NODES, measure)

    progress(f"pids of nodes 1 to {NODES}: {' '.join(map(str, peer.pids()))}; data in {peer.cluster.folder}")
    start = time.monotonic()
    if not record("created, with leaders", partial(create, peer, topics)):
        return
    record("created, with all log directories", partial(wait_for_logs, peer, topics, start))
    # The first write of a leader epoch also saves the leader epoch checkpoint.
    for which in ("first", "second"):
        record(f"{which} write to {min(topics, WRITTEN_TOPICS):,} of them", partial(write_each, peer, WRITTEN_TOPICS))
    record("idle", partial(idle, peer, *((1, 1) if quick else (10, 10))))
    if keep_seconds:
        progress(f"idle for {keep_seconds:g} s; pids: {' '.join(map(str, peer.pids()))}")
        time.sleep(keep_seconds)

    controller = peer.cluster.controller()
    if not controller:
        raise CheckError("the cluster has no active controller")
    victim, role = (controller, "the active controller") if kill_controller else (controller % NODES + 1, "a standby controller's node")
    if not record(f"leaders moved after kill -9 of {role}", partial(fail_over, peer, topics, victim)):
        return
    start = time.monotonic()
    if record("restarted node responds to Metadata", partial(restart, peer, victim, start)):
        in_sync = partial(wait_for_all, peer, topics, "with a full ISR", lambda each: len(each.isr) == NODES, start, RESTART_LIMIT_SECONDS)
        record("restarted node is in all ISRs", in_sync)
