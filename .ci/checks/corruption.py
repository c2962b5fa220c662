"""Damages one replica after a crash of the whole cluster, and checks that nothing acknowledged is lost.

Each round starts three new nodes, writes records (acks=all), offset commits and topic settings, kills all nodes with SIGKILL, damages one
file of one node and restarts them. Everything acknowledged must be readable, every ISR must fill, and all three replicas must hold the
records on disk again. The seed decides the kind of damage, so consecutive seeds cover all kinds.
"""

import random
import shutil
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from queue import SimpleQueue

import harness
import records
from harness import METADATA_LOG, CheckError, Cluster, accepted, require, retry

TOPIC, GROUP, OFFSETS = "events", "readers", "__consumer_offsets"
# The topic setting whose changes fill the metadata log.
SETTING = "retention.bytes"
SETTINGS = {
    "offsets.topic.num.partitions": 1,
    "internal.metadata.log.segment.bytes": 2048,
    "metadata.log.max.record.bytes.between.snapshots": 3000,
    # Shorter than the defaults only to make the rounds quick.
    "broker.session.timeout.ms": 2000,
    "broker.heartbeat.interval.ms": 200,
}


def flip(path: Path, rng: random.Random, start: int = 0) -> str:
    data = bytearray(path.read_bytes())
    position, mask = rng.randrange(start, len(data)), rng.choice([1 << rng.randrange(8), 0xFF])
    data[position] ^= mask
    path.write_bytes(data)
    return f"byte {position} of {len(data)} ^ {mask:#04x}"


def flip_last_batch(path: Path, rng: random.Random) -> str:
    return flip(path, rng, sum(map(len, list(harness.batches(path.read_bytes()))[:-1])))


def shorten(path: Path, rng: random.Random) -> str:
    """Half of the cuts in a segment are at a batch boundary, where no checksum shows them."""
    data = path.read_bytes()
    sizes = [len(batch) for batch in harness.batches(data)]
    length = sum(sizes[: rng.randrange(len(sizes))]) if sizes and rng.random() < 0.5 else rng.randrange(len(data))
    path.write_bytes(data[:length])
    return f"shortened from {len(data)} to {length} bytes"


def remove(path: Path, _: random.Random) -> str:
    path.unlink()
    return "removed"


def any_damage(path: Path, rng: random.Random) -> str:
    changes: list[Callable[[Path, random.Random], str]] = [flip, shorten, remove]
    return rng.choice(changes)(path, rng)


@dataclass(frozen=True)
class Damage:
    log: str
    # Globs below the log's folder.
    patterns: tuple[str, ...]
    apply: Callable[[Path, random.Random], str]
    newest_only: bool = False

    def choose(self, data: Path, rng: random.Random) -> Path | None:
        files = sorted(path for pattern in self.patterns for path in (data / self.log).glob(pattern) if path.stat().st_size)
        return rng.choice(files[-1:] if self.newest_only else files) if files else None


LOG, SEGMENTS = f"{TOPIC}-0", ("*.log",)
DAMAGES = [
    Damage(LOG, SEGMENTS, flip, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, flip),
    Damage(LOG, SEGMENTS, shorten, newest_only=True),
    Damage(LOG, SEGMENTS, remove),
    Damage(LOG, SEGMENTS, flip_last_batch, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, shorten, newest_only=True),
    Damage(LOG, ("*.index", "*.timeindex"), any_damage),
    Damage(LOG, ("*.snapshot", "*checkpoint", "../*checkpoint"), any_damage),
    Damage(LOG, SEGMENTS, flip),
    Damage(LOG, SEGMENTS, shorten),
    Damage(LOG, SEGMENTS, remove, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, flip_last_batch, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, remove),
    Damage(METADATA_LOG, SEGMENTS, shorten),
    Damage(METADATA_LOG, ("*checkpoint", "*.index", "*.timeindex"), any_damage),
    Damage(f"{OFFSETS}-0", SEGMENTS, any_damage),
]


@dataclass
class Acknowledged:
    values: dict[int, bytes]
    committed_offset: int = -1
    setting: int = -1


def write(cluster: Cluster, rng: random.Random) -> Acknowledged:
    cluster.create(TOPIC, [rng.choice(harness.SPREAD)], {"internal.segment.bytes": 16384})
    acknowledged = Acknowledged({})

    def commit(offset: int) -> None:
        response = cluster.ask(cluster.coordinator(GROUP), "OffsetCommit", 8, **harness.commit_request(GROUP, TOPIC, offset))
        accepted(response["topics"][0]["partitions"][0])

    for step in range(rng.randrange(10, 20)):
        acknowledged.setting = (1 << 30) + step
        cluster.alter(harness.TOPIC_RESOURCE, TOPIC, SETTING, acknowledged.setting)
        for _ in range(4):
            values = [rng.randbytes(rng.randrange(20, 200)) for _ in range(rng.randrange(1, 20))]
            base = cluster.produce(TOPIC, 0, records.batch(values, at=int(time.time() * 1000)))
            acknowledged.values.update(enumerate(values, base))
        acknowledged.committed_offset = max(acknowledged.values)
        retry("committing an offset", partial(commit, acknowledged.committed_offset))
    cluster.wait_in_sync(TOPIC, OFFSETS)
    return acknowledged


def leader_of(cluster: Cluster, log: str) -> int:
    leader: int = cluster.controller() if log == METADATA_LOG else cluster.leader(log.removesuffix("-0"), 0)
    require(leader > 0, f"{log} has no leader")
    return leader


def require_all(acknowledged: Acknowledged, found: dict[int, bytes], where: str) -> None:
    missing = [offset for offset, value in acknowledged.values.items() if found.get(offset) != value]
    require(not missing, f"{len(missing)} of {len(acknowledged.values)} acknowledged records are missing {where}, from offset {missing[:1]}")


def read_back(cluster: Cluster, acknowledged: Acknowledged) -> None:
    leader, found = cluster.leader(TOPIC, 0), dict[int, bytes]()
    while True:
        offset = max(found, default=-1) + 1
        topics = [{"topic": TOPIC, "partitions": [{"partition": 0, "fetchOffset": offset, "partitionMaxBytes": 1 << 20}]}]
        response = accepted(cluster.ask(leader, "Fetch", 12, topics=topics))
        fetched = harness.values(accepted(response["responses"][0]["partitions"][0])["records"] or b"")
        if max(fetched, default=-1) < offset:
            break
        found |= fetched
    require_all(acknowledged, found, f"on leader {leader}")

    topics = [{"name": TOPIC, "partitionIndexes": [0]}]
    response = accepted(cluster.ask(cluster.coordinator(GROUP), "OffsetFetch", 7, groupId=GROUP, topics=topics))
    committed = accepted(response["topics"][0]["partitions"][0])["committedOffset"]
    require(committed == acknowledged.committed_offset, f"the committed offset is {committed}, not {acknowledged.committed_offset}")

    resources = [{"resourceType": harness.TOPIC_RESOURCE, "resourceName": TOPIC, "configurationKeys": [SETTING]}]
    setting = accepted(cluster.ask(leader, "DescribeConfigs", 4, resources=resources)["results"][0])["configs"][0]["value"]
    require(setting == str(acknowledged.setting), f"{SETTING} is {setting}, not {acknowledged.setting}")


def verify(cluster: Cluster, acknowledged: Acknowledged, seconds: float) -> None:
    def recovered() -> None:
        # The order decides which of several problems is reported: the worst one first.
        read_back(cluster, acknowledged)
        if exited := cluster.exited():
            raise CheckError(f"nothing is lost, but nodes exited (node: exit code): {exited}")
        for node in cluster.ids:
            require_all(acknowledged, cluster.stored(node, LOG), f"in the files of node {node}")

    retry("recovery", recovered, seconds)
    cluster.wait_in_sync(TOPIC, OFFSETS, seconds=seconds)
    retry("recovery", recovered, seconds)


def play(klamm: Path, folder: Path, port: int, seed: int, seconds: float) -> bool:
    """Plays one round and prints its line."""
    rng, damage, started = random.Random(seed), DAMAGES[seed % len(DAMAGES)], time.monotonic()
    # With the default interval nothing is checkpointed before the crash; with the short one nearly everything is.
    checkpoint_ms = rng.choice([50, 5000])
    done, problem = "before any damage", None
    try:
        with Cluster(klamm, folder, port, SETTINGS | {"replica.high.watermark.checkpoint.interval.ms": checkpoint_ms}) as cluster:
            cluster.start_brokers()
            acknowledged = write(cluster, rng)
            leader = retry("finding the leader", lambda: leader_of(cluster, damage.log))
            cluster.crash()
            # The leader is the worst victim: the others follow it.
            node = leader if rng.random() < 0.7 else rng.choice([other for other in cluster.ids if other != leader])
            path = damage.choose(cluster.data(node), rng)
            if path is None:
                raise CheckError(f"node {node} has no {damage.patterns} in {damage.log}")
            shutil.copytree(folder, folder / "before-damage", ignore=shutil.ignore_patterns("before-damage"))
            role = "leader" if node == leader else "follower"
            done = f"node {node} ({role}) {path.resolve().relative_to(cluster.data(node).resolve())}: {damage.apply(path, rng)}"
            for each in cluster.ids:
                cluster.launch(each)
            verify(cluster, acknowledged, seconds)
    except (CheckError, SystemExit) as error:
        problem = error
    verdict = f"FAILED: {problem}" if problem else "ok"
    print(f"seed {seed} ({time.monotonic() - started:.0f} s) {done}: {verdict}\n", end="", flush=True)
    if not problem:
        shutil.rmtree(folder)
    return not problem


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary)
    parser.add_argument("--rounds", type=int, default=50, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=0, help="of the first round; the others count up (default: %(default)s)")
    parser.add_argument("--jobs", type=int, choices=range(1, 10), default=4, metavar="1..9", help="rounds at once (default: %(default)s)")
    parser.add_argument("--timeout", type=float, default=45, help="seconds allowed for recovery (default: %(default)s)")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    ports = SimpleQueue[int]()
    for job in range(args.jobs):
        ports.put(args.port + 10 * job)

    with harness.workspace() as folder, ThreadPoolExecutor(args.jobs) as pool:

        def play_seed(seed: int) -> bool:
            port = ports.get()
            try:
                return play(args.klamm, folder / f"seed-{seed}", port, seed, args.timeout)
            finally:
                ports.put(port)

        passed = Counter(pool.map(play_seed, range(args.seed, args.seed + args.rounds)))
        if passed[False]:
            raise CheckError(f"{passed[False]} of {args.rounds} rounds; repeat one with --rounds 1 --seed SEED")
    print(f"{args.rounds} rounds, nothing acknowledged was lost")


if __name__ == "__main__":
    main()
