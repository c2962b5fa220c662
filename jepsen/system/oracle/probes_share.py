"""Share groups (KIP-932): sessions, acknowledgements, delivery counts, dead letters and administration."""

from typing import Any

from kit import LATEST, Kit, probe
from probes_groups import commit, listed, new_group
from probes_groups_kip848 import DELETE, configure, counted, enter, know
from records import batch, describe, records_with_headers

Body = dict[str, Any]
# First offset, last offset and acknowledgement types.
Acknowledgement = tuple[int, int, list[int]]
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
OPEN, CLOSE = 0, -1
RECORD_LIMIT = 1
UNKNOWN_ID = "11111111-2222-3333-4444-555555555555"


class Group:
    """A share group that starts at offset 0 of a new topic, whose batches have these `sizes`."""

    def __init__(self, k: Kit, *sizes: int) -> None:
        self.k, self.name, self.topic = k, new_group(k), k.topic(retention_ms=-1)
        self.topic_id = k.topic_id(self.topic)
        for size in sizes:
            k.produce(self.topic, batch([b"v"] * size))
        k.until(lambda: self.alter(0), lambda _: self.lag() == sum(sizes))

    def alter(self, offset: int, partition: int = 0, topic: str = "", **fields: object) -> Any:
        topics = [{"topicName": topic or self.topic, "partitions": [{"partitionIndex": partition, "startOffset": offset}]}]
        return self.k.ask("AlterShareGroupOffsets", 0, **{"groupId": self.name, "topics": topics} | fields)

    def offsets(self, topic: str = "", **fields: object) -> Any:
        query = {"groupId": self.name, "topics": [{"topicName": topic or self.topic, "partitions": [0]}]} | fields
        return self.k.ask("DescribeShareGroupOffsets", 1, groups=[query])["groups"][0]

    def delete_offsets(self, topic: str = "", **fields: object) -> Any:
        return self.k.ask("DeleteShareGroupOffsets", 0, **{"groupId": self.name, "topics": [{"topicName": topic or self.topic}]} | fields)

    def lag(self) -> int | None:
        """Unlike the start offset, which Kafka stores one acknowledgement late, the lag is always current."""
        return next((topic["partitions"][0]["lag"] for topic in self.offsets()["topics"]), None)

    def heartbeat(self, epoch: int, **fields: object) -> Any:
        return self.k.ask("ShareGroupHeartbeat", 1, **{"groupId": self.name, "memberId": "a", "memberEpoch": epoch} | fields)

    def join(self, **fields: object) -> Any:
        return self.heartbeat(0, **{"subscribedTopicNames": [self.topic]} | fields)

    def describe(self, name: str) -> Any:
        return counted(self.k.ask("ShareGroupDescribe", 1, groupIds=[name], includeAuthorizedOperations=True)["groups"])


class Session:
    """A share session on its own connection. The partition leader does not check group membership."""

    def __init__(self, group: Group, member: str = "a") -> None:
        self.group, self.member, self.conn, self.epoch = group, member, group.k.conn(), OPEN

    def ask(self, api: str, *acknowledgements: Acknowledgement, version: int = 2, **fields: object) -> Any:
        batches = [{"firstOffset": first, "lastOffset": last, "acknowledgeTypes": types} for first, last, types in acknowledgements]
        topics = [{"topicId": self.group.topic_id, "partitions": [{"partitionIndex": 0, "acknowledgementBatches": batches}]}]
        request = {"groupId": self.group.name, "memberId": self.member, "shareSessionEpoch": self.epoch, "topics": topics}
        response = self.conn.ask(api, version, **request | fields)
        self.epoch += not response["errorCode"]
        return response

    def fetch(self, *acknowledgements: Acknowledgement, **fields: Any) -> Any:
        return self.ask("ShareFetch", *acknowledgements, **{"maxWaitMs": 3000, "minBytes": 1, "maxRecords": 100, "batchSize": 100} | fields)

    def acquire(self, *acknowledgements: Acknowledgement, **fields: Any) -> Body:
        """Each acquired offset with its delivery count, whatever the ranges, and the base offsets of the returned batches."""
        partitions = [each for topic in self.fetch(*acknowledgements, **fields)["responses"] for each in topic["partitions"]]
        ranges = [acquired.values() for each in partitions for acquired in each["acquiredRecords"]]
        return {
            "acquired": [[offset, count] for first, last, count in ranges for offset in range(first, last + 1)],
            "batches": [found["base"] for each in partitions for found in describe(each["records"] or b"")["batches"]],
        }

    def acknowledge(self, *acknowledgements: Acknowledgement, **fields: Any) -> list[int]:
        """The error codes of the response and of its partitions."""
        response = self.ask("ShareAcknowledge", *acknowledgements, **fields)
        return [response["errorCode"], *(each["errorCode"] for topic in response["responses"] for each in topic["partitions"])]


@probe
def share_sessions(k: Kit) -> Body:
    """Session errors, unknown partitions, and the release of a closed session's records."""
    group = Group(k, 2)
    a = Session(group)
    says = {
        "no group": a.fetch(groupId=None),
        "no member": a.fetch(memberId=""),
        "fetch without a session": a.fetch(shareSessionEpoch=1),
        "close without a session": a.fetch(shareSessionEpoch=CLOSE),
        "acknowledge without a session": a.acknowledge(shareSessionEpoch=1),
        "open by acknowledging": a.acknowledge(),
        "open with acknowledgements": a.fetch((0, 0, [ACCEPT])),
        "open": a.fetch(),
        "wrong epoch": [a.fetch(shareSessionEpoch=5), a.acknowledge(shareSessionEpoch=5)],
        "close": a.ask("ShareAcknowledge", (0, 0, [ACCEPT]), shareSessionEpoch=CLOSE),
        "released by the close": Session(group, "b").acquire(version=1),
        "after the close": a.fetch(),
    }
    for case, topic_id, partition in (("unknown topic", UNKNOWN_ID, 0), ("unknown partition", group.topic_id, 7)):
        says[case] = Session(group, case).fetch(topics=[{"topicId": topic_id, "partitions": [{"partitionIndex": partition}]}])
    return says


@probe
def share_acknowledgements(k: Kit) -> Body:
    """Invalid and repeated acknowledgements. One invalid batch rejects all batches of its partition."""
    group = Group(k, 4, 4)
    a, b = Session(group), Session(group, "b")
    says: Body = {"acquired": [a.acquire(), b.acquire(maxWaitMs=0)], "by another member": b.acknowledge((0, 0, [ACCEPT]))}
    cases: dict[str, list[Acknowledgement]] = {
        "reversed": [(1, 0, [ACCEPT])],
        "overlapping": [(0, 2, [ACCEPT]), (1, 3, [ACCEPT])],
        "no types": [(0, 0, [])],
        "too few types": [(0, 2, [ACCEPT, ACCEPT])],
        "unknown type": [(0, 0, [5])],
        "renew without the flag": [(0, 0, [RENEW])],
        "not acquired": [(20, 20, [ACCEPT])],
        "valid and not acquired": [(0, 0, [ACCEPT]), (20, 20, [ACCEPT])],
        "one type each": [(1, 4, [ACCEPT, REJECT, GAP, RELEASE])],
        "accepted again": [(1, 1, [ACCEPT])],
        "released, then accepted": [(4, 4, [ACCEPT])],
        "first": [(0, 0, [ACCEPT])],
        "before the start offset": [(0, 0, [ACCEPT])],
    }
    says |= {case: {"errors": a.acknowledge(*batches), "lag": group.lag()} for case, batches in cases.items()}
    says["renew"] = [a.acknowledge((5, 5, [RENEW]), version=version, isRenewAck=True) for version in (1, 2)]
    says["renew in a fetch with limits"] = a.fetch((5, 5, [RENEW]), isRenewAck=True)
    return says | {"in a fetch": a.fetch((20, 20, [ACCEPT])), "the rest": a.acknowledge((4, 7, [ACCEPT])), "end": group.lag()}


@probe
def share_delivery_counts(k: Kit) -> Body:
    """Records are released until they reach the delivery count limit and are archived."""
    group = Group(k, 4)
    a = Session(group)
    deliveries: list[object] = []
    while group.lag() and len(deliveries) < 20 and (acquired := a.acquire()["acquired"]):
        deliveries.append(acquired)
        a.acknowledge((acquired[0][0], acquired[-1][0], [RELEASE]))
    return {"deliveries": deliveries, "lag": group.lag(), "afterwards": a.acquire(maxWaitMs=0)}


@probe
def share_record_limit(k: Kit) -> Body:
    """`maxRecords` is rounded up to whole batches, except in record-limit mode."""
    group = Group(k, 5, 5, 5, 5, 5)
    a = Session(group)
    return {
        "whole batch": a.acquire(maxRecords=2),
        "part of a batch": a.acquire(maxRecords=2, shareAcquireMode=RECORD_LIMIT),
        "across batches": a.acquire(maxRecords=4, shareAcquireMode=RECORD_LIMIT),
        "released": [a.acknowledge((0, 4, [RELEASE])), a.acquire(maxRecords=5, shareAcquireMode=RECORD_LIMIT)],
        "the rest": a.acquire(),
    }


@probe
def share_offsets(k: Kit) -> Body:
    """Describing, altering and deleting start offsets."""
    group, unused, missing = Group(k, 3), Group(k).topic, k.name("missing")
    says = {"altered": [group.alter(2), group.offsets(), group.offsets(topics=None)], "fetched": Session(group).acquire()}
    says["unknown partition"] = group.alter(0, 7)
    says["unknown topic"] = [group.offsets(topic=missing), group.alter(0, topic=missing), group.delete_offsets(missing)]
    says["unused topic"] = [group.offsets(topic=unused), group.delete_offsets(unused)]
    says["unknown group"] = [group.offsets(groupId=missing), group.offsets(groupId=missing, topics=None)]
    says["delete in an unknown group"] = group.delete_offsets(groupId=missing)
    says["empty group id"] = [group.alter(0, groupId=""), group.delete_offsets(groupId="")]
    group.join()
    says["with a member"] = [group.alter(0), group.delete_offsets()]
    group.heartbeat(CLOSE)
    return says | {"deleted": [group.delete_offsets(), group.offsets(), group.offsets(topics=None)]}


@probe
def share_membership(k: Kit) -> Body:
    """Heartbeat errors, and describing, listing and deleting a share group."""
    group = Group(k, 1)
    says = {
        "invalid joins": [group.join(groupId=""), group.join(memberId=""), group.join(rackId=""), group.join(subscribedTopicNames=[])],
        "unknown group": [group.heartbeat(1, groupId=k.name("missing")), group.describe(k.name("missing"))],
        "joined": counted(joined := group.join(rackId="r1")),
        "unchanged": counted(group.heartbeat(joined["memberEpoch"])),
        "wrong epochs": [group.heartbeat(99), group.heartbeat(-2)],
        "unknown member": [group.heartbeat(epoch, memberId="b") for epoch in (1, CLOSE)],
        "described": group.describe(group.name),
        "listed": {kind: listed(k, group.name, typesFilter=[kind]) for kind in ("share", "consumer")},
        "deleted with a member": k.ask("DeleteGroups", 2, groupsNames=[group.name]),
        "left": [group.heartbeat(CLOSE), group.describe(group.name), listed(k, group.name)],
    }
    return says | {"deleted": [k.ask("DeleteGroups", 2, groupsNames=[group.name]), group.describe(group.name), group.lag()]}


@probe
def share_and_consumer_group(k: Kit) -> Body:
    """A name belongs to one type of group, even while that group is empty."""
    group, consumers = Group(k), new_group(k)
    enter(k, consumers, "a", group.topic)
    return {
        "consumer joins": enter(k, group.name, "a", group.topic),
        "consumer commits": commit(k, group.name, group.topic, 1),
        "described as a consumer group": k.ask("ConsumerGroupDescribe", 1, groupIds=[group.name]),
        "described as a classic group": k.ask("DescribeGroups", 6, groups=[group.name]),
        "share consumer joins": group.join(groupId=consumers),
        "described as a share group": group.describe(consumers),
        "offsets of a consumer group": [group.alter(0, groupId=consumers), group.delete_offsets(groupId=consumers)],
    }


def dead_letters(k: Kit, is_copied: bool) -> Body:
    """Offset 0 is accepted, 1 rejected, 2 released up to the delivery limit, and 3 acknowledged as a gap."""
    group, topic = Group(k), f"dlq.{k.name('topic')}"
    enabled = [{"name": "errors.deadletterqueue.group.enable", "value": "true"}]
    k.ask("CreateTopics", 7, topics=[{"name": topic, "numPartitions": 2, "replicationFactor": 1, "configs": enabled}])
    k.await_leader(topic, 2)
    configs = {"errors.deadletterqueue.topic.name": topic, "errors.deadletterqueue.copy.record.enable": str(is_copied).lower()}
    configs["share.delivery.count.limit"] = "2"
    configure(k, group.name, **configs)
    try:
        # A broker that knows a later topic has applied the configs.
        know(k, group.name, k.topic())
        k.produce(group.topic, batch([b"v0", b"v1", None, b"v3"], keys=[b"k0", b"k1", b"k2", b"k3"], headers=[(b"own", b"header")]))
        a = Session(group)
        says: Body = {"first": [a.acquire(), a.acknowledge((0, 3, [ACCEPT, REJECT, RELEASE, GAP]))]}
        k.until(lambda: k.list_offsets(topic, LATEST)["offset"], bool, 5)
        says["second"] = [a.acquire(), a.acknowledge((2, 2, [RELEASE]))]
        says["lag"] = k.until(group.lag, lambda lag: lag == 0, 5)
        says["end offsets"] = [k.list_offsets(topic, LATEST, partition=partition)["offset"] for partition in (0, 1)]
        says["letters"] = []
        for _, key, value, headers in records_with_headers(k.fetch(topic)["responses"][0]["partitions"][0]["records"]):
            # klamm also copies the record's own headers, and adds the topic id.
            texts = [[name.decode(), text.decode()] for name, text in headers if name.startswith(b"__dlq.errors.")]
            says["letters"].append({"key": key and key.decode(), "value": value and value.decode(), "headers": texts})
        return says
    finally:
        configure(k, group.name, DELETE, **dict.fromkeys(configs))


@probe
def share_dead_letters(k: Kit) -> Body:
    """The dead letters (KIP-1191) of a rejected record and of one that has reached the delivery count limit."""
    return {"copied": dead_letters(k, True), "not copied": dead_letters(k, False)}
