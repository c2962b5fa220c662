"""Compares transactions on three nodes of Kafka, of klamm with log.durability=page-cache, and of klamm with fsync.

franz-go producers (transaction version 2) commit ten records of 100 bytes per transaction, to a topic with replication factor 3. The
clusters run one after the other, and Kafka is warmed up first. Each figure is the median of the rounds. Commit latency includes flushing
the records, as in the Java client's commitTransaction. Finally, the script measures the memory of many transactional ids on one klamm node.
"""

import contextlib
import json
import os
import statistics
import time
from collections.abc import Callable
from pathlib import Path

import harness
import transactions
from cluster import Cluster
from harness import KAFKA, Body, CheckError, retry
from records import batch

PRODUCERS = (1, 32)
TOPIC = "bench"
CONNECTIONS = 100
TRANSACTIONAL = 0x10
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
RETRIABLE = (14, 15, 16)
Figures = dict[str, float]


def load(cluster: Cluster, partitions: int, producers: int, seconds: float) -> Figures:
    command = [harness.CACHE / "bin/txnbench", cluster.bootstrap, TOPIC, partitions, producers, f"{seconds}s"]
    figures: Figures = json.loads(transactions.run([str(word) for word in command], seconds + 90))
    return figures


def measure(cluster: Cluster, partitions: int, warmup: float, seconds: float, rounds: int) -> dict[int, Figures]:
    """The median figures by number of producers."""
    cluster.start_brokers()
    cluster.create(TOPIC, [harness.SPREAD[partition % len(harness.SPREAD)] for partition in range(partitions)])
    retry("creating the state topic", lambda: transactions.coordinator(cluster, TOPIC))
    cluster.wait_in_sync(transactions.STATE_TOPIC)
    load(cluster, partitions, max(PRODUCERS), warmup)
    results = [{producers: load(cluster, partitions, producers, seconds) for producers in PRODUCERS} for _ in range(rounds)]
    return {count: {key: statistics.median(each[count][key] for each in results) for key in results[0][count]} for count in PRODUCERS}


def ask_all(cluster: Cluster, api: str, version: int, requests: list[Body], result: Callable[[Body], Body] = dict) -> list[Body]:
    """Sends the requests to node 1 over many connections, and returns the `result` of each response."""
    results: dict[int, Body] = {}
    pending = list(range(len(requests)))
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(contextlib.closing(cluster.connect(1))) for _ in range(CONNECTIONS)]
        while pending:
            sent = [(connection, pending.pop()) for connection in connections if pending]
            for connection, index in sent:
                connection.send(api, version, requests[index])
            for connection, index in sent:
                results[index] = result(connection.receive(api, version))
                if (code := results[index]["errorCode"]) in RETRIABLE:
                    pending.append(index)
                elif code:
                    raise CheckError(f"{api} failed with error code {code} after {len(results)} responses")
    return [results[index] for index in range(len(requests))]


def measure_memory(cluster: Cluster, count: int) -> None:
    def rss_mib() -> float:
        time.sleep(1)
        return int(Path(f"/proc/{cluster.processes[1].pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20

    partitions = 20
    cluster.start_brokers()
    cluster.create(TOPIC, [[1]] * partitions)
    retry("creating the state topic", lambda: transactions.coordinator(cluster, TOPIC))
    before = rss_mib()
    names = [f"transactional-id-{n:08}" for n in range(count)]
    responses = ask_all(cluster, "InitProducerId", 4, [{"transactionalId": name, "transactionTimeoutMs": 900000} for name in names])
    print(f"{count} transactional ids on one node: RSS grows from {before:.1f} MiB by {rss_mib() - before:.1f} MiB", flush=True)

    writes, ends = [], []
    for index, (name, response) in enumerate(zip(names, responses, strict=True)):
        producer_id, epoch = response["producerId"], response["producerEpoch"]
        records = batch([b"v"], at=int(time.time()) * 1000, pid=producer_id, epoch=epoch, seq=0, attributes=TRANSACTIONAL)
        writes.append(harness.produce_request(TOPIC, index % partitions, records) | {"transactionalId": name})
        ends.append({"transactionalId": name, "producerId": producer_id, "producerEpoch": epoch, "committed": True})
    for start in range(0, count, 1000):
        ask_all(cluster, "Produce", 12, writes[start : start + 1000], lambda response: response["responses"][0]["partitionResponses"][0])
        ask_all(cluster, "EndTxn", 5, ends[start : start + 1000])
    print(f"after one transaction each, which adds producer state: by {rss_mib() - before:.1f} MiB")


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="an optimized build")
    parser.add_argument("--warmup", type=float, default=75, help="seconds of load before Kafka is measured (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=5, help="of each measurement (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="0 measures only memory (default: %(default)s)")
    parser.add_argument("--partitions", type=int, default=3, help="that each transaction writes to (default: %(default)s)")
    parser.add_argument("--ids", type=int, default=100_000, help="transactional ids; 0 measures no memory (default: %(default)s)")
    args = parser.parse_args()
    os.environ.setdefault("KAFKA_HEAP", "1G")
    peers = [
        ("Kafka", KAFKA, {}, args.warmup),
        ("klamm page-cache", args.klamm, {"log.durability": "page-cache"}, min(args.warmup, 2)),
        ("klamm fsync", args.klamm, {"log.durability": "fsync"}, min(args.warmup, 2)),
    ]

    with harness.workspace() as folder:
        kafka: dict[int, Figures] = {}
        print(f"{'':17}{'producers':>9}{'txn/s':>9}{'x Kafka':>9}{'p50 ms':>9}{'p99 ms':>9}{'x Kafka':>9}{'EndTxn p99 ms':>15}")
        for name, binary, settings, warmup in peers if args.rounds else []:
            with Cluster(binary, folder / name.replace(" ", "-"), args.port, settings) as cluster:
                results = measure(cluster, args.partitions, warmup, args.seconds, args.rounds)
            kafka = kafka or results
            for producers, figures in results.items():
                rate, p99 = (f"{figures[key]:9.1f}{figures[key] / kafka[producers][key]:9.2f}" for key in ("per_second", "commit_p99_ms"))
                print(f"{name:17}{producers:9}{rate}{figures['commit_p50_ms']:9.1f}{p99}{figures['end_p99_ms']:15.1f}", flush=True)
        if args.ids:
            settings = {"log.durability": "page-cache", "transaction.state.log.replication.factor": "1"}
            with Cluster(args.klamm, folder / "memory", args.port, settings, count=1) as cluster:
                measure_memory(cluster, args.ids)


if __name__ == "__main__":
    main()
