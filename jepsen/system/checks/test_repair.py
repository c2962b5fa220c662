"""`klamm repair` on corrupt replicas."""

import shutil
import signal
import subprocess
import time
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

import harness
import records
from cluster import Cluster
from harness import CheckError, accepted, require, retry

TOPIC, LOG = "events", "events-0"
LEADER, FOLLOWER = 1, 2
# One record each, and several in a segment.
BATCHES, VALUE_BYTES, SEGMENT_BYTES = 40, 500, 4096
CORRUPT_OFFSETS = {FOLLOWER: 3, LEADER: 17}
# One batch per fetch, because a follower discards the whole response if a batch is corrupt.
SETTINGS = {"replica.fetch.max.bytes": VALUE_BYTES + 100}
# Longer than the interval at which a broker deletes replaced segments.
DELETION_SECONDS = 2
TIMEOUT_SECONDS = 60
ABORTED, COMMITTED = b"aborted", b"committed"


def value(offset: int) -> bytes:
    return f"record {offset} ".encode().ljust(VALUE_BYTES, b".")


def stop(cluster: Cluster, node: int) -> None:
    if code := cluster.signal(node, signal.SIGTERM):
        raise CheckError(f"node {node} exited with code {code}")


def corrupt_batch(cluster: Cluster, node: int) -> None:
    intact = value(CORRUPT_OFFSETS[node])
    [path] = [path for path in (cluster.data(node) / LOG).glob("*.log") if intact in path.read_bytes()]
    path.write_bytes(path.read_bytes().replace(intact, intact[:-1] + b"!"))


def restart_corrupt(cluster: Cluster, node: int) -> None:
    stop(cluster, node)
    corrupt_batch(cluster, node)
    cluster.start_brokers(node)


def repair(cluster: Cluster, node: int, arguments: list[str], code: int, expected: str) -> None:
    command = [str(cluster.program), "repair", str(cluster.properties(node)), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    if done.returncode != code or expected not in done.stdout:
        raise CheckError(f"`{' '.join(command)}` exited with code {done.returncode}: {done.stdout}{done.stderr}")


def replaced(cluster: Cluster, node: int) -> list[Path]:
    return sorted((cluster.data(node) / LOG).glob("*.replaced.deleted"))


def require_stalled(cluster: Cluster) -> None:
    end, corrupt = len(cluster.stored(FOLLOWER, LOG)), CORRUPT_OFFSETS[LEADER]
    require(end == corrupt, f"the follower has {end} records, not the {corrupt} before the leader's corrupt batch")
    kept = {offset for path in replaced(cluster, FOLLOWER) for offset in harness.values(path.read_bytes())}
    require(kept >= set(range(corrupt, BATCHES)), f"the follower's replaced segments have only offsets {sorted(kept)}")


def merge(cluster: Cluster, copy: Path) -> None:
    stop(cluster, FOLLOWER)
    shutil.copytree(cluster.data(FOLLOWER) / LOG, copy / LOG)
    shutil.copy(cluster.data(FOLLOWER) / "meta.properties", copy)
    cluster.start_brokers(FOLLOWER)
    stop(cluster, LEADER)
    for arguments, code in ([], 1), (["--apply", LOG], 0):
        repair(cluster, LEADER, ["--from", str(copy), *arguments], code, "another copy has them")
    cluster.start_brokers(LEADER)


def require_merged(cluster: Cluster, acknowledged: dict[int, bytes]) -> None:
    leader, served = cluster.leader(TOPIC, 0), dict[int, bytes]()
    while (offset := max(served, default=-1) + 1) < len(acknowledged):
        topics = [{"topic": TOPIC, "partitions": [{"partition": 0, "fetchOffset": offset, "partitionMaxBytes": 1 << 20}]}]
        partition = accepted(cluster.ask(leader, "Fetch", 12, topics=topics))["responses"][0]["partitions"][0]
        served |= harness.values(accepted(partition)["records"] or b"")
        require(offset in served, f"leader {leader} does not serve offset {offset}")
    require(served == acknowledged, f"leader {leader} serves other records than were acknowledged")
    for node in LEADER, FOLLOWER:
        require(cluster.stored(node, LOG) == acknowledged, f"the segments of node {node} differ from the acknowledged records")
        require(not replaced(cluster, node), f"node {node} still has replaced segments")


def repair_after_crash(cluster: Cluster) -> None:
    # With a minimum of 1, only the last member of the ISR would be a candidate.
    cluster.alter(harness.TOPIC_RESOURCE, TOPIC, "min.insync.replicas", 2)
    for node in LEADER, FOLLOWER:
        stop(cluster, node)
        cluster.configure(node, {"log.durability": "page-cache"})
        cluster.start_brokers(node)
        cluster.wait_in_sync(TOPIC)
    cluster.crash()
    corrupt_batch(cluster, LEADER)
    repair(cluster, LEADER, ["--apply", LOG], 0, "are corrupt or missing")
    cluster.start_brokers()


def test_corrupt_replicas(new_cluster, folder):
    """Corrupts both replicas of a partition in different batches, and merges them as docs/guide/recover.md describes.

    The follower is re-replicated and stops at the leader's corrupt batch, of which only its replaced segments have an intact copy.
    After `klamm repair --from`, both replicas must have every acknowledged record and be in sync, without replaced segments.

    Then the follower is corrupted again and repaired without a copy, which drops a record. It must get that back from the leader.

    Last, all nodes are killed in `page-cache` mode, so that none is eligible, and the preferred replica is repaired. The other must be
    elected.
    """
    cluster = new_cluster(SETTINGS)
    # Otherwise the replica that finds its corruption first is the one that is re-replicated.
    cluster.configure(LEADER, {"log.scrub.max.bytes.per.second": 0})
    cluster.start_brokers()
    cluster.create(TOPIC, [(LEADER, FOLLOWER)], {"internal.segment.bytes": SEGMENT_BYTES, "min.insync.replicas": 1})
    now = int(time.time() * 1000)
    acknowledged = {cluster.produce(TOPIC, 0, records.batch([value(n)], at=now)): value(n) for n in range(BATCHES)}
    restart_corrupt(cluster, LEADER)
    cluster.wait_in_sync(TOPIC)
    restart_corrupt(cluster, FOLLOWER)
    retry("re-replication", lambda: require_stalled(cluster), 30)
    time.sleep(DELETION_SECONDS)
    retry("keeping the replaced segments", lambda: require_stalled(cluster), 0)
    merge(cluster, folder / "copy")
    cluster.wait_in_sync(TOPIC)
    # Until a new write reaches both replicas, a full ISR may be stale metadata.
    acknowledged[cluster.produce(TOPIC, 0, records.batch([value(BATCHES)], at=now))] = value(BATCHES)
    retry("reading the merged log", lambda: require_merged(cluster, acknowledged), 30)
    stop(cluster, FOLLOWER)
    corrupt_batch(cluster, FOLLOWER)
    repair(cluster, FOLLOWER, ["--apply", LOG], 0, "are corrupt or missing")
    cluster.start_brokers(FOLLOWER)
    retry("re-replicating the repaired log", lambda: require_merged(cluster, acknowledged), 30)
    repair_after_crash(cluster)
    retry("electing the complete log", lambda: require_merged(cluster, acknowledged), 30)
    print(f"both replicas have all {len(acknowledged)} acknowledged records")


def write_transactions(cluster: Cluster) -> None:
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "writer", "log_level": 0})
    producer.init_transactions(TIMEOUT_SECONDS)
    producer.begin_transaction()
    producer.produce(TOPIC, ABORTED, partition=0)
    producer.flush(TIMEOUT_SECONDS)
    stop(cluster, FOLLOWER)
    producer.abort_transaction(TIMEOUT_SECONDS)
    producer.begin_transaction()
    producer.produce(TOPIC, COMMITTED, partition=0)
    producer.commit_transaction(TIMEOUT_SECONDS)


def corrupt_first_marker(cluster: Cluster) -> None:
    [path] = (cluster.data(LEADER) / LOG).glob("*.log")
    content = bytearray(path.read_bytes())
    aborted, marker, *_ = harness.batches(bytes(content))
    content[len(aborted) + len(marker) - 1] ^= 1
    path.write_bytes(content)


def read_committed(cluster: Cluster) -> list[bytes | None]:
    settings = {"group.id": "reader", "isolation.level": "read_committed", "enable.partition.eof": True, "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "log_level": 0, **settings})
    consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
    values, deadline = list[bytes | None](), time.monotonic() + TIMEOUT_SECONDS
    try:
        while time.monotonic() < deadline:
            if (message := consumer.poll(0.2)) is None:
                continue
            if (error := message.error()) is None:
                values.append(message.value())
            elif error.code() == KafkaError._PARTITION_EOF and COMMITTED in values:
                return values
    finally:
        consumer.close()
    raise CheckError(f"the consumer read only {values}")


def require_committed(cluster: Cluster, leader: int) -> None:
    retry("the election", lambda: require(cluster.leader(TOPIC, 0) == leader, f"node {leader} does not lead"))
    if (values := read_committed(cluster)) != [COMMITTED]:
        raise CheckError(f"a read_committed consumer got {values} from node {leader}")


def test_repaired_marker(new_cluster):
    """Repairs a leader that has lost an abort marker, while its follower is down with that transaction still open.

    The producer has committed another transaction since. A `read_committed` consumer must get only that one, also when the follower leads.
    """
    cluster = new_cluster({"transaction.state.log.num.partitions": 1})
    cluster.start_brokers()
    cluster.create(TOPIC, [(LEADER, FOLLOWER)], {"min.insync.replicas": 1})
    write_transactions(cluster)
    require_committed(cluster, LEADER)
    stop(cluster, LEADER)
    corrupt_first_marker(cluster)
    repair(cluster, LEADER, ["--apply", LOG], 0, "may have lost its marker")
    cluster.start_brokers(LEADER, FOLLOWER)
    require_committed(cluster, LEADER)
    cluster.wait_in_sync(TOPIC)
    stop(cluster, LEADER)
    require_committed(cluster, FOLLOWER)
    print("neither replica serves the aborted record")
