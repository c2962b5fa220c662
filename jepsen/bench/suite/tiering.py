"""The rows of tiered storage, with SeaweedFS on the load's core. Kafka has no plugin for it, so it is not their peer."""

import contextlib
import functools
import http.client
import signal
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import tiers
from comparison.disk import MIB
from delay_proxy import delaying
from harness import HOST
from tiered_bench import INTERVALS, REMOTE_ONLY
from tiered_stores import Seaweed
from tiers import EARLIEST, EARLIEST_LOCAL, TIERED

from . import generator
from .background import own_node
from .node import REQUEST_SECONDS, Node
from .row import Rounds, Row, Work
from .traffic import PARTITIONS, RANDOM, page_cache, round_bytes

DELAY_SECONDS, PROXY_PORT, DOWNLOADS = 0.05, 170, 16


class Tiering:
    """The store of all these rows. Each node has a new folder in its bucket, and reaches it through a proxy that adds a delay."""

    store: Seaweed | None = None

    @contextlib.contextmanager
    def node(self, usual: Node) -> Iterator[Node]:
        options = usual.options
        if not self.store:
            self.store = options.cleanup.enter_context(Seaweed(Path(tempfile.mkdtemp(dir=options.folder)), options.port))
            options.cleanup.enter_context(delaying(options.port + PROXY_PORT, self.store.port, DELAY_SECONDS))
            self.store.warm_up()
        self.prefix = usual.new_name("bucket")
        with own_node(usual, self.store.settings(self.prefix, options.port + PROXY_PORT) | INTERVALS) as node:
            yield node

    def download(self, node: Node, _: int) -> Rounds:
        """Parallel downloads of the segments that `fetch` has uploaded."""
        store = self.store
        assert store

        def get(keys: list[str]) -> int:
            with contextlib.closing(http.client.HTTPConnection(HOST, node.options.port + PROXY_PORT, timeout=60)) as connection:
                return sum(len(store.send(connection, "GET", key)) for key in keys)

        def get_all(keys: list[str]) -> Work:
            with ThreadPoolExecutor(DOWNLOADS) as pool:
                return Work(RANDOM.count(sum(pool.map(get, [keys[first::DOWNLOADS] for first in range(DOWNLOADS)]))))

        while True:
            yield functools.partial(get_all, [key for key in store.keys(f"{self.prefix}/") if "/segments/" in key])


def upload(node: Node, partitions: int) -> Rounds:
    """A round ends when all of its records are in the bucket."""

    def write() -> Work:
        work = run(REQUEST_SECONDS, RANDOM.count(round_bytes(node)))
        tiers.wait_uploaded(node.cluster, topic)
        return work

    with RANDOM.producing(node, topic := node.new_topic(partitions, TIERED)) as run:
        while True:
            with page_cache(node):
                yield write


def fetch(node: Node, partitions: int) -> Rounds:
    count = RANDOM.fill(node, topic := node.new_topic(partitions, REMOTE_ONLY), 2 * round_bytes(node))
    tiers.wait_uploaded(node.cluster, topic, EARLIEST_LOCAL)
    while True:
        # A restart empties the cache.
        node.cluster.signal(1, signal.SIGTERM)
        node.cluster.start_brokers()
        tiers.offsets(node.cluster, topic, EARLIEST)
        with generator.started(node, "fetch", topic, "--connections=1", f"--partition-bytes={MIB}", "--once") as run:
            yield functools.partial(run, REQUEST_SECONDS, count)


BUCKET = Tiering()
ROWS = [
    Row("Tiered produce and upload", PARTITIONS, "partitions", "record", upload, own_node=BUCKET.node),
    Row("Tiered fetch", 2, "partitions", "record", fetch, 0.8, peer=("download", BUCKET.download), is_timed=True, own_node=BUCKET.node),
]
