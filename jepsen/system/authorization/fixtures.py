"""Resources that the probes use, and the requests that create and inspect them.

A case's ACLs usually cover the names that start with `mine` and not those that start with `other`. Names that end in `-missing` do not
exist. The shared resources do not change, except that records are appended to the `-writable` topics.
"""

import hashlib
import time
from collections.abc import Iterable, Sequence
from typing import Any

import records

from .acls import acl_filter
from .session import Body, Session, poll

NAMES = ["mine", "mine-missing", "other", "other-missing"]
WRITABLE = ["mine-writable", "mine-missing", "other-writable", "other-missing"]
OWN = [f"${name}" for name in NAMES]
EXISTING, OWN_EXISTING = NAMES[::2], OWN[::2]
TOPIC, BROKER_CONFIG, GROUP = 2, 4, 32
HASHES = {1: "sha256", 2: "sha512"}
SALT = b"authorization"
# A share coordinator's key: group, topic id and partition.
SHARE_KEY = "mine:AAAAAAAAQACAAAAAAAAAmQ:0"
# The ways in which a topology that reads `mine` can also use the topic `other`.
STREAMS_ROLES: dict[str, Body] = {
    "source": {"sources": EXISTING},
    "sink": {"repartitionSinkTopics": ["other"]},
    "repartition": {"repartitionSourceTopics": [{"name": "other", "partitions": 1}]},
    "changelog": {"stateChangelogTopics": [{"name": "other"}]},
}


def each(names: Iterable[str], key: str = "name", **fields: Any) -> list[Body]:
    return [{key: name, **fields} for name in names]


def with_ids(names: Iterable[str], key: str = "name", **fields: Any) -> list[Body]:
    """Topics by name and by id. The version of the request decides which is sent."""
    return [{key: name, "topicId": f"id:{name}", **fields} for name in names]


def partition(**fields: object) -> list[Body]:
    return [{"partitionIndex": 0, **fields}]


def new_topics(names: Iterable[str]) -> Body:
    return {"topics": each(names, numPartitions=1, replicationFactor=1), "timeoutMs": 5000}


def batch(**header: int) -> bytes:
    """One record with the current time, so that retention does not delete it during the run."""
    data: bytes = records.batch([b"value"], at=int(time.time() * 1000), **header)
    return data


def produce(names: Iterable[str], data: bytes, **fields: object) -> Body:
    return {"acks": -1, "timeoutMs": 5000, "topicData": with_ids(names, partitionData=[{"index": 0, "records": data}]), **fields}


def list_offsets(names: Iterable[str], timestamp: int = -1) -> Body:
    return {"replicaId": -1, "topics": each(names, partitions=partition(timestamp=timestamp))}


def commit(group: str, names: Iterable[str]) -> Body:
    return {"groupId": group, "topics": with_ids(names, partitions=partition(committedOffset=1))}


def join(group: str, **subscription: object) -> Body:
    return {"groupId": group, "memberId": "member", "memberEpoch": 0, "rebalanceTimeoutMs": 60000, "topicPartitions": [], **subscription}


def share_join(group: str, topics: Sequence[str]) -> Body:
    return {"groupId": group, "memberId": "member", "memberEpoch": 0, "subscribedTopicNames": topics}


def streams_join(group: str, sources: Sequence[str] = ("mine",), **topics: object) -> Body:
    """A first heartbeat with one subtopology, whose other `topics` are given by field name."""
    topology = {"subtopologies": [{"subtopologyId": "0", "sourceTopics": list(sources), **topics}]}
    request = {"groupId": group, "memberId": "member", "memberEpoch": 0, "rebalanceTimeoutMs": 60000, "processId": "process"}
    return request | {"topology": topology, "activeTasks": [], "standbyTasks": [], "warmupTasks": []}


def share_offsets(group: str, names: Iterable[str], offset: int) -> Body:
    return {"groupId": group, "topics": each(names, "topicName", partitions=partition(startOffset=offset))}


def share_state(names: Iterable[str], **fields: object) -> Body:
    """A request to the share coordinator."""
    return {"groupId": "$mine", "topics": [{"topicId": f"id:{name}", "partitions": [{"partition": 0, **fields}]} for name in names]}


def add_partitions(session: Session, transactional_id: str, names: Iterable[str]) -> Body:
    transaction = {"transactionalId": transactional_id, **session.producer, "topics": each(names, partitions=[0])}
    return {"transactions": [transaction]} | {f"v3AndBelow{key[0].upper()}{key[1:]}": value for key, value in transaction.items()}


def upsertion(name: str, mechanism: int = 1, iterations: int = 4096) -> Body:
    """A SCRAM credential with the password `secret`."""
    salted = hashlib.pbkdf2_hmac(HASHES.get(mechanism, "sha256"), b"secret", SALT, max(iterations, 1))
    return {"name": name, "mechanism": mechanism, "iterations": iterations, "salt": SALT, "saltedPassword": salted}


def quota(entity: dict[str, str | None], **values: float | None) -> Body:
    """An entry of an AlterClientQuotas request. A value of None removes the quota."""
    ops = [{"key": key, "value": value or 0, "remove": value is None} for key, value in values.items()]
    return {"entity": [{"entityType": kind, "entityName": name} for kind, name in entity.items()], "ops": ops}


def create_topics(session: Session, names: Sequence[str] = OWN_EXISTING) -> None:
    for topic in session.prepare("CreateTopics", 7, **new_topics(names))["topics"]:
        session.node.topic_ids[topic["name"]] = topic["topicId"]


def create_filled_topics(session: Session, names: Sequence[str] = OWN_EXISTING) -> None:
    """Creates topics with one record each."""
    create_topics(session, names)
    session.prepare("ListOffsets", 7, **list_offsets(names))
    session.prepare("Produce", 9, **produce(names, batch()))


def create_groups(session: Session, names: Sequence[str] = OWN_EXISTING) -> None:
    for group in names:
        session.prepare("OffsetCommit", 9, **commit(group, EXISTING))


def create_producer(session: Session, transactional_id: str | None = "$mine") -> None:
    response = session.prepare("InitProducerId", 4, transactionalId=transactional_id, transactionTimeoutMs=600000)
    session.producer = {key: response[key] for key in session.producer}


def begin_transaction(session: Session, transactional_id: str = "$mine") -> None:
    """Starts a transaction that includes the writable topics and the offsets topic."""
    create_producer(session, transactional_id)
    session.prepare("AddPartitionsToTxn", 3, **add_partitions(session, transactional_id, WRITABLE[::2]))
    session.prepare("AddOffsetsToTxn", 3, transactionalId=transactional_id, groupId="$mine", **session.producer)


def create_shared(session: Session) -> None:
    create_filled_topics(session, EXISTING + WRITABLE[::2])
    for key_type in (0, 1):
        session.prepare("FindCoordinator", 3, key="mine", keyType=key_type)
    create_groups(session, EXISTING)
    begin_transaction(session, "mine")
    create_producer(session, "other")
    for group, topics in (("mine-consumer", ["mine"]), ("mine-consumer-of-both", EXISTING), ("other-consumer", ["mine"])):
        create_consumer(session, group, topics)


def create_consumer(session: Session, group: str, topics: list[str]) -> None:
    def heartbeat() -> Body:
        return session.prepare("ConsumerGroupHeartbeat", 1, **join(group, subscribedTopicNames=topics))

    response = poll(heartbeat, lambda response: response["assignment"] and response["assignment"]["topicPartitions"])
    owned = response["assignment"]["topicPartitions"]
    session.prepare(
        "ConsumerGroupHeartbeat", 1, groupId=group, memberId="member", memberEpoch=response["memberEpoch"], topicPartitions=owned
    )


def start_share_coordinator(session: Session) -> None:
    session.prepare("FindCoordinator", 6, coordinatorKeys=[SHARE_KEY], keyType=2)
    session.prepare("ReadShareGroupStateSummary", 1, **share_state(["mine"]))


def create_share_state(session: Session) -> None:
    start_share_coordinator(session)
    session.prepare("InitializeShareGroupState", 0, **share_state(["mine"], stateEpoch=1, startOffset=0))
    # As a partition leader does before its first write. klamm rejects an earlier write.
    session.prepare("ReadShareGroupState", 0, **share_state(["mine"]))


def create_share_groups(session: Session) -> None:
    """Creates empty share groups that start at offset 0 of both topics."""
    start_share_coordinator(session)
    for group in OWN_EXISTING:
        session.prepare("AlterShareGroupOffsets", 0, **share_offsets(group, EXISTING, 0))


def create_share_consumers(session: Session) -> None:
    start_share_coordinator(session)
    for group, topics in (("$mine", ["mine"]), ("$mine-of-both", EXISTING), ("$other", ["mine"])):
        create_share_consumer(session, group, topics)


def create_share_consumer(session: Session, group: str, topics: list[str]) -> None:
    response = session.prepare("ShareGroupHeartbeat", 1, **share_join(group, topics))

    def heartbeat() -> Body:
        nonlocal response
        response = session.prepare("ShareGroupHeartbeat", 1, groupId=group, memberId="member", memberEpoch=response["memberEpoch"])
        return response

    def is_assigned(response: Body) -> object:
        return response["assignment"] and len(response["assignment"]["topicPartitions"]) == len(topics)

    if not is_assigned(response):
        poll(heartbeat, is_assigned)


def create_streams_groups(session: Session) -> None:
    """Creates `$mine` and `$other`, which read `mine`, and a group for each way in which a topology can also use `other`."""
    joins = [*map(streams_join, OWN_EXISTING), *(streams_join(f"$mine-{role}", **topics) for role, topics in STREAMS_ROLES.items())]
    # Kafka describes the partition counts of internal topics only after a second heartbeat that changes the group.
    for request in [*(join | {"processId": "former"} for join in joins), *joins]:
        session.prepare("StreamsGroupHeartbeat", 0, **request)


def share_lags(session: Session) -> object:
    query = each(EXISTING, "topicName", partitions=[0])
    (group,) = session.inspect("DescribeShareGroupOffsets", 1, groups=[{"groupId": "$mine", "topics": query}])["groups"]
    return [{"name": topic["topicName"], "lag": topic["partitions"][0]["lag"]} for topic in group["topics"]]


def share_state_offset(session: Session) -> object:
    return session.inspect("ReadShareGroupStateSummary", 1, **share_state(["mine"]))["results"][0]["partitions"][0]["startOffset"]


def partition_counts(session: Session) -> object:
    session.sync()
    topics = session.inspect("Metadata", 12, topics=each(OWN), allowAutoTopicCreation=False)["topics"]
    return [{"name": topic["name"], "count": len(topic["partitions"])} for topic in topics if topic["partitions"]]


def retention(session: Session) -> object:
    session.sync()
    resources = each(OWN_EXISTING, "resourceName", resourceType=TOPIC, configurationKeys=["retention.ms"])
    results = session.inspect("DescribeConfigs", 4, resources=resources)["results"]
    return [{"name": result["resourceName"], "value": result["configs"][0]["value"]} for result in results]


def start_offsets(session: Session) -> object:
    topics = session.inspect("ListOffsets", 7, **list_offsets(OWN_EXISTING, -2))["topics"]
    return [{"name": topic["name"], "offset": topic["partitions"][0]["offset"]} for topic in topics]


def committed_topics(session: Session) -> object:
    groups = session.inspect("OffsetFetch", 8, groups=each(OWN_EXISTING, "groupId", topics=None))["groups"]
    return [{"groupId": group["groupId"], "topics": [topic["name"] for topic in group["topics"]]} for group in groups]


def transaction_topics(session: Session) -> object:
    (state,) = session.inspect("DescribeTransactions", 0, transactionalIds=["$mine"])["transactionStates"]
    return [topic["topic"] for topic in state["topics"]]


def own_acls(session: Session) -> object:
    session.sync()
    return session.inspect("DescribeAcls", 3, **acl_filter(principalFilter="User:$user"))["resources"]


def own_quotas(session: Session) -> object:
    session.sync()
    return session.inspect("DescribeClientQuotas", 1, components=[{"entityType": "user", "match": "$user"}])["entries"]


def own_credentials(session: Session) -> object:
    session.sync()
    return session.inspect("DescribeUserScramCredentials", 0, users=None)["results"]
