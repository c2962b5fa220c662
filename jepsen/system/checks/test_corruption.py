"""Damages one replica after a crash of the whole cluster, and checks that nothing acknowledged is lost.

Each round starts three new nodes, writes records (acks=all), offset commits and topic settings, kills all nodes with SIGKILL, damages one
file of one node and restarts them. Everything acknowledged must be readable, every ISR must fill, and all three replicas must hold the
records on disk again, also after further writes. Only a node whose identity or vote was damaged may refuse to start. The seed decides the
kind of damage, so consecutive seeds cover all kinds. A file in the data folder that no kind of damage covers fails the check.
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

import pytest

import harness
import records
from cluster import Cluster
from harness import METADATA_LOG, CheckError, NotYetError, accepted, require, retry

TOPIC, GROUP, OFFSETS = "events", "readers", "__consumer_offsets"
# The topic setting whose changes fill the metadata log.
SETTING = "retention.bytes"
OFFSET_OUT_OF_RANGE = 1
# Long enough for the other two nodes to elect leaders.
LATE_SECONDS = 3
RECOVERY_SECONDS = 45
# Rounds at once.
JOBS = 4
# A panic or a signal is not a refusal to start.
REFUSAL_EXIT_CODES = (1, 2)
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
    # No other node has a copy of the file, so the damaged node may refuse to start.
    may_refuse: bool = False

    def files(self, data: Path) -> list[Path]:
        return sorted(path.resolve() for pattern in self.patterns for path in (data / self.log).glob(pattern) if path.stat().st_size)


LOG, SEGMENTS, INDEXES = f"{TOPIC}-0", ("*.log",), ("*.index", "*.timeindex", "*.layout")
JOURNAL = "../journal-?.wal"
DAMAGES = [
    Damage(LOG, SEGMENTS, flip, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, flip),
    Damage(LOG, SEGMENTS, shorten, newest_only=True),
    Damage(LOG, SEGMENTS, remove),
    Damage(LOG, SEGMENTS, flip_last_batch, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, shorten, newest_only=True),
    Damage(LOG, ("../durable-bounds",), any_damage),
    Damage(LOG, ("../spare-space.tmp",), any_damage),
    Damage(LOG, INDEXES, any_damage),
    Damage(LOG, ("*.snapshot", "*-checkpoint", "../*-checkpoint"), any_damage),
    Damage(LOG, SEGMENTS, remove, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, flip_last_batch, newest_only=True),
    Damage(METADATA_LOG, SEGMENTS, remove),
    Damage(METADATA_LOG, ("*.checkpoint",), any_damage, newest_only=True),
    Damage(f"{OFFSETS}-0", SEGMENTS, any_damage),
    Damage(LOG, ("../broker-epoch", "../directory-ids", "../scrub-position"), any_damage),
    Damage(LOG, SEGMENTS, flip),
    Damage(LOG, SEGMENTS, shorten),
    Damage(METADATA_LOG, SEGMENTS, shorten),
    Damage(METADATA_LOG, ("*checkpoint", "*.snapshot", "partition.metadata", "../bootstrap.checkpoint", *INDEXES), any_damage),
    Damage(LOG, ("partition.metadata",), any_damage),
    Damage(f"{OFFSETS}-0", ("*",), any_damage),
    Damage(LOG, (JOURNAL,), any_damage),
    Damage(METADATA_LOG, ("quorum-state", "../meta.properties", "../format-version"), any_damage, may_refuse=True),
]


def choose(damage: Damage, data: Path, rng: random.Random) -> Path:
    covered = {path for each in DAMAGES for path in each.files(data)}
    for path in data.rglob("*"):
        # The crash may have interrupted the replacement of a file.
        is_partial = path.name.endswith(("checkpoint.tmp", ".snapshot.tmp", "position.tmp", ".part"))
        if path.is_file() and path.stat().st_size and path not in covered and not is_partial:
            raise CheckError(f"no kind of damage covers {path.relative_to(data)}; add it to DAMAGES")
    if not (files := damage.files(data)):
        raise CheckError(f"{data / damage.log} has no {' or '.join(damage.patterns)}")
    return files[-1] if damage.newest_only else rng.choice(files)


@dataclass
class Acknowledged:
    values: dict[int, bytes]
    committed_offset: int = -1
    setting: int = 1 << 30


def write(cluster: Cluster, rng: random.Random, acknowledged: Acknowledged, steps: int) -> None:
    def commit(offset: int) -> None:
        response = cluster.ask(cluster.coordinator(GROUP), "OffsetCommit", 8, **harness.commit_request(GROUP, TOPIC, offset))
        accepted(response["topics"][0]["partitions"][0])

    for _ in range(steps):
        acknowledged.setting += 1
        cluster.alter(harness.TOPIC_RESOURCE, TOPIC, SETTING, acknowledged.setting)
        for _ in range(4):
            values = [rng.randbytes(rng.randrange(20, 200)) for _ in range(rng.randrange(1, 20))]
            base = cluster.produce(TOPIC, 0, records.batch(values, at=int(time.time() * 1000)))
            if base in acknowledged.values:
                raise CheckError(f"offset {base} was acknowledged twice")
            acknowledged.values.update(enumerate(values, base))
        acknowledged.committed_offset = max(acknowledged.values)
        retry("committing an offset", partial(commit, acknowledged.committed_offset))


def leader_of(cluster: Cluster, log: str) -> int:
    leader: int = cluster.controller() if log == METADATA_LOG else cluster.leader(log.removesuffix("-0"), 0)
    require(leader > 0, f"{log} has no leader")
    return leader


def require_all(acknowledged: Acknowledged, found: dict[int, bytes], where: str) -> None:
    missing = [offset for offset, value in acknowledged.values.items() if found.get(offset) != value]
    if missing:
        raise NotYetError(f"{len(missing)} of {len(acknowledged.values)} acknowledged records are missing {where}, first: {missing[0]}")


def read_back(cluster: Cluster, acknowledged: Acknowledged) -> None:
    leader, found = cluster.leader(TOPIC, 0), dict[int, bytes]()
    while True:
        offset = max(found, default=-1) + 1
        topics = [{"topic": TOPIC, "partitions": [{"partition": 0, "fetchOffset": offset, "partitionMaxBytes": 1 << 20}]}]
        partition = accepted(cluster.ask(leader, "Fetch", 12, topics=topics))["responses"][0]["partitions"][0]
        require(partition["errorCode"] != OFFSET_OUT_OF_RANGE, f"offset {offset} is out of range on leader {leader}")
        fetched = harness.values(accepted(partition)["records"] or b"")
        if max(fetched, default=-1) < offset:
            break
        found |= fetched
    require_all(acknowledged, found, f"on leader {leader}")

    committed_topics = [{"name": TOPIC, "partitionIndexes": [0]}]
    response = accepted(cluster.ask(cluster.coordinator(GROUP), "OffsetFetch", 7, groupId=GROUP, topics=committed_topics))
    committed = accepted(response["topics"][0]["partitions"][0])["committedOffset"]
    require(committed == acknowledged.committed_offset, f"the committed offset is {committed}, not {acknowledged.committed_offset}")

    resources = [{"resourceType": harness.TOPIC_RESOURCE, "resourceName": TOPIC, "configurationKeys": [SETTING]}]
    for node in cluster.processes.keys() - cluster.exited().keys():
        setting = accepted(cluster.ask(node, "DescribeConfigs", 4, resources=resources)["results"][0])["configs"][0]["value"]
        require(setting == str(acknowledged.setting), f"{SETTING} is {setting} on node {node}, not {acknowledged.setting}")


def verify(cluster: Cluster, acknowledged: Acknowledged, may_refuse: int | None, seconds: float) -> None:
    def recovered() -> None:
        # The order decides which of several problems is reported: the worst one first.
        read_back(cluster, acknowledged)
        exited = cluster.exited()
        if any(node != may_refuse or code not in REFUSAL_EXIT_CODES for node, code in exited.items()):
            raise CheckError(f"nothing is lost, but nodes exited (node: exit code): {exited}")
        for node in cluster.processes.keys() - exited.keys():
            require_all(acknowledged, cluster.stored(node, LOG), f"in the files of node {node}")

    retry("recovery", recovered, seconds)
    if not cluster.exited():
        cluster.wait_in_sync(TOPIC, OFFSETS, seconds=seconds)


def next_leader(cluster: Cluster, log: str, rng: random.Random) -> tuple[int, int]:
    """A node that probably leads `log` after a restart unless it notices its damage, and the node that must start late for that.

    Damage spreads only from a leader, and a simultaneous start leaves the election to chance. Of two nodes, the former controller is
    usually re-elected and registers first. The other one is then the last member of every ISR.
    """
    controller = retry("finding the controller", lambda: leader_of(cluster, METADATA_LOG))
    other, late = rng.sample([node for node in cluster.ids if node != controller], 2)
    return controller if log == METADATA_LOG else other, late


def restart(cluster: Cluster, late: int | None) -> None:
    for node in cluster.ids:
        if node != late:
            cluster.launch(node)
    if late:
        time.sleep(LATE_SECONDS)
        cluster.launch(late)


def play(new_cluster: Callable[..., Cluster], folder: Path, port: int, seed: int, seconds: float) -> bool:
    """Plays one round and prints its line."""
    rng, damage, started = random.Random(seed), DAMAGES[seed % len(DAMAGES)], time.monotonic()
    # With the default interval nothing is checkpointed before the crash; with the short one nearly everything is.
    checkpoint_ms = rng.choice([50, 5000])
    # The journal repairs most damage to recent batches, so only every other pass over DAMAGES uses it.
    # In the other passes, that damage has to be detected.
    has_journal = JOURNAL in damage.patterns or seed // len(DAMAGES) % 2 == 1
    settings = SETTINGS | {"replica.high.watermark.checkpoint.interval.ms": checkpoint_ms, "log.journal.bytes": 65536 * has_journal}
    done, problem = "before any damage", None
    try:
        with new_cluster(settings, folder=folder, port=port) as cluster:
            cluster.start_brokers()
            cluster.create(TOPIC, [rng.choice(harness.SPREAD)], {"internal.segment.bytes": 16384})
            acknowledged = Acknowledged({})
            write(cluster, rng, acknowledged, rng.randrange(10, 20))
            cluster.wait_in_sync(TOPIC, OFFSETS)
            leader = retry("finding the leader", lambda: leader_of(cluster, damage.log))
            node, late = (rng.choice(cluster.ids), None) if seed % 3 == 1 else next_leader(cluster, damage.log, rng)
            cluster.crash()
            data = cluster.data(node).resolve()
            path = choose(damage, data, rng)
            shutil.copytree(folder, folder / "before-damage", ignore=shutil.ignore_patterns("before-damage"))
            role = "leader" if node == leader else "follower"
            done = f"node {node} ({role}) {path.relative_to(data)}: {damage.apply(path, rng)}"
            restart(cluster, late)
            may_refuse = node if damage.may_refuse else None
            verify(cluster, acknowledged, may_refuse, seconds)
            # Until new writes reach every replica, a full ISR may be stale metadata, and a follower may still truncate.
            write(cluster, rng, acknowledged, 1)
            verify(cluster, acknowledged, may_refuse, seconds)
            if cluster.exited():
                done += ", and the node refuses to start"
    except CheckError as error:
        problem = error
    verdict = f"FAILED: {problem}" if problem else "ok"
    print(f"seed {seed} ({time.monotonic() - started:.0f} s) {done}: {verdict}\n", end="", flush=True)
    if not problem:
        shutil.rmtree(folder)
    return not problem


@pytest.mark.limit(600)
def test_corruption(new_cluster, folder, port, pytestconfig):
    first, rounds = pytestconfig.option.seed or 0, pytestconfig.option.rounds
    assert rounds >= 1, "--rounds must be at least 1"
    ports = SimpleQueue[int]()
    for job in range(JOBS):
        ports.put(port + 10 * job)

    with ThreadPoolExecutor(JOBS) as pool:

        def play_seed(seed: int) -> bool:
            own = ports.get()
            try:
                return play(new_cluster, folder / f"seed-{seed}", own, seed, RECOVERY_SECONDS)
            finally:
                ports.put(own)

        passed = Counter(pool.map(play_seed, range(first, first + rounds)))
        if passed[False]:
            raise CheckError(f"{passed[False]} of {rounds} rounds; repeat one with --rounds 1 --seed SEED")
    print(f"{rounds} rounds, nothing acknowledged was lost")
