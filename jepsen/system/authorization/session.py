"""Sends the requests of one case.

Strings in requests have two placeholders. `$` stands for a prefix that is unique to the case, so that no case sees the changes of another.
`id:NAME` stands for the id of a topic.
"""

import contextlib
import functools
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import wire

from .acls import Cases, acl_filter, creation
from .server import ADMIN, BROKER, HOST, CheckError, password

# A request or response, with Kafka's field names.
Body = dict[str, Any]
CLOSED, NO_RESPONSE = "connection closed", "no response"


@functools.cache
def schemas() -> wire.Schemas:
    return wire.Schemas(wire.kafka_jars())


def attempt[T](exchange: Callable[[], T]) -> T | str:
    """The result of an exchange with the node, or how the connection failed."""
    try:
        return exchange()
    except wire.Closed, ConnectionError:
        return CLOSED
    except TimeoutError:
        return NO_RESPONSE


def error_codes(value: object) -> set[int]:
    """The non-zero error codes anywhere in a response."""
    if isinstance(value, dict):
        own = {code for key, code in value.items() if key in ("errorCode", "partitionErrorCode") and code}
        return own | error_codes(list(value.values()))
    return {code for item in value for code in error_codes(item)} if isinstance(value, list) else set()


def poll[T](ask: Callable[[], T], is_done: Callable[[T], object], seconds: float = 20) -> T:
    """The first result that `is_done` accepts, or the last one."""
    deadline = time.monotonic() + seconds
    while not is_done(result := ask()) and time.monotonic() < deadline:
        time.sleep(0.002)
    return result


def plain_token(user: str) -> bytes:
    return f"\0{user}\0{password(user)}".encode()


class Node:
    """The state that all cases share."""

    def __init__(self, ports: dict[str, int]) -> None:
        self.ports = ports
        self.topic_ids: dict[str, str] = {}
        self.admin = {listener: self.connect(listener, ADMIN) for listener in ports}

    def connect(self, listener: str, user: str | None) -> wire.Conn:
        connection = wire.Conn(schemas(), HOST, self.ports[listener], "authorization")
        if user:
            connection.ask("SaslHandshake", 1, mechanism="PLAIN")
            response = connection.ask("SaslAuthenticate", 2, authBytes=plain_token(user))
            if response["errorCode"]:
                raise CheckError(f"cannot authenticate as {user} on the {listener} listener: {response}")
        return connection

    def topic_id(self, name: str) -> str:
        """A topic that was not created gets an id that the node does not know."""
        return self.topic_ids.setdefault(name, str(uuid.uuid4()))


@dataclass
class Session:
    node: Node
    prefix: str
    listener: str = BROKER
    # None if the case does not authenticate.
    user: str | None = None
    producer: Body = field(default_factory=lambda: {"producerId": 0, "producerEpoch": 0})
    connection: wire.Conn | None = None

    def expand(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self.expand(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.expand(item) for item in value]
        if isinstance(value, str):
            value = value.replace("$", self.prefix)
            return self.node.topic_id(value[3:]) if value.startswith("id:") else value
        return value

    def connected(self) -> wire.Conn:
        self.connection = self.connection or self.node.connect(self.listener, self.user)
        return self.connection

    def disconnect(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    @contextlib.contextmanager
    def unauthenticated(self) -> Iterator[wire.Conn]:
        with contextlib.closing(self.node.connect(self.listener, None)) as connection:
            yield connection

    def ask(self, api: str, version: int, /, **body: Any) -> Any:
        """Sends a request as the case's user. Returns the response, CLOSED or NO_RESPONSE."""
        connection = self.connected()
        response = attempt(lambda: connection.ask(api, version, **self.expand(body)))
        if isinstance(response, str):
            self.disconnect()
        return response

    def inspect(self, api: str, version: int, /, **body: Any) -> Body:
        """Sends a request to the broker as a super user."""
        response: Body = self.node.admin[BROKER].ask(api, version, **self.expand(body))
        return response

    def prepare(self, api: str, version: int, /, **body: Any) -> Body:
        """Like `inspect`, but retries until the response has no error."""
        response = poll(lambda: self.inspect(api, version, **body), lambda response: not error_codes(response))
        if error_codes(response):
            raise CheckError(f"{api} failed for a super user: {str(response)[:500]}")
        return response

    def sync(self) -> None:
        """Waits until both listeners have applied all earlier metadata changes, by appending one more and waiting for that."""
        marker = uuid.uuid4().hex
        self.prepare("CreateAcls", 3, creations=[creation(f"Describe token:{marker} for marker")])
        for listener, connection in self.node.admin.items():
            describe = functools.partial(connection.ask, "DescribeAcls", 3, **acl_filter(resourceNameFilter=marker))
            if not poll(describe, lambda response: response["resources"])["resources"]:
                raise CheckError(f"a new ACL did not appear on the {listener} listener")


@dataclass(frozen=True)
class Probe:
    name: str
    run: Callable[[Session], object]
    cases: Cases
    listener: str = BROKER
