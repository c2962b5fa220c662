"""The least that a broker and its consumer do with downloaded bytes: verify a checksum, send them over loopback, and verify it again."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

import crc32c


def consume(connection: socket.socket) -> None:
    buffer = memoryview(bytearray(1 << 20))
    with connection:
        while count := connection.recv_into(buffer, 0, socket.MSG_WAITALL):
            crc32c.crc32c(buffer[:count])


@contextlib.contextmanager
def relaying() -> Iterator[Callable[[bytes], None]]:
    """Yields a function that passes bytes on. On exit, all of them have been read."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as connection:
        consumer = threading.Thread(target=consume, args=[server.accept()[0]])
        consumer.start()

        def relay(content: bytes) -> None:
            crc32c.crc32c(content)
            connection.sendall(content)

        yield relay
    consumer.join()
