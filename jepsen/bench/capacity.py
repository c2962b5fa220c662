"""Loads one node with 4 GiB and default limits with transactional ids, producers and groups, kills it, and starts it again.

It holds all three together: 1,000,000 transactional ids, 10,000 producers on each of 200 partitions, and 100,000 groups with 16 offsets.
The check fails if a request is rejected, a limit is over 80% used, the restart loses state, or the peak RSS exceeds the node's memory.
Last, it lowers a limit, and librdkafka must wait until that is raised again.
"""

import contextlib
import json
import struct
import time
from collections.abc import Iterator, Sequence

import confluent_kafka

import harness
import memory
from cluster import Cluster
from commands import run
from harness import CheckError, require, retry
from overload_wire import Request, batch, exchange, expect, init_producer_id, produce, record, request

MEMORY_MIB = 4096
IDS, PRODUCERS, PARTITIONS, GROUPS, OFFSETS = 1_000_000, 10_000, 200, 100_000, 16
TOPIC = "payments.orders.v1"
ID_BYTES, BROKER_PRODUCERS, GROUP_COUNT = "transaction.coordinator.max.bytes", "producer.id.max.per.broker", "group.coordinator.max.groups"
PARTITION_PRODUCERS = "producer.id.max.per.partition"
KEYS = (ID_BYTES, BROKER_PRODUCERS, PARTITION_PRODUCERS, GROUP_COUNT, "group.coordinator.max.bytes")
# The coordinator is loading, waits for a block of producer ids, or has not committed in time.
RETRIABLE = (14, 15, 16)
CONNECTIONS = 500


def chunks(numbers: range, size: int) -> Iterator[range]:
    return (numbers[start : start + size] for start in range(0, len(numbers), size))


def shares(requests: Sequence[Request], connections: int) -> list[tuple[int, Sequence[Request]]]:
    return [(1, requests[index::connections]) for index in range(min(connections, len(requests)))]


def add_ids(cluster: Cluster, numbers: range) -> None:
    pending: list[Request] = []

    def attempt() -> None:
        sent = shares(pending, CONNECTIONS)
        pending.clear()
        for each, response in zip((each for _, share in sent for each in share), exchange(cluster, sent), strict=True):
            code = struct.unpack_from(">8xh", response.frame)[0] if response.frame else None
            if code in RETRIABLE:
                pending.append(each)
            elif code != 0:
                raise CheckError(f"InitProducerId: error code {code}")
        require(not pending, f"{len(pending)} ids are left")

    for chunk in chunks(numbers, 5000):
        # Flink's names: a prefix, the subtask and the checkpoint.
        pending.extend(init_producer_id(f"orders-enrichment-kafka-sink-{number % 16}-{number // 16}") for number in chunk)
        retry("InitProducerId", attempt, 300)


def add_producers(cluster: Cluster, numbers: range) -> None:
    for chunk in chunks(numbers, 250):
        batches = (batch(record(b"v"), producer=(1 << 32) + number) for number in chunk)
        requests = [produce(TOPIC, [(index, data) for index in range(PARTITIONS)]) for data in batches]
        expect("Produce", exchange(cluster, shares(requests, 8)), {"NONE": len(chunk) * PARTITIONS})


def add_groups(cluster: Cluster, numbers: range) -> None:
    name = "orders-service-consumer-{:07}".format
    topics = [{"name": TOPIC, "partitions": [{"partitionIndex": index, "committedOffset": 1} for index in range(OFFSETS)]}]
    commit = request("OffsetCommit", 8, groupId=name(0), topics=topics)
    for chunk in chunks(numbers, 5000):
        requests = [commit.renamed(name(0), name(number)) for number in chunk]
        expect("OffsetCommit", exchange(cluster, shares(requests, 128)), {"NONE": len(chunk) * OFFSETS})


def await_state(cluster: Cluster, ids: int, producers: int, groups: int) -> None:
    def attempt() -> None:
        found = (
            memory.metric(cluster, 1, "klamm_transactional_ids"),
            memory.usage(cluster, 1, BROKER_PRODUCERS)[0],
            memory.usage(cluster, 1, GROUP_COUNT)[0],
        )
        require(found == (ids, producers * PARTITIONS, groups), f"the node has {found} transactional ids, producer ids and groups")

    retry("counting the state", attempt, 300)


def prepare(cluster: Cluster) -> None:
    memory.start(cluster, MEMORY_MIB << 20)
    cluster.create(TOPIC, [[1]] * PARTITIONS)

    def find_coordinators() -> None:
        for key_type in (0, 1):
            found = cluster.ask(1, "FindCoordinator", 4, coordinatorKeys=[str(number) for number in range(1000)], keyType=key_type)
            require(all(each["errorCode"] == 0 for each in found["coordinators"]), "some are not available")

    retry("finding the coordinators", find_coordinators)


def check_offline(cluster: Cluster, usage: dict[str, tuple[int, int]]) -> None:
    """`klamm check` must find in the files what the gauges showed."""
    options = [word for key in usage for word in ("-o", f"{key}=1")]
    warnings = json.loads(run(cluster.program, "check", "--json", *options, cluster.properties(1)))["warnings"]
    for key, (used, _) in usage.items():
        if not any(line.startswith(key) and f" need {used}," in line for line in warnings):
            raise CheckError(f"klamm check does not report {used} for {key}: {warnings}")


def librdkafka_waits(cluster: Cluster) -> None:
    cluster.alter(harness.BROKER_RESOURCE, "", PARTITION_PRODUCERS, 1)
    outcomes: list[object] = []
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    producer.produce(TOPIC, b"waits", partition=0, on_delivery=lambda error, _: outcomes.append(error))
    rejections = 'kafka_network_requestmetrics_errors_total{request="Produce",error="NOT_ENOUGH_REPLICAS"}'
    retry("waiting for a retry", lambda: require(memory.metric(cluster, 1, rejections) > 1, "there is none"))
    cluster.alter(harness.BROKER_RESOURCE, "", PARTITION_PRODUCERS, 2 * PRODUCERS)
    producer.flush(60)
    if outcomes != [None]:
        raise CheckError(f"librdkafka's delivery reports are {outcomes}")


@contextlib.contextmanager
def step(cluster: Cluster, name: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    peak = memory.peak_rss_mib(cluster)[1]
    print(f"{name:40}{time.monotonic() - started:5.0f} s   peak RSS {peak:4.0f} MiB", flush=True)
    if peak > MEMORY_MIB:
        raise CheckError(f"the peak RSS exceeds {MEMORY_MIB} MiB")


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary)
    parser.add_argument("--percent", type=int, choices=range(1, 101), default=100, metavar="N", help="load only N%% of each figure")
    memory.add_cgroup_option(parser)
    args = parser.parse_args()
    ids, producers, groups = (count * args.percent // 100 for count in (IDS, PRODUCERS, GROUPS))
    loads = (
        (add_ids, ids, "transactional ids"),
        (add_producers, producers, f"producers on {PARTITIONS} partitions"),
        (add_groups, groups, f"groups with {OFFSETS} offsets"),
    )

    with harness.workspace() as folder, memory.sized(args, folder, MEMORY_MIB << 20, {}, count=1) as cluster:
        with step(cluster, "empty"):
            prepare(cluster)
        for add, count, what in loads:
            with step(cluster, f"{count:,} {what}"):
                add(cluster, range(count))
        await_state(cluster, ids, producers, groups)
        usage = {key: memory.usage(cluster, 1, key) for key in KEYS}
        for key, (used, capacity) in usage.items():
            print(f"  {key:38}{used / capacity:7.1%}", flush=True)
            if used > 0.8 * capacity:
                raise CheckError(f"{key} would raise its alert")
        with step(cluster, "klamm check"):
            check_offline(cluster, usage)
        cluster.crash()
        with step(cluster, "restart after SIGKILL"):
            memory.start(cluster, MEMORY_MIB << 20)
            await_state(cluster, ids, producers, groups)
        with step(cluster, "new clients"):
            for add, count, _ in loads:
                add(cluster, range(count, count + 1))
            librdkafka_waits(cluster)


if __name__ == "__main__":
    main()
