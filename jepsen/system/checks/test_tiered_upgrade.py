"""Upgrades three nodes with a tiered topic from 1a180d84, which takes the log start offset from the bucket alone.

While it still runs, local retention and DeleteRecords must work, but DeleteRecords must not succeed without the bucket. Afterwards it must.
"""

import signal
import subprocess
import time

import pytest

import records
import releases
import tiers
from cluster import Cluster
from harness import require, retry
from tiers import EARLIEST, EARLIEST_LOCAL, LATEST, TIERED

TOPIC = "events"
BATCH = 100


def produce(cluster: Cluster) -> None:
    cluster.produce(TOPIC, 0, records.batch([b"record"] * BATCH, at=int(time.time() * 1000)))


def trim(cluster: Cluster, offset: int) -> bool:
    topics = [{"name": TOPIC, "partitions": [{"partitionIndex": 0, "offset": offset}]}]
    response = cluster.ask(cluster.leader(TOPIC, 0), "DeleteRecords", 2, topics=topics, timeoutMs=3000)
    return not response["topics"][0]["partitions"][0]["errorCode"]


def restart(cluster: Cluster, node: int) -> None:
    cluster.signal(node, signal.SIGTERM)
    cluster.start_brokers(node)
    cluster.wait_in_sync(TOPIC)


@pytest.mark.full
@pytest.mark.limit(1500)
def test_tiered_upgrade(new_cluster, klamm, folder, pytestconfig):
    old = pytestconfig.option.old or releases.binary("1a180d84")
    bucket, volume, unmounted = folder / "bucket", folder / "volume", folder / "unmounted"
    volume.mkdir()
    # A write in flight would create a missing folder again, but not the target of a link.
    bucket.symlink_to(volume)
    intervals = {"remote.log.upload.interval.ms": 100, "remote.log.manager.task.interval.ms": 100}
    cluster = new_cluster({"remote.log.storage.url": f"file://{bucket}", **intervals}, program=old)
    cluster.start_brokers()
    cluster.create(TOPIC, [[1]], {**TIERED, "local.retention.bytes": 0})
    produce(cluster)
    tiers.wait_uploaded(cluster, TOPIC, EARLIEST_LOCAL)

    cluster.program = klamm
    for node in (1, 2):
        restart(cluster, node)
        produce(cluster)
        tiers.wait_uploaded(cluster, TOPIC, EARLIEST_LOCAL)
        require(trim(cluster, node * BATCH), f"DeleteRecords has failed after the upgrade of node {node}")
    volume.rename(unmounted)
    require(not trim(cluster, 250), "DeleteRecords has succeeded, although the old node would serve those records")

    restart(cluster, 3)
    retry("DeleteRecords without the bucket", lambda: require(trim(cluster, 280), "it has timed out"))
    restart(cluster, 1)
    # An old controller does not record that the partition has a manifest. Until a new one does, a new leader needs the bucket.
    unmounted.rename(volume)
    require(tiers.offset(cluster, TOPIC, 0, EARLIEST) == 280, "the log start offset is lost")
    produce(cluster)
    tiers.wait_uploaded(cluster, TOPIC, EARLIEST_LOCAL)

    volume.rename(unmounted)
    restart(cluster, 1)
    require(tiers.offset(cluster, TOPIC, 0, EARLIEST) == 280, "the log start offset is wrong without the bucket")
    unmounted.rename(volume)
    produce(cluster)
    releases.check_refuses_newer(cluster, old)

    subprocess.run([klamm, "prepare-for-kafka", "--downgrade", cluster.properties(1)], check=True, timeout=60)
    require(any(cluster.data(1).glob("__cluster_metadata-0/first-run-*.swap")), "the downgrade has let Kafka in")
    cluster.program = old
    cluster.start_brokers(1)
    produce(cluster)
    offsets = [tiers.offset(cluster, TOPIC, 0, timestamp) for timestamp in (EARLIEST, LATEST)]
    require(offsets == [280, 6 * BATCH], f"after the downgrade, the log has the offsets {offsets}")
    print("3 nodes with a tiered topic upgraded, and one downgraded; retention and DeleteRecords worked at each step")
