"""Client metrics subscriptions, GetTelemetrySubscriptions and PushTelemetry. Kafka serves the last two without advertising them."""

import contextlib
import time
import uuid
from collections.abc import Iterator
from typing import Any

from kit import Kit, probe

Body = dict[str, Any]
SUBSCRIPTION = 16
SET, DELETE, APPEND, SUBTRACT = 0, 1, 2, 3
KEYS = ("metrics", "match", "interval.ms")


def alter(k: Kit, name: str, configs: dict[str, str], operation: int = SET, validate_only: bool = False) -> int:
    changes = [{"name": key, "configOperation": operation, "value": value} for key, value in configs.items()]
    resource = {"resourceType": SUBSCRIPTION, "resourceName": name, "configs": changes}
    return int(k.ask("IncrementalAlterConfigs", 1, resources=[resource], validateOnly=validate_only)["responses"][0]["errorCode"])


def describe(k: Kit, name: str) -> Body:
    resource = {"resourceType": SUBSCRIPTION, "resourceName": name, "configurationKeys": None}
    return dict(k.ask("DescribeConfigs", 4, resources=[resource], includeSynonyms=True)["results"][0])


@contextlib.contextmanager
def subscription(k: Kit, configs: dict[str, str]) -> Iterator[str]:
    name = k.name()
    alter(k, name, configs)
    try:
        yield name
    finally:
        alter(k, name, dict.fromkeys(KEYS, ""), DELETE)
        k.until(lambda: k.ask("ListConfigResources", 0)["configResources"], lambda found: {"resourceName": name} not in found)


class Instance:
    """A client with a connection of its own."""

    def __init__(self, k: Kit, software: str = "probe") -> None:
        self.conn, self.id, self.subscription = k.conn(), str(uuid.uuid4()), 0
        self.conn.ask("ApiVersions", 3, clientSoftwareName=software, clientSoftwareVersion="1.2")

    def get(self) -> Body:
        response: Body = self.conn.ask("GetTelemetrySubscriptions", 0, clientInstanceId=self.id)
        received = response.pop("subscriptionId")
        self.subscription = self.subscription if response["errorCode"] else received
        return response | {
            "clientInstanceId": response["clientInstanceId"] == self.id,
            "requestedMetrics": sorted(response["requestedMetrics"]),
        }

    def push(self, **fields: object) -> int:
        request = {"clientInstanceId": self.id, "subscriptionId": self.subscription, "metrics": b""} | fields
        return int(self.conn.ask("PushTelemetry", 0, **request)["errorCode"])


def await_metrics(k: Kit, metrics: list[str]) -> None:
    k.until(lambda: Instance(k).get()["requestedMetrics"], lambda found: found == metrics)


@probe
def client_metrics_configs(k: Kit) -> Body:
    """Validation, the list operations and the description of a subscription."""
    cases = {
        "interval.ms": ["99", "100", "3600000", "3600001", "soon"],
        "metrics": ["", "a,a", "a,,b", " a , b "],
        "match": ["", "client_id", "client_id=", "client_id=a=b", "user=a", "client_id=(", " client_id = a.* ,client_source_port=1"],
        "unknown": ["1"],
    }
    says: Body = {f"{key}={value}": alter(k, "s", {key: value}, validate_only=True) for key, values in cases.items() for value in values}
    says |= {"no name": [alter(k, "", {"metrics": "a"}), describe(k, "")["errorCode"]], "missing": describe(k, k.name())}
    with subscription(k, {"metrics": "a, b"}) as name:
        says["append"] = [alter(k, name, {key: "c"}, APPEND) for key in ("interval.ms", "metrics")]
        says["subtract"] = alter(k, name, {"metrics": "a"}, SUBTRACT)
        await_metrics(k, ["a", "b"])
        says["described"] = describe(k, name)
    return says


@probe
def client_metrics_matching(k: Kit) -> Body:
    """A client gets the union of the subscriptions whose conditions it meets."""
    says = {"without a subscription": Instance(k).get()}
    with (
        subscription(k, {"metrics": "*", "match": "client_software_name=all", "interval.ms": "3600000"}),
        subscription(k, {"metrics": "b,c", "match": r"client_software_name=p.*,client_software_version=1\.2", "interval.ms": "1000"}),
        subscription(k, {"metrics": "a,b"}),
    ):
        await_metrics(k, ["a", "b", "c"])
        return says | {software: Instance(k, software).get() for software in ("probe", "all", "small")}


@probe
def client_metrics_pushes(k: Kit) -> Body:
    """The errors of a push, and what may follow each."""
    cases: dict[str, Body] = {
        "valid": {},
        "terminating": {"terminating": True},
        "unknown subscription": {"subscriptionId": 1},
        "unknown compression": {"compressionType": 12},
        "too large": {"metrics": bytes((1 << 20) + 1)},
        "no instance id": {"clientInstanceId": "0"},
    }
    says: Body = {}
    with subscription(k, {"metrics": "a"}) as name:
        await_metrics(k, ["a"])
        for case, fields in cases.items():
            client = Instance(k)
            client.get()
            # Kafka orders a client's requests by their millisecond.
            time.sleep(0.01)
            says[case] = [client.push(**fields), client.push(**fields), client.get()["errorCode"]]
        client = Instance(k)
        says["twice"] = [client.get(), client.get()]
        alter(k, name, {"metrics": "b"})
        await_metrics(k, ["b"])
        says["after a change"] = [client.push(), client.get(), client.push(terminating=True)]
    return says
