"""A TCP proxy on loopback that delays each response, as the distance to an object store would."""

import contextlib
import select
import socket
import socketserver
import threading
import time
from collections.abc import Iterator


@contextlib.contextmanager
def delaying(port: int, target: int, seconds: float) -> Iterator[None]:
    """Forwards `port` to `target`. Its clients must wait for each response before they send another request."""

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            client, buffer, is_new_response = self.request, memoryview(bytearray(1 << 20)), False
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", target)) as server:
                for end in (client, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while True:
                    source = select.select([client, server], [], [])[0][0]
                    if not (count := source.recv_into(buffer)):
                        return
                    if source is server and is_new_response:
                        time.sleep(seconds)
                    is_new_response = source is client
                    (server if source is client else client).sendall(buffer[:count])

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True
        request_queue_size = 128

    with Server(("127.0.0.1", port), Connection) as proxy:
        threading.Thread(target=proxy.serve_forever).start()
        try:
            yield
        finally:
            proxy.shutdown()
