"""Runs Apicurio Registry with its KafkaSQL storage on three nodes, and uses it through Confluent's Python client and Avro serializer.

A schema version is registered and used while each node in turn is down. Then all nodes and the registry are killed. The restarted registry
must load the same versions, ids and compatibility rule from its topic, and every record must decode.

Installs the registry and the serializer's dependencies in the CI cache.
"""

import contextlib
import importlib.metadata
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.serialization import MessageField, SerializationContext

import harness
from cluster import Cluster
from commands import background, expect, get, run
from harness import CACHE, CheckError, require, retry

VERSION = "3.3.3"
AVRO = (f"confluent-kafka[avro]=={importlib.metadata.version('confluent-kafka')}", "fastavro==1.16.0")

HTTP, MANAGEMENT = 50, 51
JOURNAL, TOPIC, SUBJECT = "kafkasql-journal", "orders", "orders-value"
CONTEXT = SerializationContext(TOPIC, MessageField.VALUE)
RECORDS_PER_VERSION = 100
CONFLICT = 409
# A node logs `closed: …` as a warning for a request that it does not support or cannot parse.
SUSPICIOUS = re.compile(r" ERROR | WARN .*closed: |unsupported|panicked")


def install() -> Path:
    """Returns the registry's jar, and makes the Avro serializer importable."""
    home = CACHE / f"apicurio-{VERSION}"
    marker, contents = home / "installed", f"{AVRO} {sys.implementation.cache_tag}"
    if not marker.exists() or marker.read_text() != contents:
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir(parents=True)
        with tempfile.TemporaryDirectory() as download:
            artifact = f"io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"
            # Not `run`: a slow download can exceed its time limit.
            maven = ["mvn", "-q", "-B", "dependency:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={download}"]
            subprocess.run(maven, cwd=download, stdout=sys.stderr, check=True)
            run("tar", "-xzf", Path(download) / f"apicurio-registry-app-{VERSION}-all.tar.gz", "-C", home)
        run(sys.executable, "-m", "pip", "install", "-q", "--disable-pip-version-check", "--target", home / "python", *AVRO)
        marker.write_text(contents)
    sys.path.append(str(home / "python"))
    return home / "quarkus-run.jar"


@contextlib.contextmanager
def registry(jar: Path, cluster: Cluster, folder: Path) -> Iterator[None]:
    """A registry process that has loaded its topic. Leaving the `with` block kills it."""
    properties = {
        "apicurio.storage.kind": "kafkasql",
        "apicurio.kafkasql.bootstrap.servers": cluster.bootstrap,
        # A start waits for about four empty polls, of 5 s each by default.
        "apicurio.kafkasql.consumer.poll.timeout": 1000,
        "apicurio.storage.snapshot.location": folder,
        "apicurio.usage.telemetry.enabled": "false",
        "quarkus.otel.sdk.disabled": "true",
        "quarkus.http.host": "127.0.0.1",
        "quarkus.http.port": cluster.port + HTTP,
        "quarkus.management.host": "127.0.0.1",
        "quarkus.management.port": cluster.port + MANAGEMENT,
    }
    options = ["-Xmx512M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", *(f"-D{key}={value}" for key, value in properties.items())]
    with background(["java", *options, "-jar", jar], folder / "registry.log") as process:

        def ready() -> None:
            expect(process.poll() is None, f"the registry exited with code {process.returncode}, see registry.log")
            status, body = get(cluster.port + MANAGEMENT, "/health/ready")
            require(status == 200, f"status {status}: {body}")

        retry("waiting for the registry", ready, 180)
        yield


def schema(version: int, id_type: str = "long") -> str:
    """Each version adds a field with a default, which is backward compatible. Another `id_type` is not."""
    added = [{"name": f"field{n}", "type": "string", "default": ""} for n in range(2, version + 1)]
    return json.dumps({"type": "record", "name": "Order", "fields": [{"name": "id", "type": id_type}, *added]})


class Orders:
    """An application whose schema evolves. Its imports work only after `install`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # The id of each schema version, starting with version 1.
        self.ids: list[int] = []
        self.written: list[dict[str, object]] = []

    def client(self) -> Any:
        """A new client, so that no response comes from a cache."""
        from confluent_kafka.schema_registry import SchemaRegistryClient

        return SchemaRegistryClient({"url": f"http://127.0.0.1:{self.cluster.port + HTTP}/apis/ccompat/v7", "timeout": 60})

    def write_next_version(self) -> None:
        """The serializer registers the version when it encodes the first record."""
        from confluent_kafka.schema_registry.avro import AvroSerializer

        version = len(self.ids) + 1
        serialize = AvroSerializer(self.client(), schema(version))
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True, "log_level": 0})
        errors: list[object] = []
        for _ in range(RECORDS_PER_VERSION):
            number = len(self.written)
            record: dict[str, object] = {"id": number, **{f"field{n}": f"{number}.{n}" for n in range(2, version + 1)}}
            producer.produce(TOPIC, serialize(record, CONTEXT), str(number), on_delivery=lambda error, _: errors.append(error))
            self.written.append(record)
        expect(producer.flush(60) == 0 and not any(errors), f"records of version {version} were not delivered: {set(map(str, errors))}")
        latest = self.client().get_latest_version(SUBJECT)
        expect(latest.version == version, f"the latest version is {latest.version}, not {version}")
        expect(latest.schema_id not in self.ids, f"version {version} reuses schema id {latest.schema_id}")
        self.ids.append(latest.schema_id)

    def check_registry(self) -> None:
        """The registry rejects an incompatible schema, and has exactly the versions that were registered."""
        from confluent_kafka.schema_registry import Schema
        from confluent_kafka.schema_registry.error import SchemaRegistryError

        client = self.client()
        try:
            client.register_schema(SUBJECT, Schema(schema(1, "boolean"), "AVRO"))
        except SchemaRegistryError as error:
            expect(error.http_status_code == CONFLICT, f"registering an incompatible schema: {error}")
        else:
            raise CheckError("the registry accepted an incompatible schema")
        versions = [client.get_version(SUBJECT, version) for version in sorted(client.get_versions(SUBJECT))]
        found = [(version.version, version.schema_id, json.loads(version.schema.schema_str)) for version in versions]
        expected = [(version, schema_id, json.loads(schema(version))) for version, schema_id in enumerate(self.ids, 1)]
        expect(found == expected, f"the registry has {found}, not {expected}")

    def check_records(self) -> None:
        """Decodes each record with the schema that the registry returns for its id."""
        from confluent_kafka.schema_registry.avro import AvroDeserializer

        deserialize = AvroDeserializer(self.client())
        config = {"bootstrap.servers": self.cluster.bootstrap, "group.id": "reader", "auto.offset.reset": "earliest", "log_level": 0}
        found: list[Any] = []
        with contextlib.closing(Consumer(config)) as consumer:
            consumer.subscribe([TOPIC])
            while len(found) < len(self.written):
                if (message := consumer.poll(60)) is None:
                    raise CheckError(f"consumed only {len(found)} of {len(self.written)} records")
                expect(message.error() is None, f"consuming {TOPIC}: {message.error()}")
                found.append(deserialize(message.value(), CONTEXT))
        expect(sorted(found, key=lambda record: record["id"]) == self.written, "the decoded records differ from the produced ones")


@pytest.mark.full
@pytest.mark.limit(900)
def test_schema_registry(new_cluster, folder):
    cluster = new_cluster({"offsets.topic.num.partitions": 3})
    jar, orders = install(), Orders(cluster)
    cluster.start_brokers()
    cluster.create(TOPIC, harness.SPREAD)
    with registry(jar, cluster, folder):
        orders.client().set_compatibility(level="BACKWARD")
        orders.write_next_version()
        orders.check_registry()
        leader = retry("finding the journal's leader", lambda: cluster.leader(JOURNAL, 0))
        for node in [leader, *(node for node in cluster.ids if node != leader)]:
            cluster.signal(node, signal.SIGKILL if node == leader else signal.SIGTERM)
            orders.write_next_version()
            cluster.start_brokers(node)
            cluster.wait_in_sync(JOURNAL, TOPIC, "registry-events", "__consumer_offsets")
        orders.check_registry()
    cluster.crash()
    cluster.start_brokers()
    with registry(jar, cluster, folder):
        orders.check_registry()
        orders.write_next_version()
        orders.check_records()
    for node in cluster.ids:
        lines = [line for line in cluster.output(node).read_text().splitlines() if SUSPICIOUS.search(line)]
        expect(not lines, f"node {node} logged {lines[:3]}")
    print(f"Apicurio Registry {VERSION} kept {len(orders.ids)} schema versions, and all {len(orders.written)} records were decoded")
