"""Reduces responses to what two correct servers have in common, and compares them."""

import json
import re
from collections.abc import Iterator
from typing import Any

import records

from .session import Body, Session

# Fields that do not depend on authorization, and differ between servers or runs.
IGNORED = {"throttleTimeMs", "abortedTransactions", "currentLeader", "nodeEndpoints", "nodes", "currentVoters", "observers"}
IGNORED |= {"totalBytes", "usableBytes", "partitionSize", "logDir", "synonyms", "documentation", "configType", "readOnly"}
# Numbers of which only the sign is compared: a negative value or, for a session id, zero means that there is none.
MASKED = {"port", "producerId", "producerEpoch", "baseOffset", "transactionStartTimeMs", "lastTimestamp", "sessionId", "leaderEpoch"}
MASKED |= {"groupEpoch", "assignmentEpoch", "memberEpoch", "highWatermark"}
# Fields that identify an entry of a list. Such a list becomes a map, so that its order does not matter.
IDENTIFIERS = ["name", "topic", "topicName", "topicId", "groupId", "key", "transactionalId", "user", "resourceType", "resourceName"]
IDENTIFIERS += ["patternType", "partitionIndex", "partition", "partitionId", "index", "mechanism"]
# Lists that correspond to the request by position. All others are sorted.
POSITIONAL = {"results", "filterResults", "steps"}
# The only entries of config lists that are kept.
CONFIGS = {"retention.ms", "node.id", "listener.name.client.plain.sasl.jaas.config"}
CASE_PREFIX = re.compile(r"case\d+-")
# Kafka puts the whole request, with ports and connection ids, into some messages.
REQUEST_DUMP = re.compile(r"^Request .* needs", re.DOTALL)
ABSENT = "<absent>"


def normalize(session: Session, answer: object) -> Any:
    topics = {topic_id: f"id:{name}" for name, topic_id in session.node.topic_ids.items()}

    def text(value: str, key: str) -> str:
        if key == "topicId" and value != "0":
            value = topics.get(value, "<id>")
        if (key, value) == ("errorMessage", "NONE"):
            return ""
        if key in ("memberId", "leader") and value:
            return "<member>"
        return REQUEST_DUMP.sub("Request <request> needs", value).replace(session.prefix, "$")

    def visit(value: Any, key: str) -> Any:
        if key == "records":
            return sum(batch["count"] for batch in records.describe(value or b"")["batches"])
        if isinstance(value, dict):
            return {name: visit(item, name) for name, item in value.items() if name not in IGNORED}
        if isinstance(value, list):
            return collection([visit(item, key) for item in value if key != "configs" or item["name"] in CONFIGS], key)
        if isinstance(value, bytes):
            return value.hex()
        if isinstance(value, str):
            return text(value, key)
        return "<number>" if key in MASKED and value >= (key == "sessionId") else value

    return visit(answer, "")


def identity(entry: Body) -> str:
    """Removes the identifying fields from `entry`, and returns them as one string."""
    if "entity" in entry:
        return ",".join(sorted(f"{part['entityType']}={part['entityName']}" for part in entry.pop("entity")))
    return ",".join(str(entry.pop(name)) for name in IDENTIFIERS if name in entry)


def collection(items: list[Any], key: str) -> object:
    def order(item: object) -> str:
        return json.dumps(item, sort_keys=True)

    if not (items and isinstance(items[0], dict) and items[0].keys() & {"entity", *IDENTIFIERS}):
        return items if key in POSITIONAL else sorted(items, key=order)
    entries: Body = {}
    for name, entry in sorted(((identity(item), item) for item in items), key=order):
        # Listings also return the resources of other cases.
        if not CASE_PREFIX.search(name):
            while name in entries:
                name += " again"
            entries[name] = entry
    return entries or []


def differences(kafka: Any, here: Any, path: str) -> Iterator[tuple[str, object, object]]:
    """Yields the path and both values of each difference. Of an error message, only whether it is null, empty or a text is compared."""
    if (kafka, here) != ([], []) and all(isinstance(value, dict) or value == [] for value in (kafka, here)):
        kafka, here = kafka or {}, here or {}
        for key in sorted(kafka.keys() | here.keys()):
            yield from differences(kafka.get(key, ABSENT), here.get(key, ABSENT), f"{path}/{key}")
    elif isinstance(kafka, list) and isinstance(here, list) and len(kafka) == len(here):
        for index, pair in enumerate(zip(kafka, here, strict=True)):
            yield from differences(pair[0], pair[1], f"{path}/{index}")
    elif kafka != here and not (path.endswith(("/errorMessage", "/acknowledgeErrorMessage")) and kafka and here):
        yield path, kafka, here
