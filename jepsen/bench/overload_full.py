"""Overload phases that fill the remaining limits of broker 1, so that all of them are reached together."""

import time
from collections.abc import Callable

import harness
import memory
from harness import CheckError
from overload_cluster import HEALTHY_TOPIC, Run
from overload_state import GROUPS_MAX, flood, group_names
from overload_wire import batch, init_producer_id, produce, record, request, results

TRANSACTIONS_TOPIC = "__transaction_state"
# A batch attribute.
TRANSACTIONAL = 0x10
FILL_SECONDS = 1200


def fill(run: Run, key: str, step: Callable[[int], None]) -> None:
    """Repeats a step until the gauge of a limit shows it full."""
    deadline, number = time.monotonic() + FILL_SECONDS, 0
    while (usage := memory.usage(run.cluster, 1, key))[0] < 0.999 * usage[1]:
        if time.monotonic() > deadline:
            raise CheckError(f"{key} is at {usage[0]} of {usage[1]} after {FILL_SECONDS} s")
        step(number)
        number += 1


def id_names(run: Run, prefix: str, count: int) -> list[str]:
    harness.retry("finding a coordinator", lambda: harness.accepted(run.cluster.ask(1, "FindCoordinator", 3, key=prefix, keyType=1)))
    return group_names(run, prefix, 1, count, TRANSACTIONS_TOPIC)


def offsets(run: Run) -> None:
    """With --full: offsets with 4 KB of metadata, up to group.coordinator.max.bytes."""
    names = group_names(run, "many", 1, GROUPS_MAX)
    topics = [{"name": HEALTHY_TOPIC, "partitions": [{"partitionIndex": 1, "committedOffset": 0, "committedMetadata": "m" * 4000}]}]
    commit = request("OffsetCommit", 8, groupId=names[0], topics=topics)
    found = results(flood(run, 1, [commit.renamed(names[0], name) for name in names], 128))
    if found.keys() != {"NONE", "INVALID_COMMIT_OFFSET_SIZE"}:
        raise CheckError(f"OffsetCommit: expected the limit, got {dict(found)}")
    fill(run, "group.coordinator.max.bytes", lambda _: time.sleep(0.1))


def aborts(run: Run) -> None:
    """With --full: aborted transactions on 50 partitions, up to transaction.aborted.max.per.broker."""
    partitions, names, payload = list(range(50)), id_names(run, "aborting", 200), record(b"")
    run.cluster.create("aborts", [[1, 2, 3]] * len(partitions))

    def step(_: int) -> None:
        # A new epoch aborts the transaction of the previous step. A producer that must wait for that skips this one.
        started = flood(run, 1, [init_producer_id(name) for name in names], len(names))
        adds, writes = [], []
        for name, body in zip(names, (response.body() for response in started), strict=True):
            if body["errorCode"] == 0:
                producer, epoch = body["producerId"], body["producerEpoch"]
                owner = {"v3AndBelowTransactionalId": name, "v3AndBelowProducerId": producer, "v3AndBelowProducerEpoch": epoch}
                adds.append(request("AddPartitionsToTxn", 1, v3AndBelowTopics=[{"name": "aborts", "partitions": partitions}], **owner))
                data = batch(payload, TRANSACTIONAL, producer=producer, epoch=epoch)
                writes.append(produce("aborts", [(index, data) for index in partitions], name))
        for requests in (adds, writes):
            flood(run, 1, requests, 64)

    fill(run, "transaction.aborted.max.per.broker", step)


def transactional_ids(run: Run) -> None:
    """With --full: new transactional ids, up to transaction.coordinator.max.bytes."""

    def step(number: int) -> None:
        flood(run, 1, [init_producer_id(name) for name in id_names(run, f"id-{number}", 10_000)], 256)

    fill(run, "transaction.coordinator.max.bytes", step)
