"""Corrupts both replicas of a partition in different batches, and merges them as docs/guide/recover.md describes.

The follower is re-replicated and stops at the leader's corrupt batch, of which only its replaced segments have an intact copy. After
`klamm repair --from`, both replicas must have every acknowledged record and be in sync, and the replaced segments must be deleted.

Then the follower is corrupted again and repaired without a copy, which drops a record. It must get that back from the leader.

Last, all nodes are killed in `page-cache` mode, so that none is eligible, and the preferred replica is repaired. The other must be elected.
"""

import shutil
import signal
import subprocess
import time
from pathlib import Path

import harness
import records
from harness import CheckError, Cluster, accepted, require, retry

TOPIC, LOG = "events", "events-0"
LEADER, FOLLOWER = 1, 2
# One record each, and several in a segment.
BATCHES, VALUE_BYTES, SEGMENT_BYTES = 40, 500, 4096
CORRUPT_OFFSETS = {FOLLOWER: 3, LEADER: 17}
# One batch per fetch, because a follower discards the whole response if a batch is corrupt.
SETTINGS = {"replica.fetch.max.bytes": VALUE_BYTES + 100}
# Longer than the interval at which a broker deletes replaced segments.
DELETION_SECONDS = 2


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
    command = [cluster.klamm, "repair", str(Path(cluster.path(node)) / "server.properties"), *arguments]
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
        cluster.configure(node, SETTINGS | {"log.durability": "page-cache"})
        cluster.start_brokers(node)
        cluster.wait_in_sync(TOPIC)
    cluster.crash()
    corrupt_batch(cluster, LEADER)
    repair(cluster, LEADER, ["--apply", LOG], 0, "are corrupt or missing")
    cluster.start_brokers()


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary)
    args = parser.parse_args()
    with harness.workspace() as folder, Cluster(args.klamm, folder, args.port, SETTINGS) as cluster:
        # Otherwise the replica that finds its corruption first is the one that is re-replicated.
        cluster.configure(LEADER, SETTINGS | {"log.scrub.max.bytes.per.second": 0})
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


if __name__ == "__main__":
    main()
