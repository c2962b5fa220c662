"""Repairs a leader that has lost an abort marker, while its follower is down with that transaction still open.

The producer has committed another transaction since. A `read_committed` consumer must get only that one, also when the follower leads.
"""

import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

import harness
from corrupt_replicas import FOLLOWER, LEADER, LOG, TOPIC, repair, stop
from harness import CheckError, Cluster, require, retry

TIMEOUT_SECONDS = 60
ABORTED, COMMITTED = b"aborted", b"committed"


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


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary)
    args = parser.parse_args()
    with harness.workspace() as folder, Cluster(args.klamm, folder, args.port, {"transaction.state.log.num.partitions": 1}) as cluster:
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


if __name__ == "__main__":
    main()
