"""Every served API against every set of ACLs that `acls.derived` generates, and against further cases that are listed with the API."""

import functools
import struct
from collections.abc import Callable, Sequence
from typing import Any

import wire

from . import fixtures
from .acls import acl_filter, creation, derived, listed
from .fixtures import BROKER_CONFIG, EXISTING, GROUP, NAMES, OWN, TOPIC, WRITABLE, each, partition, with_ids
from .server import BROKER, CONTROLLER, HOST
from .session import Body, Probe, Session, attempt, poll, schemas

PROBES: list[Probe] = []
BOTH = (BROKER, CONTROLLER)
BATCH = fixtures.batch()
TRANSACTIONAL = 0x10
WRONG_CLUSTER = {"clusterId": "d3JvbmctY2x1c3Rlci1pZA"}
UNKNOWN_BROKER = {"brokerId": 99, "brokerEpoch": 1}
SOME_ID = "00000000-0000-4000-8000-000000000099"
METADATA_TOPIC = "__cluster_metadata"
SECURITY_APIS = (17, 29, 30, 31, 36, 48, 49, 50, 51)


def send(session: Session, api: str, version: int, body: Body) -> Any:
    return session.ask(api, version, **body)


def add(
    title: str,
    versions: Sequence[int],
    needs: str,
    body: Body | Callable[[Session], Body],
    *more: str,
    on: Sequence[str] = (BROKER,),
    before: Callable[[Session], object] | None = None,
    after: Callable[[Session], object] | None = None,
    exchange: Callable[[Session, str, int, Body], object] = send,
) -> None:
    """Adds a probe for each version and listener. `title` starts with the API's name, and `more` lists further cases.

    `before` creates the case's resources. `after` reads them back, which shows whether a rejected request had an effect.
    """
    api = title.split()[0]

    def run(version: int, session: Session) -> object:
        if before and session.user:
            before(session)
        response = exchange(session, api, version, body(session) if callable(body) else body)
        return {"response": response, "afterwards": after(session)} if after and session.user else response

    for listener in on:
        for version in versions:
            name = f"{title} v{version}" + (" on controller" if listener == CONTROLLER else "")
            PROBES.append(Probe(name, functools.partial(run, version), derived(needs) | listed(*more), listener))


# Produce and fetch


def count_appended(session: Session, api: str, version: int, body: Body) -> object:
    def end_offsets() -> Body:
        topics = session.inspect("ListOffsets", 7, **fixtures.list_offsets(WRITABLE[::2]))["topics"]
        return {topic["name"]: topic["partitions"][0]["offset"] for topic in topics}

    start = end_offsets()
    response = send(session, api, version, body)
    return {"response": response, "appended": {name: end - start[name] for name, end in end_offsets().items()}}


def without_acks(session: Session, api: str, version: int, body: Body) -> object:
    """There is no response, so a second request shows whether the connection is still open."""
    session.connected().send(api, version, session.expand(body))
    response = session.ask("ApiVersions", 0)
    return response if isinstance(response, str) else "connection open"


def sequenced(attributes: int, **fields: object) -> Callable[[Session], Body]:
    def body(session: Session) -> Body:
        producer_id, epoch = session.producer.values()
        return fixtures.produce(WRITABLE, fixtures.batch(pid=producer_id, epoch=epoch, seq=0, attributes=attributes), **fields)

    return body


def fetch(names: Sequence[str], offset: int = 0, **fields: object) -> Body:
    return {"topics": with_ids(names, "topic", partitions=[{"partition": 0, "fetchOffset": offset, "partitionMaxBytes": 10000}]), **fields}


def fetch_in_session(session: Session, api: str, version: int, body: Body) -> object:
    full = send(session, api, version, body)
    if isinstance(full, str):
        return full
    return {"full": full, "incremental": session.ask(api, version, sessionId=full["sessionId"], sessionEpoch=1)}


WRITE, READ, DESCRIBE = "Write topic:mine*", "Read topic:mine*", "Describe topic:mine*"
CLUSTER_ACTION = "ClusterAction cluster"
idempotent_producer = functools.partial(fixtures.create_producer, transactional_id=None)

add("Produce", (3, 9, 13), WRITE, fixtures.produce(WRITABLE, BATCH), "All cluster", f"{WRITE}, deny {DESCRIBE}", exchange=count_appended)
add("Produce without acks", [9], WRITE, fixtures.produce(WRITABLE[:1], BATCH, acks=0), exchange=without_acks)
add("Produce with an unused transactional id", [9], WRITE, fixtures.produce(WRITABLE, BATCH, transactionalId="other"))
add("Produce idempotent", [9], WRITE, sequenced(0), "IdempotentWrite cluster", before=idempotent_producer, exchange=count_appended)
IN_TRANSACTION = sequenced(TRANSACTIONAL, transactionalId="$mine")
add(
    "Produce transactional",
    (11, 12),
    f"Write txn:$mine, {WRITE}",
    IN_TRANSACTION,
    before=fixtures.begin_transaction,
    exchange=count_appended,
)
add("Fetch", (4, 12, 13, 18), READ, fetch(NAMES), DESCRIBE, CLUSTER_ACTION)
add("Fetch in a session", (12, 18), READ, fetch(NAMES, 1, sessionEpoch=0), exchange=fetch_in_session)
AS_REPLICA = fetch(["mine-missing", "other"], replicaId=99, replicaState={"replicaId": 99, "replicaEpoch": 1})
add("Fetch as a replica", (12, 18), CLUSTER_ACTION, AS_REPLICA, "All topic:*")
add("ListOffsets", (1, 11), DESCRIBE, fixtures.list_offsets(NAMES), READ, "All cluster")
EPOCHS = {"topics": each(NAMES, "topic", partitions=[{"partition": 0, "leaderEpoch": 0}])}
add("OffsetForLeaderEpoch", (2, 4), DESCRIBE, EPOCHS, CLUSTER_ACTION, f"{CLUSTER_ACTION}, deny All topic:*")
TRUNCATION = {"topics": each(OWN, partitions=partition(offset=1)), "timeoutMs": 5000}
add(
    "DeleteRecords",
    [2],
    "Delete topic:$mine*",
    TRUNCATION,
    "All cluster",
    before=fixtures.create_filled_topics,
    after=fixtures.start_offsets,
)
add("DescribeProducers", [0], READ, {"topics": each([*NAMES, "not valid"], partitionIndexes=[0])})

# Metadata


def api_versions(session: Session, api: str, version: int, body: Body) -> object:
    response = send(session, api, version, body)
    if isinstance(response, str):
        return response
    return {"errorCode": response["errorCode"], "apiKeys": [entry for entry in response["apiKeys"] if entry["apiKey"] in SECURITY_APIS]}


def auto_create(session: Session, api: str, version: int, body: Body) -> object:
    """Repeats the request until every topic that was not rejected exists."""

    def is_settled(response: Any) -> bool:
        return isinstance(response, str) or all(topic["errorCode"] in (0, 29) for topic in response["topics"])

    return poll(lambda: send(session, api, version, body), is_settled, 5)


OPERATIONS = {"allowAutoTopicCreation": False, "includeClusterAuthorizedOperations": True, "includeTopicAuthorizedOperations": True}
SOFTWARE = {"clientSoftwareName": "probe", "clientSoftwareVersion": "1"}
add("ApiVersions", (4, 5), "Describe cluster", SOFTWARE, on=BOTH, exchange=api_versions)
add("ApiVersions for another cluster", [5], "Describe cluster", SOFTWARE | WRONG_CLUSTER | {"nodeId": 1}, on=BOTH, exchange=api_versions)
add("Metadata", (4, 8, 13), DESCRIBE, {"topics": each([*NAMES, "not valid", "__consumer_offsets"]), **OPERATIONS}, "Describe cluster")
add("Metadata by id", [13], DESCRIBE, {"topics": with_ids(NAMES, name=None), **OPERATIONS})
add("Metadata of all topics", [0], DESCRIBE, {"topics": []})
add("Metadata of all topics", (1, 13), DESCRIBE, {"topics": None, **OPERATIONS}, "All cluster", "Read topic:*, deny Describe topic:other")
add(
    "Metadata with auto creation",
    (1, 13),
    "Describe topic:$mine, Create topic:$mine",
    {"topics": each(["$mine", "$other"])},
    "Create cluster",
    "Create cluster, Describe topic:$mine, deny Create topic:$mine",
    after=fixtures.partition_counts,
    exchange=auto_create,
)
add("DescribeTopicPartitions", [0], DESCRIBE, {"topics": each(NAMES)}, "All topic:mine")
add("DescribeTopicPartitions of all topics", [0], DESCRIBE, {"topics": []}, "All cluster")
add("DescribeTopicPartitions with a limit", [0], "Describe topic:other*", {"topics": [], "responsePartitionLimit": 1})
add("DescribeCluster", (0, 2), "Describe cluster", {"includeClusterAuthorizedOperations": True}, "Alter cluster", "All cluster")
add("DescribeCluster", [2], "Alter cluster", {"includeClusterAuthorizedOperations": True, "endpointType": 2}, on=[CONTROLLER])

# Groups


def join_until_assigned(session: Session, api: str, version: int, body: Body) -> object:
    """Kafka resolves a regular expression in the background. Nothing shows that it matched no topic, so the wait is limited."""
    response = send(session, api, version, body)

    def heartbeat() -> Any:
        nonlocal response
        response = session.ask(api, version, groupId=body["groupId"], memberId=body["memberId"], memberEpoch=response["memberEpoch"])
        return response

    def assigned(response: Body) -> Any:
        return response["assignment"]["topicPartitions"] if response["assignment"] else []

    if isinstance(response, str):
        return response
    if not response["errorCode"] and not assigned(response):
        poll(heartbeat, lambda response: response["errorCode"] or assigned(response), 1)
    return {"errorCode": response["errorCode"], "errorMessage": response["errorMessage"], "assigned": assigned(response)}


READ_GROUP, DESCRIBE_GROUP = "Read group:$mine", "Describe group:mine*"
MEMBER = {"groupId": "$mine", "generationId": 1, "memberId": "unknown"}
GROUPS = [*NAMES, "mine-consumer", "mine-consumer-of-both", "other-consumer"]
WITH_GROUPS: Body = {"before": fixtures.create_groups, "after": fixtures.committed_topics}

for kind, key_type in (("group", 0), ("txn", 1)):
    add(f"FindCoordinator of a {kind}", range(key_type, 4), f"Describe {kind}:mine", {"key": "mine", "keyType": key_type})
    add(f"FindCoordinator of a {kind}", (4, 6), f"Describe {kind}:mine*", {"coordinatorKeys": NAMES, "keyType": key_type}, "All cluster")
add("OffsetCommit", (2, 9, 10), f"{READ_GROUP}, {READ}", fixtures.commit("$mine", NAMES), after=fixtures.committed_topics)
for title, wanted in (("OffsetFetch", NAMES), ("OffsetFetch of all topics", None)):
    old = {"groupId": "mine", "topics": wanted and each(wanted, partitionIndexes=[0])}
    add(title, (1, 2, 7) if wanted else (2, 7), f"{DESCRIBE_GROUP}, {DESCRIBE}", old)
    add(
        title,
        (8, 10),
        f"{DESCRIBE_GROUP}, {DESCRIBE}",
        {"groups": each(NAMES, "groupId", topics=wanted and with_ids(wanted, partitionIndexes=[0]))},
    )
JOIN = {"groupId": "$mine", "sessionTimeoutMs": 60000, "rebalanceTimeoutMs": 60000, "protocolType": "probe", "protocols": each(["range"])}
add("JoinGroup", (0, 5, 9), READ_GROUP, JOIN)
add("Heartbeat", (0, 4), READ_GROUP, MEMBER, before=fixtures.create_groups)
add("SyncGroup", (0, 5), READ_GROUP, MEMBER | {"protocolType": "probe", "protocolName": "range"}, before=fixtures.create_groups)
LEAVE = {"groupId": "$mine", "memberId": "unknown", "members": [{"memberId": "unknown"}]}
add("LeaveGroup", (0, 5), READ_GROUP, LEAVE, before=fixtures.create_groups)
add("DescribeGroups", (0, 5, 6), DESCRIBE_GROUP, {"groups": NAMES, "includeAuthorizedOperations": True}, "All group:mine", "All cluster")
add("ListGroups", (0, 5), DESCRIBE_GROUP, {}, "Read group:other", "Describe cluster", "Describe cluster, deny All group:*")
add("DeleteGroups", (0, 2, 3), "Delete group:$mine*", {"groupsNames": OWN}, "All cluster", **WITH_GROUPS)
for title, group in (("OffsetDelete", "$mine"), ("OffsetDelete of a missing group", "$mine-missing")):
    add(title, [0], f"Delete group:{group}, {READ}", {"groupId": group, "topics": each(NAMES, partitions=partition())}, **WITH_GROUPS)
for title, subscription in (("", NAMES[:2]), (" for two topics", EXISTING), (" with a missing topic", ["mine", "other-missing"])):
    heartbeat = fixtures.join("$mine", subscribedTopicNames=subscription)
    add(f"ConsumerGroupHeartbeat{title}", [1] if title else (0, 1), f"{READ_GROUP}, {DESCRIBE}", heartbeat, exchange=join_until_assigned)
PROBES.append(
    Probe(
        "ConsumerGroupHeartbeat with a regular expression v1",
        lambda session: join_until_assigned(
            session, "ConsumerGroupHeartbeat", 1, fixtures.join("$mine", subscribedTopicRegex="mine|other")
        ),
        listed(DESCRIBE, READ_GROUP, *(f"{READ_GROUP}, {acls}" for acls in (DESCRIBE, "Read topic:*", f"Read topic:*, deny {DESCRIBE}"))),
    )
)
add("ConsumerGroupDescribe", (0, 1), f"{DESCRIBE_GROUP}, {DESCRIBE}", {"groupIds": GROUPS, "includeAuthorizedOperations": True})

# Transactions


def in_transaction(**fields: object) -> Callable[[Session], Body]:
    return lambda session: {"transactionalId": "$mine", **session.producer, **fields}


WRITE_TXN = "Write txn:$mine"
WITH_PRODUCER: Body = {"before": fixtures.create_producer, "after": fixtures.transaction_topics}

add("InitProducerId transactional", (0, 5), WRITE_TXN, {"transactionalId": "$mine", "transactionTimeoutMs": 60000}, "All cluster")
add(
    "InitProducerId idempotent",
    (0, 5),
    "IdempotentWrite cluster",
    {"transactionalId": None},
    *("Write topic:mine-missing", "All topic:mine*", "Write topic:*", "Read topic:*", "Write txn:*"),
    "Write topic:mine, deny IdempotentWrite cluster",
    "Write topic:mine from 127.0.0.2",
    *(f"Write topic:mine from {hosts}" for hosts in ("127.0.0.0/8", "10.0.0.0/8")),
    "Write topic:mine, deny Write topic:mine from 127.0.0.0/8",
    "Write topic:mine, deny Write topic:mine",
    "Write topic:mine, deny All topic:mi*",
    "Write topic:mine, deny Write topic:*",
    "Write topic:mine*, deny Write topic:mine",
    "Write topic:mine*, deny Write topic:mine*",
    "Write topic:mi*, deny Write topic:mine*",
    "Write topic:*, deny Write topic:mine*",
    "Write topic:mine, Write topic:other, deny Write topic:mine",
)
for title, topics in (("", WRITABLE[:1]), (" for several topics", WRITABLE), (" for an internal topic", ["__consumer_offsets"])):
    additions = functools.partial(fixtures.add_partitions, transactional_id="$mine", names=topics)
    add(f"AddPartitionsToTxn{title}", [3] if title else (0, 3), f"{WRITE_TXN}, {WRITE}", additions, **WITH_PRODUCER)
additions = functools.partial(fixtures.add_partitions, transactional_id="$mine", names=WRITABLE[::2])
add("AddPartitionsToTxn", (4, 5), CLUSTER_ACTION, additions, "All txn:*, All topic:*", **WITH_PRODUCER)
add("AddOffsetsToTxn", (0, 4), f"{WRITE_TXN}, {READ_GROUP}", in_transaction(groupId="$mine"), **WITH_PRODUCER)
add("EndTxn", (0, 5), WRITE_TXN, in_transaction(committed=True), before=fixtures.begin_transaction)
OFFSETS = in_transaction(groupId="$mine", topics=with_ids(NAMES, partitions=partition(committedOffset=1)))
add("TxnOffsetCommit", (0, 5, 6), f"{WRITE_TXN}, {READ_GROUP}, {READ}", OFFSETS, before=fixtures.begin_transaction)
MARKERS = {"markers": [{"producerId": 999999, "topics": each(["mine-missing"], partitionIndexes=[0])}]}
add(
    "WriteTxnMarkers",
    (1, 2),
    CLUSTER_ACTION,
    MARKERS,
    "Alter cluster",
    "All cluster, deny Alter cluster, deny ClusterAction cluster",
    WRITE,
)
add("DescribeTransactions", [0], f"Describe txn:mine*, {DESCRIBE}", {"transactionalIds": NAMES})
add("ListTransactions", (0, 2), "Describe txn:mine*", {}, "Write txn:other", "All cluster")

# Topics and configs

CREATE, DELETE = "Create topic:$mine*", "Delete topic:$mine*"
WITH_TOPICS: Body = {"before": fixtures.create_topics, "after": fixtures.partition_counts}
TIMEOUT = {"timeoutMs": 5000}

for listener, versions in ((BROKER, (2, 7)), (CONTROLLER, (7,))):
    creations = fixtures.new_topics(["$mine", "$other", "other", "other-twice", "other-twice", METADATA_TOPIC])
    more = (f"{CREATE}, DescribeConfigs topic:$mine", "Create cluster, deny All topic:*")
    add("CreateTopics", versions, CREATE, creations, *more, on=[listener], after=fixtures.partition_counts)
add("CreateTopics for an existing topic", [7], "Create topic:mine*", fixtures.new_topics(NAMES) | {"validateOnly": True})
add("DeleteTopics", (1, 5), DELETE, {"topicNames": OWN, **TIMEOUT}, f"{DELETE}, deny Describe topic:$mine*", **WITH_TOPICS)
add("DeleteTopics", [6], DELETE, {"topics": each(OWN), **TIMEOUT}, "Delete cluster", on=BOTH, **WITH_TOPICS)
add(
    "DeleteTopics by id",
    [6],
    DELETE,
    {"topics": with_ids(OWN, name=None), **TIMEOUT},
    f"{DELETE}, deny Describe topic:$mine*",
    **WITH_TOPICS,
)
GROWTH = {"topics": each(OWN, count=2, assignments=None), **TIMEOUT}
add("CreatePartitions", [3], "Alter topic:$mine*", GROWTH, "All cluster", on=BOTH, **WITH_TOPICS)

for title, resource_type, names, resource, key in (
    ("topics", TOPIC, NAMES, "topic:mine*", "retention.ms"),
    ("a broker", BROKER_CONFIG, ["1"], "cluster", "log.retention.ms"),
    ("groups", GROUP, EXISTING, "group:mine*", "consumer.session.timeout.ms"),
):
    resources = each(names, "resourceName", resourceType=resource_type, configurationKeys=None)
    add(f"DescribeConfigs of {title}", [4], f"DescribeConfigs {resource}", {"resources": resources}, f"AlterConfigs {resource}", on=BOTH)
    resources = each(names, "resourceName", resourceType=resource_type, configs=each([key], value="600000"))
    for api, version in (("AlterConfigs", 2), ("IncrementalAlterConfigs", 1)):
        add(f"{api} validating {title}", [version], f"AlterConfigs {resource}", {"resources": resources, "validateOnly": True}, on=BOTH)
for api, version in (("AlterConfigs", 0), ("IncrementalAlterConfigs", 0)):
    change = {"resources": each(OWN, "resourceName", resourceType=TOPIC, configs=each(["retention.ms"], value="600000"))}
    add(api, [version], "AlterConfigs topic:$mine*", change, "All cluster", before=fixtures.create_topics, after=fixtures.retention)
add("ListConfigResources", (0, 1), "DescribeConfigs cluster", {"resourceTypes": [TOPIC]}, "All topic:*")


def error_code(session: Session, api: str, version: int, body: Body) -> object:
    response = send(session, api, version, body)
    return response if isinstance(response, str) else response["errorCode"]


# No ACL is needed.
add("GetTelemetrySubscriptions", [0], "Describe cluster", {"clientInstanceId": "0"}, exchange=error_code)
add("PushTelemetry", [0], "Describe cluster", {"clientInstanceId": "0", "metrics": b""}, exchange=error_code)

# Cluster administration. The requests change nothing when they are authorized.

ALTER_CLUSTER, DESCRIBE_CLUSTER = "Alter cluster", "Describe cluster"
MOVE = {"dirs": [{"path": "/no-such-log-directory", "topics": each(["mine"], partitions=[0])}]}
add("AlterReplicaLogDirs", [2], ALTER_CLUSTER, MOVE, "All topic:*")
add("DescribeLogDirs", (1, 3, 5), DESCRIBE_CLUSTER, {"topics": each(EXISTING, "topic", partitions=[0])}, "All topic:*")
add("ElectLeaders", (0, 2), ALTER_CLUSTER, {"topicPartitions": each(NAMES[:2], "topic", partitions=[0])}, "All topic:*", on=BOTH)
add(
    "AlterPartitionReassignments",
    (0, 1),
    ALTER_CLUSTER,
    {"topics": each(NAMES[:2], partitions=partition(replicas=[1]))},
    "All topic:*",
    on=BOTH,
)
add("ListPartitionReassignments", [0], DESCRIBE_CLUSTER, {"topics": each(NAMES[:2], partitionIndexes=[0])}, "All topic:*", on=BOTH)
UPGRADE = {"featureUpdates": [{"feature": "group.version", "maxVersionLevel": 1}], "validateOnly": True}
add("UpdateFeatures", (1, 2), ALTER_CLUSTER, UPGRADE, on=BOTH)
add("UnregisterBroker", [0], ALTER_CLUSTER, {"brokerId": 99}, on=BOTH)
add("UnregisterController", [0], ALTER_CLUSTER, {"controllerId": 99}, on=BOTH)
QUORUM = {"topics": each([METADATA_TOPIC], "topicName", partitions=partition())}
add("DescribeQuorum", (0, 2), DESCRIBE_CLUSTER, QUORUM, on=BOTH)
VOTER = {**WRONG_CLUSTER, "voterId": 99, "voterDirectoryId": SOME_ID}
add("AddRaftVoter", (0, 1), ALTER_CLUSTER, VOTER | TIMEOUT, on=BOTH)
add("RemoveRaftVoter", [0], ALTER_CLUSTER, VOTER, on=BOTH)

# Security administration


def create_acl(session: Session) -> None:
    session.prepare("CreateAcls", 3, creations=[creation("Read topic:$mine")])
    session.sync()


def create_quota(session: Session) -> None:
    session.prepare("AlterClientQuotas", 1, **QUOTA)
    session.sync()


def create_credential(session: Session) -> None:
    session.prepare("AlterUserScramCredentials", 0, **CREDENTIAL)
    session.sync()


OWN_ACLS = acl_filter(principalFilter="User:$user")
QUOTA = {"entries": [fixtures.quota({"user": "$user"}, producer_byte_rate=1000)]}
CREDENTIAL = {"upsertions": [fixtures.upsertion("$user")]}

add("SaslHandshake", (0, 1), DESCRIBE_CLUSTER, {"mechanism": "PLAIN"}, on=BOTH)
add("SaslAuthenticate", (0, 2), DESCRIBE_CLUSTER, {"authBytes": b"\0user\0password"}, on=BOTH)
add("DescribeAcls", [3], DESCRIBE_CLUSTER, OWN_ACLS, ALTER_CLUSTER, on=BOTH, before=create_acl)
NEW_ACLS = {"creations": [creation("Read topic:$mine"), creation("Read topic:$mine") | {"resourceName": ""}]}
add("CreateAcls", [3], ALTER_CLUSTER, NEW_ACLS, "All topic:*", on=BOTH, after=fixtures.own_acls)
add("DeleteAcls", [3], ALTER_CLUSTER, {"filters": [OWN_ACLS]}, on=BOTH, before=create_acl, after=fixtures.own_acls)
add("DescribeClientQuotas", (0, 1), "DescribeConfigs cluster", {"components": []}, "AlterConfigs cluster", before=create_quota)
add("AlterClientQuotas", [1], "AlterConfigs cluster", QUOTA, on=BOTH, after=fixtures.own_quotas)
add("DescribeUserScramCredentials", [0], DESCRIBE_CLUSTER, {"users": each(["$user", "$missing"])}, on=BOTH, before=create_credential)
add("AlterUserScramCredentials", [0], ALTER_CLUSTER, CREDENTIAL, on=BOTH, after=fixtures.own_credentials)

# Share groups. They follow the probes that list all topics, because the first of them creates `__share_group_state`.


def share_request(names: Sequence[str], epoch: int, **fields: object) -> Body:
    topics = [{"topicId": f"id:{name}", "partitions": partition(**fields)} for name in names]
    return {"groupId": "$mine", "memberId": "member", "shareSessionEpoch": epoch, "topics": topics}


def acquire(session: Session, version: int, name: str) -> Any:
    """Opens a session for one topic. With several, Kafka responds as soon as the first of them has loaded its state."""
    request = share_request([name], 0) | {"memberId": name, "maxWaitMs": 5000, "minBytes": 1, "maxRecords": 10, "batchSize": 10}
    return session.ask("ShareFetch", version, **request)


def acquire_each(session: Session, api: str, version: int, body: Body) -> object:
    return {name: acquire(session, version, name) for name in body["names"]}


def acknowledge(session: Session, api: str, version: int, body: Body) -> object:
    acquire(session, version, "mine")
    return send(session, api, version, body | {"memberId": "mine"})


WITH_SHARE_GROUPS: Body = {"before": fixtures.create_share_groups, "after": fixtures.share_lags}
WITH_SHARE_COORDINATOR: Body = {"before": fixtures.start_share_coordinator}
DESCRIBE_OWN_GROUP = "Describe group:$mine*"

SHARE_KEYS = {"coordinatorKeys": [fixtures.SHARE_KEY, "malformed"], "keyType": 2}
add("FindCoordinator of a share partition", (5, 6), CLUSTER_ACTION, SHARE_KEYS, "All group:*, All topic:*", **WITH_SHARE_COORDINATOR)
for title, subscription in (("", NAMES[:2]), (" with a missing topic", ["mine", "other-missing"])):
    heartbeat = fixtures.share_join("$mine", subscription)
    add(f"ShareGroupHeartbeat{title}", [1], f"{READ_GROUP}, {DESCRIBE}", heartbeat, exchange=join_until_assigned, **WITH_SHARE_COORDINATOR)
SHARE_GROUPS = {"groupIds": [*OWN, "$mine-of-both"], "includeAuthorizedOperations": True}
add("ShareGroupDescribe", [1], f"{DESCRIBE_OWN_GROUP}, {DESCRIBE}", SHARE_GROUPS, before=fixtures.create_share_consumers)
add("ShareFetch", (1, 2), f"{READ_GROUP}, {READ}", {"names": EXISTING}, before=fixtures.create_share_groups, exchange=acquire_each)
ACCEPT = [{"firstOffset": 0, "lastOffset": 0, "acknowledgeTypes": [1]}]
for title, epoch in (("ShareAcknowledge", 1), ("ShareFetch with acknowledgements", -1)):
    acknowledgements = share_request(EXISTING, epoch, acknowledgementBatches=ACCEPT)
    add(title, [2], f"{READ_GROUP}, {READ}", acknowledgements, exchange=acknowledge, **WITH_SHARE_GROUPS)
for title, wanted in (("DescribeShareGroupOffsets", NAMES), ("DescribeShareGroupOffsets of all topics", None)):
    query = {"groups": each(OWN, "groupId", topics=wanted and each(wanted, "topicName", partitions=[0]))}
    add(title, [1], f"{DESCRIBE_OWN_GROUP}, {DESCRIBE}", query, before=fixtures.create_share_groups)
add("AlterShareGroupOffsets", [0], f"{READ_GROUP}, {READ}", fixtures.share_offsets("$mine", NAMES, 1), **WITH_SHARE_GROUPS)
SHARE_DELETION = {"groupId": "$mine", "topics": each(NAMES, "topicName")}
add("DeleteShareGroupOffsets", [0], f"Delete group:$mine, {READ}", SHARE_DELETION, **WITH_SHARE_GROUPS)

WITH_SHARE_STATE: Body = {"before": fixtures.create_share_state, "after": fixtures.share_state_offset}
SHARE_STATE: list[tuple[str, int, Body]] = [
    ("InitializeShareGroupState", 0, {"stateEpoch": 2, "startOffset": 1}),
    ("ReadShareGroupState", 0, {}),
    ("WriteShareGroupState", 1, {"stateEpoch": 1, "startOffset": 1}),
    ("DeleteShareGroupState", 0, {}),
    ("ReadShareGroupStateSummary", 1, {}),
]
for api, version, fields in SHARE_STATE:
    add(api, [version], CLUSTER_ACTION, fixtures.share_state(NAMES[:2], **fields), "All group:*, All topic:*", **WITH_SHARE_STATE)

# Streams groups


def streams_heartbeat(session: Session, api: str, version: int, body: Body) -> Any:
    """Reduces each status to its code, and to whether its text mentions authorization."""
    response = send(session, api, version, body)
    if isinstance(response, str):
        return response
    del response["endpointInformationEpoch"]
    for status in response["status"] or []:
        status["statusDetail"] = "authoriz" in status["statusDetail"].lower()
    return response


def join_until_created(session: Session, api: str, version: int, body: Body) -> object:
    """The internal topics are created in the background, unless the status says that the user may not create them."""
    first = streams_heartbeat(session, api, version, body)
    if isinstance(first, str) or first["errorCode"] or any(status["statusDetail"] for status in first["status"]):
        return {"first": first}
    last = poll(lambda: streams_heartbeat(session, api, version, body), lambda response: not response["status"], 5)
    return {"first": first, "last": last}


def heartbeat_as_member(session: Session, api: str, version: int, body: Body) -> object:
    """A super user joins with `body`. The heartbeat of the case's user then has no topology."""
    epoch = session.prepare(api, version, **body)["memberEpoch"]
    owned = {"activeTasks": [{"subtopologyId": "0", "partitions": [0]}], "standbyTasks": [], "warmupTasks": []}
    return streams_heartbeat(session, api, version, {"groupId": "$mine", "memberId": "member", "memberEpoch": epoch, **owned})


STREAMS_JOIN = f"{READ_GROUP}, {DESCRIBE}"
add("StreamsGroupHeartbeat", (0, 1), STREAMS_JOIN, fixtures.streams_join("$mine"), exchange=streams_heartbeat)
add("StreamsGroupHeartbeat of a member", [0], READ_GROUP, fixtures.streams_join("$mine"), exchange=heartbeat_as_member)
for role, used in fixtures.STREAMS_ROLES.items():
    heartbeat = fixtures.streams_join("$mine", **used)
    add(f"StreamsGroupHeartbeat with a {role} topic", [0], f"{STREAMS_JOIN}, Describe topic:other", heartbeat, exchange=streams_heartbeat)
for title, source in (("a missing", "mine-missing"), ("an invalid", "not valid"), ("a reserved", "__consumer_offsets")):
    heartbeat = fixtures.streams_join("$mine", [source])
    add(f"StreamsGroupHeartbeat with {title} topic", [0], STREAMS_JOIN, heartbeat, exchange=streams_heartbeat)
DESCRIBE_INTERNAL = f"{STREAMS_JOIN}, Describe topic:$*"
add(
    "StreamsGroupHeartbeat that creates topics",
    [0],
    f"{DESCRIBE_INTERNAL}, Create topic:$mine, Create topic:$other",
    fixtures.streams_join("$mine", stateChangelogTopics=each(["$mine"]), repartitionSourceTopics=each(["$other"], partitions=2)),
    f"{DESCRIBE_INTERNAL}, Create cluster",
    f"{DESCRIBE_INTERNAL}, Create cluster, deny Create topic:*",
    after=fixtures.partition_counts,
    exchange=join_until_created,
)
add(
    "StreamsGroupDescribe",
    (0, 1),
    f"{DESCRIBE_OWN_GROUP}, {DESCRIBE}",
    {"groupIds": [*OWN, *(f"$mine-{role}" for role in fixtures.STREAMS_ROLES)], "includeAuthorizedOperations": True},
    "All group:$mine*, Describe topic:*",
    before=fixtures.create_streams_groups,
)
add("StreamsGroupTopologyDescriptionUpdate", [0], READ_GROUP, {"groupId": "$mine", "memberId": "member"})

# Requests between nodes. They name another cluster or an unknown broker, so they change nothing when they are authorized.


def forward(session: Session, api: str, version: int, body: Body) -> object:
    """Wraps a CreateTopics request of the user `$client` at 127.0.0.2 in an envelope."""
    connection = session.connected()
    request = wire.Message(schemas().request("CreateTopics"), 4).encode(session.expand(body))
    principal = wire.Message(schemas().by_name["DefaultPrincipalData"], 0).encode(session.expand({"type": "User", "name": "$client"}))
    envelope = {
        "requestData": connection.header(schemas().key_of["CreateTopics"], 4, False) + request,
        "requestPrincipal": struct.pack(">h", 0) + principal,
        "clientHostAddress": bytes([127, 0, 0, 2]),
    }
    response = attempt(lambda: connection.ask(api, version, **envelope))
    if not isinstance(response, str) and response["responseData"]:
        response["responseData"] = wire.Message(schemas().response("CreateTopics"), 4).decode(response["responseData"][4:])
    return response


def register_controller(session: Session) -> Body:
    """Kafka accepts any registration, so this probe runs last."""
    listeners = [{"name": "CONTROLLER", "host": HOST, "port": session.node.ports[CONTROLLER], "securityProtocol": 2}]
    features = [{"name": "metadata.version", "minSupportedVersion": 7, "maxSupportedVersion": 33}]
    return {"controllerId": 99, "incarnationId": SOME_ID, "listeners": listeners, "features": features}


INTERNAL: list[tuple[str, Sequence[int], Body]] = [
    ("Fetch", (12, 18), WRONG_CLUSTER | fetch([METADATA_TOPIC])),
    ("Vote", (0, 2), WRONG_CLUSTER | QUORUM),
    ("BeginQuorumEpoch", (0, 1), WRONG_CLUSTER | QUORUM),
    ("EndQuorumEpoch", (0, 1), WRONG_CLUSTER | QUORUM),
    ("FetchSnapshot", (0, 1), {**WRONG_CLUSTER, "topics": each([METADATA_TOPIC], partitions=[{"partition": 0}])}),
    ("UpdateRaftVoter", [0], VOTER),
    ("AlterPartition", (2, 3), {**UNKNOWN_BROKER, "topics": each(["id:mine"], "topicId", partitions=partition())}),
    ("BrokerRegistration", (0, 4), {**WRONG_CLUSTER, "brokerId": 99, "incarnationId": SOME_ID}),
    ("BrokerHeartbeat", (0, 2), UNKNOWN_BROKER),
    ("AllocateProducerIds", [0], UNKNOWN_BROKER),
    ("AssignReplicasToDirs", [0], UNKNOWN_BROKER),
]
for api, internal_versions, request in INTERNAL:
    add(api, internal_versions, CLUSTER_ACTION, request, on=[CONTROLLER])
add(
    "Envelope",
    [0],
    f"{CLUSTER_ACTION}, Create topic:$mine from 127.0.0.2 for $client",
    fixtures.new_topics(["$mine"]) | {"validateOnly": True},
    "All cluster",
    f"{CLUSTER_ACTION}, Create topic:$mine from 127.0.0.1 for $client",
    *(f"{CLUSTER_ACTION}, Create topic:$mine from {hosts} for $client" for hosts in ("127.0.0.2/31", "127.0.0.0/31")),
    on=[CONTROLLER],
    exchange=forward,
)
add("ControllerRegistration", [0], CLUSTER_ACTION, register_controller, on=[CONTROLLER])
