"""Compares share groups on three nodes of Kafka and of klamm, both with their default durability, and of klamm with page-cache durability.

1 and 32 consumers accept a backlog of 100-byte records in one partition with replication factor 3, in as many new groups as the time
allows. They send the requests of the Java consumer, but do not decode records or send heartbeats. Only confirmed acknowledgements count.
In a third case, one consumer rejects 1% of the records, and each of those must get a dead letter with a copy.
The clusters run one after the other, and Kafka is warmed up first. Each figure is the median of the rounds, and broker CPU is that of all
three nodes. Finally, the script measures the memory and CPU use of many idle share partitions on one klamm node.
"""

import contextlib
import json
import os
import resource
import shutil
import statistics
import subprocess
import time
import uuid
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

import dead_letters
import harness
from cluster import Cluster
from compare_builds import cpu_seconds
from harness import KAFKA, Body, CheckError, accepted, require, retry
from records import batch
from takeover_clients import ACCEPT, topic_id
from transaction_bench import TOPIC, Figures, ask_all


class Case(NamedTuple):
    consumers: int
    # Each record whose offset is a multiple of this is rejected. 0 rejects none.
    reject_every: int = 0


CASES = (Case(1), Case(32), Case(1, reject_every=100))
STATE_TOPIC = "__share_group_state"
IDLE_PARTITIONS_PER_GROUP = 100
# A pass ends this many records before the backlog does, because the last confirmations would wait for their fetches to time out.
UNREAD = 50_000
# Shortens the start. One share partition uses only one partition of each topic.
SETTINGS = {"offsets.topic.num.partitions": 3, "share.coordinator.state.topic.num.partitions": 3}


def start(cluster: Cluster, replicas: list[list[int]]) -> None:
    cluster.start_brokers()
    cluster.create(TOPIC, replicas)
    create_group(cluster, [0])
    cluster.wait_in_sync(STATE_TOPIC)


def create_group(cluster: Cluster, partitions: Iterable[int]) -> str:
    """Returns a new group that starts at offset 0."""
    group = f"group-{uuid.uuid4()}"
    topics = [{"topicName": TOPIC, "partitions": [{"partitionIndex": index, "startOffset": 0} for index in partitions]}]

    def attempt() -> None:
        response = accepted(cluster.ask(cluster.coordinator(group), "AlterShareGroupOffsets", 0, groupId=group, topics=topics))
        for partition in response["responses"][0]["partitions"]:
            accepted(partition)

    retry("creating a share group", attempt)
    return group


def fill(cluster: Cluster, count: int) -> None:
    """Writes at least `count` records to node 1, in batches of about 16 KiB, the default of the Java producer."""
    per_batch = 150
    records = batch([bytes(100)] * per_batch, at=int(time.time()) * 1000)
    # Retried until the leader is ready.
    cluster.produce(TOPIC, 0, records)
    requests = [harness.produce_request(TOPIC, 0, records)] * (count // per_batch)
    ask_all(cluster, "Produce", 9, requests, lambda response: response["responses"][0]["partitionResponses"][0])


def load(cluster: Cluster, backlog: int, case: Case, seconds: float) -> Figures:
    def client_cpu() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    command = [str(harness.CACHE / "bin/sharebench"), f"127.0.0.1:{cluster.port + cluster.leader(TOPIC, 0)}", topic_id(cluster, TOPIC)]
    records = elapsed = broker = client = 0.0
    while elapsed < seconds:
        group = create_group(cluster, [0])
        if case.reject_every:
            dead_letters.enable(cluster, group, harness.SPREAD[:1])
            # No request shows that the leader has applied the group's configs.
            time.sleep(1)
        arguments = [group, str(case.consumers), str(backlog - UNREAD), f"{seconds - elapsed:.6f}s", str(case.reject_every)]
        client -= client_cpu()
        with subprocess.Popen(command + arguments, stdout=subprocess.PIPE, text=True) as process:
            samples = [(line, cpu_seconds(cluster)) for line in process.stdout or ()]
        if process.returncode:
            raise CheckError(f"sharebench exited with code {process.returncode}")
        (_, before), (line, after) = samples
        result, broker, client = json.loads(line), broker + after - before, client + client_cpu()
        records, elapsed = records + result["records"], elapsed + result["seconds"]
        if case.reject_every:
            wait_for_dead_letters(cluster, group, int(result["records"]) // case.reject_every)
    if not records:
        raise CheckError(f"no acknowledgement was confirmed in {elapsed:.1f} s")
    return {"per_second": records / elapsed, "ns": broker / records * 1e9, "broker": broker / elapsed, "client": client / elapsed}


def wait_for_dead_letters(cluster: Cluster, group: str, count: int) -> None:
    def attempt() -> None:
        written = cluster.end_offset(dead_letters.topic_of(group))
        require(written >= count, f"{written} of {count} are written")

    retry("waiting for the dead letters", attempt)


def measure(cluster: Cluster, backlog: int, warmup: float, seconds: float, rounds: int) -> dict[Case, Figures]:
    """The median figures of each case."""
    start(cluster, [list(harness.SPREAD[0])])
    fill(cluster, backlog)
    for case in CASES:
        load(cluster, backlog, case, warmup / len(CASES))
    results = [{case: load(cluster, backlog, case, seconds) for case in CASES} for _ in range(rounds)]
    return {case: {key: statistics.median(each[case][key] for each in results) for key in results[0][case]} for case in CASES}


class Session:
    """The share session of a new group, for all partitions of the topic."""

    def __init__(self, cluster: Cluster, partitions: range) -> None:
        self.group, self.topic_id = create_group(cluster, partitions), topic_id(cluster, TOPIC)
        self.connection, self.epoch = cluster.connect(1), 0

    def send(self, partitions: list[Body], wait_ms: int) -> None:
        topics = [{"topicId": self.topic_id, "partitions": partitions}] if partitions else []
        request = {"groupId": self.group, "memberId": "member", "shareSessionEpoch": self.epoch, "topics": topics, "maxWaitMs": wait_ms}
        self.connection.send("ShareFetch", 2, request | {"minBytes": 1, "maxRecords": 500, "batchSize": 500})
        self.epoch += 1

    def receive(self) -> list[int]:
        """The partitions with acquired records."""
        response = self.connection.receive("ShareFetch", 2)
        partitions = [partition for topic in response["responses"] for partition in topic["partitions"]]
        if response["errorCode"] or any(each["errorCode"] or each["acknowledgeErrorCode"] for each in partitions):
            raise CheckError(f"ShareFetch has failed: {str(response)[:500]}")
        return [each["partitionIndex"] for each in partitions if each["acquiredRecords"]]

    def consume(self, partitions: range) -> None:
        """Fetches and accepts the only record of each partition."""
        remaining, deadline = set(partitions), time.monotonic() + 60
        request: list[Body] = [{"partitionIndex": index} for index in partitions]
        acknowledgement = [{"firstOffset": 0, "lastOffset": 0, "acknowledgeTypes": [ACCEPT]}]
        while remaining or request:
            if time.monotonic() > deadline:
                raise CheckError(f"{len(remaining)} partitions have not delivered their record")
            self.send(request, 500 if remaining else 0)
            acquired = self.receive()
            remaining -= set(acquired)
            request = [{"partitionIndex": index, "acknowledgementBatches": acknowledgement} for index in acquired]


def measure_idle(cluster: Cluster, count: int, seconds: float) -> None:
    def report(what: str, wait: Callable[[], object]) -> None:
        time.sleep(1)
        started, cpu = time.monotonic(), cpu_seconds(cluster)
        while time.monotonic() - started < seconds:
            wait()
        percent = (cpu_seconds(cluster) - cpu) / (time.monotonic() - started) * 100
        pages = int(Path(f"/proc/{cluster.processes[1].pid}/statm").read_text().split()[1])
        print(f"{what}: RSS {pages * os.sysconf('SC_PAGE_SIZE') / 2**20:.1f} MiB, {percent:.2f}% of a core", flush=True)

    def long_poll() -> None:
        for session in sessions:
            session.send([], 500)
        if any(session.receive() for session in sessions):
            raise CheckError("an accepted record was delivered again")

    partitions = range(min(count, IDLE_PARTITIONS_PER_GROUP))
    start(cluster, [[1] for _ in partitions])
    for partition in partitions:
        cluster.produce(TOPIC, partition, batch([b"v"], at=int(time.time()) * 1000))
    report("one node without share consumers", lambda: time.sleep(seconds))
    with contextlib.ExitStack() as stack:
        sessions = [Session(cluster, partitions) for _ in range(count // len(partitions))]
        for session in sessions:
            stack.callback(session.connection.close)
            session.consume(partitions)
        report(f"{len(sessions) * len(partitions)} idle share partitions in {len(sessions)} groups", lambda: time.sleep(seconds))
        report("the same, with a consumer per group whose fetches wait 500 ms", long_poll)


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="an optimized build")
    parser.add_argument("--warmup", type=float, default=50, help="seconds of load before Kafka is measured (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=3, help="of each measurement (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="0 measures only idle share partitions (default: %(default)s)")
    parser.add_argument("--records", type=int, default=2_000_000, help="in the backlog (default: %(default)s)")
    parser.add_argument("--idle", type=int, default=10_000, help="share partitions; 0 skips that part (default: %(default)s)")
    args = parser.parse_args()
    if args.records < 2 * UNREAD:
        parser.error(f"--records must be at least {2 * UNREAD}")
    os.environ.setdefault("KAFKA_HEAP", "1G")
    peers: list[tuple[str, Path, dict[str, object], float]] = [
        ("Kafka", KAFKA, {}, args.warmup),
        ("klamm", args.klamm, {}, min(args.warmup, 2)),
        ("klamm page-cache", args.klamm, {"log.durability": "page-cache"}, min(args.warmup, 2)),
    ]

    with harness.workspace() as folder:
        kafka: dict[Case, Figures] = {}
        columns = ("consumers", "rejected", "records/s", "x Kafka", "CPU ns/record", "x Kafka", "broker cores", "client cores")
        print(f"{'':17}{''.join(f'{column:>14}' for column in columns)}")
        for name, binary, settings, warmup in peers if args.rounds else []:
            with Cluster(binary, folder / name.replace(" ", "-"), args.port, SETTINGS | settings) as cluster:
                results = measure(cluster, args.records, warmup, args.seconds, args.rounds)
            # Otherwise the kernel would write this backlog to disk during the next measurement.
            shutil.rmtree(cluster.folder)
            kafka = kafka or results
            for case, figures in results.items():
                rate, cpu = (f"{figures[key]:14.0f}{figures[key] / kafka[case][key]:14.2f}" for key in ("per_second", "ns"))
                label = f"{name:17}{case.consumers:14}{1 / case.reject_every if case.reject_every else 0:14.0%}"
                print(f"{label}{rate}{cpu}{figures['broker']:14.2f}{figures['client']:14.2f}", flush=True)
        if args.idle:
            settings = {"share.coordinator.state.topic.replication.factor": "1", "share.coordinator.state.topic.min.isr": "1"}
            with Cluster(args.klamm, folder / "idle", args.port, settings, count=1) as cluster:
                measure_idle(cluster, args.idle, 2 * args.seconds)


if __name__ == "__main__":
    main()
