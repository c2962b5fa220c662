"""Transfers metadata snapshots from Apache Kafka to klamm and from klamm to Kafka, in a secured cluster under the load of `migration`.

In each direction, a voter is stopped while topics, configs, ACLs, users and quotas are created and deleted, until the other voters have
deleted the log that it needs. A new broker with an empty disk, and then that voter, must each store the other program's snapshot byte
for byte, and describe the same metadata as the sender. The voter then becomes the active controller. The snapshot is larger
than one FetchSnapshot response.
"""

import contextlib
import hashlib
import signal
import struct
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

import disks
import harness
import security
import switching
import takeover_state as state
from cluster import Cluster
from harness import BROKER_RESOURCE, KAFKA, SPREAD, TOPIC_RESOURCE, Body, CheckError, require, retry
from migration_workload import Workload
from security import AuthenticationError, Connection, Login, expect
from takeover_cluster import BROKERS, CLIENT, ROLLING, STOP_SECONDS, kafka_cluster

# The voters: one that stays on Kafka, one that restarts to decide the elections, and the first to run klamm.
KAFKA_VOTER, THIRD_VOTER, KLAMM_VOTER = BROKERS
NEW_KLAMM_BROKER, NEW_KAFKA_BROKER = 4, 5
# Kafka applies the retention of the metadata log once a minute, and klamm keeps a snapshot for a minute after sending it.
RETENTION_SECONDS = 180
# Of one ACL. Kafka cannot write a snapshot if 1,024 records exceed 8 MiB.
PADDING_BYTES = 6000
LAG_SECONDS, HANG_SECONDS = 12, 25
SETTINGS = {
    "metadata.log.segment.ms": 1000,
    "metadata.max.retention.bytes": 1,
    "replica.lag.time.max.ms": LAG_SECONDS * 1000,
    "log.dir.probation.ms": 500,
}


def metadata_files(cluster: Cluster, node: int, suffix: str) -> list[Path]:
    return sorted((cluster.metadata_dir(node) / harness.METADATA_LOG).glob(f"*.{suffix}"))


def log_start(cluster: Cluster, node: int) -> int:
    """The first offset in the segment files of the metadata log."""
    segments = metadata_files(cluster, node, "log")
    require(segments, f"node {node} has no metadata log")
    return int(segments[0].stem)


def log_end(cluster: Cluster, node: int) -> int:
    """Of the metadata log of a node that is not running."""
    end = 0
    for segment in metadata_files(cluster, node, "log"):
        end = int(segment.stem)
        for batch in harness.batches(segment.read_bytes()):
            base_offset, last_offset_delta = struct.unpack_from(">q15xi", batch)
            end = base_offset + last_offset_delta + 1
    return end


def snapshot_end(cluster: Cluster, node: int) -> int:
    return max((int(path.name[:20]) for path in metadata_files(cluster, node, "checkpoint")), default=0)


def leader_of_quorum(cluster: Cluster) -> int:
    return int(retry("describing the quorum", cluster.quorum)["leaderId"])


def name_of(program: Path) -> str:
    return "Kafka" if program == KAFKA else "klamm"


def create_padding(cluster: Cluster, user: str, size: int) -> None:
    acls = [security.acl(user, security.READ, f"{index:0{PADDING_BYTES}}") for index in range(size // PADDING_BYTES + 1)]

    def create(some: list[Body]) -> None:
        for result in cluster.ask(None, "CreateAcls", 3, creations=some)["results"]:
            harness.accepted(result)

    for start in range(0, len(acls), 150):
        retry("creating ACLs", partial(create, acls[start : start + 150]))


def delete_acls(cluster: Cluster, user: str) -> None:
    query: Body = dict.fromkeys(("resourceTypeFilter", "patternTypeFilter", "operation", "permissionType"), state.ANY)
    query |= {"resourceNameFilter": None, "principalFilter": f"User:{user}", "hostFilter": None}
    (result,) = cluster.ask(None, "DeleteAcls", 3, filters=[query])["filterResults"]
    expect(f"deleting the ACLs of {user}", (result["errorCode"], bool(result["matchingAcls"])), (0, True))


def alter_quota(cluster: Cluster, user: str, remove: bool) -> None:
    entry = {"entity": [{"entityType": "user", "entityName": user}], "ops": [{"key": "producer_byte_rate", "value": 1e9, "remove": remove}]}
    (result,) = cluster.ask(None, "AlterClientQuotas", 1, entries=[entry])["entries"]
    expect(f"altering the quota of {user} ({result['errorMessage']})", result["errorCode"], 0)


def login_of(generation: int) -> Login:
    return Login("SCRAM-SHA-256", f"generation-{generation}", "secret")


def write_generation(cluster: Cluster, generation: int) -> None:
    """Replaces the topics, user, ACL and quota of the previous generation. A snapshot has no record of these deletions."""
    new, old = login_of(generation), login_of(generation - 1)
    if generation:
        for result in cluster.ask(None, "DeleteTopics", 5, topicNames=[old.user, "recreated"], timeoutMs=5000)["responses"]:
            expect(f"deleting {result['name']}", result["errorCode"], 0)
        cluster.delete_user(old)
        delete_acls(cluster, old.user)
        alter_quota(cluster, old.user, remove=True)
    assignments = [{"partitionIndex": index, "brokerIds": list(brokers)} for index, brokers in enumerate(SPREAD)]
    topics = [{"name": name, "numPartitions": -1, "replicationFactor": -1, "assignments": assignments} for name in (new.user, "recreated")]
    for result in cluster.ask(None, "CreateTopics", 7, topics=topics, timeoutMs=5000)["topics"]:
        expect(f"creating {result['name']} ({result['errorMessage']})", result["errorCode"], 0)
    cluster.alter(TOPIC_RESOURCE, "plain", "max.message.bytes", 1_000_000 + generation)
    cluster.alter(BROKER_RESOURCE, "", "log.retention.bytes", 10**12 + generation)
    cluster.create_user(new)
    alter_quota(cluster, new.user, remove=False)
    # This returns when every running broker has the ACL, and therefore the changes above.
    cluster.create_acls([security.acl(new.user, security.READ, new.user)])


def read_metadata(cluster: Cluster, node: int) -> state.State:
    return dict(state.read_metadata(cluster, node))


def check_metadata(cluster: Cluster, node: int, reference: int, generation: int) -> int:
    """Returns the number of values compared."""

    def compare() -> int:
        expected = read_metadata(cluster, reference)
        found = list(state.differences(expected, read_metadata(cluster, node), ""))
        require(not found, "; ".join(found[:10])[:2000])
        return len(expected)

    def topic_errors(login: Login) -> list[int]:
        with contextlib.closing(Connection(cluster.listener_port(CLIENT, node), cluster.access.tls, login)) as connection:
            answers = [connection.ask("Metadata", 9, topics=[{"name": it}], allowAutoTopicCreation=False) for it in (login.user, "plain")]
        return [answer["topics"][0]["errorCode"] for answer in answers]

    count = retry(f"comparing the metadata of node {node} with that of node {reference}", compare, 20)
    errors = retry(f"logging in on node {node}", partial(topic_errors, login_of(generation)), 10)
    expect(f"the topic errors of the new user on node {node}", errors, [0, security.TOPIC_AUTHORIZATION_FAILED])
    with contextlib.suppress(AuthenticationError):
        topic_errors(login_of(generation - 1))
        raise CheckError(f"a deleted user can log in on node {node}")
    return count


def cause_snapshots(cluster: Cluster, what: str, is_done: Callable[[int], bool]) -> None:
    """Writes metadata until the condition holds for every running node."""
    deadline = time.monotonic() + RETENTION_SECONDS
    while waiting := [node for node in cluster.processes if not retry(what, partial(is_done, node))]:
        if time.monotonic() > deadline:
            raise CheckError(f"{what}: nodes {waiting} have not done so within {RETENTION_SECONDS} s")
        create_padding(cluster, "filler", 32 << 10)
        delete_acls(cluster, "filler")
        time.sleep(3)


def receive_snapshot(cluster: Cluster, node: int, program: Path, generation: int, chunk_bytes: int) -> None:
    """Starts a node that cannot catch up from the log. All running nodes use the other program, so it does not matter which leads."""
    end, senders, seen = log_end(cluster, node), list(cluster.processes), dict[tuple[int, str], tuple[int, bytes]]()
    starts = {each: retry("listing the segments", partial(log_start, cluster, each)) for each in senders}

    def transferred() -> tuple[int, str, int]:
        # All nodes keep deleting older snapshots.
        for each in (*senders, node):
            for path in metadata_files(cluster, each, "checkpoint"):
                if (each, path.stem) not in seen and int(path.name[:20]) > end:
                    data = path.read_bytes()
                    seen[each, path.stem] = len(data), hashlib.sha256(data).digest()
        copies = [(each, name, file[0]) for (each, name), file in seen.items() if each != node and seen.get((node, name)) == file]
        require(copies, f"it has none of the snapshots of nodes {senders}: {sorted(seen)}")
        return copies[0]

    cluster.launch(node, program)
    sender, snapshot, size = retry(f"waiting for a snapshot on node {node}", transferred, switching.START_SECONDS)
    if size <= chunk_bytes:
        raise CheckError(f"snapshot {snapshot} has {size} bytes, which fit into one response")
    cluster.wait_ready(node, seconds=switching.START_SECONDS)
    count = check_metadata(cluster, node, sender, generation)
    receiver = f"{name_of(program)} {'voter' if node in BROKERS else 'broker'} {node} (log end {end})"
    snapshot_text = f"the snapshot at offset {int(snapshot[:20])} ({size} bytes; the logs start at {min(starts.values())} or later)"
    print(f"{receiver} fetched {snapshot_text}; {count} values are equal", flush=True)


def transfer(cluster: Cluster, voter: int, broker: int, program: Path, generation: int, chunk_bytes: int) -> None:
    """`voter` is stopped, and `broker` does not exist yet. Both get a snapshot while they run `program`."""
    write_generation(cluster, generation)
    offset = retry("describing the quorum", cluster.quorum)["highWatermark"]
    cause_snapshots(cluster, f"writing a snapshot at offset {offset}", lambda each: snapshot_end(cluster, each) >= offset)
    end = log_end(cluster, voter)
    cause_snapshots(cluster, f"deleting the metadata log up to offset {end}", lambda each: log_start(cluster, each) > end)
    cluster.add_broker(broker, program)
    receive_snapshot(cluster, broker, program, generation, chunk_bytes)
    cluster.signal(broker, signal.SIGTERM, STOP_SECONDS)
    receive_snapshot(cluster, voter, program, generation, chunk_bytes)


def elect(cluster: Cluster, winner: int, other: int, klamm: Path, generation: int) -> None:
    """Makes `winner` the active controller, and leaves `other` stopped. The third voter misses the records of that shutdown, and loses."""

    def describe() -> state.State:
        voters = {voter["replicaId"]: voter["replicaDirectoryId"] for voter in cluster.quorum()["currentVoters"]}
        return read_metadata(cluster, winner) | {"brokers": None, "voters": voters}

    before = retry("reading the metadata", describe)
    cluster.signal(THIRD_VOTER, signal.SIGTERM, STOP_SECONDS)
    cluster.signal(other, signal.SIGTERM, STOP_SECONDS)
    cluster.launch(THIRD_VOTER, klamm)
    cluster.wait_ready(THIRD_VOTER, seconds=switching.START_SECONDS)
    expect("the active controller", leader_of_quorum(cluster), winner)
    state.compare(f"the metadata after the election of node {winner}", before, retry("reading the metadata", describe))
    check_metadata(cluster, THIRD_VOTER, winner, generation)
    print(f"node {winner} is the active controller, and the metadata is unchanged", flush=True)


def settle(cluster: Cluster, workload: Workload) -> None:
    switching.restore_leaders(cluster)
    retry("waiting for the voters", partial(switching.active_controller, cluster))
    workload.wait_for_progress()


def hang_disk(cluster: Cluster, workload: Workload, controller: int) -> None:
    """Freezes the log directory of the third voter, which runs klamm. Only a klamm controller demotes its replicas."""
    expect("the active controller", leader_of_quorum(cluster), controller)
    # A Kafka node pauses its clients for some seconds after it has taken its first leaderships.
    time.sleep(5)
    workload.wait_for_progress()
    # By preferred leader: after how many seconds the frozen replica had left the ISR. A leader removes only a follower that lacks
    # records, and with one request in flight, librdkafka may not write to a partition at all.
    left: dict[int, float] = {}
    with disks.frozen(cluster.data(THIRD_VOTER)):
        began = time.monotonic()
        while (elapsed := time.monotonic() - began) < HANG_SECONDS:
            for partition in retry("describing a topic", partial(cluster.partitions, "pipelined", controller)):
                if THIRD_VOTER not in partition["isrNodes"]:
                    left.setdefault(partition["replicaNodes"][0], elapsed)
            time.sleep(0.2)
    settle(cluster, workload)
    print(f"{'Kafka' if controller == KAFKA_VOTER else 'klamm'} controller, the disk of a klamm broker is frozen for {HANG_SECONDS} s:")
    for leader, role in ((THIRD_VOTER, "as the leader"), (KLAMM_VOTER, "under a klamm leader"), (KAFKA_VOTER, "under a Kafka leader")):
        index = [replicas[0] for replicas in SPREAD].index(leader)
        pauses = {name: disks.recovery({name: times}, began, began + elapsed, False)[0] for name, times in workload.writes(index).items()}
        isr = f"left the ISR after {left[leader]:.1f} s" if leader in left else "stayed in the ISR"
        writes = (f"{name} {f'recovered after {it:.1f} s' if it < HANG_SECONDS else 'did not recover'}" for name, it in pauses.items())
        print(f"  {role}, it {isr}; {', '.join(writes)}", flush=True)
        if controller == KLAMM_VOTER and pauses["Java"] >= LAG_SECONDS:
            raise CheckError("the writes did not recover before replica.lag.time.max.ms")
        if leader not in left and (controller == KLAMM_VOTER or leader != THIRD_VOTER):
            raise CheckError("the frozen replica should have left the ISR")


@pytest.mark.manual
@pytest.mark.limit(2400)
@pytest.mark.parametrize(
    ("options", "hang"),
    [
        pytest.param({}, False, id="plain"),
        pytest.param({"quorum_kind": "static"}, False, id="static-quorum"),
        pytest.param({"metadata_log_dir": "metadata"}, False, id="metadata-dir"),
        pytest.param({}, True, id="hang"),
    ],
)
def test_mixed_snapshots(new_cluster, klamm, folder, stack, kafka_version, options, hang):
    """Needs an idle machine. `hang` also freezes a klamm broker's disk under each controller, which needs root and loop devices."""
    is_kafka_3 = (kafka_version or "").startswith("3.")
    # The most that a receiver asks for. Kafka 4.3 and klamm use controller.quorum.fetch.snapshot.max.bytes.
    chunk_bytes = 8 << 20 if kafka_version and kafka_version < "4.3" else 1 << 20
    # TLS is slow without the optimizing compiler.
    if chunk_bytes == 1 << 20:
        harness.use_quick_jvms()
    if hang:
        disk = folder / f"n{THIRD_VOTER}/data"
        stack.enter_context(disks.mounted(disk))
        (disk / "lost+found").rmdir()
    cluster = stack.enter_context(kafka_cluster(new_cluster, folder, ROLLING | SETTINGS, **options))
    switching.start(cluster, "Kafka", KAFKA, {})
    workload = Workload(cluster, ["classic"] if is_kafka_3 else ["classic", "consumer"])
    workload.wait_for_progress()
    write_generation(cluster, 0)
    cluster.signal(KLAMM_VOTER, signal.SIGTERM, STOP_SECONDS)
    leader_of_quorum(cluster)
    create_padding(cluster, "padding", chunk_bytes * 9 // 8)

    transfer(cluster, KLAMM_VOTER, NEW_KLAMM_BROKER, klamm, 1, chunk_bytes)
    settle(cluster, workload)
    elect(cluster, KLAMM_VOTER, KAFKA_VOTER, klamm, 1)
    workload.wait_for_progress()

    transfer(cluster, KAFKA_VOTER, NEW_KAFKA_BROKER, KAFKA, 2, chunk_bytes)
    settle(cluster, workload)
    if hang:
        hang_disk(cluster, workload, KLAMM_VOTER)
    elect(cluster, KAFKA_VOTER, KLAMM_VOTER, klamm, 2)
    write_generation(cluster, 3)
    cluster.launch(KLAMM_VOTER, klamm)
    cluster.wait_ready(KLAMM_VOTER, seconds=switching.START_SECONDS)
    settle(cluster, workload)
    check_metadata(cluster, KLAMM_VOTER, KAFKA_VOTER, 3)
    if hang:
        hang_disk(cluster, workload, KAFKA_VOTER)

    summary = workload.finish()
    switching.verify_followers(cluster, workload)
    switching.check_kafka_output(cluster)
    print(f"snapshots were transferred in both directions; {summary}")
