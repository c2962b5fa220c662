"""Transactions, in the original protocol and in transaction version 2 (KIP-890).

Most probes repeat a request in every state of a transactional id, each time with a new id, and record the state afterwards. Markers are
written asynchronously, so requests are retried on CONCURRENT_TRANSACTIONS and the state is read only once it has settled.
"""

import contextlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Any, Self

import probes_groups
from kit import LATEST, MAX_TIMESTAMP, Kit, probe
from records import batch, records_of

Body = dict[str, Any]
TRANSACTIONAL, CONTROL = 0x10, 0x20
READ_COMMITTED = 1
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR and CONCURRENT_TRANSACTIONS.
RETRIABLE = (14, 15, 16, 51)
# Far above any producer id that the broker has allocated.
UNUSED_ID = 1 << 40
PROTOCOLS = {"original": False, "version 2": True}
GENERATION = "generationIdOrMemberEpoch"
STATES = ("Empty", "Ongoing", "CompleteCommit", "CompleteAbort")


def now() -> int:
    """Batches have the current time, as markers do. Otherwise each marker would roll the segment."""
    return int(time.time() * 1000)


def error_codes(value: object) -> list[int]:
    """All error codes in a response."""
    if isinstance(value, list):
        return [code for item in value for code in error_codes(item)]
    if isinstance(value, dict):
        own = [value[key] for key in ("errorCode", "partitionErrorCode") if key in value]
        return own + error_codes(list(value.values()))
    return []


def ask(k: Kit, api: str, version: int, **body: Any) -> Body:
    """Sends a request until it gets no retriable error."""
    response: Body = k.until(lambda: k.ask(api, version, **body), lambda got: not set(error_codes(got)) & set(RETRIABLE), 5)
    return response


def code(response: Body) -> object:
    """The only error code of a response, or else all of it."""
    codes = error_codes(response)
    return codes[0] if len(codes) == 1 else response


def require(response: Body) -> Body:
    assert set(error_codes(response)) == {0}, response
    return response


@dataclass
class Producer:
    """A transactional producer with a topic of its own. `replace` makes one with a wrong field."""

    k: Kit
    name: str
    topic: str
    is_v2: bool
    id: int = -1
    epoch: int = -1
    sequence: int = 0

    @classmethod
    def new(cls, k: Kit, topic: str, is_v2: bool = False, state: str = "Empty", timeout_ms: int = 60000) -> Self:
        """A producer whose epoch is at least 2, so that there are stale ones."""
        producer = cls(k, k.name("txn"), topic, is_v2)
        k.until(lambda: k.ask("FindCoordinator", 3, key=producer.name, keyType=1), lambda got: got["errorCode"] == 0)
        for _ in range(3):
            response = require(producer.init(timeout_ms=timeout_ms))
        producer.id, producer.epoch = response["producerId"], response["producerEpoch"]
        if state != "Empty":
            producer.write()
        if state.startswith("Complete"):
            producer.finish(state == "CompleteCommit")
        return producer

    def identity(self) -> Body:
        return {"transactionalId": self.name, "producerId": self.id, "producerEpoch": self.epoch}

    def init(self, version: int = 4, timeout_ms: int = 60000, resume: bool = False) -> Body:
        body = self.identity() if resume else {"transactionalId": self.name}
        return ask(self.k, "InitProducerId", version, transactionTimeoutMs=timeout_ms, **body)

    def add(self, version: int = 3, partitions: dict[str, list[int]] | None = None) -> Body:
        topics = [{"name": name, "partitions": each} for name, each in ({self.topic: [0]} if partitions is None else partitions).items()]
        body = {"v3AndBelowTransactionalId": self.name, "v3AndBelowProducerId": self.id, "v3AndBelowProducerEpoch": self.epoch}
        return ask(self.k, "AddPartitionsToTxn", version, v3AndBelowTopics=topics, **body)

    def add_offsets(self, group: str, version: int = 3) -> Body:
        return ask(self.k, "AddOffsetsToTxn", version, groupId=group, **self.identity())

    def send(self, version: int, records: bytes, partition: int = 0, acks: int = -1) -> Body:
        data = [{"name": self.topic, "partitionData": [{"index": partition, "records": records}]}]
        return ask(self.k, "Produce", version, transactionalId=self.name, acks=acks, timeoutMs=5000, topicData=data)

    def batch(self, attributes: int = TRANSACTIONAL) -> bytes:
        records: bytes = batch([b"v"], at=now(), pid=self.id, epoch=self.epoch, seq=self.sequence, attributes=attributes)
        return records

    def produce(self, version: int | None = None, attributes: int = TRANSACTIONAL) -> Body:
        response = self.send(version or (12 if self.is_v2 else 11), self.batch(attributes))
        if code(response) == 0:
            self.sequence += 1
        return response

    def write(self) -> None:
        """Writes one record correctly."""
        if not self.is_v2:
            require(self.add())
        require(self.produce())

    def end(self, commit: bool, version: int | None = None) -> Body:
        return ask(self.k, "EndTxn", (5 if self.is_v2 else 4) if version is None else version, committed=commit, **self.identity())

    def finish(self, commit: bool) -> None:
        """Ends the transaction correctly, and waits for its markers."""
        response = require(self.end(commit))
        if self.is_v2:
            self.id, self.epoch, self.sequence = response["producerId"], response["producerEpoch"], 0
        self.describe()

    def commit_offset(self, group: str, offset: int, version: int = 3, partition: int = 0, metadata: str = "", **member: Any) -> Body:
        partitions = [{"partitionIndex": partition, "committedOffset": offset, "committedMetadata": metadata}]
        topics = [{"name": self.topic, "topicId": self.k.topic_id(self.topic), "partitions": partitions}]
        return ask(self.k, "TxnOffsetCommit", version, groupId=group, topics=topics, **self.identity(), **member)

    def describe(self) -> Body:
        for _ in range(1000):
            state: Body = ask(self.k, "DescribeTransactions", 0, transactionalIds=[self.name])["transactionStates"][0]
            if not state["transactionState"].startswith("Prepare"):
                break
            time.sleep(0.005)
        return state

    def state(self) -> str:
        state = self.describe()
        partitions = sum(len(topic["partitions"]) for topic in state["topics"])
        return f"{state['transactionState']}, epoch {state['producerEpoch']}, {partitions} partitions"


def impostors(producer: Producer) -> dict[str, Producer]:
    return {
        "unknown transactional id": replace(producer, name=producer.name + "-unknown"),
        "empty transactional id": replace(producer, name=""),
        "stale epoch": replace(producer, epoch=producer.epoch - 2),
        "future epoch": replace(producer, epoch=producer.epoch + 2, sequence=0),
        "wrong producer id": replace(producer, id=UNUSED_ID + producer.id, sequence=0),
    }


def misuse(k: Kit, versions: dict[int, bool], request: Callable[[Producer, int], Body]) -> Body:
    """Sends `request` with each wrong identity, in each of `versions` (version: is it of transaction version 2)."""
    topic, says = k.topic(), {}
    for version, is_v2 in versions.items():
        for state in ("Empty", "Ongoing"):
            producer = Producer.new(k, topic, is_v2, state)
            codes = {name: code(request(impostor, version)) for name, impostor in impostors(producer).items()}
            says[f"v{version}, {state}"] = codes | {"state": producer.state()}
    return says


def offsets(k: Kit, topic: str, timestamp: int = LATEST, version: int = 7) -> Body:
    """The result of ListOffsets at both isolation levels."""
    topics = [{"name": topic, "partitions": [{"partitionIndex": 0, "timestamp": timestamp}]}]
    results = [k.ask("ListOffsets", version, replicaId=-1, isolationLevel=level, topics=topics) for level in (0, READ_COMMITTED)]
    return dict(zip(("uncommitted", "committed"), (got["topics"][0]["partitions"][0]["offset"] for got in results), strict=True))


def fetch(k: Kit, topic: str, offset: int = 0, level: int = READ_COMMITTED, version: int = 11, max_bytes: int = 1 << 20) -> Body:
    response = k.fetch(topic, offset, version, top={"isolationLevel": level}, max_bytes=max_bytes)
    partition: Body = response["responses"][0]["partitions"][0]
    return partition


def fetch_offset(k: Kit, group: str, topic: str | None, stable: bool, version: int = 7) -> object:
    topics = None if topic is None else [{"name": topic, "partitionIndexes": [0, 1]}]
    if version < 8:
        response = k.ask("OffsetFetch", version, groupId=group, topics=topics, requireStable=stable)
    else:
        response = k.ask("OffsetFetch", version, groups=[{"groupId": group, "topics": topics}], requireStable=stable)["groups"][0]
    return sorted([p["partitionIndex"], p["committedOffset"], p["errorCode"]] for each in response["topics"] for p in each["partitions"])


def producers(k: Kit, topic: str, partition: int = 0) -> Body:
    response = k.ask("DescribeProducers", 0, topics=[{"name": topic, "partitionIndexes": [partition]}])
    result: Body = response["topics"][0]["partitions"][0]
    result["activeProducers"].sort(key=lambda producer: producer["producerId"])
    return result


@probe
def txn_find_coordinator(k: Kit) -> Body:
    """FindCoordinator for a transactional id, and the topic that it creates."""
    name = Producer.new(k, "").name
    says = {f"v{version}": k.ask("FindCoordinator", version, key=name, keyType=1) for version in (1, 2, 3)}
    says |= {f"v{version}": k.ask("FindCoordinator", version, coordinatorKeys=[name, ""], keyType=1) for version in (4, 6)}
    topic = k.metadata("__transaction_state")["topics"][0]
    configs = k.ask("DescribeConfigs", 4, resources=[{"resourceType": 2, "resourceName": topic["name"], "configurationKeys": None}])
    own = {config["name"]: config["value"] for config in configs["results"][0]["configs"] if config["configSource"] == 1}
    return says | {"is internal": topic["isInternal"], "partitions": len(topic["partitions"]), "topic configs": own}


@probe
def txn_init_arguments(k: Kit) -> Body:
    """Every version, timeouts at and beyond the limits, and a producer id without an epoch."""
    producer = Producer.new(k, "")
    says: Body = {f"v{version}": producer.init(version) for version in range(6)}
    says |= {f"timeout {ms}": producer.init(timeout_ms=ms) for ms in (-1, 0, 1, 900000, 900001)}
    says["empty id"] = replace(producer, name="").init()
    says["id without epoch"] = replace(producer, epoch=-1).init(resume=True)
    says["epoch without id"] = replace(producer, id=-1).init(resume=True)
    says["resume an unknown id"] = replace(producer, name=k.name("txn")).init(resume=True)
    return says | {"state": producer.state()}


@probe
def txn_init_states(k: Kit) -> Body:
    """A new instance, and the same instance with its current epoch (KIP-360), in each state."""
    topic, says = k.topic(), {}
    for protocol, is_v2 in PROTOCOLS.items():
        for state in STATES:
            for resume in (False, True):
                producer = Producer.new(k, topic, is_v2, state)
                result: Body = {"response": producer.init(5, resume=resume), "state": producer.state()}
                result |= {"retry": producer.init(5, resume=True), "old epoch commits": code(producer.end(True))}
                says[f"{protocol}, {state}, {'current epoch' if resume else 'new instance'}"] = result
    return says


@probe
def txn_init_misuse(k: Kit) -> Body:
    return misuse(k, {3: False, 4: False, 5: True}, lambda producer, version: producer.init(version, resume=True))


@probe
def txn_add_partitions_misuse(k: Kit) -> Body:
    return misuse(k, dict.fromkeys(range(4), False), lambda producer, version: producer.add(version))


@probe
def txn_add_partitions_topics(k: Kit) -> Body:
    """Unknown, internal and repeated partitions. One bad partition fails all."""
    topic = k.topic(2)
    probes_groups.new_group(k)
    cases = {
        "none": {},
        "two": {topic: [0, 1]},
        "repeated": {topic: [0, 0]},
        "unknown partition": {topic: [0, 7]},
        "negative partition": {topic: [-1]},
        "unknown topic": {topic: [0], k.name("unknown"): [0]},
        "invalid name": {"a b": [0]},
        "offsets topic": {"__consumer_offsets": [0]},
        "state topic": {"__transaction_state": [0]},
        "metadata log": {"__cluster_metadata": [0]},
    }
    says = {}
    for name, partitions in cases.items():
        producer = Producer.new(k, topic)
        results = producer.add(3, partitions)["resultsByTopicV3AndBelow"]
        codes = sorted([each["name"], p["partitionIndex"], p["partitionErrorCode"]] for each in results for p in each["resultsByPartition"])
        says[name] = {"codes": codes, "state": producer.state()}
    return says


@probe
def txn_add_partitions_batched(k: Kit) -> Body:
    """The versions that brokers send, which can also verify without adding."""
    topic, says = k.topic(2), {}

    def add(producer: Producer, version: int, verify: bool) -> object:
        transaction = producer.identity() | {"verifyOnly": verify, "topics": [{"name": topic, "partitions": [0, 1]}]}
        response = ask(k, "AddPartitionsToTxn", version, transactions=[transaction])
        results = response["resultsByTransaction"][0]["topicResults"][0]["resultsByPartition"]
        return [response["errorCode"], sorted([result["partitionIndex"], result["partitionErrorCode"]] for result in results)]

    for version in (4, 5):
        for state in STATES:
            producer = Producer.new(k, topic, state=state)
            stale = impostors(producer)["stale epoch"]
            result = {"verify": add(producer, version, True), "verify, stale epoch": add(stale, version, True)}
            says[f"v{version}, {state}"] = result | {"add": add(producer, version, False), "state": producer.state()}
    return says


@probe
def txn_add_offsets_misuse(k: Kit) -> Body:
    group = probes_groups.new_group(k)
    says = misuse(k, dict.fromkeys(range(5), False), lambda producer, version: producer.add_offsets(group, version))
    producer = Producer.new(k, "")
    return says | {"empty group id": code(producer.add_offsets("")), "state": producer.state()}


@probe
def txn_end_misuse(k: Kit) -> Body:
    return misuse(k, {version: version == 5 for version in range(6)}, lambda producer, version: producer.end(True, version))


@probe
def txn_end_states(k: Kit) -> Body:
    """Commit and abort in each state, then the same request again, then the opposite."""
    topic, says = k.topic(), {}
    for version in (1, 4, 5):
        for state in STATES:
            for commit in (True, False):
                producer = Producer.new(k, topic, version == 5, state)
                result = {"response": producer.end(commit, version), "state": producer.state(), "retry": producer.end(commit, version)}
                result |= {"opposite": producer.end(not commit, version), "final state": producer.state()}
                says[f"v{version}, {state}, {'commit' if commit else 'abort'}"] = result
    return says


@probe
def txn_end_delayed(k: Kit) -> Body:
    """A copy of EndTxn arrives during the next transaction. It ends that one, except in version 2 (KAFKA-17754)."""
    topic, says = k.topic(), {}
    for protocol, is_v2 in PROTOCOLS.items():
        producer = Producer.new(k, topic, is_v2, "Ongoing")
        earlier = replace(producer)
        producer.finish(True)
        producer.write()
        says[protocol] = {"response": earlier.end(True), "state": producer.state()}
    return says


@probe
def txn_produce_misuse(k: Kit) -> Body:
    return misuse(k, {7: False, 11: False, 12: True}, lambda producer, version: producer.produce(version))


@probe
def txn_produce_without_add(k: Kit) -> Body:
    """A transactional batch for a partition that is not in the transaction. Version 12 adds it."""
    topic, says = k.topic(2), {}
    for version in (3, 7, 10, 11, 12):
        for state in STATES:
            producer = Producer.new(k, topic, version == 12, state)
            response = producer.send(version, replace(producer, sequence=0).batch(), partition=1)
            says[f"v{version}, {state}"] = {"code": code(response), "state": producer.state()}
    return says


@probe
def txn_produce_batches(k: Kit) -> Body:
    """Batches that do not belong in an open transaction."""
    says = {}
    for version in (7, 11, 12):
        producer = Producer.new(k, k.topic(), version == 12, "Ongoing")
        marker = {"keys": [b"\0\0\0\1"], "pid": producer.id, "epoch": producer.epoch, "attributes": TRANSACTIONAL | CONTROL}
        batches = {
            "not transactional": producer.batch(0),
            "control batch": batch([bytes(6)], **marker),
            "control batch with a sequence": batch([bytes(6)], seq=1, **marker),
            "sequence gap": replace(producer, sequence=5).batch(),
            "duplicate": replace(producer, sequence=0).batch(),
        }
        result = {name: code(producer.send(version, records)) for name, records in batches.items()}
        result["no transactional id"] = code(k.produce(producer.topic, producer.batch(), version=version))
        result["not transactional, no transactional id"] = code(k.produce(producer.topic, producer.batch(0), version=version))
        result["unknown partition"] = code(producer.send(version, producer.batch(), partition=7))
        result["acks=1"] = code(producer.send(version, producer.batch(), acks=1))
        result |= {"offsets": offsets(k, producer.topic), "state": producer.state()}
        says[f"v{version}"] = result | {"no producer id": code(producer.send(version, batch([b"v"], attributes=TRANSACTIONAL)))}
    return says


@probe
def txn_produce_late(k: Kit) -> Body:
    """Batches that arrive after their transaction has ended, and first batches with a sequence other than 0."""
    says = {}
    for version in (7, 11, 12):
        producer = Producer.new(k, k.topic(), version == 12, "Ongoing")
        late = replace(producer)
        producer.finish(False)
        result = {"duplicate": code(replace(late, sequence=0).produce(version)), "next batch": code(late.produce(version))}
        producer = Producer.new(k, producer.topic, version == 12, "Ongoing")
        require(producer.init())
        result |= {"fenced": code(producer.produce(version)), "offsets": offsets(k, producer.topic)}
        fresh = Producer.new(k, producer.topic, version == 12)
        if not fresh.is_v2:
            require(fresh.add())
        says[f"v{version}"] = result | {"first sequence 3": code(replace(fresh, sequence=3).produce(version))}
    return says


@probe
def txn_timeout(k: Kit) -> Body:
    """The coordinator aborts a transaction that has timed out. What the producer can do afterwards."""
    started = {}
    for protocol, is_v2 in PROTOCOLS.items():
        for request in ("produce", "commit", "abort", "init"):
            started[protocol, request] = Producer.new(k, k.topic(), is_v2, "Ongoing", timeout_ms=1000)
    says = {}
    for (protocol, request), producer in started.items():
        state = k.until(producer.state, lambda state: not state.startswith("Ongoing"))
        if request == "produce":
            response = code(producer.produce())
        else:
            response = producer.init(5, resume=True) if request == "init" else producer.end(request == "commit")
        says[f"{protocol}, {request}"] = {"state": state, "offsets": offsets(k, producer.topic), "response": response}
    return says


@probe
def txn_offset_commit_misuse(k: Kit) -> Body:
    """A wrong identity, and a commit without AddOffsetsToTxn. Version 5 adds the group."""
    group = probes_groups.new_group(k)
    versions = {version: version >= 5 for version in (0, 2, 3, 4, 5, 6)}
    says = misuse(k, versions, lambda producer, version: producer.commit_offset(group, 1, version))
    topic = k.topic()
    for version in range(7):
        producer = Producer.new(k, topic, version >= 5)
        says[f"v{version}, not added"] = {"code": code(producer.commit_offset(group, 1, version)), "state": producer.state()}
    return says


@probe
def txn_offset_commit_members(k: Kit) -> Body:
    """Fencing by generation and member id (KIP-447), under both group protocols."""
    topic, says = k.topic(), {}
    classic = probes_groups.stable(k)
    group = probes_groups.new_group(k)
    join = {"memberEpoch": 0, "rebalanceTimeoutMs": 10000, "subscribedTopicNames": [topic], "topicPartitions": []}
    member = require(k.ask("ConsumerGroupHeartbeat", 1, groupId=group, memberId="m", **join))
    groups = {"classic": classic, "consumer": (group, "m", member["memberEpoch"]), "unknown": (probes_groups.new_group(k), "m", 1)}
    empty = probes_groups.new_group(k)
    probes_groups.commit(k, empty, topic, 1)
    groups["empty"] = (empty, "m", 1)
    for kind, (group, member_id, generation) in groups.items():
        for version in (3, 5, 6):
            producer = Producer.new(k, topic, version >= 5)
            if not producer.is_v2:
                require(producer.add_offsets(group))
            cases: dict[str, Body] = {
                "member": {"memberId": member_id, GENERATION: generation},
                "old generation": {"memberId": member_id, GENERATION: 0},
                "future generation": {"memberId": member_id, GENERATION: generation + 1},
                "no generation": {"memberId": member_id},
                "unknown member": {"memberId": "nobody", GENERATION: generation},
                "no member id": {GENERATION: generation},
                "unknown instance": {"memberId": member_id, GENERATION: generation, "groupInstanceId": "i"},
                "no member": {},
                "unknown partition": {"partition": 7},
                "long metadata": {"metadata": "m" * 4097},
            }
            if kind == "unknown":
                # A commit without a generation would create the group.
                cases = {name: case for name, case in cases.items() if GENERATION in case}
            says[f"{kind}, v{version}"] = {name: code(producer.commit_offset(group, 1, version, **case)) for name, case in cases.items()}
    return says


@probe
def txn_offset_commit_topic_ids(k: Kit) -> Body:
    """Version 6 names topics by id (KIP-1319)."""
    producer, group = Producer.new(k, k.topic(), is_v2=True), probes_groups.new_group(k)
    known, unknown = k.topic_id(producer.topic), "11111111-2222-3333-4444-555555555555"

    def commit(offset: int, *ids: str) -> Body:
        topics = [{"topicId": each, "partitions": [{"partitionIndex": 0, "committedOffset": offset}]} for each in ids]
        response = ask(k, "TxnOffsetCommit", 6, groupId=group, topics=topics, **producer.identity())
        names = {known: "known", unknown: "unknown", "0": "zero"}
        return {"codes": {names[topic["topicId"]]: code(topic) for topic in response["topics"]}, "state": producer.state()}

    says = {"unknown": commit(1, unknown), "zero": commit(2, "0"), "known": commit(3, known), "both": commit(4, unknown, known)}
    producer.finish(True)
    return says | {"committed": fetch_offset(k, group, producer.topic, True)}


@probe
def txn_offsets_pending(k: Kit) -> Body:
    """What OffsetFetch and the admin requests see of offsets before and after their transaction ends."""
    topic, says = k.topic(2), {}
    for protocol, is_v2 in PROTOCOLS.items():
        producer, group = Producer.new(k, topic, is_v2), probes_groups.new_group(k)

        def begin(offset: int, producer: Producer = producer, group: str = group) -> None:
            if not producer.is_v2:
                require(producer.add_offsets(group))
            require(producer.commit_offset(group, offset, 5 if producer.is_v2 else 3))

        def fetched(group: str = group) -> Body:
            result = {f"stable, v{version}": fetch_offset(k, group, topic, True, version) for version in (7, 9)}
            return result | {"stable, all": fetch_offset(k, group, None, True), "unstable": fetch_offset(k, group, topic, False)}

        begin(10)
        result: Body = {"first pending": fetched()}
        producer.finish(True)
        result["committed"] = fetched()
        begin(20)
        result["second pending"] = fetched()
        producer.finish(False)
        result["aborted"] = fetched()
        begin(30)
        probes_groups.commit(k, group, topic, 35)
        producer.finish(True)
        result["a later plain commit wins"] = fetched()
        begin(40)
        result["delete offsets"] = k.ask("OffsetDelete", 0, groupId=group, topics=[{"name": topic, "partitions": [{"partitionIndex": 0}]}])
        producer.finish(True)
        result["offsets deleted while pending"] = fetched()
        begin(50)
        result["delete group"] = code(k.ask("DeleteGroups", 2, groupsNames=[group]))
        producer.finish(True)
        says[protocol] = result | {"group deleted while pending": fetched()}
    return says


@probe
def txn_read_committed(k: Kit) -> Body:
    """Fetch and ListOffsets over interleaved transactions: aborted 0-3, committed 1-4, a plain record 2, aborted 5-6, open from 7."""
    says = {}
    for protocol, is_v2 in PROTOCOLS.items():
        topic = k.topic()
        first, second = (Producer.new(k, topic, is_v2, "Ongoing") for _ in range(2))
        k.fill(topic, 1, at=now())
        result: Body = {"both open": fetch(k, topic), "both open, offsets": offsets(k, topic)}
        first.finish(False)
        result["second open"] = fetch(k, topic)
        second.finish(True)
        first.write()
        first.finish(False)
        second.write()
        require(k.produce(topic, batch([b"v"], at=now() + 60000)))
        result |= {f"from {offset}": fetch(k, topic, offset) for offset in (0, 3, 4, 6, 7, 8, 9)}
        result |= {"v4": fetch(k, topic, version=4), "one batch": fetch(k, topic, max_bytes=1), "uncommitted": fetch(k, topic, 6, level=0)}
        result["markers"] = [[key, value] for _, key, value in records_of(fetch(k, topic)["records"]) if key]
        result |= {"latest": offsets(k, topic), "latest, v2": offsets(k, topic, version=2), "newest": offsets(k, topic, MAX_TIMESTAMP)}
        says[protocol] = result | {"by time": offsets(k, topic, now() + 30000)}
    return says


@probe
def txn_waiting_fetch(k: Kit) -> Body:
    """A read_committed fetch waits while the transaction is open, and returns when it ends, long before its maximum wait."""
    says = {}
    for protocol, is_v2 in PROTOCOLS.items():
        for commit in (True, False):
            producer = Producer.new(k, k.topic(), is_v2, "Ongoing")
            with contextlib.closing(k.conn()) as conn, ThreadPoolExecutor() as pool:
                waiting = pool.submit(k.fetch, producer.topic, conn=conn, top={"isolationLevel": READ_COMMITTED}, wait=30000)
                time.sleep(0.1)
                result = {"returned early": waiting.done()}
                producer.finish(commit)
                says[f"{protocol}, {'commit' if commit else 'abort'}"] = result | waiting.result()["responses"][0]["partitions"][0]
    return says


@probe
def txn_describe_producers(k: Kit) -> Body:
    topic = k.topic()
    says = {"none": producers(k, topic), "unknown partition": producers(k, topic, 7), "unknown topic": producers(k, k.name("unknown"))}
    says["invalid name"] = producers(k, "a b")
    for protocol, is_v2 in PROTOCOLS.items():
        for state in STATES[1:]:
            says[f"{protocol}, {state}"] = producers(k, Producer.new(k, k.topic(), is_v2, state).topic)
    require(k.produce(topic, batch([b"a", b"b"], pid=k.producer_id(), epoch=0, seq=0)))
    says["idempotent"] = producers(k, topic)
    for result in says.values():
        for producer in result["activeProducers"]:
            producer["timestamp"] = producer.pop("lastTimestamp")
    return says


@probe
def txn_describe_transactions(k: Kit) -> Body:
    topic = k.topic()
    says = {f"{name}, {state}": Producer.new(k, topic, is_v2, state).describe() for name, is_v2 in PROTOCOLS.items() for state in STATES}
    says |= {"unknown": Producer(k, k.name("txn"), topic, False).describe(), "empty": Producer(k, "", topic, False).describe()}
    for result in says.values():
        result["timestamp"] = result.pop("transactionStartTimeMs")
    return says | {"no ids": k.ask("DescribeTransactions", 0, transactionalIds=[])}


@probe
def txn_list_transactions(k: Kit) -> Body:
    topic = k.topic()
    own = {state: Producer.new(k, topic, state=state) for state in STATES}
    names = {producer.name for producer in own.values()}
    time.sleep(0.05)

    def listed(version: int = 2, **filters: Any) -> Body:
        response = ask(k, "ListTransactions", version, **filters)
        states = sorted(each["transactionState"] for each in response["transactionStates"] if each["transactionalId"] in names)
        return {"errorCode": response["errorCode"], "unknown": sorted(response["unknownStateFilters"]), "states": states}

    return {f"v{version}": listed(version) for version in range(3)} | {
        "two states": listed(stateFilters=["Ongoing", "Empty"]),
        "unused states": listed(stateFilters=["Dead", "PrepareEpochFence", "PrepareCommit"]),
        "unknown state": listed(stateFilters=["ongoing"]),
        "known and unknown state": listed(stateFilters=["Ongoing", "Other"]),
        "producer ids": listed(producerIdFilters=[own["Empty"].id, own["Ongoing"].id, UNUSED_ID]),
        "state and producer id": listed(stateFilters=["Ongoing"], producerIdFilters=[own["Empty"].id]),
        "duration 0": listed(durationFilter=0),
        "duration of an hour": listed(durationFilter=3600000),
        "pattern": listed(transactionalIdPattern=own["Ongoing"].name[:-1] + "[0-3]"),
        "pattern of a substring": listed(transactionalIdPattern="txn"),
        "empty pattern": listed(transactionalIdPattern=""),
        "invalid pattern": listed(transactionalIdPattern="("),
    }


@probe
def txn_write_markers(k: Kit) -> Body:
    """WriteTxnMarkers as an administrator sends it, for a producer with one ended and one open transaction."""

    def write(producer: Producer, version: int, partition: int = 0, **fields: Any) -> object:
        marker = {"producerId": producer.id, "producerEpoch": producer.epoch, "transactionResult": False, "coordinatorEpoch": 0}
        topics = [{"name": producer.topic, "partitionIndexes": [partition]}]
        return code(k.ask("WriteTxnMarkers", version, markers=[marker | {"topics": topics} | fields]))

    says = {}
    for name, version, level in (("v1", 1, 0), ("v2, original", 2, 0), ("v2, version 2", 2, 2)):
        producer = Producer.new(k, k.topic(), level == 2, "CompleteCommit")
        producer.write()
        more: Body = {"transactionVersion": level}
        cases: dict[str, Body] = {
            "unknown partition": {"partition": 7},
            "stale epoch": {"producerEpoch": producer.epoch - 1},
            "stale coordinator epoch": {"producerEpoch": producer.epoch + 1, "coordinatorEpoch": -1},
            "unknown producer": {"producerId": UNUSED_ID},
            "same epoch": {},
            "next epoch": {"producerEpoch": producer.epoch + 1},
            "retry": {"producerEpoch": producer.epoch + 1},
        }
        says[name] = {
            case: {"code": write(producer, version, **fields, **more), "offsets": offsets(k, producer.topic)}
            for case, fields in cases.items()
        }
    return says | {"no markers": k.ask("WriteTxnMarkers", 1, markers=[])}
