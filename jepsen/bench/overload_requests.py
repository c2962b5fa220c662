"""Overload phases with single requests that name very many partitions, topics or groups."""

import struct
from collections.abc import Iterator

from overload_cluster import HEALTHY_TOPIC, Run
from overload_wire import CLOSED, Request, array, batch, exchange, expect, framed, produce, record, request, string

LONG_NAME = "x" * 32_000
GROUP_RESOURCE = 32


def fetch(topic: str, count: int) -> Request:
    partitions = array([struct.pack(">iqi", index, 0, 1 << 20) for index in range(count)])
    return framed("Fetch", 4, struct.pack(">iiiib", -1, 0, 0, 1 << 20, 0) + array([string(topic) + partitions]))


def wide_fetch(run: Run) -> None:
    """Fetches of 100,000 partitions of a topic whose name has 32,000 bytes."""
    requests = [fetch(LONG_NAME, 100_000)] * 5
    with run.measured():
        responses = exchange(run.cluster, [(node, requests) for node in run.cluster.ids])
    expect("Fetch", responses, {"UNKNOWN_TOPIC_OR_PARTITION": 100_000 * len(responses)})


def wide_produce(run: Run) -> None:
    """Requests that write to 2,000 partitions, which have more files than a node has descriptors."""
    partitions = 2000
    run.cluster.create("wide", [[1, 2, 3]] * partitions)
    requests = [produce("wide", enumerate([batch(record(b"value"))] * partitions))] * 2
    with run.measured():
        responses = exchange(run.cluster, [(1, requests)])
    expect("Produce", responses, {"NONE": partitions * len(requests)})


def extremes() -> Iterator[tuple[str, Request, str, int]]:
    """Description, request, the expected result, and how often one response has it."""
    names = [f"unknown-{index}" for index in range(50_000)]
    unknown = request("Metadata", 4, topics=[{"name": name} for name in names], allowAutoTopicCreation=False)
    yield "50,000 unknown topics", unknown, "UNKNOWN_TOPIC_OR_PARTITION", len(names)
    yield "one topic 50,000 times", framed("Metadata", 1, array([string(HEALTHY_TOPIC)] * 50_000)), "NONE", 3
    yield "10 million topics", framed("Metadata", 1, struct.pack(">i", 10_000_000) + string("") * 10_000_000), CLOSED, 1
    yield "50,000 keys", request("FindCoordinator", 4, coordinatorKeys=names), "NONE", len(names)
    yield "50,001 keys", request("FindCoordinator", 4, coordinatorKeys=[*names, ""]), CLOSED, 1
    yield "200,000 partitions", fetch("unknown", 200_000), CLOSED, 1
    yield "1,001 filters", request("ListGroups", 4, statesFilter=[""] * 1001), CLOSED, 1
    elect = request("ElectLeaders", 2, topicPartitions=[{"topic": LONG_NAME, "partitions": list(range(100_000))}])
    yield "a long name with 100,000 partitions", elect, CLOSED, 1
    create = request("CreateTopics", 7, topics=[{"name": "huge", "numPartitions": 1_000_000, "replicationFactor": 1}])
    yield "a million partitions", create, "POLICY_VIOLATION", 1
    configs = [{"name": "consumer.session.timeout.ms", "value": "50000"}]
    changes = [{"resourceType": GROUP_RESOURCE, "resourceName": name, "configs": configs} for name in names[:10_001]]
    yield "10,001 changes", request("IncrementalAlterConfigs", 1, resources=changes), "POLICY_VIOLATION", len(changes)


def extreme_requests(run: Run) -> None:
    """Metadata, coordinator and admin requests at and above the limits on one request."""
    for what, extreme, result, count in extremes():
        with run.measured():
            responses = exchange(run.cluster, [(node, [extreme]) for node in run.cluster.ids])
        expect(f"{extreme.api} with {what}", responses, {result: count * len(responses)})
