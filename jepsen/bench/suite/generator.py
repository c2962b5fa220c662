"""Runs `klamm-jepsen load`, whose source describes the workloads."""

import contextlib
import struct
import subprocess
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import harness
import wire
from cluster import PLAINTEXT
from harness import Body, CheckError
from security import Listener

from .node import SASL, TLS, USER, Node
from .row import Rounds, Work

CONNECTIONS = 16
# That of `security.Connection`. Another would change the members that have joined with it.
CLIENT_ID = b"check"
UNLIMITED = 2**63
# An API and the body of its request.
Request = tuple[str, Body]
# Runs a round that ends after so many seconds or units.
Run = Callable[[float, int], Work]


@contextlib.contextmanager
def started(node: Node, *arguments: object, listener: Listener = PLAINTEXT) -> Iterator[Run]:
    security = ["--command-config", node.tls_properties] if listener == TLS else []
    command = [str(word) for word in (node.options.jepsen, "load", *security, node.cluster.address(listener), *arguments)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:

        def read_line() -> str:
            assert process.stdout and process.stderr
            if line := str(process.stdout.readline()):
                return line
            raise CheckError(process.stderr.read().strip() or f"the load generator exited with code {process.wait()}")

        def run(seconds: float, units: int) -> Work:
            print(seconds, units, file=process.stdin, flush=True)
            return Work(int(read_line()))

        try:
            read_line()
            yield run
        finally:
            process.kill()


def rounds(node: Node, *arguments: object, listener: Listener = PLAINTEXT, limit: int = UNLIMITED) -> Rounds:
    with started(node, *arguments, listener=listener) as run:
        while True:
            yield partial(run, node.options.seconds, limit)


def frame(node: Node, api: str, body: Body) -> bytes:
    """Encodes a request with Kafka's own schema."""
    version = node.version(api)
    message = wire.Message(harness.schemas().request(api), version)
    header = struct.pack(">hhih", harness.schemas().key_of[api], version, 0, len(CLIENT_ID)) + CLIENT_ID + b"\0" * message.flexible
    content: bytes = header + message.encode(body)
    return len(content).to_bytes(4) + content


def script(node: Node, lists: Sequence[Sequence[Request]], listener: Listener = PLAINTEXT) -> list[object]:
    """The arguments with which each connection repeats one of the lists."""
    login: list[Request] = [("SaslHandshake", {"mechanism": USER.mechanism})]
    login += [("SaslAuthenticate", {"authBytes": f"\0{USER.user}\0{USER.secret}".encode()})]
    paths = [node.folder / f"requests-{index}" for index in range(len(lists))]
    for path, requests in zip(paths, lists, strict=True):
        path.write_bytes(b"".join(frame(node, *request) for request in [*(login if listener == SASL else ()), *requests]))
    return ["replay", *paths]


def deal(api: str, bodies: Sequence[Body]) -> list[list[Request]]:
    """Divides requests among the connections. If there are too few, several connections send the same."""
    return [[(api, body) for body in bodies[index % len(bodies) :: CONNECTIONS]] for index in range(CONNECTIONS)]


def replay(node: Node, api: str, bodies: Sequence[Body], listener: Listener = PLAINTEXT) -> Rounds:
    return rounds(node, *script(node, deal(api, bodies), listener), listener=listener)
