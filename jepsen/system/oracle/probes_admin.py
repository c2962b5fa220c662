"""Node identity, unregistering controllers, the messages of DeleteGroups, and the limits of topic and group configs."""

from typing import Any

from kit import Kit, probe
from probes_groups import commit, new_group, stable
from probes_transactions import code, now
from records import batch

Body = dict[str, Any]
TOPIC, BROKER, GROUP = 2, 4, 32
GZIP = 1
OTHER_CLUSTER = "d3JvbmctY2x1c3Rlci1pZA"
DEAD_LETTERS = "errors.deadletterqueue."
# The longest array of a JVM.
ARRAY_BYTES_MAX = 2**31 - 9


def validate(k: Kit, kind: int, name: str, configs: dict[str, object]) -> object:
    changes = [{"name": key, "value": str(value)} for key, value in configs.items()]
    resources = [{"resourceType": kind, "resourceName": name, "configs": changes}]
    return code(k.ask("IncrementalAlterConfigs", 1, resources=resources, validateOnly=True))


def limits(k: Kit, kind: int, name: str, values: dict[str, list[object]]) -> Body:
    """How each key is described while it is not set, and the error code for each of its values."""
    resources = [{"resourceType": kind, "resourceName": name, "configurationKeys": list(values)}]
    described = k.ask("DescribeConfigs", 4, resources=resources, includeSynonyms=True)["results"][0]["configs"]
    codes = {key: {str(value): validate(k, kind, name, {key: value}) for value in each} for key, each in values.items()}
    return {"described": {config.pop("name"): config for config in described}, **codes}


@probe
def api_versions_identity(k: Kit) -> Body:
    """Version 5 can name the cluster and the node that the client expects (KIP-1242)."""
    cluster = k.ask("Metadata", 12, topics=[])["clusterId"]
    cases: dict[str, Body] = {
        "neither": {},
        "both": {"clusterId": cluster, "nodeId": k.node},
        "only the cluster": {"clusterId": cluster},
        "only the node": {"nodeId": k.node},
        "other cluster": {"clusterId": OTHER_CLUSTER, "nodeId": k.node},
        "empty cluster": {"clusterId": "", "nodeId": k.node},
        "other node": {"clusterId": cluster, "nodeId": k.node + 1},
        "negative node": {"clusterId": cluster, "nodeId": -2},
        "other node and invalid name": {"clusterId": cluster, "nodeId": k.node + 1, "clientSoftwareName": "a b"},
    }
    says = {}
    for case, fields in cases.items():
        response = k.ask("ApiVersions", 5, **{"clientSoftwareName": "oracle", "clientSoftwareVersion": "1"} | fields)
        says[case] = {"errorCode": response["errorCode"], "has APIs": bool(response["apiKeys"]), "fields": sorted(response)}
    return says


@probe
def unregister_controller(k: Kit) -> Body:
    """The only registered controller is the active one (KIP-1312)."""
    cases = {"active": k.node, "unknown": 99, "negative": -1}
    return {case: k.ask("UnregisterController", 0, controllerId=node) for case, node in cases.items()}


@probe
def delete_groups_messages(k: Kit) -> Body:
    """Version 3 has a message for each group."""
    empty = new_group(k)
    commit(k, empty, k.topic(), 1)
    cases = {"empty": empty, "deleted": empty, "with a member": stable(k)[0], "no name": ""}
    return {case: k.ask("DeleteGroups", 3, groupsNames=[group]) for case, group in cases.items()}


@probe
def topic_config_limits(k: Kit) -> Body:
    """Kafka compares the delay of uploads (KIP-1241) with the retention only if tiered storage is enabled."""
    topic = k.topic()
    values: dict[str, list[object]] = {
        "max.decompressed.message.bytes": [0, 1, ARRAY_BYTES_MAX, ARRAY_BYTES_MAX + 1, "text"],
        "remote.copy.lag.ms": [-2, -1, 0, 2**63 - 1, "text"],
        "remote.copy.lag.bytes": [-2, -1, 0, 2**63 - 1, "text"],
        f"{DEAD_LETTERS}group.enable": ["true", "FALSE", "", "1"],
    }
    return limits(k, TOPIC, topic, values)


@probe
def group_config_limits(k: Kit) -> Body:
    """Kafka checks the prefix of a dead-letter topic, and whether it exists, only when it writes to it."""
    values: dict[str, list[object]] = {
        f"{DEAD_LETTERS}topic.name": ["", "dlq.missing", "no-prefix", "__reserved", " __reserved", "_one", "not valid"],
        f"{DEAD_LETTERS}copy.record.enable": ["true", "FALSE", "", "1"],
        f"{DEAD_LETTERS}group.enable": ["true"],
        "streams.assignor.name": ["sticky", "Sticky", "uniform", ""],
        "streams.num.warmup.replicas": [-1, 0, 20, 21, "text"],
        "streams.acceptable.recovery.lag": [-1, 0, 2**63 - 1, "text"],
        "streams.task.offset.interval.ms": [14999, 15000, 2**31 - 1, 2**31],
        "streams.rack.aware.assignment.tags": ["", "zone", "zone, rack", "zone,zone", "zone,,rack"],
    }
    return limits(k, GROUP, k.name("group"), values)


@probe
def broker_config_limits(k: Kit) -> Body:
    """The cluster's rules for dead-letter topics."""
    values: dict[str, list[object]] = {
        f"{DEAD_LETTERS}topic.name.prefix": ["", "dead-"],
        f"{DEAD_LETTERS}auto.create.topics.enable": ["true", "1"],
    }
    return limits(k, BROKER, str(k.node), values)


@probe
def produce_decompressed_limit(k: Kit) -> Body:
    """max.decompressed.message.bytes limits each record of a compressed batch."""
    topic = k.topic(max_decompressed_message_bytes=1000)
    cases = {
        "small records": batch([b"v" * 900] * 3, at=now(), attributes=GZIP),
        "large record": batch([b"v", b"v" * 1100], at=now(), attributes=GZIP),
        "large record, uncompressed": batch([b"v" * 1100], at=now()),
    }
    return {case: k.produce(topic, records)["errorCode"] for case, records in cases.items()}
