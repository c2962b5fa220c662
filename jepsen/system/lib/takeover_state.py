"""Reads everything that clients can see of a cluster, and compares two such readings."""

import hashlib
import itertools
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

import harness
import transactions
from cluster import Cluster
from harness import Body, CheckError, accepted, require, retry
from takeover_clients import Partition
from takeover_cluster import BROKERS

# Values by a description of what was asked.
State = dict[str, Any]

PLAIN, BULK = "plain", "bulk"
SHARE_GROUP, SHARE_TOPIC = "share-group", "shared"
ISOLATION_LEVELS = {"read_uncommitted": 0, "read_committed": 1}
GROUP_RESOURCE = 32
# ConfigSource: set for a topic, a broker, all brokers or a group.
DYNAMIC_SOURCES = (1, 2, 3, 8)
EARLIEST, LATEST = -2, -1
ANY = 1
UNSTABLE_OFFSET_COMMIT = 88


class Record(NamedTuple):
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None


class Digest:
    """Stands in for the records of a partition that is too large to keep in memory."""

    def __init__(self) -> None:
        self.count, self.hash = 0, hashlib.sha256()

    def append(self, record: Record) -> None:
        self.count += 1
        self.hash.update(repr(record[:3]).encode() + (record.value or b""))

    def __str__(self) -> str:
        return f"{self.count} records with SHA-256 {self.hash.hexdigest()}"


def label(partition: Partition) -> str:
    return "{}-{}".format(*partition)


def pick(body: Body, *keys: str) -> Body:
    return {key: body[key] for key in keys}


def topics(cluster: Cluster, node: int | None = None) -> list[Body]:
    return [accepted(topic) for topic in cluster.ask(node, "Metadata", 12, topics=None)["topics"]]


def leaders(cluster: Cluster) -> dict[Partition, int]:
    found = {(topic["name"], each["partitionIndex"]): each["leaderId"] for topic in topics(cluster) for each in topic["partitions"]}
    require(all(leader >= 0 for leader in found.values()), f"no leader for {[label(key) for key in found if found[key] < 0]}")
    return found


def is_internal(topic: str) -> bool:
    return topic.startswith("__")


def list_offset(cluster: Cluster, leader: int, partition: Partition, timestamp: int, isolation: int = 0) -> int:
    request = [{"name": partition[0], "partitions": [{"partitionIndex": partition[1], "timestamp": timestamp}]}]
    response = cluster.ask(leader, "ListOffsets", 7, replicaId=-1, isolationLevel=isolation, topics=request)["topics"][0]["partitions"][0]
    require(response["errorCode"] == 0, f"error code {response['errorCode']} for {label(partition)} from broker {leader}")
    return int(response["offset"])


def end_offsets(cluster: Cluster) -> dict[Partition, int]:
    return {partition: list_offset(cluster, leader, partition, LATEST) for partition, leader in leaders(cluster).items()}


def configs(cluster: Cluster, node: int, resource: int, name: str) -> dict[str, object]:
    request = [{"resourceType": resource, "resourceName": name, "configurationKeys": None}]
    entries = accepted(cluster.ask(node, "DescribeConfigs", 4, resources=request)["results"][0])["configs"]
    return {entry["name"]: (entry["value"], entry["configSource"]) for entry in entries if entry["configSource"] in DYNAMIC_SOURCES}


def read_metadata(cluster: Cluster, node: int) -> Iterator[tuple[str, object]]:
    description = accepted(cluster.ask(node, "DescribeCluster", 0))
    yield "cluster id", description["clusterId"]
    yield "brokers", sorted((broker["brokerId"], broker["host"], broker["port"]) for broker in description["brokers"])
    versions = accepted(cluster.ask(node, "ApiVersions", 4, clientSoftwareName="check", clientSoftwareVersion="1"))
    yield "feature levels", {each["name"]: each["maxVersionLevel"] for each in versions["finalizedFeatures"] if each["maxVersionLevel"]}
    for topic in topics(cluster, node):
        replicas = {each["partitionIndex"]: each["replicaNodes"] for each in topic["partitions"]}
        yield f"topic {topic['name']}", pick(topic, "topicId", "isInternal") | {"replicas": replicas}
        yield f"configs of topic {topic['name']}", configs(cluster, node, harness.TOPIC_RESOURCE, topic["name"])
    yield "configs of this broker", configs(cluster, node, harness.BROKER_RESOURCE, str(node))
    yield "configs of all brokers", configs(cluster, node, harness.BROKER_RESOURCE, "")

    query: Body = dict.fromkeys(("resourceTypeFilter", "patternTypeFilter", "operation", "permissionType"), ANY)
    query |= dict.fromkeys(("resourceNameFilter", "principalFilter", "hostFilter"))
    for resource in accepted(cluster.ask(node, "DescribeAcls", 3, **query))["resources"]:
        name = "{resourceName} (type {resourceType}, pattern {patternType})".format(**resource)
        yield f"ACLs of {name}", sorted(tuple(acl.values()) for acl in resource["acls"])
    for user in accepted(cluster.ask(node, "DescribeUserScramCredentials", 0, users=None))["results"]:
        yield f"user {user['user']}", {each["mechanism"]: each["iterations"] for each in accepted(user)["credentialInfos"]}
    for entry in accepted(cluster.ask(node, "DescribeClientQuotas", 1, components=[]))["entries"]:
        entity = sorted(f"{each['entityType']}={each['entityName']}" for each in entry["entity"])
        yield f"quotas of {','.join(entity)}", {each["key"]: each["value"] for each in entry["values"]}


def read_partitions(cluster: Cluster) -> Iterator[tuple[str, object]]:
    for partition, leader in leaders(cluster).items():
        if is_internal(partition[0]):
            continue
        name = label(partition)
        yield f"start offset of {name}", list_offset(cluster, leader, partition, EARLIEST)
        for level, code in ISOLATION_LEVELS.items():
            yield f"end offset of {name} with {level}", list_offset(cluster, leader, partition, LATEST, code)
        response = cluster.ask(leader, "DescribeProducers", 0, topics=[{"name": partition[0], "partitionIndexes": [partition[1]]}])
        for producer in accepted(response["topics"][0]["partitions"][0])["activeProducers"]:
            yield f"producer {producer['producerId']} in {name}", pick(producer, "producerEpoch", "lastSequence", "currentTxnStartOffset")


def committed_offsets(cluster: Cluster, node: int, group: str, require_stable: bool) -> dict[str, object]:
    # A request for all partitions omits those that have only a pending offset.
    request = [{"name": PLAIN, "partitionIndexes": [0]}] if require_stable else None
    response = accepted(cluster.ask(node, "OffsetFetch", 7, groupId=group, topics=request, requireStable=require_stable))
    offsets: dict[str, object] = {}
    for topic in response["topics"]:
        for each in topic["partitions"]:
            is_pending = each["errorCode"] == UNSTABLE_OFFSET_COMMIT
            value = "pending" if is_pending else (accepted(each)["committedOffset"], each["metadata"])
            offsets[label((topic["name"], each["partitionIndex"]))] = value
    return offsets


def read_share_group(cluster: Cluster, node: int, name: str) -> Iterator[tuple[str, object]]:
    (group,) = cluster.ask(node, "DescribeShareGroupOffsets", 1, groups=[{"groupId": name, "topics": None}])["groups"]
    partitions = {(topic["topicName"], each["partitionIndex"]): each for topic in accepted(group)["topics"] for each in topic["partitions"]}
    yield f"start offsets of group {name}", {label(key): accepted(each)["startOffset"] for key, each in partitions.items()}
    yield f"lag of group {name}", {label(key): each["lag"] for key, each in partitions.items()}
    yield f"configs of group {name}", configs(cluster, node, GROUP_RESOURCE, name)
    members = accepted(cluster.ask(node, "ShareGroupDescribe", 1, groupIds=[name])["groups"][0])["members"]
    fields = ("memberId", "clientId", "memberEpoch", "subscribedTopicNames", "assignment")
    yield f"members of group {name}", [pick(member, *fields) for member in members]


def read_coordinator(cluster: Cluster, node: int) -> Iterator[tuple[str, object]]:
    for group in accepted(cluster.ask(node, "ListGroups", 5))["groups"]:
        name, kind = group["groupId"], group["groupType"].lower()
        yield f"group {name}", (kind, group["protocolType"], group["groupState"])
        if kind == "share":
            yield from read_share_group(cluster, node, name)
            continue
        yield f"offsets of group {name}", committed_offsets(cluster, node, name, False)
        yield f"stable offsets of group {name}", committed_offsets(cluster, node, name, True)
        if kind == "classic":
            members = accepted(cluster.ask(node, "DescribeGroups", 5, groups=[name])["groups"][0])["members"]
            fields = ("memberId", "clientId", "memberMetadata", "memberAssignment")
        else:
            members = accepted(cluster.ask(node, "ConsumerGroupDescribe", 0, groupIds=[name])["groups"][0])["members"]
            fields = ("memberId", "clientId", "memberEpoch", "subscribedTopicNames")
        yield f"members of group {name}", [pick(member, *fields) for member in members]
    for listed in accepted(cluster.ask(node, "ListTransactions", 0))["transactionStates"]:
        description = transactions.describe(cluster, listed["transactionalId"])
        description["topics"] = {topic["topic"]: sorted(topic["partitions"]) for topic in description["topics"]}
        yield f"transaction {listed['transactionalId']}", description


def read_records(cluster: Cluster, partitions: Iterable[Partition], level: str) -> State:
    logs: dict[Partition, list[Record] | Digest] = {partition: Digest() if partition[0] == BULK else [] for partition in partitions}
    config = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "error"}
    config |= {"isolation.level": level, "check.crcs": True, "fetch.wait.max.ms": 50, "fetch.queue.backoff.ms": 10}
    consumer = Consumer(cluster.librdkafka_config() | config)
    try:
        consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in logs])
        remaining = set(logs)
        while remaining:
            if (message := consumer.poll(60)) is None:
                raise CheckError(f"reading with {level}: no response for {sorted(remaining)}")
            partition, error = (message.topic() or "", message.partition() or 0), message.error()
            if error is None:
                logs[partition].append(Record(message.offset() or 0, message.timestamp()[1], message.key(), message.value()))
            elif error.code() == KafkaError._PARTITION_EOF:
                remaining.discard(partition)
            else:
                raise CheckError(f"reading {label(partition)} with {level}: {error}")
    finally:
        consumer.close()
    return {f"records of {label(partition)} with {level}": log if isinstance(log, list) else str(log) for partition, log in logs.items()}


def read(cluster: Cluster) -> State:
    """The state of the features that both Kafka and klamm serve."""

    def ask_brokers() -> State:
        state = {f"{key} on broker {node}": value for node in BROKERS for key, value in read_metadata(cluster, node)}
        state["voters"] = {voter["replicaId"]: voter["replicaDirectoryId"] for voter in cluster.quorum()["currentVoters"]}
        return state | dict(itertools.chain(read_partitions(cluster), *(read_coordinator(cluster, node) for node in BROKERS)))

    state = retry("reading the state", ask_brokers)
    partitions = [partition for partition in retry("listing the partitions", lambda: leaders(cluster)) if not is_internal(partition[0])]
    with ThreadPoolExecutor() as pool:
        uncommitted = pool.submit(read_records, cluster, [each for each in partitions if each[0] != BULK], "read_uncommitted")
        return state | read_records(cluster, partitions, "read_committed") | uncommitted.result()


def differences(expected: object, actual: object, path: str) -> Iterator[str]:
    if expected == actual:
        return
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in expected | actual:
            yield from differences(expected.get(key), actual.get(key), f"{path}{key}: ")
    elif isinstance(expected, list) and isinstance(actual, list):
        index, pair = next((index, pair) for index, pair in enumerate(itertools.zip_longest(expected, actual)) if pair[0] != pair[1])
        yield from differences(*pair, f"{path}item {index}: ")
    else:
        yield f"{path}expected {expected!r:.200}, got {actual!r:.200}"


def compare(what: str, expected: Mapping[str, object], actual: Mapping[str, object]) -> None:
    if found := list(differences(expected, actual, "")):
        raise CheckError("\n  ".join([f"{what} differs in {len(found)} places:", *found[:50]]))
