"""Blocks the inter-broker listener of one of three nodes, and measures how long clients wait. The node still reaches the controller.

Its partitions must move, stay away through several preferred leader elections, and return when the listener is reachable again.
"""

import contextlib
import select
import socket
import socketserver
import threading
import time
from collections import defaultdict
from functools import partial

import disks
import harness
import sick_disk
from cluster import CONTROLLER, PLAINTEXT, Cluster
from harness import CheckError, require, retry
from security import Listener

INTERNAL, PROXY = 20, 40
BLOCKED_SECONDS, LIMIT_SECONDS = 25, 15


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards connections to `target`. While `is_open` is clear it holds all data, as a firewall that drops packets."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, port: int, target: int) -> None:
        super().__init__(("127.0.0.1", port), socketserver.BaseRequestHandler)
        self.target, self.is_open = target, threading.Event()
        self.is_open.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: object, _: object) -> None:
        assert isinstance(request, socket.socket)
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as upstream:
            while True:
                source = select.select([request, upstream], [], [])[0][0]
                if not (data := source.recv(1 << 16)):
                    return
                self.is_open.wait()
                (upstream if source is request else request).sendall(data)


def proxied(port: int, node: int) -> harness.Settings:
    offsets = {"PLAINTEXT": 0, "CONTROLLER": CONTROLLER.offset, "INTERNAL": PROXY}
    return {"advertised.listeners": ",".join(f"{name}://127.0.0.1:{port + offset + node}" for name, offset in offsets.items())}


def leaders(cluster: Cluster) -> set[int]:
    return {partition["leaderId"] for partition in cluster.partitions("rdkafka")}


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test")
    args = parser.parse_args()
    proxies = {node: Proxy(args.port + PROXY + node, args.port + INTERNAL + node) for node in (1, 2, 3)}
    successes: disks.Successes = defaultdict(list)
    settings = {**sick_disk.SETTINGS, "leader.imbalance.check.interval.seconds": 3, "inter.broker.listener.name": "INTERNAL"}
    listeners = (PLAINTEXT, CONTROLLER, Listener("INTERNAL", "PLAINTEXT", INTERNAL))
    with (
        harness.workspace() as folder,
        Cluster(args.klamm, folder, args.port, settings, listeners=listeners, node_settings=partial(proxied, args.port)) as cluster,
        sick_disk.clients(cluster, folder, successes) as verify,
    ):
        sick_disk.settle(cluster, successes)
        victim, began = cluster.controller() % 3 + 1, time.monotonic()
        proxies[victim].is_open.clear()
        time.sleep(BLOCKED_SECONDS)
        writes = {name: times for name, times in successes.items() if name.startswith(("java", "librdkafka"))}
        took, stream = disks.recovery(writes, began, time.monotonic(), is_slow=False)
        if took > LIMIT_SECONDS or victim in leaders(cluster):
            raise CheckError(f"{stream} waited until {took:.1f} s after broker {victim} was blocked; the leaders are {leaders(cluster)}")
        everything = disks.recovery(successes, began, time.monotonic(), is_slow=False)[0]
        proxies[victim].is_open.set()
        retry("waiting for the preferred leader", lambda: require(victim in leaders(cluster), f"broker {victim} leads nothing"))
        print(f"writes resumed after {took:.1f} s, all clients after {everything:.1f} s; {verify()} records, each once and in order")


if __name__ == "__main__":
    main()
