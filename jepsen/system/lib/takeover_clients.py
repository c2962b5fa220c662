"""Producers and group members made of raw requests. Their ids, epochs and sequences outlive the brokers, and nothing retries unseen."""

import contextlib
import struct
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence

import harness
import nodes
import records
import transactions
from cluster import Cluster
from harness import Body, accepted, require, retry
from security import expect

Partition = tuple[str, int]

TRANSACTIONAL = 0x10
MEMBER_ID_REQUIRED = 79
ACCEPT, RELEASE, REJECT = 1, 2, 3
# The largest values that Kafka allows by default.
TRANSACTION_TIMEOUT_MS, SESSION_TIMEOUT_MS = 900_000, 1_800_000


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def topic_id(cluster: Cluster, topic: str) -> str:
    return str(accepted(cluster.ask(None, "Metadata", 12, topics=[{"name": topic}], allowAutoTopicCreation=False)["topics"][0])["topicId"])


def offsets_of(topic: str, offset: int) -> list[Body]:
    return [{"name": topic, "partitions": [{"partitionIndex": 0, "committedOffset": offset, "committedMetadata": f"at {offset}"}]}]


class Producer:
    """An idempotent producer, or a transactional one in the original protocol or in version 2."""

    def __init__(self, cluster: Cluster, transactional_id: str | None = None, is_v2: bool = False) -> None:
        self.cluster, self.transactional_id, self.is_v2 = cluster, transactional_id, is_v2
        self.sequences: dict[Partition, int] = defaultdict(int)
        self.last: dict[Partition, tuple[bytes, int]] = {}
        request = {"transactionalId": transactional_id, "transactionTimeoutMs": TRANSACTION_TIMEOUT_MS}
        response = retry("InitProducerId", lambda: accepted(cluster.ask(self.coordinator(), "InitProducerId", 4, **request)))
        self.id: int = response["producerId"]
        self.epoch: int = response["producerEpoch"]

    def coordinator(self) -> int | None:
        return transactions.coordinator(self.cluster, self.transactional_id) if self.transactional_id else None

    def identity(self) -> Body:
        return {"transactionalId": self.transactional_id, "producerId": self.id, "producerEpoch": self.epoch}

    def send(self, partition: Partition, values: Sequence[bytes], timestamp: int) -> int:
        """Writes one batch and returns its base offset."""
        if self.transactional_id and not self.is_v2:
            retry(f"adding {partition} to transaction {self.transactional_id}", lambda: self.add(partition))
        attributes = TRANSACTIONAL if self.transactional_id else 0
        batch = records.batch(values, at=timestamp, pid=self.id, epoch=self.epoch, seq=self.sequences[partition], attributes=attributes)
        offset = self.produce(partition, batch)
        self.sequences[partition] += len(values)
        self.last[partition] = batch, offset
        return offset

    def check_duplicates(self) -> None:
        """Sends the last batch of each partition again."""
        for partition, (batch, offset) in self.last.items():
            expect(f"the offset of a retried batch in {partition}", self.produce(partition, batch), offset)

    def add(self, partition: Partition) -> None:
        request = {f"v3AndBelow{key[0].upper()}{key[1:]}": value for key, value in self.identity().items()}
        topics = [{"name": partition[0], "partitions": [partition[1]]}]
        response = self.cluster.ask(self.coordinator(), "AddPartitionsToTxn", 3, v3AndBelowTopics=topics, **request)
        code = response["resultsByTopicV3AndBelow"][0]["resultsByPartition"][0]["partitionErrorCode"]
        require(code == 0, f"error code {code}")

    def produce(self, partition: Partition, batch: bytes) -> int:
        request = harness.produce_request(*partition, batch) | {"transactionalId": self.transactional_id}

        def attempt() -> int:
            response = self.cluster.ask(self.cluster.leader(*partition), "Produce", 12 if self.is_v2 else 9, **request)
            return int(accepted(response["responses"][0]["partitionResponses"][0])["baseOffset"])

        return retry(f"producing to {partition} as producer {self.id}", attempt)

    def send_offset(self, group: str, topic: str, offset: int) -> None:
        def attempt() -> None:
            request = self.identity() | {"groupId": group}
            if not self.is_v2:
                accepted(self.cluster.ask(self.coordinator(), "AddOffsetsToTxn", 3, **request))
            request["topics"] = offsets_of(topic, offset)
            response = self.cluster.ask(self.cluster.coordinator(group), "TxnOffsetCommit", 5 if self.is_v2 else 3, **request)
            accepted(response["topics"][0]["partitions"][0])

        retry(f"sending an offset of {group} to transaction {self.transactional_id}", attempt)

    def end(self, commit: bool) -> None:
        """Returns when the markers are written."""
        version, request = 5 if self.is_v2 else 3, self.identity() | {"committed": commit}
        what = f"ending transaction {self.transactional_id}"
        response = retry(what, lambda: accepted(self.cluster.ask(self.coordinator(), "EndTxn", version, **request)))
        transactions.await_state(self.cluster, str(self.transactional_id), "CompleteCommit" if commit else "CompleteAbort")
        if self.is_v2:
            self.id, self.epoch = response["producerId"], response["producerEpoch"]
            self.sequences.clear()
        self.last.clear()


class Member:
    """The only member of a group."""

    def __init__(self, cluster: Cluster, group: str, topic: str) -> None:
        self.cluster, self.group, self.topic = cluster, group, topic
        self.id, self.epoch = "", 0
        retry(f"joining group {group}", self.join)

    def join(self) -> None:
        raise NotImplementedError

    def ask(self, api: str, version: int, **body: object) -> Body:
        return self.cluster.ask(self.cluster.coordinator(self.group), api, version, groupId=self.group, memberId=self.id, **body)


class CommittingMember(Member):
    def heartbeat(self) -> None:
        raise NotImplementedError

    def commit(self, offset: int) -> None:
        """Succeeds only while the coordinator knows this member and its epoch."""
        retry(f"sending a heartbeat to {self.group}", self.heartbeat)
        request = {"generationIdOrMemberEpoch": self.epoch, "topics": offsets_of(self.topic, offset)}
        retry(f"committing in {self.group}", lambda: accepted(self.ask("OffsetCommit", 9, **request)["topics"][0]["partitions"][0]))


class ClassicMember(CommittingMember):
    def join(self) -> None:
        # Version 0 of the consumer protocol, with one topic.
        topics = struct.pack(">hih", 0, 1, len(self.topic)) + self.topic.encode()
        no_user_data = struct.pack(">i", -1)
        protocols = [{"name": "range", "metadata": topics + no_user_data}]
        timeouts = {"sessionTimeoutMs": SESSION_TIMEOUT_MS, "rebalanceTimeoutMs": 5000}
        response = self.ask("JoinGroup", 7, protocolType="consumer", protocols=protocols, **timeouts)
        if response["errorCode"] == MEMBER_ID_REQUIRED:
            self.id = response["memberId"]
        self.epoch = accepted(response)["generationId"]
        assignments = [{"memberId": self.id, "assignment": topics + struct.pack(">ii", 1, 0) + no_user_data}]
        accepted(self.ask("SyncGroup", 4, generationId=self.epoch, assignments=assignments))

    def heartbeat(self) -> None:
        accepted(self.ask("Heartbeat", 4, generationId=self.epoch))


class ConsumerMember(CommittingMember):
    """A member in the protocol of KIP-848."""

    def join(self) -> None:
        self.id = self.id or nodes.name()
        request = {"rebalanceTimeoutMs": 60_000, "subscribedTopicNames": [self.topic], "topicPartitions": []}
        response = accepted(self.ask("ConsumerGroupHeartbeat", 1, memberEpoch=self.epoch, **request))
        self.epoch = response["memberEpoch"]
        self.assigned = (response["assignment"] or {}).get("topicPartitions")
        require(self.assigned, "no assignment")
        self.heartbeat()

    def heartbeat(self) -> None:
        request = {"memberEpoch": self.epoch, "subscribedTopicNames": [self.topic], "topicPartitions": self.assigned}
        self.epoch = accepted(self.ask("ConsumerGroupHeartbeat", 1, rebalanceTimeoutMs=60_000, **request))["memberEpoch"]


class ShareMember(Member):
    def join(self) -> None:
        self.id = self.id or nodes.name()
        require((self.heartbeat()["assignment"] or {}).get("topicPartitions"), "no assignment")

    def heartbeat(self) -> Body:
        response = accepted(self.ask("ShareGroupHeartbeat", 1, memberEpoch=self.epoch, subscribedTopicNames=[self.topic]))
        self.epoch = response["memberEpoch"]
        return response

    def consume(self, acknowledgements: Mapping[int, int]) -> dict[int, int]:
        """Acquires the available records of partition 0, and returns their delivery counts by offset.

        Each record is acknowledged with its type in `acknowledgements`, or else accepted.
        The heartbeat succeeds only while the coordinator knows this member and its epoch.
        """
        retry(f"sending a heartbeat to {self.group}", self.heartbeat)

        def attempt() -> dict[int, int]:
            session = {"groupId": self.group, "memberId": self.id}
            partition: Body = {"partitionIndex": 0}
            session_topics = [{"topicId": topic_id(self.cluster, self.topic), "partitions": [partition]}]
            with contextlib.closing(self.cluster.connect(self.cluster.leader(self.topic, 0))) as connection:
                limits = {"maxWaitMs": 2000, "minBytes": 1, "maxRecords": 500, "batchSize": 500}
                response = accepted(connection.ask("ShareFetch", 1, shareSessionEpoch=0, topics=session_topics, **session, **limits))
                ranges = [each for topic in response["responses"] for each in accepted(topic["partitions"][0])["acquiredRecords"]]
                require(ranges, "no records")
                counts = {offset: each["deliveryCount"] for each in ranges for offset in range(each["firstOffset"], each["lastOffset"] + 1)}
                partition["acknowledgementBatches"] = [
                    {"firstOffset": offset, "lastOffset": offset, "acknowledgeTypes": [acknowledgements.get(offset, ACCEPT)]}
                    for offset in sorted(counts)
                ]
                response = accepted(connection.ask("ShareAcknowledge", 1, shareSessionEpoch=1, topics=session_topics, **session))
                accepted(response["responses"][0]["partitions"][0])
            return counts

        return retry(f"consuming in {self.group}", attempt)
