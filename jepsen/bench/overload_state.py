"""Overload phases that create groups, members and producer ids until the default limits of docs/reference/limits.md reject them."""

import itertools
from collections.abc import Sequence

import harness
from harness import CheckError
from overload_cluster import HEALTHY_TOPIC, Run
from overload_wire import Request, Response, batch, exchange, expect, produce, record, request, results

GROUPS_MAX = 25_000
GROUP_BYTES_MAX = 16 << 20
NEW_GROUPS_BYTES_MAX = 96 << 20
PARTITION_PRODUCERS_MAX = 100_000
BROKER_PRODUCERS_MAX = 500_000


def group_names(run: Run, prefix: str, node: int, count: int, topic: str = "__consumer_offsets") -> list[str]:
    """Names of equal length that `node` coordinates, by Kafka's rule: Java's string hash selects the partition."""
    leaders = [partition["leaderId"] for partition in run.cluster.partitions(topic)]
    if node not in leaders:
        raise CheckError(f"broker {node} leads no partition of {topic}")

    def coordinator(name: str) -> int:
        code = 0
        for byte in name.encode():
            code = (31 * code + byte) & 0xFFFFFFFF
        return int(leaders[min(code, (1 << 32) - code) % len(leaders)])

    names = (f"{prefix}-{index:07}" for index in itertools.count())
    return list(itertools.islice((name for name in names if coordinator(name) == node), count))


def flood(run: Run, node: int, requests: Sequence[Request], connections: int) -> list[Response]:
    shares = [(node, requests[index::connections]) for index in range(connections)]
    with run.measured():
        return exchange(run.cluster, shares)


def expect_limit(what: str, responses: list[Response], least: int, most: int, error: str) -> None:
    found = results(responses)
    if found.keys() != {"NONE", error} or not least <= found["NONE"] <= most:
        raise CheckError(f"{what}: expected {least} to {most} times NONE and otherwise {error}, got {dict(found)}")


def group_memory(run: Run) -> None:
    """Classic groups whose member has 900 KB of metadata, up to group.coordinator.max.bytes of one broker."""
    size = 900_000
    fitting = NEW_GROUPS_BYTES_MAX // size
    names = group_names(run, "large", 1, fitting + 20)
    member = {"sessionTimeoutMs": 120_000, "rebalanceTimeoutMs": 120_000, "protocols": [{"name": "range", "metadata": bytes(size)}]}
    responses = flood(run, 1, [request("JoinGroup", 3, groupId=name, protocolType="heavy", **member) for name in names], len(names))
    # Later phases need room for their groups.
    joined = [(name, body) for name, body in zip(names, map(Response.body, responses), strict=True) if body["errorCode"] == 0]
    left = flood(run, 1, [request("LeaveGroup", 1, groupId=name, memberId=body["memberId"]) for name, body in joined], 8)
    expect_limit("JoinGroup", responses, fitting - 5, fitting, "GROUP_MAX_SIZE_REACHED")
    expect("LeaveGroup", left, {"NONE": len(joined)})


def members(run: Run) -> None:
    """Members of one consumer group with 14 KB rack ids, up to group.max.bytes."""
    rack = "r" * 14_000
    # The broker counts 2 KiB for a member, and its strings.
    least, most = (GROUP_BYTES_MAX // (len(rack) + overhead) for overhead in (3072, 2048))
    (group,), ids = group_names(run, "crowded", 1, 1), [f"member-{index:05}" for index in range(most + 100)]
    subscription = {"rebalanceTimeoutMs": 60_000, "subscribedTopicNames": [HEALTHY_TOPIC], "rackId": rack, "topicPartitions": []}
    join = request("ConsumerGroupHeartbeat", 1, groupId=group, memberId=ids[0], **subscription)
    responses = flood(run, 1, [join.renamed(ids[0], member) for member in ids], 64)
    expect_limit("ConsumerGroupHeartbeat", responses, least, most, "GROUP_MAX_SIZE_REACHED")


def groups(run: Run) -> None:
    """Offset commits for new groups, up to group.coordinator.max.groups of one broker."""
    names = group_names(run, "many", 1, GROUPS_MAX + 1000)
    commit = request("OffsetCommit", 8, **harness.commit_request(names[0], HEALTHY_TOPIC, 0))
    room = GROUPS_MAX - len(run.cluster.ask(1, "ListGroups", 0)["groups"])
    responses = flood(run, 1, [commit.renamed(names[0], name) for name in names], 128)
    expect("OffsetCommit", responses, {"NONE": room, "INVALID_COMMIT_OFFSET_SIZE": len(names) - room})


def producer_ids(run: Run) -> None:
    """Batches with new producer ids, up to producer.id.max.per.partition and producer.id.max.per.broker."""
    others, excess, error = range(1, 21), 500, "NOT_ENOUGH_REPLICAS"
    run.cluster.create("producers", [[1, 2, 3]] * others.stop)
    payload = record(b"")
    batches = [batch(payload, producer=(1 << 32) + index) for index in range(PARTITION_PRODUCERS_MAX + excess)]
    responses = flood(run, 1, [produce("producers", [(0, data)]) for data in batches], 8)
    expect("one partition", responses, {"NONE": PARTITION_PRODUCERS_MAX, error: excess})

    # An id counts once for each partition that it writes to, and so does that of the healthy producer.
    room = BROKER_PRODUCERS_MAX - PARTITION_PRODUCERS_MAX - len(harness.SPREAD)
    requests = [produce("producers", [(index, data) for index in others]) for data in batches[: room // len(others) + excess]]
    expect("all partitions", flood(run, 1, requests, 2), {"NONE": room, error: len(requests) * len(others) - room})
