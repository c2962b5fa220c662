"""Runs TLS cases on klamm or on Kafka's classes. Both get the same settings, and the same peer from Python's `ssl` module."""

import contextlib
import json
import socket
import ssl
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from pki import HERE, Certificate, Pki

REFUSED, ACCEPTED = "refused", "accepted"
LOOPBACK = "127.0.0.1"
PATIENCE = 60
LISTENERS_PER_NODE = 6
TOPIC_AUTHORIZATION_FAILED = 29
Settings = dict[str, str | Path]


@dataclass(frozen=True)
class Inbound:
    """A client connects to a listener, whose certificate it verifies. The verdict is the client's principal."""

    settings: Settings
    identity: Path | None
    authority: Certificate
    version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
    server_name: str = "localhost"

    def context(self) -> ssl.SSLContext:
        context = permissive(ssl.PROTOCOL_TLS_CLIENT, self.identity)
        context.maximum_version = self.version
        context.load_verify_locations(self.authority.path)
        return context


@dataclass(frozen=True)
class Outbound:
    """A client with these settings connects to a server with this identity."""

    settings: Settings
    identity: Path
    host: str = "localhost"

    def context(self) -> ssl.SSLContext:
        return permissive(ssl.PROTOCOL_TLS_SERVER, self.identity)


Cases = Mapping[str, Inbound | Outbound]


def permissive(protocol: int, identity: Path | None) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    if identity:
        context.load_cert_chain(identity)
    return context


def store(which: str, kind: str, path: Path, password: str | None = None) -> Settings:
    """The settings of a `keystore` or a `truststore`."""
    settings: Settings = {f"ssl.{which}.type": kind, f"ssl.{which}.location": path}
    return settings if password is None else {**settings, f"ssl.{which}.password": password}


def properties(settings: Settings, prefix: str = "") -> str:
    # These JSON escapes mean the same in a properties file.
    return "".join(f"{prefix}{key}={json.dumps(str(value))[1:-1]}\n" for key, value in settings.items())


def on_kafka(pki: Pki, cases: Cases, port: int) -> dict[str, str]:
    command = ["bash", "-c", '. "$0" && kafka_java "$@"', str(HERE / "../kafka/env"), str(HERE / "Handshakes.java"), str(port)]
    verdicts = {}
    with listen(port) as server, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as java:
        assert java.stdin and java.stdout
        for name, case in cases.items():
            print(name, file=sys.stderr)
            role, host, server_name = ("SERVER", LOOPBACK, case.server_name) if isinstance(case, Inbound) else ("CLIENT", case.host, None)
            print(role, pki.file(properties(case.settings)), host, sep="\t", file=java.stdin, flush=True)
            context, connection = case.context(), server.accept()[0]
            with refusal_is_expected(), context.wrap_socket(connection, server_side=not server_name, server_hostname=server_name) as peer:
                peer.recv(1)
            verdict = java.stdout.readline().rstrip("\n")
            if not verdict:
                raise RuntimeError(f"the JVM ended at: {name}")
            verdicts[name] = verdict if isinstance(case, Inbound) or verdict == REFUSED else ACCEPTED
    return verdicts


def on_klamm(pki: Pki, cases: Cases, binary: Path, port: int) -> dict[str, str]:
    klamm = Klamm(pki, binary, port)
    verdicts = klamm.inbound({name: case for name, case in cases.items() if isinstance(case, Inbound)})
    return verdicts | {name: klamm.outbound(case) for name, case in cases.items() if isinstance(case, Outbound)}


def listen(port: int) -> socket.socket:
    server = socket.create_server((LOOPBACK, port))
    server.settimeout(PATIENCE)
    return server


def refusal_is_expected() -> contextlib.suppress:
    """A timeout is not a refusal."""
    return contextlib.suppress(ssl.SSLError, ConnectionError)


class Klamm:
    def __init__(self, pki: Pki, binary: Path, port: int) -> None:
        self._pki, self._binary, self._port = pki, binary, port
        self._format()

    def _format(self) -> None:
        self._data = self._pki.file().with_suffix(".logs")
        subprocess.run([self._binary, "format", self._configure([])], check=True, stdout=subprocess.DEVNULL)

    def inbound(self, cases: dict[str, Inbound]) -> dict[str, str]:
        """Each distinct set of settings that lets a node start becomes a listener."""
        distinct = {properties(case.settings): case.settings for case in cases.values()}
        listeners = [settings for settings in distinct.values() if self._can_start(settings)]
        verdicts = dict.fromkeys(cases, REFUSED)
        for start in range(0, len(listeners), LISTENERS_PER_NODE):
            verdicts |= self._principals(cases, listeners[start : start + LISTENERS_PER_NODE])
        return verdicts

    def _principals(self, cases: dict[str, Inbound], listeners: list[Settings]) -> dict[str, str]:
        """The principals of the clients that these listeners admit, from the audit log."""
        verdicts = {}
        with self._serve(listeners) as log:
            for number, (name, case) in enumerate(cases.items()):
                topic = f"case-{number}"
                error = describe(case, self._port + 1 + listeners.index(case.settings), topic) if case.settings in listeners else None
                if error == TOPIC_AUTHORIZATION_FAILED:
                    event = json.loads(wait_for(log, f'"{topic}"'))
                    verdicts[name] = event.get("fields", event)["principal"]
                    # The audit log takes 100 events per second.
                    time.sleep(0.011)
                elif error is not None:
                    verdicts[name] = "User:ANONYMOUS"
        return verdicts

    def outbound(self, case: Outbound) -> str:
        if case.host not in ("localhost", LOOPBACK):
            # Other names do not lead here. A node matches its advertised host with its certificate by the same rules.
            with self._serve([store("keystore", "PEM", case.identity) | case.settings], case.host) as log:
                return REFUSED if "does not name the advertised host" in log.read_text() else ACCEPTED
        client, context = self._pki.file(properties({**case.settings, "security.protocol": "SSL"})), case.context()
        with listen(self._port) as server, self._spawn("topic", "list", "-b", f"{case.host}:{self._port}", "-F", client):
            connection = server.accept()[0]
            connection.settimeout(PATIENCE)
            with refusal_is_expected(), context.wrap_socket(connection, server_side=True) as peer:
                if peer.recv(1):
                    return ACCEPTED
        return REFUSED

    def _can_start(self, settings: Settings) -> bool:
        done = subprocess.run([self._binary, "check", self._configure([settings])], capture_output=True, text=True, timeout=PATIENCE)
        if done.returncode and "listener L1: " not in done.stdout + done.stderr:
            raise RuntimeError(done)
        return done.returncode == 0

    @contextlib.contextmanager
    def _serve(self, listeners: list[Settings], host: str = "localhost") -> Iterator[Path]:
        with self._spawn("serve", "--log-format", "json", self._configure(listeners, host)) as log:
            wait_for(log, "klamm is ready")
            yield log
        self._format()

    def _configure(self, listeners: list[Settings], host: str = "localhost") -> Path:
        numbers, plain = range(1, len(listeners) + 1), f"L0://{LOOPBACK}:{self._port}"
        node: Settings = {
            "log.dirs": self._data,
            "listeners": plain + "".join(f",L{n}://{LOOPBACK}:{self._port + n}" for n in numbers),
            "advertised.listeners": plain + "".join(f",L{n}://{host}:{self._port + n}" for n in numbers),
            "listener.security.protocol.map": "L0:PLAINTEXT" + "".join(f",L{n}:SSL" for n in numbers),
            "inter.broker.listener.name": "L0",
            "auto.create.topics.enable": "false",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
        }
        return self._pki.file(properties(node) + "".join(properties(listeners[n - 1], f"listener.name.l{n}.") for n in numbers))

    @contextlib.contextmanager
    def _spawn(self, *arguments: str | Path) -> Iterator[Path]:
        log = self._pki.file()
        with log.open("w") as out, subprocess.Popen([self._binary, *arguments], stdout=out, stderr=out) as process:
            try:
                yield log
            finally:
                process.kill()


def describe(case: Inbound, port: int, topic: str) -> int | None:
    """The topic's error code in a Metadata response of version 0, or None if the connection is refused."""
    request = struct.pack(">hhihih", 3, 0, 0, 0, 1, len(topic)) + topic.encode()
    context, connection = case.context(), socket.create_connection((LOOPBACK, port), PATIENCE)
    with refusal_is_expected(), context.wrap_socket(connection, server_hostname=case.server_name) as peer, peer.makefile("rb") as reader:
        peer.sendall(struct.pack(">i", len(request)) + request)
        if response := reader.read(int.from_bytes(reader.read(4))):
            return int.from_bytes(response[: response.rindex(topic.encode())][-4:-2])
    return None


def wait_for(log: Path, text: str) -> str:
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        for line in log.read_bytes().split(b"\n")[:-1]:
            if text.encode() in line:
                return line.decode()
        time.sleep(0.005)
    raise TimeoutError(f"no {text} in:\n{log.read_text()}")
