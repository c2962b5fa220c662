"""Makes one disk of three nodes hang, stall repeatedly or fill up, and measures how long clients wait. Needs root and loop devices.

Each node has one log directory on a file system that this check mounts, freezes and thaws. Every node leads and follows partitions, and
coordinates groups and transactions. Java and librdkafka producers write to all partitions, and every acknowledged record is read back.
"""

import contextlib
import functools
import json
import signal
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

import acked
import harness
from application import JVM
from cluster import Cluster
from disks import PULSE, Successes, filled, frozen, mounted, recovery
from harness import CheckError, require, retry

PARTITIONS = 12
# Their hashes select all three partitions of the internal topics.
NAMES = ("a", "b", "c")
# The log directories of each layout. `sick` is the one on the mounted file system, and the first one holds the metadata log.
LAYOUTS = {"only": ("sick",), "second": ("data", "sick"), "first": ("sick", "data")}
# How long each fault lasts, and within how long the clients must have recovered, in seconds.
FAULTS = {"hang": (10, 5), "full": (8, 5), "slow": (20, 15)}
# The short probation only saves time between the cases.
SETTINGS = {"offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3, "log.dir.probation.ms": 500}


class Rdkafka(acked.Load):
    def __init__(self, bootstrap: str, successes: Successes) -> None:
        # The client's default backoffs.
        defaults = {"retry.backoff.ms": 100, "reconnect.backoff.ms": 100, "reconnect.backoff.max.ms": 10000}
        super().__init__("rdkafka", bootstrap, {"rdkafka": PARTITIONS}, 0.02, **defaults)
        self.successes = successes

    def report(self, error: object, message: object) -> None:
        super().report(error, message)
        self.successes[f"librdkafka-{message.partition()}"].append(time.monotonic())  # type: ignore[attr-defined]


class Java(threading.Thread):
    """Kafka's verifiable producer, with its default settings. Its keys spread the records over all partitions."""

    def __init__(self, bootstrap: str, successes: Successes, folder: Path) -> None:
        super().__init__(daemon=True)
        self.successes, self.failures = successes, 0
        self.acked: dict[int, list[int]] = defaultdict(list)
        config = folder / "java.properties"
        config.write_text("retries=2147483647\nenable.idempotence=true\n")
        command: list[str | Path] = [JVM, "org.apache.kafka.tools.VerifiableProducer", "--topic", "java"]
        command += ["--bootstrap-server", bootstrap, "--throughput", "1000", "--repeating-keys", "100", "--command-config", config]
        with (folder / "java.log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log)

    def run(self) -> None:
        for event in (json.loads(line) for line in self.process.stdout or () if line.startswith(b"{")):
            self.failures += event["name"] == "producer_send_error"
            if event["name"] == "producer_send_success":
                self.acked[event["partition"]].append(int(event["value"]))
                self.successes[f"java-{event['partition']}"].append(time.monotonic())

    def finish(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(60)
        self.join()


def repeat(operation: Callable[[], object], successes: list[float], stop: threading.Event) -> None:
    while not stop.wait(0.05):
        with contextlib.suppress(KafkaException):
            operation()
            successes.append(time.monotonic())


def coordinator_clients(bootstrap: str, name: str) -> dict[str, Callable[[], object]]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": name, "log_level": 0})
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name, "log_level": 0})
    producer.init_transactions(60)

    def transaction() -> None:
        producer.begin_transaction()
        producer.produce("transactions", b"x", partition=NAMES.index(name))
        try:
            producer.commit_transaction()
        except KafkaException:
            producer.abort_transaction()
            raise

    offsets = [TopicPartition("transactions", 0, 0)]
    return {f"commit-{name}": lambda: consumer.commit(offsets=offsets, asynchronous=False), f"transaction-{name}": transaction}


def inject(fault: str, point: Path, seconds: float, during: Callable[[], None]) -> float:
    """Returns when the measurement has ended. `during` is called after that, before the fault ends."""
    if fault != "slow":
        with frozen(point) if fault == "hang" else filled(point):
            time.sleep(seconds)
            ended = time.monotonic()
            during()
        return ended
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with frozen(point):
            time.sleep(PULSE)
        time.sleep(PULSE / 5)
    ended = time.monotonic()
    during()
    return ended


def require_named(cluster: Cluster, victim: int, fault: str) -> None:
    healthy = min(node for node in cluster.ids if node != victim)
    command = [str(cluster.program), "cluster", "--bootstrap", f"127.0.0.1:{cluster.port + healthy}", "health"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    expected = f"{cluster.path(victim)}/sick/logs of broker {victim} is {'stalled' if fault == 'hang' else fault}"
    if result.returncode == 0 or expected not in result.stderr:
        raise CheckError(f"`klamm cluster health` did not say that {expected}: {result.stdout}{result.stderr}")


def settle(cluster: Cluster, successes: Successes) -> None:
    """Waits until every node has its replicas and leaderships back, and all clients work."""
    topics = ("rdkafka", "java", "transactions", "__consumer_offsets", "__transaction_state")
    cluster.wait_in_sync(*topics, seconds=120)
    cluster.ask(None, "ElectLeaders", 2, electionType=0, topicPartitions=None, timeoutMs=5000)
    since = time.monotonic() + 1

    def working() -> None:
        require(len(successes) == 2 * PARTITIONS + 2 * len(NAMES), "some clients have not begun")
        require(all(times and times[-1] > since for times in list(successes.values())), "some clients are stuck")

    retry("waiting for the clients", working, 120)


def verify(cluster: Cluster, rdkafka: Rdkafka, java: Java) -> int:
    faults, count = acked.judge([rdkafka], acked.read_back(cluster.bootstrap, {"rdkafka": PARTITIONS}))
    for partition, values in acked.read_back(cluster.bootstrap, {"java": PARTITIONS}).items():
        faults += acked.faults_of(partition, "java", java.acked[partition[1]], [int(value) for value in values])
        count += len(values)
    if faults or java.failures or cluster.exited():
        raise CheckError(f"{faults[:3]}; {java.failures} sends of the Java client failed; exited nodes: {cluster.exited()}")
    return int(count)


@contextlib.contextmanager
def clients(cluster: Cluster, folder: Path, successes: Successes) -> Iterator[Callable[[], int]]:
    """Starts the brokers and their clients. Yields a function that ends the clients, verifies the records and returns their number."""
    with contextlib.ExitStack() as stack:
        stop = threading.Event()
        stack.callback(stop.set)
        cluster.start_brokers()
        for topic, partitions in (("rdkafka", PARTITIONS), ("java", PARTITIONS), ("transactions", 3)):
            cluster.create(topic, harness.SPREAD * (partitions // 3))
        rdkafka, java = Rdkafka(cluster.bootstrap, successes), Java(cluster.bootstrap, successes, folder)
        stack.callback(java.process.kill)
        rdkafka.start()
        java.start()
        for name, operation in (item for key in NAMES for item in coordinator_clients(cluster.bootstrap, key).items()):
            threading.Thread(target=repeat, args=(operation, successes[name], stop), daemon=True).start()

        def finish() -> int:
            settle(cluster, successes)
            stop.set()
            rdkafka.finish()
            java.finish()
            return verify(cluster, rdkafka, java)

        yield finish


def check_layout(binary: Path, folder: Path, port: int, layout: str, cases: list[tuple[str, bool]], peer_seconds: float | None) -> int:
    """Returns the number of records that were read back."""
    successes: Successes = defaultdict(list)
    with contextlib.ExitStack() as stack:
        for node in (1, 2, 3):
            stack.enter_context(mounted(folder / f"n{node}/sick"))
        cluster = stack.enter_context(Cluster(binary, folder, port, SETTINGS, log_dirs=[f"{name}/logs" for name in LAYOUTS[layout]]))
        finish = stack.enter_context(clients(cluster, folder, successes))
        for fault, on_controller in cases:
            settle(cluster, successes)
            active = cluster.controller()
            victim, (seconds, limit), began = active if on_controller else active % 3 + 1, FAULTS[fault], time.monotonic()
            named = (lambda: None) if peer_seconds else functools.partial(require_named, cluster, victim, fault)
            ended = inject(fault, folder / f"n{victim}/sick", peer_seconds or seconds, named)
            took, stream = recovery(successes, began, ended, fault == "slow")
            case = f"{fault} disk, {layout} directory of {'the active controller' if on_controller else 'another node'}"
            print(f"{case}: {'not recovered' if began + took >= ended else 'recovered'} after {took:.1f} s ({stream})", flush=True)
            if took > limit and not peer_seconds:
                raise CheckError(f"{case}: the clients have not recovered within {limit} s")
            # A directory counts as slow for some seconds after its last stall, and its peers are compared with it.
            time.sleep(0 if fault == "full" else 8)
        return finish()


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test")
    parser.add_argument("--layouts", nargs="+", choices=LAYOUTS, default=list(LAYOUTS), help="which directory is sick (default: all)")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS), help="default: all")
    parser.add_argument("--victims", nargs="+", choices=("controller", "other"), default=["controller", "other"], help="default: both")
    parser.add_argument("--peer", type=float, metavar="SECONDS", help="only measure, as for Apache Kafka, with faults of this length")
    args = parser.parse_args()
    cases, records = [(fault, victim == "controller") for fault in args.faults for victim in args.victims], 0
    for layout in args.layouts:
        with harness.workspace() as folder:
            records += check_layout(args.klamm, folder, args.port, layout, cases, args.peer)
    print(f"{len(cases) * len(args.layouts)} cases; all {records} records are there, once and in order")


if __name__ == "__main__":
    main()
