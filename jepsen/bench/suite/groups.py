"""The rows of groups and their offsets."""

from dataclasses import dataclass, field
from functools import partial

from harness import Body, require, retry
from security import expect

from . import generator, traffic
from .generator import replay
from .node import REQUEST_SECONDS, Node
from .row import HALF, SAME, Rounds, Row, Work

GROUPS, MEMBERS, PARTITIONS = 500, 19, 6
GROUP_RESOURCE = 32
JOIN, LEAVE = 0, -1
APIS = {"consumer": "ConsumerGroupHeartbeat", "share": "ShareGroupHeartbeat", "streams": "StreamsGroupHeartbeat"}


def commit(node: Node, group: str, topic: str, partitions: int, offset: int) -> Body:
    offsets = [{"partitionIndex": index, "committedOffset": offset} for index in range(partitions)]
    return {"groupId": group, "topics": [node.named(topic) | {"partitions": offsets}]}


def create_groups(node: Node, count: int, partitions: int = PARTITIONS) -> tuple[list[str], str]:
    """Groups without members that have offsets for a new topic."""
    groups, topic = [node.new_name("group") for _ in range(count)], node.new_topic(partitions)
    lists = generator.deal("OffsetCommit", [commit(node, group, topic, partitions, 0) for group in groups])

    def create() -> None:
        # Some connections are behind the others.
        run(REQUEST_SECONDS, count // 5)
        require(len(node.ask("ListGroups")["groups"]) == count, "some groups do not exist")

    with generator.started(node, *generator.script(node, lists)) as run:
        run(REQUEST_SECONDS, count)
        retry("creating groups", create)
    return groups, topic


def commit_offsets(node: Node, count: int, partitions: int) -> Rounds:
    groups, topic = create_groups(node, count, partitions)
    return replay(node, "OffsetCommit", [commit(node, group, topic, partitions, offset) for offset in (1, 2) for group in groups])


def fetch_offsets(node: Node, count: int) -> Rounds:
    groups, topic = create_groups(node, count)
    topics = [node.named(topic) | {"partitionIndexes": list(range(PARTITIONS))}]
    return replay(node, "OffsetFetch", [{"groups": [{"groupId": group, "topics": topics}], "requireStable": True} for group in groups])


def find_coordinator(node: Node, count: int) -> Rounds:
    return replay(node, "FindCoordinator", [{"coordinatorKeys": [group]} for group in create_groups(node, count)[0]])


def list_groups(node: Node, count: int) -> Rounds:
    create_groups(node, count)
    return replay(node, "ListGroups", [{}])


def classic(flags: list[str], node: Node, members: int) -> Rounds:
    def leave() -> None:
        (described,) = node.ask("DescribeGroups", groups=[group])["groups"]
        node.ask("LeaveGroup", groupId=group, members=[{"memberId": member["memberId"]} for member in described["members"]])

    group = node.new_topic(members)
    node.undo.callback(leave)
    return generator.rounds(node, "classic", group, *flags)


@dataclass
class Member:
    """A member of a group whose broker assigns the partitions."""

    kind: str
    group: str
    topic: str
    number: int
    epoch: int = JOIN
    # The fields of a heartbeat that report its assignment.
    owned: Body = field(default_factory=dict)
    partitions: int = 0

    @property
    def id(self) -> str:
        return f"member-{self.number:014}A"

    def heartbeat(self, epoch: int | None = None) -> Body:
        body = {"groupId": self.group, "memberId": self.id, "memberEpoch": self.epoch if epoch is None else epoch}
        if body["memberEpoch"] != JOIN:
            return body
        if self.kind == "streams":
            topology = {"epoch": 0, "subtopologies": [{"subtopologyId": "0", "sourceTopics": [self.topic]}]}
            tasks: Body = {"activeTasks": [], "standbyTasks": [], "warmupTasks": []}
            return body | tasks | {"rebalanceTimeoutMs": 300_000, "topology": topology, "processId": self.id}
        more = {"rebalanceTimeoutMs": 300_000, "topicPartitions": []} if self.kind == "consumer" else {}
        return body | more | {"subscribedTopicNames": [self.topic]}

    def advance(self, node: Node) -> bool:
        """Sends a heartbeat, and accepts the assignment. Returns whether anything has changed."""
        before = self.epoch, self.owned
        response = node.ask(APIS[self.kind], **self.heartbeat() | (self.owned if self.kind != "share" else {}))
        self.epoch = response["memberEpoch"]
        if (tasks := response.get("activeTasks")) is not None:
            self.owned = {"activeTasks": tasks, "standbyTasks": [], "warmupTasks": []}
        elif assignment := response.get("assignment"):
            self.owned = {"topicPartitions": assignment["topicPartitions"]}
        self.partitions = sum(len(each["partitions"]) for owned in self.owned.values() for each in owned)
        return before != (self.epoch, self.owned)


def stable_group(node: Node, kind: str, count: int, group: str | None = None) -> list[Member]:
    """Its topic has a partition for each member."""
    group, topic = group or node.new_name("group"), node.new_topic(count)
    members = [Member(kind, group, topic, number) for number in range(count)]
    for member in members:
        member.advance(node)
        node.undo.callback(node.ask, APIS[kind], **member.heartbeat(LEAVE))

    def converge() -> None:
        changes = [member.advance(node) for member in members]
        require(not any(changes) and all(member.partitions for member in members), "the group is not stable")

    retry(f"forming a {kind} group", converge)
    return members


def heartbeats(kind: str, node: Node, count: int) -> Rounds:
    return replay(node, APIS[kind], [member.heartbeat() for member in stable_group(node, kind, count)])


def joins(kind: str, node: Node, count: int) -> Rounds:
    """Further members join and leave, one after the other."""
    first, *_ = stable_group(node, kind, count)
    guest = Member(kind, first.group, first.topic, count)
    # A round can end after a join.
    node.undo.callback(node.ask, APIS[kind], **guest.heartbeat(LEAVE))
    node.undo.callback(node.ask, APIS[kind], **guest.heartbeat(JOIN))
    return generator.rounds(node, *generator.script(node, [[(APIS[kind], guest.heartbeat(epoch)) for epoch in (JOIN, LEAVE)]]))


def describe(node: Node, count: int) -> Rounds:
    return replay(node, "ConsumerGroupDescribe", [{"groupIds": [stable_group(node, "consumer", count)[0].group]}])


def share_fetch(node: Node, count: int) -> Rounds:
    """Each round consumes what was written before it."""
    node.cluster.alter(GROUP_RESOURCE, group := node.new_name("group"), "share.auto.offset.reset", "earliest")
    members = stable_group(node, "share", count, group)
    topic = members[0].topic

    def consume(records: int) -> Work:
        work = fetch(REQUEST_SECONDS, records)
        expect("the records that were acquired", work.units, records)
        return work

    with generator.started(node, "share", topic, group, *(member.id for member in members)) as fetch:
        while True:
            yield partial(consume, traffic.SMALL.fill(node, topic, traffic.round_bytes(node) // 4))


ROWS = [
    Row("OffsetCommit", GROUPS, "groups", "request", lambda node, size: commit_offsets(node, size, PARTITIONS), SAME, is_per_item=True),
    Row("OffsetCommit, wide", 50, "partitions", "request", lambda node, size: commit_offsets(node, 16, size), SAME),
    Row("OffsetFetch", GROUPS, "groups", "request", fetch_offsets, HALF, is_per_item=True),
    Row("FindCoordinator", GROUPS, "groups", "request", find_coordinator, HALF, is_per_item=True),
    Row("ListGroups", GROUPS, "groups", "request", list_groups, HALF),
    Row("ConsumerGroupDescribe", MEMBERS, "members", "request", describe, HALF),
    Row("Classic heartbeat", MEMBERS, "members", "request", partial(classic, ["--heartbeats"]), HALF, is_per_item=True),
    Row("Classic rebalance", MEMBERS, "members", "member", partial(classic, []), SAME, is_per_item=True),
    *(Row(f"{kind.title()} heartbeat", MEMBERS, "members", "request", partial(heartbeats, kind), HALF, is_per_item=True) for kind in APIS),
    *(Row(f"{kind.title()} join, leave", MEMBERS, "members", "request", partial(joins, kind), SAME) for kind in APIS),
    Row("ShareFetch", PARTITIONS, "members", "record", share_fetch, SAME),
]
