"""Overload phases in which requests stay incomplete or unanswered, and must not hold the memory that others need."""

import contextlib
import socket
import struct
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import harness
import wire
from harness import accepted, require, retry
from overload_cluster import Run
from overload_wire import batch, exchange, expect, produce, record

SILENT_BROKER = 4
# Below the 30 s after which a node drops a stalled request or a lagging follower, which would hide a blockage.
BLOCKED_SECONDS = 20


def slow_senders(run: Run) -> None:
    """40 connections per node announce 1 or 50 MiB and then send a byte a second."""
    run.cluster.create("slow", harness.SPREAD)
    ordinary = [(node, [produce("slow", [(node - 1, batch(record(bytes(900_000))))])]) for node in run.cluster.ids]
    starts = [struct.pack(">i", announced) + bytes(sent) for announced in (50 << 20, 1 << 20) for sent in (2, 10_000)] * 10
    responses, seconds = [], 5
    with run.measured(), contextlib.ExitStack() as stack:
        senders = []
        for node in run.cluster.ids:
            for start in starts:
                senders.append(stack.enter_context(socket.create_connection(("127.0.0.1", run.cluster.port + node), BLOCKED_SECONDS)))
                senders[-1].sendall(start)
        for _ in range(seconds):
            time.sleep(1)
            for sender in senders:
                # The node may close a slow connection.
                with contextlib.suppress(ConnectionError):
                    sender.sendall(b"\0")
            responses += exchange(run.cluster, ordinary, BLOCKED_SECONDS)
    expect("900 KB batches beside slow senders", responses, {"NONE": seconds * len(ordinary)})


@contextlib.contextmanager
def silent_broker(run: Run) -> Iterator[Callable[[], None]]:
    """Registers a broker that never fetches, and yields its heartbeat. Pausing a real node would also delay the healthy topic."""
    port, controller = run.cluster.port + SILENT_BROKER, run.cluster.controller()
    require(controller > 0, "there is no active controller")
    features = [
        {"name": feature["name"], "minSupportedVersion": feature["minVersion"], "maxSupportedVersion": feature["maxVersion"]}
        for feature in run.cluster.ask(None, "ApiVersions", 4, clientSoftwareName="check", clientSoftwareVersion="1")["supportedFeatures"]
    ]
    registration = {
        "brokerId": SILENT_BROKER,
        "clusterId": run.cluster.cluster_id,
        "incarnationId": str(uuid.uuid4()),
        "listeners": [{"name": "PLAINTEXT", "host": "127.0.0.1", "port": port}],
        "features": features,
        "rack": None,
        "logDirs": [str(uuid.uuid4())],
    }
    with (
        socket.create_server(("127.0.0.1", port)),
        contextlib.closing(wire.Conn(harness.schemas(), "127.0.0.1", run.cluster.port + 100 + controller)) as connection,
    ):
        epoch = accepted(connection.ask("BrokerRegistration", 4, **registration))["brokerEpoch"]

        def heartbeat() -> None:
            accepted(connection.ask("BrokerHeartbeat", 1, brokerId=SILENT_BROKER, brokerEpoch=epoch, currentMetadataOffset=1 << 40))

        try:
            heartbeat()
            yield heartbeat
        finally:
            accepted(connection.ask("UnregisterBroker", 0, brokerId=SILENT_BROKER))


def silent_follower(run: Run) -> None:
    """12 producers send five 1 MB requests each with acks=all, while one follower does not fetch."""
    data, producers, each = batch(record(bytes(1_000_000))), 12, 5
    connections, total = [(1, [produce("silent", [(0, data)])] * each)] * producers, producers * each
    with ThreadPoolExecutor(1) as pool, silent_broker(run) as heartbeat:
        run.cluster.create("silent", [[1, 2, SILENT_BROKER]])

        def appended() -> None:
            heartbeat()
            count = sum(path.stat().st_size for path in (run.cluster.data(1) / "silent-0").glob("*.log")) // len(data)
            require(count == total, f"{count} of {total} batches are appended")

        with run.measured():
            pending = pool.submit(exchange, run.cluster, connections)
            retry("writes that wait for a follower", appended, BLOCKED_SECONDS)
            time.sleep(2)
        require(not pending.done(), "the writes were answered while the silent follower was in the ISR")
    expect("writes after the follower left the ISR", pending.result(), {"NONE": total})
