"""Upgrades three nodes with a tiered topic from 1a180d84, which takes the log start offset from the bucket alone.

While it still runs, local retention and DeleteRecords must work, but DeleteRecords must not succeed without the bucket. Afterwards it must.
"""

import signal
import time
from pathlib import Path

import harness
import records
import upgrade
from harness import require, retry
from tiered_cluster import EARLIEST, EARLIEST_LOCAL, TIERED, TieredCluster

TOPIC = "events"
BATCH = 100


def produce(cluster: TieredCluster) -> None:
    cluster.produce(TOPIC, 0, records.batch([b"record"] * BATCH, at=int(time.time() * 1000)))


def trim(cluster: TieredCluster, offset: int) -> bool:
    topics = [{"name": TOPIC, "partitions": [{"partitionIndex": 0, "offset": offset}]}]
    response = cluster.ask(cluster.leader(TOPIC, 0), "DeleteRecords", 2, topics=topics, timeoutMs=3000)
    return not response["topics"][0]["partitions"][0]["errorCode"]


def restart(cluster: TieredCluster, node: int) -> None:
    cluster.signal(node, signal.SIGTERM)
    cluster.start_brokers(node)
    cluster.wait_in_sync(TOPIC)


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("new", type=harness.binary)
    args = parser.parse_args()
    old = Path(upgrade.build("jepsen/system/baseline", "binary", "1a180d84"))

    with harness.workspace() as folder:
        bucket, unmounted = folder / "bucket", folder / "unmounted"
        bucket.mkdir()
        intervals = {"remote.log.upload.interval.ms": 100, "remote.log.manager.task.interval.ms": 100}
        with TieredCluster(old, folder, args.port, {"remote.log.storage.url": f"file://{bucket}", **intervals}) as cluster:
            cluster.start_brokers()
            cluster.create(TOPIC, [[1]], {**TIERED, "local.retention.bytes": 0})
            produce(cluster)
            cluster.wait_uploaded(TOPIC, EARLIEST_LOCAL)

            cluster.klamm = str(args.new)
            for node in (1, 2):
                restart(cluster, node)
                produce(cluster)
                cluster.wait_uploaded(TOPIC, EARLIEST_LOCAL)
                require(trim(cluster, node * BATCH), f"DeleteRecords has failed after the upgrade of node {node}")
            bucket.rename(unmounted)
            require(not trim(cluster, 250), "DeleteRecords has succeeded, although the old node would serve those records")

            restart(cluster, 3)
            retry("DeleteRecords without the bucket", lambda: require(trim(cluster, 280), "it has timed out"))
            restart(cluster, 1)
            require(cluster.offset(TOPIC, 0, EARLIEST) == 280, "the log start offset is lost")
            unmounted.rename(bucket)
            produce(cluster)
            cluster.wait_uploaded(TOPIC, EARLIEST_LOCAL)
            upgrade.check_refuses_journal(cluster, old)
    print("3 nodes with a tiered topic upgraded; retention and DeleteRecords worked at each step")


if __name__ == "__main__":
    main()
