"""Writes the data fixture of a release: cluster.tar.gz and cluster.txt, which node/tests/it/compat opens.

Three nodes get plain, compressed and compacted topics, transactions, a group of each protocol and a metadata snapshot, and are killed
with SIGKILL. The segments then lose what the journals can restore, as in a power loss.
cluster.txt lists what librdkafka and raw requests saw just before. Nothing in the data expires, and the ports may change.
"""

import os
import signal
import struct
import tarfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

import harness
from cluster import Cluster
from harness import METADATA_LOG, CheckError, accepted, require, retry

CENTURY_MS = 100 * 365 * 24 * 3600 * 1000
CODECS = ("gzip", "snappy", "lz4", "zstd")
SMALL = {"internal.segment.bytes": 1024, "retention.ms": -1}
COMPACT = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "delete.retention.ms": CENTURY_MS}
TOPICS: dict[str, tuple[Sequence[Sequence[int]], harness.Settings]] = {
    "plain": (harness.SPREAD, SMALL),
    "compressed": (harness.SPREAD[1:2], SMALL),
    "compacted": (harness.SPREAD[2:], SMALL | COMPACT | {"min.insync.replicas": 3}),
    "transactional": (harness.SPREAD[:1], SMALL),
}
# Name, protocol and committed offset.
GROUPS = (("classic-group", "classic", 25), ("consumer-group", "consumer", 30), ("idle-group", "consumer", None))
SETTINGS = {
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    "offsets.retention.minutes": CENTURY_MS // 60_000,
    "log.cleaner.backoff.ms": 100,
    "log.retention.check.interval.ms": 200,
    "replica.high.watermark.checkpoint.interval.ms": 1000,
    "internal.metadata.log.segment.bytes": 1024,
    "metadata.log.max.record.bytes.between.snapshots": 2048,
    "metadata.max.retention.bytes": 4096,
}


def produce(cluster: Cluster, topic: str, pairs: list[tuple[str, str | None]], codec: str = "none", partition: int = 0) -> None:
    """Writes (key, value) pairs in batches of five, each with a header."""
    errors: list[KafkaError | None] = []
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "compression.type": codec, "linger.ms": 1000})
    for index, (key, value) in enumerate(pairs):
        producer.produce(topic, value, key, partition, on_delivery=lambda error, _: errors.append(error), headers={"n": str(index)})
        if index % 5 == 4:
            producer.flush(60)
    if producer.flush(60) or any(errors):
        raise CheckError(f"producing to {topic}: {errors}")


def write_topics(cluster: Cluster) -> None:
    for topic, (replicas, settings) in TOPICS.items():
        cluster.create(topic, replicas, settings)
    for partition in range(3):
        produce(cluster, "plain", [(f"k{n}", f"plain-{partition}-{n}-{'p' * 20}") for n in range(40)], partition=partition)
    for codec in CODECS:
        produce(cluster, "compressed", [(f"k{n}", f"{codec}-{n}-{'z' * 40}") for n in range(15)], codec)
    # The keys at the end are unique and fill a segment, so no later cleaning changes what is read.
    updates: list[tuple[str, str | None]] = [(f"k{n % 7}", f"version-{n}") for n in range(60)]
    produce(cluster, "compacted", [*updates, ("k3", None), *((f"unique{n}", "u" * 40) for n in range(24))])

    def cleaned() -> None:
        for node in cluster.ids:
            stored = b"".join(path.read_bytes() for path in (cluster.data(node) / "compacted-0").glob("*.log"))
            require(stored.count(b"version-") == 6, f"node {node} has not cleaned its log")

    retry("compaction", cleaned)
    topics = [{"name": "plain", "partitions": [{"partitionIndex": 1, "offset": 23}]}]
    accepted(cluster.ask(cluster.leader("plain", 1), "DeleteRecords", 2, topics=topics, timeoutMs=5000)["topics"][0]["partitions"][0])


def write_transactions(cluster: Cluster, member: Consumer) -> Producer:
    """Commits and aborts transactions over several segments, each with an offset of the member's group."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "writer", "transaction.timeout.ms": 5000})
    producer.init_transactions(60)
    for n in range(20):
        producer.begin_transaction()
        producer.produce("transactional", f"{'aborted' if n % 2 else 'committed'}-{n}-{'t' * 40}", f"k{n}")
        producer.send_offsets_to_transaction([TopicPartition("transactional", 0, n)], member.consumer_group_metadata(), 60)
        producer.flush(60)
        (producer.abort_transaction if n % 2 else producer.commit_transaction)(60)
    return producer


def leave_open(cluster: Cluster, producer: Producer) -> str:
    """Opens a transaction, which times out before the fixture is read. Returns the line of a record behind it."""
    producer.begin_transaction()
    producer.produce("transactional", "open", "open")
    producer.flush(60)
    delivered: list[Message] = []
    plain = Producer({"bootstrap.servers": cluster.bootstrap})
    plain.produce("transactional", "behind-it", "last", on_delivery=lambda _, message: delivered.append(message))
    plain.flush(60)
    return record_line(delivered[0])


def write_metadata(cluster: Cluster) -> None:
    cluster.create("deleted", harness.SPREAD[:1])
    accepted(cluster.ask(None, "DeleteTopics", 5, topicNames=["deleted"], timeoutMs=5000)["responses"][0])

    def needs_snapshot() -> None:
        cluster.alter(harness.BROKER_RESOURCE, "", "log.retention.bytes", time.time_ns())
        for node in cluster.ids:
            require(not (cluster.data(node) / METADATA_LOG / f"{0:020}.log").exists(), f"node {node} has its first metadata segment")

    retry("a metadata snapshot", needs_snapshot, 120)
    # This one is in the log behind the snapshot.
    cluster.alter(harness.TOPIC_RESOURCE, "plain", "max.message.bytes", 123456)


def join(cluster: Cluster, group: str, protocol: str, offset: int | None) -> Consumer:
    """A member that commits `offset`, if there is one, and stays in its group."""
    config = {"group.id": group, "group.protocol": protocol, "enable.auto.commit": False, "log_level": 0}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **config})
    consumer.subscribe(["plain"])

    def assigned() -> None:
        consumer.poll(0.1)
        require(len(consumer.assignment()) == 3, "no assignment")

    retry(f"joining by the {protocol} protocol", assigned)
    if offset is not None:
        consumer.commit(offsets=[TopicPartition("plain", partition, offset + partition) for partition in range(3)], asynchronous=False)
    return consumer


def record_line(message: Message) -> str:
    def text(data: str | bytes | None) -> str:
        return data.decode() if isinstance(data, bytes) else data or "null"

    headers = ",".join(f"{name}={text(value)}" for name, value in dict(message.headers() or []).items())
    place = f"{message.topic()}-{message.partition()} {message.offset()}"
    return f"record {place} {message.timestamp()[1]} {text(message.key())} {text(message.value())} {headers}"


def describe(cluster: Cluster) -> Iterator[str]:
    """The lines of cluster.txt."""
    config = {"group.id": "unused", "enable.partition.eof": True, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    for topic in TOPICS:
        for partition in cluster.partitions(topic):
            index = partition["partitionIndex"]
            yield f"partition {topic}-{index} {partition['replicaNodes']}"
            consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **config})
            consumer.assign([TopicPartition(topic, index, -2)])
            # A tombstone has length 0, so it is falsy.
            while (message := consumer.poll(30)) is not None and not message.error():
                yield record_line(message)
            if message is None or (error := message.error()) is None or error.code() != KafkaError._PARTITION_EOF:
                raise CheckError(f"cannot read {topic}-{index} to its end")
            consumer.close()
        resources = [{"resourceType": harness.TOPIC_RESOURCE, "resourceName": topic, "configurationKeys": None}]
        for entry in cluster.ask(None, "DescribeConfigs", 4, resources=resources)["results"][0]["configs"]:
            # Set for the topic, or for the whole cluster.
            if entry["configSource"] in (1, 3):
                yield f"config {topic} {entry['name']}={entry['value']}"
    for node in cluster.ids:
        for group in cluster.ask(node, "ListGroups", 5)["groups"]:
            yield f"group {group['groupId']} {group['groupType']}"
            for committed in cluster.ask(node, "OffsetFetch", 7, groupId=group["groupId"], topics=None)["topics"]:
                for partition in committed["partitions"]:
                    yield f"offset {group['groupId']} {committed['name']}-{partition['partitionIndex']} {partition['committedOffset']}"


def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


def journal_entries(path: Path) -> Iterator[tuple[Path, int, int]]:
    """The segment, start and end of each entry in a journal file that was used only once (docs/internals/formats.md)."""
    data, at = path.read_bytes(), 0
    while data[at + 4 : at + 5] == b"\x01":
        frame_end = at + 17 + int.from_bytes(data[at + 13 : at + 17], "big")
        at += 17
        while at < frame_end:
            name_bytes, base, position, length = struct.unpack_from(">HqQI", data, at)
            name = data[at + 22 : at + 22 + name_bytes].decode()
            yield path.parent / name / f"{base:020}.log", position, position + length
            at += 22 + name_bytes + length


def lose_journaled_records(data: Path) -> None:
    lost = 0
    for journal in data.glob("journal-?.wal"):
        for segment, start, end in reversed(list(journal_entries(journal))):
            is_active = segment == max(segment.parent.glob("*.log"))
            if is_active and segment.stat().st_size == end:
                os.truncate(segment, start)
                lost += 1
    require(lost, f"no segment in {data} ends with a journal entry")


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.prog = "jepsen/system/fixture"
    parser.add_argument("klamm", type=harness.binary)
    parser.add_argument("output", type=Path, help="the folder for the two files")
    args = parser.parse_args()

    # A static quorum's addresses are in the configuration and not in the log, so a test can choose other ports.
    with harness.workspace() as folder, Cluster(args.klamm, folder, args.port, SETTINGS, quorum_kind="static") as cluster:
        cluster.start_brokers()
        write_topics(cluster)
        # A restart gives the logs a second leader epoch.
        cluster.signal(1, signal.SIGTERM)
        cluster.start_brokers(1)
        cluster.wait_in_sync(*TOPICS)
        write_metadata(cluster)
        members = [join(cluster, *group) for group in GROUPS]
        produce(cluster, "plain", [(f"k{n}", f"after-restart-{n}") for n in range(10)])
        producer = write_transactions(cluster, members[0])
        cluster.wait_in_sync(*TOPICS, "__consumer_offsets", "__transaction_state")
        lines = [*describe(cluster), leave_open(cluster, producer)]
        cluster.crash()
        del members

        args.output.mkdir(parents=True, exist_ok=True)
        (args.output / "cluster.txt").write_text("".join(f"{line}\n" for line in lines))
        with tarfile.open(args.output / "cluster.tar.gz", "w:gz") as archive:
            for node in cluster.ids:
                lose_journaled_records(cluster.data(node))
                archive.add(cluster.data(node), f"node-{node}", filter=without_owner)
    print(f"wrote cluster.tar.gz and the {len(lines)} lines of cluster.txt to {args.output}")


if __name__ == "__main__":
    main()
