"""Transfers metadata snapshots from Apache Kafka to klamm and from klamm to Kafka, in a secured cluster under the load of `migration`.

In each direction, a voter is stopped while topics, configs, ACLs, users and quotas are created and deleted, until the other voters have
deleted the log that it needs. A new broker with an empty disk, and then that voter, must each store the other program's snapshot byte
for byte, and describe the same metadata as the sender. The voter then becomes the active controller. The snapshot is larger
than one FetchSnapshot response.
"""

import argparse
import contextlib
import hashlib
import os
import struct
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import harness
import migration
import security
import sick_disk
import takeover
import takeover_state as state
from harness import BROKER_RESOURCE, SPREAD, TOPIC_RESOURCE, Body, CheckError, require, retry
from migration import MixedCluster
from migration_workload import Workload
from security import KAFKA, AuthenticationError, Connection, Login, expect
from takeover_cluster import BROKER, BROKERS, CLIENT, Layout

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


class SnapshotCluster(MixedCluster):
    def configure(self, n: int, more: harness.Settings) -> None:
        self.settings = more
        super().configure(n, {**more, **SETTINGS})

    def ask(self, node: int | None, api: str, version: int, **body: Any) -> Body:
        return super().ask(min(self.processes) if node is None else node, api, version, **body)

    def format_broker(self, node: int, program: Path) -> None:
        """Prepares a further node that is only a broker."""
        self.configure(node, self.settings)
        settings = dict(line.split("=", 1) for line in self.properties(node).read_text().splitlines())
        addresses = str(self.listeners(node, [CLIENT, BROKER])["listeners"])
        settings |= {"process.roles": "broker", "listeners": addresses, "advertised.listeners": addresses}
        self.properties(node).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        options = [] if self.layout.static_quorum else ["--no-initial-controllers"]
        security.run(program, "format", "--cluster-id", self.cluster, *options, self.properties(node))
        self.ids = range(1, node + 1)

    def metadata_files(self, node: int, suffix: str) -> list[Path]:
        return sorted((self.metadata_dir(node) / harness.METADATA_LOG).glob(f"*.{suffix}"))

    def log_start(self, node: int) -> int:
        """The first offset in the segment files of the metadata log."""
        segments = self.metadata_files(node, "log")
        require(segments, f"node {node} has no metadata log")
        return int(segments[0].stem)

    def log_end(self, node: int) -> int:
        """Of the metadata log of a node that is not running."""
        end = 0
        for segment in self.metadata_files(node, "log"):
            end = int(segment.stem)
            for batch in harness.batches(segment.read_bytes()):
                base_offset, last_offset_delta = struct.unpack_from(">q15xi", batch)
                end = base_offset + last_offset_delta + 1
        return end

    def snapshot_end(self, node: int) -> int:
        return max((int(path.name[:20]) for path in self.metadata_files(node, "checkpoint")), default=0)

    def leader_of_quorum(self) -> int:
        return int(retry("describing the quorum", lambda: state.quorum(self))["leaderId"])


def name_of(program: Path) -> str:
    return "Kafka" if program == KAFKA else "klamm"


def create_padding(cluster: SnapshotCluster, user: str, size: int) -> None:
    acls = [security.acl(user, security.READ, f"{index:0{PADDING_BYTES}}") for index in range(size // PADDING_BYTES + 1)]

    def create(some: list[Body]) -> None:
        for result in cluster.ask(None, "CreateAcls", 3, creations=some)["results"]:
            harness.accepted(result)

    for start in range(0, len(acls), 150):
        retry("creating ACLs", partial(create, acls[start : start + 150]))


def delete_acls(cluster: SnapshotCluster, user: str) -> None:
    query: Body = dict.fromkeys(("resourceTypeFilter", "patternTypeFilter", "operation", "permissionType"), state.ANY)
    query |= {"resourceNameFilter": None, "principalFilter": f"User:{user}", "hostFilter": None}
    (result,) = cluster.ask(None, "DeleteAcls", 3, filters=[query])["filterResults"]
    expect(f"deleting the ACLs of {user}", (result["errorCode"], bool(result["matchingAcls"])), (0, True))


def alter_quota(cluster: SnapshotCluster, user: str, remove: bool) -> None:
    entry = {"entity": [{"entityType": "user", "entityName": user}], "ops": [{"key": "producer_byte_rate", "value": 1e9, "remove": remove}]}
    (result,) = cluster.ask(None, "AlterClientQuotas", 1, entries=[entry])["entries"]
    expect(f"altering the quota of {user} ({result['errorMessage']})", result["errorCode"], 0)


def login_of(generation: int) -> Login:
    return Login("SCRAM-SHA-256", f"generation-{generation}", "secret")


def write_generation(cluster: SnapshotCluster, generation: int) -> None:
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


def read_metadata(cluster: SnapshotCluster, node: int) -> state.State:
    return dict(state.read_metadata(cluster, node))


def check_metadata(cluster: SnapshotCluster, node: int, reference: int, generation: int) -> int:
    """Returns the number of values compared."""

    def compare() -> int:
        expected = read_metadata(cluster, reference)
        found = list(state.differences(expected, read_metadata(cluster, node), ""))
        require(not found, "; ".join(found[:10])[:2000])
        return len(expected)

    def topic_errors(login: Login) -> list[int]:
        with contextlib.closing(Connection(cluster.listener_port(CLIENT, node), cluster.tls, login)) as connection:
            answers = [connection.ask("Metadata", 9, topics=[{"name": it}], allowAutoTopicCreation=False) for it in (login.user, "plain")]
        return [answer["topics"][0]["errorCode"] for answer in answers]

    count = retry(f"comparing the metadata of node {node} with that of node {reference}", compare, 20)
    errors = retry(f"logging in on node {node}", partial(topic_errors, login_of(generation)), 10)
    expect(f"the topic errors of the new user on node {node}", errors, [0, security.TOPIC_AUTHORIZATION_FAILED])
    with contextlib.suppress(AuthenticationError):
        topic_errors(login_of(generation - 1))
        raise CheckError(f"a deleted user can log in on node {node}")
    return count


def cause_snapshots(cluster: SnapshotCluster, what: str, is_done: Callable[[int], bool]) -> None:
    """Writes metadata until the condition holds for every running node."""
    deadline = time.monotonic() + RETENTION_SECONDS
    while waiting := [node for node in cluster.processes if not retry(what, partial(is_done, node))]:
        if time.monotonic() > deadline:
            raise CheckError(f"{what}: nodes {waiting} have not done so within {RETENTION_SECONDS} s")
        create_padding(cluster, "filler", 32 << 10)
        delete_acls(cluster, "filler")
        time.sleep(3)


def receive_snapshot(cluster: SnapshotCluster, node: int, program: Path, generation: int, chunk_bytes: int) -> None:
    """Starts a node that cannot catch up from the log. All running nodes use the other program, so it does not matter which leads."""
    end, senders, seen = cluster.log_end(node), list(cluster.processes), dict[tuple[int, str], tuple[int, bytes]]()
    starts = {each: retry("listing the segments", partial(cluster.log_start, each)) for each in senders}

    def transferred() -> tuple[int, str, int]:
        # All nodes keep deleting older snapshots.
        for each in (*senders, node):
            for path in cluster.metadata_files(each, "checkpoint"):
                if (each, path.stem) not in seen and int(path.name[:20]) > end:
                    data = path.read_bytes()
                    seen[each, path.stem] = len(data), hashlib.sha256(data).digest()
        copies = [(each, name, file[0]) for (each, name), file in seen.items() if each != node and seen.get((node, name)) == file]
        require(copies, f"it has none of the snapshots of nodes {senders}: {sorted(seen)}")
        return copies[0]

    output = cluster.launch_node(node, program)
    sender, snapshot, size = retry(f"waiting for a snapshot on node {node}", transferred, takeover.START_SECONDS)
    if size <= chunk_bytes:
        raise CheckError(f"snapshot {snapshot} has {size} bytes, which fit into one response")
    cluster.wait_until_ready(node, *output)
    count = check_metadata(cluster, node, sender, generation)
    receiver = f"{name_of(program)} {'voter' if node in BROKERS else 'broker'} {node} (log end {end})"
    snapshot_text = f"the snapshot at offset {int(snapshot[:20])} ({size} bytes; the logs start at {min(starts.values())} or later)"
    print(f"{receiver} fetched {snapshot_text}; {count} values are equal", flush=True)


def transfer(cluster: SnapshotCluster, voter: int, broker: int, program: Path, generation: int, chunk_bytes: int) -> None:
    """`voter` is stopped, and `broker` does not exist yet. Both get a snapshot while they run `program`."""
    write_generation(cluster, generation)
    offset = retry("describing the quorum", lambda: state.quorum(cluster))["highWatermark"]
    cause_snapshots(cluster, f"writing a snapshot at offset {offset}", lambda each: cluster.snapshot_end(each) >= offset)
    end = cluster.log_end(voter)
    cause_snapshots(cluster, f"deleting the metadata log up to offset {end}", lambda each: cluster.log_start(each) > end)
    cluster.format_broker(broker, program)
    receive_snapshot(cluster, broker, program, generation, chunk_bytes)
    cluster.stop_node(broker)
    receive_snapshot(cluster, voter, program, generation, chunk_bytes)


def elect(cluster: SnapshotCluster, winner: int, other: int, klamm: Path, generation: int) -> None:
    """Makes `winner` the active controller, and leaves `other` stopped. The third voter misses the records of that shutdown, and loses."""

    def describe() -> state.State:
        voters = {voter["replicaId"]: voter["replicaDirectoryId"] for voter in state.quorum(cluster)["currentVoters"]}
        return read_metadata(cluster, winner) | {"brokers": None, "voters": voters}

    before = retry("reading the metadata", describe)
    cluster.stop_node(THIRD_VOTER)
    cluster.stop_node(other)
    cluster.wait_until_ready(THIRD_VOTER, *cluster.launch_node(THIRD_VOTER, klamm))
    expect("the active controller", cluster.leader_of_quorum(), winner)
    state.compare(f"the metadata after the election of node {winner}", before, retry("reading the metadata", describe))
    check_metadata(cluster, THIRD_VOTER, winner, generation)
    print(f"node {winner} is the active controller, and the metadata is unchanged", flush=True)


def settle(cluster: SnapshotCluster, workload: Workload) -> None:
    takeover.restore_leaders(cluster)
    retry("waiting for the voters", cluster.active_controller)
    workload.wait_for_progress()


def hang_disk(cluster: SnapshotCluster, workload: Workload, controller: int) -> None:
    """Freezes the log directory of the third voter, which runs klamm. Only a klamm controller demotes its replicas."""
    expect("the active controller", cluster.leader_of_quorum(), controller)
    # A Kafka node pauses its clients for some seconds after it has taken its first leaderships.
    time.sleep(5)
    workload.wait_for_progress()
    # By preferred leader: after how many seconds the frozen replica had left the ISR. A leader removes only a follower that lacks
    # records, and with one request in flight, librdkafka may not write to a partition at all.
    left: dict[int, float] = {}
    with sick_disk.frozen(cluster.data(THIRD_VOTER)):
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
        pauses = {
            name: sick_disk.recovery({name: times}, began, began + elapsed, False)[0] for name, times in workload.writes(index).items()
        }
        isr = f"left the ISR after {left[leader]:.1f} s" if leader in left else "stayed in the ISR"
        writes = (f"{name} {f'recovered after {it:.1f} s' if it < HANG_SECONDS else 'did not recover'}" for name, it in pauses.items())
        print(f"  {role}, it {isr}; {', '.join(writes)}", flush=True)
        if controller == KLAMM_VOTER and pauses["Java"] >= LAG_SECONDS:
            raise CheckError("the writes did not recover before replica.lag.time.max.ms")
        if leader not in left and (controller == KLAMM_VOTER or leader != THIRD_VOTER):
            raise CheckError("the frozen replica should have left the ISR")


def parse_arguments() -> argparse.Namespace:
    parser = harness.arguments(__doc__)
    parser.add_argument("klamm", type=harness.binary, help="the binary to test")
    parser.add_argument("--static-quorum", action="store_true", help="use controller.quorum.voters instead of a dynamic quorum")
    parser.add_argument("--metadata-dir", action="store_true", help="set metadata.log.dir to a folder outside log.dirs")
    parser.add_argument("--hang", action="store_true", help="also freeze a klamm broker's disk under each controller; needs root")
    parser.add_argument("--kafka-version", metavar="VERSION", help="use this release instead of that of jepsen/system/kafka/pom.xml")
    return parser.parse_args()


def main() -> None:
    args = parse_arguments()
    if args.kafka_version:
        os.environ["CI_KAFKA_VERSION"] = args.kafka_version
    is_kafka_3 = (args.kafka_version or "").startswith("3.")
    # The most that a receiver asks for. Kafka 4.3 and klamm use controller.quorum.fetch.snapshot.max.bytes.
    chunk_bytes = 8 << 20 if args.kafka_version and args.kafka_version < "4.3" else 1 << 20
    # The optimizing compiler costs a short-lived JVM more than it gains, but TLS is slow without it.
    if chunk_bytes == 1 << 20:
        os.environ["JDK_JAVA_OPTIONS"] = "-XX:TieredStopAtLevel=1"
    with harness.workspace() as folder, contextlib.ExitStack() as stack:
        if args.hang:
            disk = folder / f"n{THIRD_VOTER}/data"
            stack.enter_context(sick_disk.mounted(disk))
            (disk / "lost+found").rmdir()
        cluster = stack.enter_context(SnapshotCluster(folder, args.port, Layout(args.static_quorum, False, args.metadata_dir)))
        takeover.start(cluster, "Kafka", KAFKA, {})
        workload = Workload(cluster, ["classic"] if is_kafka_3 else ["classic", "consumer"])
        workload.wait_for_progress()
        write_generation(cluster, 0)
        cluster.stop_node(KLAMM_VOTER)
        cluster.leader_of_quorum()
        create_padding(cluster, "padding", chunk_bytes * 9 // 8)

        transfer(cluster, KLAMM_VOTER, NEW_KLAMM_BROKER, args.klamm, 1, chunk_bytes)
        settle(cluster, workload)
        elect(cluster, KLAMM_VOTER, KAFKA_VOTER, args.klamm, 1)
        workload.wait_for_progress()

        transfer(cluster, KAFKA_VOTER, NEW_KAFKA_BROKER, KAFKA, 2, chunk_bytes)
        settle(cluster, workload)
        if args.hang:
            hang_disk(cluster, workload, KLAMM_VOTER)
        elect(cluster, KAFKA_VOTER, KLAMM_VOTER, args.klamm, 2)
        write_generation(cluster, 3)
        cluster.wait_until_ready(KLAMM_VOTER, *cluster.launch_node(KLAMM_VOTER, args.klamm))
        settle(cluster, workload)
        check_metadata(cluster, KLAMM_VOTER, KAFKA_VOTER, 3)
        if args.hang:
            hang_disk(cluster, workload, KAFKA_VOTER)

        summary = workload.finish()
        migration.verify_followers(cluster, workload)
        takeover.check_kafka_output(cluster)
    print(f"snapshots were transferred in both directions; {summary}")


if __name__ == "__main__":
    main()
