"""Groups of three foreign clients each, one for each client and protocol, while members and nodes fail: what was acknowledged is compared with what
each group has processed."""

import os
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict

from acked import Load, create, wait_whole
from confluent_kafka.admin import AdminClient
from nodes import Cluster

KLAMM, FOLDER, PORT = sys.argv[1], os.path.abspath(sys.argv[2]), int(sys.argv[3])
HERE = os.path.dirname(os.path.abspath(__file__))
PROTOCOLS = {"java": ["classic", "consumer"], "librdkafka": ["classic", "consumer"], "franz": ["classic", "consumer"], "aiokafka": ["classic"], "kafkajs": ["classic"]}
CLIENTS = sys.argv[4:] or list(PROTOCOLS)
SIX, TWO = "groups-six", "groups-two"
MEMBERS = range(3)
# Every client reads it, and quickly: KafkaJS does not know lz4, and is late with its heartbeats where it has many small batches to unpack.
BATCHES = {"compression.type": "none", "linger.ms": 50}
# Of the newer protocol the coordinator has the timers. Heartbeats stay 5 s apart: that is how long librdkafka waits for the answer to one, and it never
# asks again what a late answer said, so that on a busy machine a partition would stay with nobody (with Apache Kafka, too).
TIMERS = {"group_consumer_session_timeout_ms": 10000, "group_consumer_min_session_timeout_ms": 10000}


class Member:
    """One process, and what it has told so far."""

    def __init__(self, bootstrap, topic, client, protocol, name):
        self.name, self.path, self.begun = name, os.path.join(FOLDER, "members", name), time.time() * 1000
        command = [os.path.join(HERE, "member"), client, bootstrap, topic, f"{client}-{protocol}", protocol, self.path]
        log = open(self.path + ".log", "wb")
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.read, self.holds, self.seen, self.committed, self.refused = 0, set(), [], [], Counter()

    def listen(self):
        if not os.path.exists(self.path):
            return
        with open(self.path, "rb") as told:
            told.seek(self.read)
            # Who is killed may leave half a line. Its record was not committed.
            lines = told.read().rpartition(b"\n")[0]
        self.read += len(lines) + bool(lines)
        for word, *rest in map(bytes.split, lines.splitlines()):
            if word == b"seen":
                self.seen.append(tuple(map(int, rest)))
            elif word == b"holds":
                self.holds = set(map(int, rest[1:]))
            elif word == b"committed":
                self.committed.append(tuple(map(int, rest)))
            elif word == b"refused":
                self.refused[rest[1].decode()] += 1

    def check(self):
        ended = self.process.poll()
        if ended is not None:
            raise SystemExit(f"{self.name} ended by itself with {ended}, see {self.path}.log")

    def end(self, how):
        self.process.send_signal(how)
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            raise SystemExit(f"{self.name} does not end, see {self.path}.log") from None


class Group:
    """The members that live, by their place, and all that ever were."""

    def __init__(self, bootstrap, topic, client, protocol):
        self.name, self.how, self.live, self.all = f"{client}-{protocol}", (bootstrap, topic, client, protocol), {}, []

    def start(self, place):
        self.live[place] = Member(*self.how, f"{self.how[1]}-{self.name}-{place}-{len(self.all)}")
        self.all.append(self.live[place])

    def end(self, place, how=signal.SIGTERM):
        self.live.pop(place).end(how)

    def listen(self):
        for member in self.all:
            member.listen()

    def shares(self, want):
        """Whether the members' partitions are so many, and nobody's are another's."""
        held = [m.holds for m in self.live.values()]
        return sorted(map(len, held)) == want and len(set().union(*held)) == sum(want)

    def missing(self, acked):
        """How many acknowledged messages the group has not processed, by partition."""
        self.listen()
        seen = defaultdict(set)
        for member in self.all:
            for partition, _, number in member.seen:
                seen[partition].add(number)
        left = {p: set(numbers) - seen[p] for (_, p), numbers in acked.items()}
        return {p: len(numbers) for p, numbers in left.items() if numbers}

    def forgotten(self):
        """Who began behind a commit that the group had taken before that process was there."""
        for member in self.all:
            first = {}
            for partition, offset, _ in member.seen:
                first[partition] = min(first.get(partition, offset), offset)
            for partition, offset in first.items():
                before = max((at for m in self.all for ms, p, at in m.committed if p == partition and ms < member.begun), default=0)
                if offset < before:
                    yield f"{member.name} read partition {partition} from {offset} on, {before} was committed before it began"

    def told(self):
        records = [(p, number) for m in self.all for p, _, number in m.seen]
        refused = sum((m.refused for m in self.all), Counter())
        return len(records), len(records) - len(set(records)), ", ".join(f"{n} {why}" for why, n in refused.items())


def until(what, groups, seconds, holds):
    """Waits until `holds(group)` of each; nobody may end by itself meanwhile."""
    limit = time.monotonic() + seconds
    while late := [g for g in groups if g.listen() or not holds(g)]:
        for member in [m for g in groups for m in g.live.values()]:
            member.check()
        if time.monotonic() > limit:
            raise SystemExit(f"after {seconds} s not {what}: " + "; ".join(f"{g.name} {[sorted(m.holds) for m in g.live.values()]}" for g in late))
        time.sleep(0.1)


def step(what, begun=[time.monotonic()]):
    now = time.monotonic()
    print(f"{now - begun[0]:5.1f} s  {what}", flush=True)
    begun[0] = now


def kill_node(cluster, admin, n):
    # Only when every replica is back, else a kill would break what is promised.
    wait_whole(admin, [SIX, TWO, "__consumer_offsets"], 90)
    cluster.signal(n)


def each(groups, act, *arguments):
    for group in groups:
        act(group, *arguments)


def trouble(cluster, admin, groups):
    def shared(what):
        until("two partitions for each member", groups, 90, lambda g: g.shares([2, 2, 2]))
        step(what)

    shared("each member has two partitions")
    each(groups, Group.end, 0, signal.SIGKILL)
    kill_node(cluster, admin, 1)
    time.sleep(1)
    each(groups, Group.start, 0)
    cluster.start(1)
    shared("a member of each group was killed, and node 1")

    each(groups, lambda g: g.live[1].process.send_signal(signal.SIGSTOP))
    kill_node(cluster, admin, 2)
    time.sleep(1)
    cluster.start(2)
    # So its session is over.
    until("everything with the two others", groups, 90, lambda g: sum(len(m.holds) for place, m in g.live.items() if place != 1) == 6)
    each(groups, lambda g: g.live[1].process.send_signal(signal.SIGCONT))
    shared("another one was paused past its session, and node 2 killed")

    for place in MEMBERS:
        each(groups, Group.end, place)
        if place == 1:
            kill_node(cluster, admin, 3)
        each(groups, Group.start, place)
        if place == 1:
            cluster.start(3)
        shared(f"member {place + 1} of each was restarted" + ", and node 3 killed" * (place == 1))


def judge(groups, load):
    """Waits until each group has processed what was acknowledged; the faults of all."""
    load.finish()
    limit, faults = time.monotonic() + 60, []
    while any(g.missing(load.acked) for g in groups) and time.monotonic() < limit:
        time.sleep(0.2)
    for group in groups:
        faults += [f"{group.name}: {n} acknowledged messages of partition {p} were not processed" for p, n in group.missing(load.acked).items()]
        faults += group.forgotten()
        processed, twice, refused = group.told()
        print(f"{group.name:20} {processed} processed, {twice} of them again" + f"; commits refused: {refused}" * bool(refused))
    return faults


def described(bootstrap):
    """How many partitions each member has, by group, as Kafka's tool prints it."""
    done = subprocess.run([os.path.join(HERE, "../kafka/tool"), "kafka-consumer-groups", "--bootstrap-server", bootstrap, "--describe", "--members", "--all-groups"], capture_output=True, text=True, timeout=60)
    found = defaultdict(list)
    for line in done.stdout.splitlines():
        words = line.split()
        if len(words) >= 5 and words[4].isdigit():
            found[words[0]].append(int(words[4]))
    return {name: sorted(counts) for name, counts in found.items()}


def surplus(cluster, groups):
    """Three members for two partitions."""
    each(groups, lambda g: [g.start(place) for place in MEMBERS])
    until("a partition for two members, none for the third", groups, 60, lambda g: g.shares([0, 1, 1]))
    limit = time.monotonic() + 60
    while (told := described(cluster.bootstrap)) != {g.name: [0, 1, 1] for g in groups}:
        if time.monotonic() > limit:
            raise SystemExit(f"one member of three should be without a partition, but the groups are {told}")
    step("a group's third member has no partition of two")
    load = Load("two", cluster.bootstrap, {TWO: 2}, 0.005, **BATCHES)
    load.start()
    time.sleep(2)
    faults = judge(groups, load)
    busy = {g.name: sum(bool(m.seen) for m in g.all) for g in groups}
    return load, faults + [f"{name}: {n} members were busy, of two partitions" for name, n in busy.items() if n != 2]


def main():
    os.makedirs(os.path.join(FOLDER, "members"))
    cluster, groups = Cluster(KLAMM, FOLDER, PORT, **TIMERS), []
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("told to stop"))
    try:
        cluster.start_all()
        prove(cluster, groups)
    finally:
        for member in [m for g in groups for m in g.live.values()]:
            member.process.kill()
        cluster.kill_all()


def prove(cluster, groups):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    create(admin, {SIX: 6, TWO: 2})
    load = Load("six", cluster.bootstrap, {SIX: 6}, 0.01, **BATCHES)
    load.start()
    step("a cluster of three")
    groups += [Group(cluster.bootstrap, SIX, client, protocol) for client in CLIENTS for protocol in PROTOCOLS[client]]
    each(groups, lambda g: [g.start(place) for place in MEMBERS])
    trouble(cluster, admin, groups)
    faults = judge(groups, load)
    each(groups, lambda g: [g.end(place) for place in MEMBERS])
    step("everything was processed" if not faults else "not everything is as it should be")

    again = [Group(cluster.bootstrap, TWO, *g.how[2:]) for g in groups]
    first, groups[:] = list(groups), again
    few, more = surplus(cluster, groups)
    faults += more
    for fault in faults:
        print(fault)
    acked, twice = load.count() + few.count(), sum(g.told()[1] for g in first + groups)
    if faults:
        raise SystemExit(f"groups FAILED: {len(faults)} faults, {acked} acknowledged")
    print(f"groups ok: {len(groups)} groups of three processed each of {acked} acknowledged messages, {twice} of them again")


main()
