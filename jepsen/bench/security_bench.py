"""Measures the cost of security on one node of Kafka and of klamm, with SASL_SSL, PLAIN and ACLs. It needs an idle machine.

  throughput   A franz-go client writes 1 KiB records with acks=all to six partitions, and reads them back. Kafka is warmed up first.
               The last peer is minimal.c of jepsen/bench/compare, with TLS, checksums and a file for each partition.
  acls         The same load on klamm with two ACLs and with many, in full batches and with one record per batch.
  connections  The growth of a new node's resident memory with idle, authenticated TLS connections.
  quotas       The rates that a producer and a consumer achieve under producer_byte_rate and consumer_byte_rate.

Each part starts new nodes. Rounds are interleaved, and each figure is their median. CPU time is the node's alone.
"""

import argparse
import contextlib
import json
import os
import resource
import statistics
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import harness
import security
from cluster import Cluster
from comparison import memory
from comparison.peers import FILES, MinimalPeer
from harness import Body, CheckError, Settings
from security import DENY, LITERAL, PREFIXED, READ, WRITE, Access, Authority, Connection, Listener, Login, acl, expect

LOAD = harness.CACHE / "bin/securitybench"
CLIENT = Listener("CLIENT", "SASL_SSL", 0)
CONTROLLER = Listener("CONTROLLER", "SASL_SSL", 100)
ADMIN = Login("PLAIN", "admin", "admin-secret")
USER = Login("PLAIN", "user", "user-secret")
PREFIX = "bench-"
PARTITIONS = 6
KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
FULL_BATCH, ONE_RECORD_BATCH, QUOTA_BATCH = 1_000_000, 1500, 64 * KIB
# Keeps a round in the page cache.
ROUND_BYTES = 2 * GIB
KAFKA, PAGE_CACHE, DEFAULT = "Kafka", "klamm page-cache", "klamm default"
Figures = dict[str, float]


@dataclass(frozen=True)
class Transfer:
    bytes: int
    seconds: float
    cpu_seconds: float

    def mib_per_second(self) -> float:
        return self.bytes / MIB / self.seconds

    def cpu_per_gib(self) -> float:
        return self.cpu_seconds / (self.bytes / GIB)


SETTINGS = {
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "listener.name.client.plain.sasl.jaas.config": security.plain_jaas(ADMIN, USER),
    "listener.name.controller.plain.sasl.jaas.config": security.plain_jaas(ADMIN),
    "authorizer.class.name": security.AUTHORIZER,
    "super.users": f"User:{ADMIN.user}",
    "log.segment.delete.delay.ms": 0,
}


def secured(binary: Path, folder: Path, port: int, settings: Settings) -> Cluster:
    folder.mkdir(parents=True)
    authority = Authority(folder, "authority")
    stores = security.pem_stores(authority.issue("node", "/CN=node").store, authority.certificate)
    access = Access(CLIENT, authority.certificate, ADMIN)
    return Cluster(binary, folder, port, {**SETTINGS, **stores, **settings}, 1, listeners=(CLIENT, CONTROLLER), access=access)


class Node:
    """The loads and measurements of a cluster of one node."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.topics = cluster, 0

    def cpu_seconds(self) -> float:
        ticks = Path(f"/proc/{self.cluster.processes[1].pid}/stat").read_text().rsplit(") ", 1)[1].split()[11:13]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.cluster.processes[1].pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    @contextlib.contextmanager
    def topic(self) -> Iterator[str]:
        self.topics += 1
        name = f"{PREFIX}{self.topics}"
        self.cluster.create_topics([name], PARTITIONS)
        yield name
        (result,) = self.cluster.ask(None, "DeleteTopics", 5, topicNames=[name], timeoutMs=5000)["responses"]
        expect(f"deleting {name}", result["errorCode"], 0)

    def load(self, topic: str, login: Login = USER, **options: float) -> Transfer:
        """Runs the load generator. `options` are its flags."""
        flags: dict[str, object] = {"bootstrap": self.cluster.address(CLIENT), "authority": self.cluster.access.authorities, "topic": topic}
        flags |= {"user": login.user, "password": login.secret, **options}
        before = self.cpu_seconds()
        result = json.loads(security.run(LOAD, *(f"-{name.replace('_', '-')}={value}" for name, value in flags.items())))
        if not result["bytes"]:
            raise CheckError(f"no records were transferred with {options}")
        return Transfer(result["bytes"], result["seconds"], self.cpu_seconds() - before)

    def round(self, seconds: float, batch_bytes: int = FULL_BATCH) -> Figures:
        with self.topic() as topic:
            with memory.reserved(ROUND_BYTES):
                produced = self.load(topic, seconds=seconds, bytes=ROUND_BYTES, batch_bytes=batch_bytes)
            fetched = self.load(topic, consume=True, bytes=produced.bytes)
        expect("bytes read back", fetched.bytes, produced.bytes)
        return {
            "produce MiB/s": produced.mib_per_second(),
            "produce CPU s/GiB": produced.cpu_per_gib(),
            "fetch MiB/s": fetched.mib_per_second(),
            "fetch CPU s/GiB": fetched.cpu_per_gib(),
        }


class MinimalNode(Node):
    def __init__(self, folder: Path, port: int) -> None:
        self.peer = MinimalPeer(FILES, Path(), folder / "peer", port, 1)
        super().__init__(self.peer.cluster)
        authority = Authority(folder, "authority")
        self.cluster.access = Access(CLIENT, authority.certificate)
        self.peer.arguments.append(f"tls={authority.issue('node', '/CN=node').store}")

    @contextlib.contextmanager
    def topic(self) -> Iterator[str]:
        with self.peer.topic(PREFIX) as name:
            yield name


@contextlib.contextmanager
def running(args: argparse.Namespace, folder: Path, *peers: str) -> Iterator[list[Node]]:
    """A node of each of these kinds, on which USER may read and write the topics."""
    with contextlib.ExitStack() as stack:
        nodes = []
        for index, peer in enumerate(peers):
            binary = harness.KAFKA if peer == KAFKA else args.klamm
            settings = {"log.durability": "page-cache"} if peer == PAGE_CACHE else {}
            node = Node(stack.enter_context(secured(binary, folder / str(index), args.port + 10 * index, settings)))
            node.cluster.start_brokers()
            node.cluster.create_acls([acl(USER.user, operation, PREFIX, PREFIXED) for operation in (READ, WRITE)])
            nodes.append(node)
        yield nodes


def print_table(title: str, rows: Mapping[str, Figures]) -> None:
    """Each figure is followed by its ratio to the first row."""
    first = next(iter(rows.values()))
    print(f"\n{title:28}" + "".join(f"{column:>22}" for column in first))
    for name, figures in rows.items():
        ratios = {column: f" ({value / first[column]:.2f}x)" if first[column] else "" for column, value in figures.items()}
        print(f"{name:28}" + "".join(f"{f'{value:.2f}{ratios[column]}':>22}" for column, value in figures.items()), flush=True)


def compare(title: str, args: argparse.Namespace, nodes: Mapping[str, Node], batch_bytes: int = FULL_BATCH) -> None:
    rounds = [{name: node.round(args.seconds, batch_bytes) for name, node in nodes.items()} for _ in range(args.rounds)]
    print_table(title, {name: {key: statistics.median(each[name][key] for each in rounds) for key in rounds[0][name]} for name in nodes})


def measure_throughput(args: argparse.Namespace, folder: Path) -> None:
    peers = (KAFKA, PAGE_CACHE, DEFAULT)
    minimal = MinimalNode(folder, args.port + 10 * len(peers))
    with running(args, folder, *peers) as nodes, minimal.cluster:
        minimal.peer.start_brokers()
        # The JIT compiler needs many requests for the request path, and many bytes for the cipher.
        end = time.monotonic() + args.warmup
        while time.monotonic() < end:
            for batch_bytes in (ONE_RECORD_BATCH, FULL_BATCH):
                nodes[0].round(min(3, args.warmup), batch_bytes)
        compare("throughput", args, dict(zip(peers, nodes, strict=True)) | {"minimal.c": minimal})


def other_acls(count: int) -> list[Body]:
    """ACLs that leave USER's access unchanged: literal and prefixed ones on names close to the topics', and some on their own prefix."""

    def entry(n: int) -> Body:
        if n % 100 == 0:
            return acl(f"other-{n}", WRITE, PREFIX, PREFIXED)
        pattern = PREFIXED if n % 2 else LITERAL
        if n % 10 < 2:
            return acl(USER.user, WRITE, f"{PREFIX}{n}-other", pattern, DENY)
        return acl(f"other-{n % 1000}", READ, f"{PREFIX}{n}-other", pattern)

    return [entry(n) for n in range(count)]


def measure_acls(args: argparse.Namespace, folder: Path) -> None:
    with running(args, folder, PAGE_CACHE, PAGE_CACHE) as (few, many):
        before, start = many.resident_bytes(), time.monotonic()
        many.cluster.create_acls(other_acls(args.acls))
        growth = (many.resident_bytes() - before) / MIB
        print(f"\ncreated {args.acls} ACLs in {time.monotonic() - start:.1f} s; resident memory grew by {growth:.1f} MiB")
        nodes = {"klamm, 2 ACLs": few, f"klamm, {args.acls + 2} ACLs": many}
        compare("full batches", args, nodes)
        compare("one record per batch", args, nodes, ONE_RECORD_BATCH)


def connection_memory(node: Node, count: int) -> Figures:
    def settled_bytes() -> int:
        time.sleep(2)
        return node.resident_bytes()

    def use(connection: Connection) -> None:
        connection.ask("Metadata", 9, topics=[])

    with contextlib.ExitStack() as stack:
        before = settled_bytes()
        connections = []
        for _ in range(count):
            connections.append(
                stack.enter_context(contextlib.closing(Connection(node.cluster.listener_port(CLIENT), node.cluster.access.tls, USER)))
            )
            use(connections[-1])
        after = settled_bytes()
        # Fails if the node saved memory by closing any.
        for connection in connections:
            use(connection)
    return {"MiB before": before / MIB, "MiB after": after / MIB, "KiB per connection": (after - before) / KIB / count}


def measure_connections(args: argparse.Namespace, folder: Path) -> None:
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with running(args, folder, KAFKA, DEFAULT) as (kafka, klamm):
        rows = {KAFKA: connection_memory(kafka, args.connections), "klamm": connection_memory(klamm, args.connections)}
    print_table(f"{args.connections} idle connections", rows)


def quota_rates(node: Node, args: argparse.Namespace) -> Figures:
    rate = args.quota * MIB
    limits = [{"key": key, "value": rate} for key in ("producer_byte_rate", "consumer_byte_rate")]
    entry = {"entity": [{"entityType": "user", "entityName": USER.user}], "ops": limits}
    (result,) = node.cluster.ask(None, "AlterClientQuotas", 1, entries=[entry])["entries"]
    expect(f"setting the quotas ({result['errorMessage']})", result["errorCode"], 0)
    options = {"settle": args.quota_settle, "seconds": args.quota_seconds, "batch_bytes": QUOTA_BATCH}
    with node.topic() as written, node.topic() as read, ThreadPoolExecutor() as pool:
        # Enough for a consumer that gets twice its quota, after an initial burst.
        node.load(read, ADMIN, bytes=int(2 * rate * (args.quota_settle + args.quota_seconds + 10)), batch_bytes=QUOTA_BATCH)
        producer, consumer = pool.submit(node.load, written, USER, **options), pool.submit(node.load, read, USER, consume=True, **options)
        return {"produce MiB/s": producer.result().mib_per_second(), "fetch MiB/s": consumer.result().mib_per_second()}


def measure_quotas(args: argparse.Namespace, folder: Path) -> None:
    with running(args, folder, KAFKA, DEFAULT) as nodes, ThreadPoolExecutor() as pool:
        kafka, klamm = pool.map(lambda node: quota_rates(node, args), nodes)
    print_table(f"quotas, over {args.quota_seconds:g} s", {"quota": dict.fromkeys(kafka, args.quota), KAFKA: kafka, "klamm": klamm})


PARTS = {"throughput": measure_throughput, "acls": measure_acls, "connections": measure_connections, "quotas": measure_quotas}


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="an optimized build")
    parser.add_argument("--part", action="append", choices=PARTS, help="may be repeated (default: all)")
    for name, kind, default, meaning in (
        ("--warmup", float, 45, "seconds of load before Kafka's throughput is measured"),
        ("--seconds", float, 3, "of producing in each round"),
        ("--rounds", int, 3, "of the throughput and acls parts"),
        ("--acls", int, 100_000, "additional ACLs"),
        ("--connections", int, 2000, "idle connections"),
        ("--quota", float, 4, "MiB/s"),
        ("--quota-seconds", float, 30, "of the quota measurement"),
        ("--quota-settle", float, 12, "seconds before it, in which a client uses up the burst that the quota window allows"),
    ):
        parser.add_argument(name, type=kind, default=default, help=f"{meaning} (default: %(default)s)")
    args = parser.parse_args()
    os.environ.setdefault("KAFKA_HEAP", "1G")
    with harness.workspace() as folder:
        for part in args.part or PARTS:
            PARTS[part](args, folder / part)


if __name__ == "__main__":
    main()
