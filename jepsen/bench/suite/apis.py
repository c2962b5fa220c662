"""The rows of requests about topics, producers, connections and ACLs."""

import time
from collections.abc import Callable
from functools import partial

import records
from cluster import PLAINTEXT
from harness import TOPIC_RESOURCE, Body
from security import DENY, LITERAL, PREFIXED, READ, WRITE, Listener, acl

from . import generator
from .generator import CONNECTIONS, replay
from .node import ANY_ACL, PREFIX, SASL, TLS, USER, Node, list_offsets
from .row import HALF, SAME, Rounds, Row, Work

TOPICS, ACLS = 50, 1000
INIT_PRODUCER = {"transactionalId": None, "transactionTimeoutMs": 60_000}


def metadata(topics: list[str]) -> Body:
    return {"topics": [{"name": topic} for topic in topics], "allowAutoTopicCreation": False}


def about_each_topic(api: str, body: Callable[[str], Body], node: Node, count: int) -> Rounds:
    return replay(node, api, [body(topic) for topic in node.new_topics(count)])


def about_all_topics(api: str, body: Callable[[list[str]], Body], node: Node, count: int) -> Rounds:
    return replay(node, api, [body(node.new_topics(count))])


def describe_configs(topic: str) -> Body:
    return {"resources": [{"resourceType": TOPIC_RESOURCE, "resourceName": topic, "configurationKeys": None}]}


def describe_log_dirs(topics: list[str]) -> Body:
    return {"topics": [{"topic": topic, "partitions": [0]} for topic in topics]}


def alter_configs(node: Node, count: int) -> Rounds:
    def request(topic: str, days: int) -> generator.Request:
        configs = [{"name": "retention.ms", "configOperation": 0, "value": str(days * 86_400_000)}]
        return "IncrementalAlterConfigs", {"resources": [{"resourceType": TOPIC_RESOURCE, "resourceName": topic, "configs": configs}]}

    topics = node.new_topics(count)
    lists = [[request(topic, days) for days in (1, 2) for topic in topics[index::CONNECTIONS]] for index in range(CONNECTIONS)][:count]
    return generator.rounds(node, *generator.script(node, lists))


def write(node: Node, topic: str, partitions: int, batch: bytes) -> Body:
    data = [{"index": index, "records": batch} for index in range(partitions)]
    return {"acks": -1, "timeoutMs": 60_000, "topicData": [node.named(topic) | {"partitionData": data}]}


def an_hour_ago() -> int:
    return int(time.time() - 3600) * 1000


def offsets_by_time(node: Node, segments: int) -> Rounds:
    """Each segment has five batches, a second apart."""
    topic, times = node.new_topic(1, {"segment.ms": 4500}), range(start := an_hour_ago(), start + 5000 * segments, 1000)
    for at in times:
        node.ask("Produce", **write(node, topic, 1, records.batch([bytes(100)] * 50, at=at)))
    return replay(node, "ListOffsets", [list_offsets([topic], 1, at) for at in times])


def create_topics(node: Node, count: int) -> Rounds:
    while True:
        yield lambda: Work(len(node.new_topics(count)))
        node.delete_topics()


def delete_topics(node: Node, count: int) -> Rounds:
    def delete() -> Work:
        node.delete_topics()
        return Work(count)

    while True:
        node.new_topics(count)
        yield delete


def init_transactional(node: Node, count: int) -> Rounds:
    return replay(node, "InitProducerId", [INIT_PRODUCER | {"transactionalId": f"{PREFIX}{index}"} for index in range(count)])


def connect(listener: Listener, node: Node, idle: int) -> Rounds:
    """Each connection sends ApiVersions and closes, while others stay open."""
    for _ in range(idle):
        node.undo.callback(node.cluster.connect(1).close)
    lists = generator.deal("ApiVersions", [{"clientSoftwareName": "load", "clientSoftwareVersion": "1"}])
    # Each closed connection occupies a port for a while.
    return generator.rounds(node, *generator.script(node, lists, listener), "--reconnect", listener=listener, limit=2000)


def other_acls(count: int) -> list[Body]:
    """ACLs that leave USER's access unchanged: literal and prefixed ones on names close to the topics', and some on their own prefix."""

    def entry(n: int) -> Body:
        if n % 100 == 0:
            return acl(f"other-{n}", WRITE, PREFIX, PREFIXED)
        pattern = PREFIXED if n % 2 else LITERAL
        if n % 10 < 2:
            return acl(USER.user, WRITE, f"{PREFIX}{n}-other", pattern, DENY)
        return acl(f"other-{n % 1000}", READ, f"{PREFIX}{n}-other", pattern)

    return [entry(n) for n in range(count)]


def create_acls(node: Node, count: int) -> None:
    # One request may delete only 10,000.
    for pattern in (LITERAL, PREFIXED):
        node.undo.callback(node.ask, "DeleteAcls", filters=[ANY_ACL | {"patternTypeFilter": pattern}])
    node.cluster.create_acls([*other_acls(count), *(acl(USER.user, operation, PREFIX, PREFIXED) for operation in (READ, WRITE))])


def under_acls(api: str, body: Callable[[Node], Body], node: Node, count: int) -> Rounds:
    create_acls(node, count)
    return replay(node, api, [body(node)], SASL)


def describe_acls(node: Node, count: int) -> Rounds:
    create_acls(node, count)
    return replay(node, "DescribeAcls", [ANY_ACL | {"principalFilter": "User:other-2"}])


def one_record(node: Node) -> Body:
    return write(node, node.new_topic(1), 1, records.batch([bytes(100)], at=an_hour_ago()))


def each_topic_row(name: str, api: str, body: Callable[[str], Body]) -> Row:
    return Row(name, TOPICS, "topics", "request", partial(about_each_topic, api, body), HALF)


def all_topics_row(name: str, api: str, body: Callable[[list[str]], Body]) -> Row:
    return Row(name, TOPICS, "topics", "request", partial(about_all_topics, api, body), HALF)


def acl_row(api: str, body: Callable[[Node], Body]) -> Row:
    return Row(f"{api} under ACLs", ACLS, "ACLs", "request", partial(under_acls, api, body), HALF)


ROWS = [
    each_topic_row("Metadata of one", "Metadata", lambda topic: metadata([topic])),
    all_topics_row("Metadata of all", "Metadata", metadata),
    all_topics_row("ListOffsets, latest", "ListOffsets", lambda topics: list_offsets(topics, 1)),
    Row("ListOffsets by time", 10, "segments", "request", offsets_by_time, HALF),
    each_topic_row("DescribeConfigs", "DescribeConfigs", describe_configs),
    all_topics_row("DescribeLogDirs", "DescribeLogDirs", describe_log_dirs),
    Row("IncrementalAlterConfigs", TOPICS, "topics", "request", alter_configs, SAME),
    Row("CreateTopics", TOPICS, "topics", "topic", create_topics, SAME, is_per_item=True),
    Row("DeleteTopics", TOPICS, "topics", "topic", delete_topics, SAME, is_per_item=True),
    Row("InitProducerId, transactional", 100, "ids", "request", init_transactional, SAME, is_per_item=True),
    acl_row("InitProducerId", lambda _: INIT_PRODUCER),
    acl_row("Metadata", lambda node: metadata(node.new_topics(10))),
    acl_row("Produce", one_record),
    Row("DescribeAcls", ACLS, "ACLs", "request", describe_acls, HALF),
    *(
        Row(f"Connect{name}", 100, "open", "client", partial(connect, listener), HALF)
        for name, listener in (("", PLAINTEXT), (", TLS", TLS), (", SASL PLAIN", SASL))
    ),
]
