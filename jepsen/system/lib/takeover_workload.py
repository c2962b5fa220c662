"""Writes every kind of state in rounds, one per broker implementation, and keeps a model of what was acknowledged."""

import contextlib
import random
import struct
import time
from collections import defaultdict
from functools import partial

import confluent_kafka
import crc32c

import harness
import records
import security
import takeover_state as state
from cluster import Cluster
from harness import BROKER_RESOURCE, SPREAD, TOPIC_RESOURCE, Body, CheckError, accepted, require, retry
from security import AuthenticationError, Connection, Login, expect
from takeover_clients import REJECT, RELEASE, ClassicMember, CommittingMember, ConsumerMember, Partition, Producer, ShareMember, now_ms
from takeover_cluster import BROKERS, CLIENT
from takeover_state import BULK, PLAIN, SHARE_GROUP, SHARE_TOPIC, Digest, Record, State, label

TRANSACTIONAL, COMPACTED, TRIMMED = "transactional", "compacted", "trimmed"
PARTITIONS = range(len(SPREAD))
MIN_SEGMENT_BYTES = 1 << 20
# Two of these do not fit into a segment.
PADDING = bytes(MIN_SEGMENT_BYTES * 6 // 10)
BULK_RECORD_BYTES = 16 << 10
ROLL_MS = 100
CLEAN_EAGERLY = {"segment.ms": ROLL_MS, "min.cleanable.dirty.ratio": 0}


class Workload:
    def __init__(self, cluster: Cluster, is_kafka_4: bool, bulk_bytes: int) -> None:
        """`bulk_bytes` counts all replicas."""
        self.cluster, self.is_kafka_4 = cluster, is_kafka_4
        self.bulk_partition_bytes = bulk_bytes // len(BROKERS) // len(PARTITIONS)
        self.round = 0

        self.logs: dict[Partition, list[Record]] = defaultdict(list)
        self.aborted: set[tuple[Partition, int]] = set()
        self.open: dict[Producer, list[tuple[Partition, int]]] = defaultdict(list)
        self.bulk = [Digest() for _ in PARTITIONS]
        self.offsets: dict[str, int] = {}
        self.pending_offsets: dict[Producer, int] = {}
        self.users: list[Login] = []
        self.deleted_users: list[Login] = []
        self.share_member: ShareMember | None = None
        self.released: list[int] = []

        small_segments = {"segment.bytes": MIN_SEGMENT_BYTES}
        cluster.create(PLAIN, SPREAD, small_segments)
        cluster.create(TRANSACTIONAL, SPREAD, small_segments)
        cluster.create(COMPACTED, SPREAD[1:2], {"cleanup.policy": "compact", **CLEAN_EAGERLY})
        cluster.create(TRIMMED, SPREAD[2:], small_segments)
        cluster.create(SHARE_TOPIC, SPREAD[:1])
        cluster.create(BULK, SPREAD, {"segment.bytes": min(max(self.bulk_partition_bytes // 4, MIN_SEGMENT_BYTES), 1 << 30)})

        self.members: list[CommittingMember] = [ClassicMember(cluster, "classic-group", PLAIN)]
        protocols = {"original": False}
        if is_kafka_4:
            self.members.append(ConsumerMember(cluster, "consumer-group", PLAIN))
            protocols["v2"] = True
            cluster.alter(state.GROUP_RESOURCE, SHARE_GROUP, "share.auto.offset.reset", "earliest")
            self.share_member = ShareMember(cluster, SHARE_GROUP, SHARE_TOPIC)
        self.idempotent: list[Producer] = []
        self.finishing, self.to_commit, self.to_abort = (
            [Producer(cluster, f"{purpose}-{name}", is_v2) for name, is_v2 in protocols.items()]
            for purpose in ("finishing", "to-commit", "to-abort")
        )
        # Each implementation then compacts coordinator records that the other wrote, including those of the share group.
        for topic in ("__consumer_offsets", "__transaction_state"):
            for key, value in CLEAN_EAGERLY.items():
                cluster.alter(TOPIC_RESOURCE, topic, key, value)

    def write(self) -> None:
        """One round. It begins by ending the open transactions of the previous round, and leaves new ones open."""
        self.round += 1
        for producer in list(self.open):
            self.send(producer, (TRANSACTIONAL, 0), b"continued")
            self.end(producer, producer in self.to_commit)
        self.write_metadata(f"in-snapshot-{self.round}")
        self.force_snapshot()
        self.write_metadata(f"after-snapshot-{self.round}")
        self.write_bulk(self.bulk_partition_bytes if self.round == 1 else MIN_SEGMENT_BYTES // 4)
        self.write_plain()
        self.write_compacted()
        self.write_trimmed()
        self.write_transactions()
        for member in self.members:
            member.commit(self.round)
            self.offsets[member.group] = self.round
        if self.share_member:
            self.consume_shared(self.share_member)
        retry("waiting for compaction", self.require_compacted)
        if self.cluster.program == harness.KAFKA:
            retry("waiting for the log start offset checkpoints", self.require_start_checkpointed)

    def write_metadata(self, name: str) -> None:
        cluster, number = self.cluster, len(self.users) + 1
        cluster.alter(TOPIC_RESOURCE, PLAIN, "max.message.bytes", 1_000_000 + number)
        cluster.alter(BROKER_RESOURCE, "", "log.retention.bytes", 10**12 + number)
        node = BROKERS[number % len(BROKERS)]
        config = {"name": "log.cleaner.backoff.ms", "value": str(200 + number)}
        request = [{"resourceType": BROKER_RESOURCE, "resourceName": str(node), "configs": [config]}]
        retry(
            "setting a broker config", lambda: accepted(cluster.ask(node, "IncrementalAlterConfigs", 1, resources=request)["responses"][0])
        )

        mechanism = list(security.SCRAM_HASHES)[number % 2]
        user, deleted = Login(mechanism, name, f"{name}-secret"), Login(mechanism, f"deleted-{name}", "secret")
        cluster.create_user(user)
        cluster.create_user(deleted)
        cluster.delete_user(deleted)
        self.users.append(user)
        self.deleted_users.append(deleted)
        allow = security.acl(name, security.READ, PLAIN[:3], security.PREFIXED)
        cluster.create_acls([allow, security.acl(name, security.WRITE, PLAIN, permission=security.DENY)])
        for entity in ({"user": name}, {"user": name, "client-id": name}, {"client-id": None}):
            entry: Body = {"entity": [{"entityType": kind, "entityName": value} for kind, value in entity.items()]}
            entry["ops"] = [{"key": "producer_byte_rate", "value": 10**10 + number}]
            (result,) = cluster.ask(None, "AlterClientQuotas", 1, entries=[entry])["entries"]
            expect(f"setting a quota for {entity} ({result['errorMessage']})", result["errorCode"], 0)

        cluster.create(f"deleted-{name}", SPREAD[:1])
        (result,) = cluster.ask(None, "DeleteTopics", 5, topicNames=[f"deleted-{name}"], timeoutMs=5000)["responses"]
        expect("deleting a topic", result["errorCode"], 0)
        # This returns when every broker has the topic, and therefore the changes above.
        cluster.create(name, SPREAD[:1], {"retention.ms": -1})
        self.append((name, 0), [(None, name.encode())])

    def force_snapshot(self) -> None:
        """Creates and deletes ACLs until every node has a snapshot that includes all earlier changes."""
        cluster = self.cluster
        offset = retry("describing the quorum", cluster.quorum)["highWatermark"]
        query: Body = dict.fromkeys(("resourceTypeFilter", "patternTypeFilter", "operation", "permissionType"), state.ANY)
        query |= {"resourceNameFilter": None, "principalFilter": "User:filler", "hostFilter": None}

        def attempt() -> None:
            cluster.create_acls([security.acl("filler", security.READ, f"{index:0200}") for index in range(50)])
            (result,) = cluster.ask(None, "DeleteAcls", 3, filters=[query])["filterResults"]
            expect("deleting ACLs", (result["errorCode"], len(result["matchingAcls"])), (0, 50))
            for node in cluster.ids:
                snapshots = (cluster.metadata_dir(node) / harness.METADATA_LOG).glob("*.checkpoint")
                require(any(int(path.name[:20]) >= offset for path in snapshots), f"node {node} has none at or after offset {offset}")

        retry("waiting for a metadata snapshot", attempt)

    def write_bulk(self, partition_bytes: int) -> None:
        errors: list[confluent_kafka.KafkaError] = []
        config = {"enable.idempotence": True, "compression.type": "lz4", "linger.ms": 20, "queue.buffering.max.kbytes": 64 << 10}
        config |= {"delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)}
        producer = confluent_kafka.Producer(self.cluster.librdkafka_config() | config)
        for _ in range(partition_bytes // BULK_RECORD_BYTES):
            for partition, digest in enumerate(self.bulk):
                record = Record(digest.count, now_ms(), b"%d" % digest.count, random.randbytes(BULK_RECORD_BYTES))
                digest.append(record)
                while True:
                    try:
                        producer.produce(BULK, record.value, record.key, partition, timestamp=record.timestamp)
                        break
                    except BufferError:
                        producer.poll(0.01)
            if errors:
                break
        if producer.flush(300) or errors:
            raise CheckError(f"producing to {BULK}: {errors[:1] or 'timed out'}")

    def append(self, partition: Partition, pairs: list[tuple[bytes | None, bytes | None]]) -> None:
        """Writes keys and values without a producer id."""
        at = now_ms()
        batch = bytearray(records.batch([value for _, value in pairs], keys=[key for key, _ in pairs], at=at, crc=0))
        # The checksum in `records` is pure Python, and too slow for the padding.
        struct.pack_into(">I", batch, 17, crc32c.crc32c(batch[21:]))
        offset = self.cluster.produce(*partition, bytes(batch))
        self.logs[partition] += [Record(offset + index, at, *pair) for index, pair in enumerate(pairs)]

    def send(self, producer: Producer, partition: Partition, *values: bytes) -> None:
        at = now_ms()
        offset = producer.send(partition, values, at)
        self.logs[partition] += [Record(offset + index, at, None, value) for index, value in enumerate(values)]
        if producer.transactional_id:
            self.open[producer] += [(partition, offset + index) for index in range(len(values))]

    def send_offset(self, producer: Producer, offset: int) -> None:
        """Each transactional producer has a group of the same name."""
        producer.send_offset(str(producer.transactional_id), PLAIN, offset)
        self.pending_offsets[producer] = offset

    def end(self, producer: Producer, commit: bool) -> None:
        producer.end(commit)
        written, offset = self.open.pop(producer), self.pending_offsets.pop(producer)
        if commit:
            self.offsets[str(producer.transactional_id)] = offset
        else:
            self.aborted.update(written)

    def write_plain(self) -> None:
        producer = Producer(self.cluster)
        if producer.id in {each.id for each in self.idempotent + self.finishing + self.to_commit + self.to_abort}:
            raise CheckError(f"producer id {producer.id} was assigned twice")
        self.idempotent.append(producer)
        for each in self.idempotent:
            for partition in PARTITIONS:
                self.send(each, (PLAIN, partition), b"first", b"second")
        # The state of these producers in partition 0 is now in a sealed segment.
        for _ in range(2):
            self.append((PLAIN, 0), [(None, PADDING)])
        self.send(producer, (SHARE_TOPIC, 0), b"accepted", b"released", b"rejected", b"accepted")

    def write_compacted(self) -> None:
        partition = COMPACTED, 0
        for version in range(3):
            self.append(partition, [(b"key-%d" % key, b"%d-%d" % (self.round, version)) for key in range(version, 6 - self.round)])
        self.append(partition, [(b"key-0", None)])
        # A unique key rolls the segment, so that no later cleaning changes what is read.
        time.sleep(2 * ROLL_MS / 1000)
        self.append(partition, [(b"last-%d" % self.round, b"")])
        self.logs[partition] = sorted({record.key: record for record in self.logs[partition]}.values())

    def require_compacted(self) -> None:
        for node in BROKERS:
            offsets = sorted(self.cluster.stored(node, f"{COMPACTED}-0"))
            require(offsets == [record.offset for record in self.logs[COMPACTED, 0]], f"node {node} has offsets {offsets}")

    def write_trimmed(self) -> None:
        """Moves the log start offset past a segment, and into the middle of a batch."""
        partition = TRIMMED, 0
        for _ in range(2):
            self.append(partition, [(None, PADDING), (None, b"deleted"), (None, b"kept")])
        del self.logs[partition][:-1]
        request = [{"name": TRIMMED, "partitions": [{"partitionIndex": 0, "offset": self.logs[partition][0].offset}]}]

        def attempt() -> None:
            response = self.cluster.ask(self.cluster.leader(*partition), "DeleteRecords", 2, topics=request, timeoutMs=5000)
            accepted(response["topics"][0]["partitions"][0])

        retry("deleting records", attempt)

    def require_start_checkpointed(self) -> None:
        """Kafka acknowledges DeleteRecords before it writes the new start offset to disk."""
        for node in BROKERS:
            lines = (self.cluster.data(node) / "log-start-offset-checkpoint").read_text().splitlines()
            require(f"{TRIMMED} 0 {self.logs[TRIMMED, 0][0].offset}" in lines, f"node {node} has {lines}")

    def write_transactions(self) -> None:
        """Leaves aborted transactions in sealed segments, across a segment boundary and in the active segment."""
        for step, commit in enumerate((False, True, False, False)):
            for producer in self.finishing:
                for partition in PARTITIONS:
                    self.send(producer, (TRANSACTIONAL, partition), b"committed" if commit else b"aborted")
                self.send_offset(producer, 10 * self.round + step)
            for partition in PARTITIONS if step == 2 else ():
                for _ in range(2):
                    self.append((TRANSACTIONAL, partition), [(None, PADDING)])
            for producer in self.finishing:
                self.end(producer, commit)
        for index, producer in enumerate(self.to_commit + self.to_abort):
            self.send(producer, (TRANSACTIONAL, index % len(PARTITIONS)), b"open")
            self.send_offset(producer, self.round)
        for partition in PARTITIONS:
            self.append((TRANSACTIONAL, partition), [(None, b"after the open transactions")])

    def consume_shared(self, member: ShareMember) -> None:
        """Leaves a released record before a rejected and an accepted one, so that the next round needs more than the start offset."""
        _, released, rejected, _ = new = [record.offset for record in self.logs[SHARE_TOPIC, 0][-4:]]
        counts = member.consume({released: RELEASE, rejected: REJECT})
        expect("the share group's delivery counts by offset", counts, dict.fromkeys(self.released, 2) | dict.fromkeys(new, 1))
        self.released = [released]

    def check_duplicates(self) -> None:
        for producer in (*self.idempotent, *self.open):
            producer.check_duplicates()

    def check_logins(self) -> None:
        def topic_errors(login: Login, node: int) -> dict[str, int]:
            with contextlib.closing(Connection(self.cluster.listener_port(CLIENT, node), self.cluster.access.tls, login)) as connection:
                response = connection.ask("Metadata", 9, topics=[{"name": PLAIN}, {"name": BULK}], allowAutoTopicCreation=False)
            return {topic["name"]: topic["errorCode"] for topic in response["topics"]}

        for index, (user, deleted) in enumerate(zip(self.users, self.deleted_users, strict=True)):
            node = BROKERS[index % len(BROKERS)]
            errors = retry(f"logging in as {user.user}", partial(topic_errors, user, node))
            expect(f"topic errors for {user.user}", errors, {PLAIN: 0, BULK: security.TOPIC_AUTHORIZATION_FAILED})
            with contextlib.suppress(AuthenticationError):
                topic_errors(deleted, node)
                raise CheckError(f"{deleted.user} can log in on broker {node}")

    def expected(self) -> State:
        """The part of `takeover_state.read` that follows from the acknowledged writes."""
        expected: State = {f"records of {BULK}-{index} with read_committed": str(digest) for index, digest in enumerate(self.bulk)}
        for partition, log in self.logs.items():
            name, end = label(partition), log[-1].offset + 1
            stable = min((offset for written in self.open.values() for each, offset in written if each == partition), default=end)
            committed = [record for record in log if record.offset < stable and (partition, record.offset) not in self.aborted]
            expected |= {f"records of {name} with read_uncommitted": log, f"records of {name} with read_committed": committed}
            expected |= {f"end offset of {name} with read_uncommitted": end, f"end offset of {name} with read_committed": stable}
        expected[f"start offset of {TRIMMED}-0"] = self.logs[TRIMMED, 0][0].offset
        for group, offset in self.offsets.items():
            expected[f"offsets of group {group}"] = {f"{PLAIN}-0": (offset, f"at {offset}")}
        if self.share_member:
            expected[f"lag of group {SHARE_GROUP}"] = {f"{SHARE_TOPIC}-0": len(self.released)}
        for producer in self.pending_offsets:
            expected[f"stable offsets of group {producer.transactional_id}"] = {f"{PLAIN}-0": "pending"}
        return expected
