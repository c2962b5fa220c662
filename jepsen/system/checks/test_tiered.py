"""Writes several times more than the disks of three nodes hold, and then restores a new cluster from the bucket.

Each node is killed once, and the store is down for a while. The writer pauses while a disk is half full, except during those faults.
No sample of a node's disk usage may exceed the limit, and readers must get exactly the committed records at their offsets.
"""

import contextlib
import itertools
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import harness
import records
import tiered_clients as clients
import tiers
from cluster import Cluster
from commands import expect
from harness import Settings, require, retry
from tiered_clients import PARTITIONS, TOPIC, Record, Writer, expect_records
from tiered_stores import SECRET, STORES, WRONG_SECRET, S3Server, Store
from tiers import EARLIEST, EARLIEST_LOCAL, LATEST, TIERED

MB = 10**6
PREFIX, GROUP = "cluster", "readers"
DELETED_TOPICS = 48


def report(text: str) -> None:
    print(f"{time.strftime('%T')}  {text}", flush=True)


def segment_bytes(disk: int) -> int:
    return max(disk // 64, 1 << 20)


def settings(store: Store, disk: int) -> Settings:
    return store.settings(PREFIX) | {
        "log.journal.bytes": disk // 16,
        "log.segment.delete.delay.ms": 0,
        "remote.log.segment.bytes": segment_bytes(disk),
        "remote.log.upload.interval.ms": 1000,
        "remote.log.manager.task.interval.ms": 500,
        "remote.log.manager.task.retry.backoff.max.ms": 1000,
        "offsets.topic.num.partitions": 1,
        "transaction.state.log.num.partitions": 1,
        "broker.heartbeat.interval.ms": 500,
        "broker.session.timeout.ms": 3000,
    }


@contextlib.contextmanager
def sampling_disks(cluster: Cluster) -> Iterator[list[int]]:
    """Yields a growing list of the usage of the fullest disk."""
    samples, stop = [0], threading.Event()

    def sample() -> None:
        while not stop.wait(0.1):
            samples.append(tiers.disk_usage(cluster))

    with ThreadPoolExecutor(1) as pool:
        sampler = pool.submit(sample)
        try:
            yield samples
        finally:
            stop.set()
        sampler.result()


def write_through_faults(cluster: Cluster, store: Store, writer: Writer, disk: int, total: int, kill_store: bool) -> None:
    def require_space() -> None:
        used = tiers.disk_usage(cluster)
        require(used < disk // 2, f"a node uses {used / MB:.0f} MB")

    def write(until: int) -> None:
        while writer.bytes < until:
            retry("waiting for disk space", require_space, 90)
            writer.write()

    share = total // 8
    for node in cluster.ids:
        write(writer.bytes + share)
        cluster.signal(node)
        # A node that is down deletes nothing, so its disk must not make the writer wait.
        for _ in range(3):
            writer.write()
        cluster.start_brokers(node)
        cluster.wait_in_sync(TOPIC)
        report(f"killed and restarted node {node}")

    write(writer.bytes + share)
    before = writer.bytes
    with store.outage():
        while writer.bytes < before + disk // 4:
            writer.write()
        writer.finish()
        if kill_store and isinstance(store, S3Server):
            store.kill()
            store.start()
    report(f"wrote {(writer.bytes - before) / MB:.0f} MB while the store was down")
    write(total)


def check_reads(cluster: Cluster, folder: Path, committed: list[Record]) -> None:
    starts, local_starts, ends = (tiers.offsets(cluster, TOPIC, which) for which in (EARLIEST, EARLIEST_LOCAL, LATEST))
    expect(not any(starts), f"the log start offsets are {starts}")
    expect(2 * sum(local_starts) > sum(ends), f"most records are still local: from offsets {local_starts} to {ends}")
    with ThreadPoolExecutor(1) as pool:
        java = pool.submit(clients.read_with_java, cluster.bootstrap, folder / "java.log")
        expect_records("librdkafka", clients.read_with_librdkafka(cluster.bootstrap), committed)
        expect_records("Java", java.result(), committed)
    report(f"Java and librdkafka read {len(committed)} committed records; those below offsets {local_starts} came from the bucket")


def check_move(cluster: Cluster) -> None:
    """Removes a follower of partition 0 and adds it again."""
    replicas = harness.SPREAD[0]
    node = next(node for node in replicas if node != retry("finding the leader", lambda: cluster.leader(TOPIC, 0)))
    log = cluster.data(node) / f"{TOPIC}-0"
    tiers.reassign(cluster, TOPIC, 0, [other for other in replicas if other != node])
    retry("waiting for the replica's deletion", lambda: require(not log.exists(), f"{log} exists"))
    tiers.reassign(cluster, TOPIC, 0, replicas)

    def starts_at_local_start() -> int:
        first, local_start = min(int(path.stem) for path in log.glob("*.log")), tiers.offset(cluster, TOPIC, 0, EARLIEST_LOCAL)
        require(0 < first == local_start, f"its first segment is at offset {first}, and the leader's at {local_start}")
        return first

    report(f"a new replica starts at offset {retry('checking the new replica', starts_at_local_start, 10)}")


def commit_group(cluster: Cluster, store: Store, positions: list[int]) -> None:
    clients.commit(cluster.bootstrap, GROUP, positions)

    def uploaded() -> None:
        files = [store.read(key) for key in store.keys(PREFIX) if "/groups/" in key]
        require(any(GROUP.encode() in content for content in files), f"the bucket has {files}")

    retry("waiting for the upload of the group's offsets", uploaded)


def check_deletion(cluster: Cluster, store: Store) -> None:
    """Some stores keep listing the folders of deleted topics, which must not delay the deletion of others."""

    def topic_folders(part: str = "") -> set[str]:
        keys = [key for key in store.keys(PREFIX) if "/topics/" in key and part in key]
        return {key.split("/topics/")[1].split("/")[0] for key in keys}

    def require_folders(count: int, part: str = "") -> None:
        found = topic_folders(part) - kept
        require(len(found) == count, f"the bucket has objects of {len(found)} of these topics: {sorted(found)[:3]}")

    kept = retry("listing the bucket", topic_folders)
    topics = [f"deleted-{index}" for index in range(DELETED_TOPICS)]

    def fill(topic: str, node: int) -> None:
        cluster.create(topic, [[node]], TIERED)
        cluster.produce(topic, 0, records.batch([b"value"], at=int(time.time() * 1000)))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(fill, topics, itertools.cycle(cluster.ids)))
    retry("waiting for the uploads of the new topics", partial(require_folders, len(topics), "/segments/"))
    results = cluster.ask(None, "DeleteTopics", 5, topicNames=topics, timeoutMs=15000)["responses"]
    expect(not any(result["errorCode"] for result in results), f"deleting the topics: {results}")
    retry("waiting for the deletion of the topics' objects", partial(require_folders, 0))
    report(f"the objects of {len(topics)} deleted topics have left the bucket")


def restore(cluster: Cluster) -> subprocess.CompletedProcess[str]:
    command = [str(cluster.program), "restore", str(cluster.properties(1)), "-b", cluster.bootstrap]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=clients.READ_TIMEOUT_SECONDS)


def check_restore(cluster: Cluster, committed: list[Record], ends: list[int], positions: list[int]) -> None:
    done = restore(cluster)
    expect(done.returncode == 0, f"klamm restore exited with code {done.returncode}: {done.stdout}")
    report("restored a new cluster")
    cluster.wait_in_sync(TOPIC)
    expect((found := tiers.offsets(cluster, TOPIC, LATEST)) == ends, f"the restored partitions end at {found} instead of {ends}")

    writer = Writer(cluster.bootstrap, 0, committed)
    for _ in range(clients.ABORT_EVERY + 1):
        writer.write()
    committed = writer.finish()
    wait_stable(cluster)
    remaining = [record for record in committed if record.offset >= positions[record.partition]]
    with ThreadPoolExecutor(1) as pool:
        member = pool.submit(clients.read_with_librdkafka, cluster.bootstrap, GROUP)
        expect_records("after the restore, librdkafka", clients.read_with_librdkafka(cluster.bootstrap), committed)
        expect_records("after the restore, the group", member.result(), remaining)
    report(f"read all records at their offsets, and the group resumed at {positions}")


def wait_stable(cluster: Cluster) -> list[int]:
    """A commit returns before its markers are written. Returns the end offsets when every partition has them."""

    def attempt() -> list[int]:
        for partition in PARTITIONS:
            topics = [{"name": TOPIC, "partitionIndexes": [partition]}]
            response = cluster.ask(cluster.leader(TOPIC, partition), "DescribeProducers", 0, topics=topics)
            producers = harness.accepted(response["topics"][0]["partitions"][0])["activeProducers"]
            require(all(producer["currentTxnStartOffset"] < 0 for producer in producers), f"{TOPIC}-{partition} has an open transaction")
        return tiers.wait_uploaded(cluster, TOPIC)

    return retry("waiting for the transaction markers", attempt)


def check_refusals(new_cluster: Callable[..., Cluster], folder: Path, store: Store) -> None:
    """A node with a bucket that it cannot use says why."""
    for name, (mistake, cause, advice) in store.mistakes().items():
        with new_cluster(store.settings(PREFIX) | mistake, folder=folder / f"wrong-{name}", count=1) as cluster:
            cluster.start_brokers()
            cluster.create(TOPIC, [[1]], TIERED)
            retry(f"waiting for the error about the {name}", partial(require_line, cluster, "ERROR cannot use the bucket", cause))
            retry("waiting for a failed upload", partial(require_line, cluster, "tiered storage:", "keeping local data"))
            done = restore(cluster)
            expect(done.returncode != 0 and advice in done.stdout, f"with the wrong {name}, klamm restore prints: {done.stdout}")
            output = cluster.output(1).read_text() + done.stdout
            expect(WRONG_SECRET not in output and SECRET not in output, f"the errors about the {name} show the secret")
    report(f"errors about the {' and the '.join(store.mistakes())} are reported")


def require_line(cluster: Cluster, *parts: str) -> None:
    require(
        any(all(part in line for part in parts) for line in cluster.output(1).read_text().splitlines()), f"no line of the log has {parts}"
    )


@pytest.mark.parametrize(
    ("kind", "disk_mb", "records_mb", "kill_store"),
    [
        pytest.param("seaweedfs", 40, 100, False, id="seaweedfs", marks=[pytest.mark.waiting, pytest.mark.limit(600)]),
        *(
            pytest.param(kind, 40, 100, False, id=kind, marks=[pytest.mark.full, pytest.mark.limit(900)])
            for kind in ("folder", "minio", "azurite")
        ),
        pytest.param("seaweedfs", 1000, 10_000, True, id="10gb", marks=[pytest.mark.full, pytest.mark.limit(1800)]),
    ],
)
def test_tiered(new_cluster, folder, port, kind, disk_mb, records_mb, kill_store):
    """`kill_store` ends the outage with a kill and a restart. A folder has no process, and Azurite would lose its latest writes."""
    disk = disk_mb * MB
    with STORES[kind](folder, port) as store:
        check_refusals(new_cluster, folder, store)
        with new_cluster(settings(store, disk), folder=folder / "lost") as cluster, sampling_disks(cluster) as usage:
            cluster.start_brokers()
            size = segment_bytes(disk)
            cluster.create(TOPIC, harness.SPREAD, TIERED | {"segment.bytes": size, "local.retention.bytes": size})
            writer = Writer(cluster.bootstrap, disk // 40)
            write_through_faults(cluster, store, writer, disk, records_mb * MB, kill_store)
            committed = writer.finish()
            written, transactions = writer.bytes, writer.transactions
            del writer
            ends = wait_stable(cluster)
            report(f"wrote and uploaded {written / MB:.0f} MB in {transactions} transactions")
            check_reads(cluster, folder, committed)
            check_move(cluster)
            check_deletion(cluster, store)
            positions = [end * 9 // 10 for end in ends]
            commit_group(cluster, store, positions)
            expect(not cluster.exited(), f"nodes exited: {cluster.exited()}")
        expect(max(usage) <= disk, f"a node used {max(usage) / MB:.0f} MB of disk")

        for node in cluster.ids:
            shutil.rmtree(cluster.data(node))
        with new_cluster(settings(store, disk), folder=folder / "new") as cluster:
            cluster.start_brokers()
            check_restore(cluster, committed, ends, positions)
            expect(not cluster.exited(), f"nodes exited: {cluster.exited()}")
    print(f"{written / MB:.0f} MB through at most {max(usage) / MB:.0f} MB of disk per node; exact reads before and after a restore")
