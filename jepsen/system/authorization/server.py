"""One combined node on loopback, with SASL on both listeners and the standard authorizer."""

import contextlib
import socket
import subprocess
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

HOST = "127.0.0.1"
BROKER, CONTROLLER = "broker", "controller"
CLUSTER_ID = "YXV0aG9yaXphdGlvbi1jaQ"
# Both are super users. ADMIN prepares and inspects the cases. ROOT runs the super user cases, and has ACLs that deny everything.
ADMIN, ROOT = "admin", "root"


class CheckError(Exception):
    """The node did not start, or rejected a request that prepares a case."""


def password(user: str) -> str:
    return f"{user}-secret"


def ports(first: int) -> dict[str, int]:
    return {BROKER: first, CONTROLLER: first + 1}


def properties(folder: Path, port: int, users: Iterable[str]) -> str:
    listeners = f"CLIENT://{HOST}:{port},CONTROLLER://{HOST}:{port + 1}"
    settings: dict[str, object] = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "log.dirs": folder / "data",
        "listeners": listeners,
        "advertised.listeners": listeners,
        "controller.quorum.bootstrap.servers": f"{HOST}:{port + 1}",
        "controller.listener.names": "CONTROLLER",
        "inter.broker.listener.name": "CLIENT",
        "listener.security.protocol.map": "CLIENT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": f"User:{ADMIN};User:{ROOT}",
        "auto.create.topics.enable": "true",
        "offsets.topic.num.partitions": 1,
        "offsets.topic.replication.factor": 1,
        "transaction.state.log.num.partitions": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
        "share.coordinator.state.topic.num.partitions": 1,
        "share.coordinator.state.topic.replication.factor": 1,
        "share.coordinator.state.topic.min.isr": 1,
        # Members must outlive the run without heartbeats.
        "group.consumer.session.timeout.ms": 600000,
        "group.consumer.max.session.timeout.ms": 600000,
        "group.streams.session.timeout.ms": 600000,
        "group.streams.max.session.timeout.ms": 600000,
        # These only shorten the run.
        "group.initial.rebalance.delay.ms": 0,
        "group.consumer.assignment.interval.ms": 0,
        "group.share.assignment.interval.ms": 0,
        "group.streams.assignment.interval.ms": 0,
        "group.streams.initial.rebalance.delay.ms": 0,
        "controller.quorum.append.linger.ms": 0,
        "connection.failed.authentication.delay.ms": 0,
    }
    accounts = " ".join(f'user_{user}="{password(user)}"' for user in (ADMIN, ROOT, *users))
    plain = f'org.apache.kafka.common.security.plain.PlainLoginModule required username="{ADMIN}" password="{password(ADMIN)}" {accounts};'
    scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    for listener in ("client", "controller"):
        for mechanism, module in (("plain", plain), ("scram-sha-256", scram), ("scram-sha-512", scram)):
            settings[f"listener.name.{listener}.{mechanism}.sasl.jaas.config"] = module
    return "".join(f"{key}={value}\n" for key, value in settings.items())


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextlib.contextmanager
def running(program: Path, folder: Path, port: int, users: Iterable[str]) -> Iterator[None]:
    """Formats and runs a node until the `with` block ends. `program` has klamm's `format` and `serve` commands."""
    for number in ports(port).values():
        try:
            socket.create_server((HOST, number)).close()
        except OSError as error:
            raise CheckError(f"cannot use port {number}: {error.strerror}") from None
    file, log = folder / "server.properties", folder / "log"
    file.write_text(properties(folder, port, users))

    def failure(what: str) -> CheckError:
        return CheckError("\n".join([f"{what}; its log ends with:", *(line[:300] for line in log.read_text().splitlines()[-10:])]))

    with log.open("w") as output:
        if subprocess.call([program, "format", "--cluster-id", CLUSTER_ID, "--standalone", file], stdout=output, stderr=output):
            raise failure("formatting the node failed")
        process = subprocess.Popen([program, "serve", file], stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + 120
        while not all(map(is_listening, ports(port).values())):
            if process.poll() is not None or time.monotonic() > deadline:
                raise failure("the node did not start")
            time.sleep(0.05)
        yield
        if process.poll() is not None:
            raise failure(f"the node exited with code {process.returncode}")
    finally:
        process.kill()
        process.wait()
