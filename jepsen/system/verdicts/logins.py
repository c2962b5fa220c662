"""Runs logins on `klamm container`, or on Kafka's classes in one JVM (Logins.java). Both get the same variables and credentials.

On Kafka's side, KafkaDockerWrapper and KafkaConfig read the variables. A configuration that does not load refuses every login.
"""

import contextlib
import json
import queue
import socket
import ssl
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path

from pki import HERE, Pki
from tls_peers import LOOPBACK, PATIENCE, REFUSED, permissive, wait_for

NODES_AT_ONCE = 4
METADATA, SASL_HANDSHAKE, SASL_AUTHENTICATE = 3, 17, 36


@dataclass(frozen=True)
class Login:
    variables: dict[str, str]
    """For the listener L."""
    mechanism: str
    """PLAIN, OAUTHBEARER or SSL."""
    credential: str
    """The first SASL message, or the path of a PEM file with a certificate and then its key."""

    def environment(self, port: int) -> dict[str, str]:
        protocol = "SSL" if self.mechanism == "SSL" else "SASL_PLAINTEXT"
        return {
            "KAFKA_NODE_ID": "1",
            "KAFKA_PROCESS_ROLES": "broker,controller",
            "KAFKA_LISTENERS": f"L://{LOOPBACK}:{port},PLAINTEXT://{LOOPBACK}:{port + 1},CONTROLLER://{LOOPBACK}:{port + 2}",
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": f"L:{protocol},PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "KAFKA_CONTROLLER_QUORUM_VOTERS": f"1@{LOOPBACK}:{port + 2}",
            "KAFKA_SASL_ENABLED_MECHANISMS": self.mechanism,
            "KAFKA_CONNECTION_FAILED_AUTHENTICATION_DELAY_MS": "0",
            "KAFKA_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "KAFKA_SUPER_USERS": "User:ANONYMOUS",
        } | self.variables


def escaped(text: str) -> str:
    """The value of a variable that stands for this text. These JSON escapes mean the same in a properties file."""
    return json.dumps(text)[1:-1]


def on_kafka(pki: Pki, cases: dict[str, Login], port: int) -> dict[str, str]:
    given = pki.file(json.dumps({name: asdict(case) | {"variables": case.environment(port)} for name, case in cases.items()}))
    verdicts = pki.file()
    subprocess.run(["bash", "-c", '. "$0" && kafka_java "$@"', HERE / "../kafka/env", HERE / "Logins.java", given, verdicts], check=True)
    return dict(json.loads(verdicts.read_bytes()))


def on_klamm(pki: Pki, cases: dict[str, Login], binary: Path, port: int) -> dict[str, str]:
    """Starts one node for each distinct set of variables."""
    groups: dict[str, dict[str, Login]] = {}
    for name, case in cases.items():
        groups.setdefault(json.dumps(case.variables), {})[name] = case
    ports: queue.Queue[int] = queue.Queue()
    for slot in range(NODES_AT_ONCE):
        ports.put(port + 3 * slot)

    def run(group: dict[str, Login]) -> dict[str, str]:
        own = ports.get()
        try:
            return on_node(group, binary, own, pki.file())
        finally:
            ports.put(own)

    with ThreadPoolExecutor(NODES_AT_ONCE) as pool:
        return {name: verdict for verdicts in pool.map(run, groups.values()) for name, verdict in verdicts.items()}


def on_node(cases: dict[str, Login], binary: Path, port: int, log: Path) -> dict[str, str]:
    command = [str(binary), "container", "--properties", "/dev/null", "--data", f"{log}.logs", "--log-format", "json"]
    variables = next(iter(cases.values())).environment(port)
    with log.open("w") as out, subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=out) as node:
        assert node.stdout
        try:
            if any(b"klamm is ready" in line for line in node.stdout):
                return {name: principal(case, port, f"case-{number}", log) for number, (name, case) in enumerate(cases.items())}
            # A port in use or a crash is no refusal.
            errors = [line for line in log.read_text().splitlines() if line.startswith("klamm: ")]
            if node.wait() != 1 or not any("listener L: " in line or "environment KAFKA_" in line for line in errors):
                raise RuntimeError(f"{list(cases)}: {log.read_text()}")
            return dict.fromkeys(cases, REFUSED)
        finally:
            node.kill()


def principal(case: Login, port: int, topic: str, log: Path) -> str:
    """Asks for a topic that no ACL allows, so that the audit log names the principal."""
    # The audit log takes 100 events per second.
    time.sleep(0.011)
    context = permissive(ssl.PROTOCOL_TLS_CLIENT, Path(case.credential)) if case.mechanism == "SSL" else None
    with socket.create_connection((LOOPBACK, port), PATIENCE) as peer, contextlib.suppress(ssl.SSLError, ConnectionError):
        if context:
            context.verify_mode = ssl.CERT_NONE
            peer = context.wrap_socket(peer)
        else:
            ask(peer, SASL_HANDSHAKE, 1, sized(2, case.mechanism.encode()))
            ask(peer, SASL_AUTHENTICATE, 0, sized(4, case.credential.encode()))
        with peer:
            ask(peer, METADATA, 0, (1).to_bytes(4) + sized(2, topic.encode()))
        event = json.loads(wait_for(log, f'"{topic}"'))
        return str(event.get("fields", event)["principal"])
    return REFUSED


def ask(peer: socket.socket, api: int, version: int, body: bytes) -> None:
    peer.sendall(sized(4, struct.pack(">hhih", api, version, 0, 0) + body))
    with peer.makefile("rb") as reader:
        response = reader.read(int.from_bytes(reader.read(4)))
    if not response or (api == SASL_AUTHENTICATE and (any(response[4:6]) or b"invalid_token" in response)):
        raise ConnectionError


def sized(width: int, data: bytes) -> bytes:
    return len(data).to_bytes(width) + data
