"""The consumer group protocol (KIP-848), alone and together with the classic one."""

import functools
import itertools
import struct

import kit
from kit import partition_of
from probes_groups import commit, fetch_offsets, heartbeat, hide, join, leave, listed, ready, sync

GROUP = 32
SET, DELETE = 0, 1
TURNS = itertools.count()
SET_UP = []
EPOCHS = ("memberEpoch", "groupEpoch", "assignmentEpoch", "generationId")


def probe(function):
    """Leaves no settings of groups behind: ListConfigResources would show them."""

    @functools.wraps(function)
    def run(k):
        try:
            return function(k)
        finally:
            while SET_UP:
                configure(k, SET_UP.pop(), DELETE, consumer_assignment_interval_ms=None)

    return kit.probe(run)


def configure(k, group, operation=SET, **configs):
    """Settings of one group."""
    named = [{"name": n.replace("_", "."), "configOperation": operation, "value": v} for n, v in configs.items()]
    return k.ask("IncrementalAlterConfigs", 1, resources=[{"resourceType": GROUP, "resourceName": group, "configs": named}])


def new_group(k):
    """Kafka computes targets once a second at most, unless it is told otherwise."""
    group = k.name("group")
    ready(k, group)
    configure(k, group, consumer_assignment_interval_ms="0")
    SET_UP.append(group)
    return group


def place(k, partitions=1, others=0):
    """A group and topics that its coordinator knows."""
    group, topics = new_group(k), [k.topic(partitions), *(k.topic() for _ in range(others))]
    know(k, group, *topics)
    return group, *topics


def know(k, group, *topics):
    """Kafka's coordinator hears of a topic later than Metadata shows it. Groups of the same partition have the same coordinator."""
    partitions = sum(len(k.metadata(topic)["topics"][0]["partitions"]) for topic in topics)

    def given():
        names = (f"{k.prefix}twin-{n}" for n in TURNS)
        twin = next(name for name in names if partition_of(name) == partition_of(group))
        got = enter(k, twin, "a", *topics)["assignment"]["topicPartitions"]
        beat(k, twin, "a", -1)
        return sum(len(topic["partitions"]) for topic in got)

    assert k.until(given, lambda count: count == partitions) == partitions, "the coordinator does not know the topics"


def beat(k, group, member, epoch, version=1, **more):
    return k.ask("ConsumerGroupHeartbeat", version, groupId=group, memberId=member, memberEpoch=epoch, **more)


def enter(k, group, member, *topics, **more):
    """A first heartbeat."""
    full = {"rebalanceTimeoutMs": 10_000, "subscribedTopicNames": list(topics), "topicPartitions": []}
    return beat(k, group, member, 0, **full | more)


def alone(k, member, *topics, **more):
    """A first heartbeat in a group of its own. That group's first epoch is told by `consumer_join` alone."""
    group = new_group(k)
    know(k, group, *topics)
    return counted(enter(k, group, member, *topics, **more))


def counted(value, first=None):
    """Epochs from the group's first one on: Kafka 4.3 begins with 2, others with 1."""
    if isinstance(value, list):
        return [counted(v, first) for v in value]
    if not isinstance(value, dict):
        return value
    is_epoch = lambda key, v: key in EPOCHS and isinstance(v, int) and v > 0  # noqa: E731
    return {key: ("<first>" if first is None else v - first + 1) if is_epoch(key, v) else counted(v, first) for key, v in value.items()}


def own(k, topic, *partitions):
    return [{"topicId": k.topic_id(topic), "partitions": list(partitions)}] if partitions else []


def describe(k, *groups, version=1, **more):
    return k.ask("ConsumerGroupDescribe", version, groupIds=list(groups), **more)["groups"]


def epoch_of(k, group, member):
    return next(m["memberEpoch"] for m in describe(k, group)[0]["members"] if m["memberId"] == member)


def subscription(*topics, owned=None):
    """What a classic consumer says when it joins."""
    raw = struct.pack(">hi", 1, len(topics)) + b"".join(struct.pack(">h", len(t)) + t.encode() for t in topics) + struct.pack(">i", -1)
    parts = struct.pack(">i", 0 if owned is None else 1)
    if owned is not None:
        topic, partitions = owned
        parts += struct.pack(">h", len(topic)) + topic.encode() + struct.pack(f">i{len(partitions)}i", len(partitions), *partitions)
    return [{"name": "range", "metadata": raw + parts}]


def assignment(topic, *partitions):
    return struct.pack(">hih", 1, 1, len(topic)) + topic.encode() + struct.pack(f">i{len(partitions)}i", len(partitions), *partitions) + struct.pack(">i", -1)


def read(answer):
    """An answer whose members' assignments name no topic of one run only."""
    if isinstance(answer, dict):
        return {key: partitions(v) if key in ("assignment", "memberAssignment") and isinstance(v, bytes) else read(v) for key, v in answer.items()}
    return [read(v) for v in answer] if isinstance(answer, list) else answer


def partitions(raw):
    """Those of the only topic of an assignment, and its version."""
    if not raw:
        return None
    version, topics = struct.unpack(">hi", raw[:6])
    if topics == 0:
        return {"version": version, "partitions": []}
    at = 8 + struct.unpack(">h", raw[6:8])[0]
    (count,) = struct.unpack(">i", raw[at : at + 4])
    return {"version": version, "partitions": list(struct.unpack(f">{count}i", raw[at + 4 : at + 4 + 4 * count]))}


def classic(k, topic, group=None, **more):
    """A stable classic group of one consumer that reads two partitions."""
    group = group or new_group(k)
    know(k, group, topic)
    protocols = subscription(topic)
    member = join(k, group, protocols=protocols, **more)["memberId"]
    generation = join(k, group, member, protocols=protocols, **more)["generationId"]
    sync(k, group, generation, member, [(member, assignment(topic, 0, 1))])
    return group, member, generation


@probe
def consumer_join(k):
    group, topic = place(k, 2)
    says = {"join": enter(k, group, "a", topic), "the same join again": enter(k, group, "a", topic)}
    epoch = says["join"]["memberEpoch"]
    says["short heartbeat"] = beat(k, group, "a", epoch)
    says["short heartbeat v0"] = beat(k, group, "a", epoch, 0)
    says["full heartbeat"] = beat(k, group, "a", epoch, rebalanceTimeoutMs=10_000, subscribedTopicNames=[topic], topicPartitions=own(k, topic, 0, 1))
    says["no topics any more"] = beat(k, group, "a", epoch, subscribedTopicNames=[])
    says["leave"] = beat(k, group, "a", -1)
    says["leave again"] = beat(k, group, "a", -1)
    says["heartbeat after"] = beat(k, group, "a", epoch)
    says["described"] = describe(k, group)
    says["join after"] = enter(k, group, "a", topic)
    says["v0 without an id"] = nameless = alone(k, "", topic, version=0)
    nameless["memberId"] = len(nameless["memberId"] or "")
    says["no topics"] = alone(k, "a")
    says["absent topic"] = alone(k, "a", k.name("absent"))
    return counted(says, epoch) | {"first epoch": epoch}


@probe
def consumer_join_refusals(k):
    group, topic = place(k)
    full = {"rebalanceTimeoutMs": 10_000, "subscribedTopicNames": [topic], "topicPartitions": []}
    without = {f"without {name}": beat(k, group, "a", 0, **{n: v for n, v in full.items() if n != name}) for name in full}
    return without | {
        "empty group id": enter(k, "", "a", topic),
        "blank group id": enter(k, " ", "a", topic),
        "empty member id": enter(k, group, "", topic),
        "empty instance id": enter(k, group, "a", topic, instanceId=""),
        "empty rack": enter(k, group, "a", topic, rackId=""),
        "rebalance time-out 0": alone(k, "a", topic, rebalanceTimeoutMs=0),
        "rebalance time-out -2": alone(k, "a", topic, rebalanceTimeoutMs=-2),
        "owns something": enter(k, group, "a", topic, topicPartitions=own(k, topic, 0)),
        "unknown assignor": enter(k, group, "a", topic, serverAssignor="sticky"),
        "empty assignor": enter(k, group, "a", topic, serverAssignor=""),
        "bad expression": enter(k, group, "a", topic, subscribedTopicRegex="("),
        "invalid topic name": alone(k, "a", "a b"),
        "epoch -3": beat(k, group, "a", -3),
        "epoch -2 without an instance": beat(k, group, "a", -2),
        "epoch 1, unknown group": beat(k, new_group(k), "a", 1),
        "leave, unknown group": beat(k, new_group(k), "a", -1),
        "group after": describe(k, group),
    }


@probe
def consumer_two_members(k):
    """The first gives up what the second shall have; only then is it given."""
    group, topic = place(k, 4)
    says = {"first joins": enter(k, group, "a", topic)}
    epoch = says["first joins"]["memberEpoch"]
    says["second joins"] = enter(k, group, "b", topic)
    later = says["second joins"]["memberEpoch"]
    says["first is told"] = beat(k, group, "a", epoch, topicPartitions=own(k, topic, 0, 1, 2, 3))
    says["described then"] = describe(k, group)
    says["second waits"] = beat(k, group, "b", later)
    says["first has not done it"] = beat(k, group, "a", epoch, topicPartitions=own(k, topic, 0, 1, 2, 3))
    kept = says["first is told"]["assignment"]["topicPartitions"][0]["partitions"]
    says["first has done it"] = beat(k, group, "a", epoch, topicPartitions=own(k, topic, *kept))
    says["second gets them"] = beat(k, group, "b", later)
    says["described after"] = describe(k, group)
    says["first leaves"] = beat(k, group, "a", -1)
    says["described when it has left"] = describe(k, group)
    says["second gets all"] = beat(k, group, "b", later)
    return counted(says, epoch)


@probe
def consumer_rejoins_while_it_gives_up(k):
    """Whether a join says that the partitions are given up, which its sender was told to give up before."""
    group, topic = place(k, 4)
    epoch = enter(k, group, "a", topic)["memberEpoch"]
    later = enter(k, group, "b", topic)["memberEpoch"]
    beat(k, group, "a", epoch, topicPartitions=own(k, topic, 0, 1, 2, 3))
    return counted({"joins again": enter(k, group, "a", topic), "the other": beat(k, group, "b", later)}, epoch)


@probe
def consumer_epochs(k):
    """Who is let in with which epoch."""
    group, topic, other = place(k, 4, others=1)
    first = enter(k, group, "a", topic)["memberEpoch"]
    says = {"newer": beat(k, group, "a", first + 1), "unknown member": beat(k, group, "x", first), "unknown member leaves": beat(k, group, "x", -1)}
    says["more topics"] = beat(k, group, "a", first, subscribedTopicNames=[topic, other])
    says["the one before, silent"] = beat(k, group, "a", first)
    says["the one before, with more"] = beat(k, group, "a", first, topicPartitions=own(k, topic, 0, 9))
    says["the one before, with less"] = beat(k, group, "a", first, topicPartitions=own(k, topic, 0))
    says["one topic less"] = beat(k, group, "a", first + 1, subscribedTopicNames=[topic], topicPartitions=own(k, topic, 0))
    says["two before"] = beat(k, group, "a", first, topicPartitions=own(k, topic, 0))
    says["rejoins"] = enter(k, group, "a", topic)
    return counted(says, first)


@probe
def consumer_static_members(k):
    group, topic = place(k, 2)
    says = {"join": enter(k, group, "a", topic, instanceId="i1")}
    epoch = says["join"]["memberEpoch"]
    says["another while it is there"] = enter(k, group, "b", topic, instanceId="i1")
    says["itself joins again"] = enter(k, group, "a", topic, instanceId="i1")
    says["heartbeat without the instance"] = beat(k, group, "a", epoch)
    says["heartbeat with another instance"] = beat(k, group, "a", epoch, instanceId="i9")
    says["other member with the instance"] = beat(k, group, "b", epoch, instanceId="i1")
    says["unknown instance leaves"] = beat(k, group, "a", -2, instanceId="i9")
    says["other member leaves"] = beat(k, group, "b", -2, instanceId="i1")
    says["leaves for a while"] = beat(k, group, "a", -2, instanceId="i1")
    says["described while away"] = describe(k, group)
    says["heartbeat while away"] = beat(k, group, "a", epoch, instanceId="i1")
    says["its successor"] = enter(k, group, "b", topic, instanceId="i1")
    says["described with the successor"] = describe(k, group)
    says["former self"] = beat(k, group, "a", epoch, instanceId="i1")
    says["former self without the instance"] = beat(k, group, "a", epoch)
    says["former self joins"] = enter(k, group, "a", topic, instanceId="i1")
    says["leaves for good"] = beat(k, group, "b", -1, instanceId="i1")
    says["described at the end"] = describe(k, group)
    return counted(says, epoch)


@probe
def consumer_assignors(k):
    """Sizes only: which member gets which partition is the assignor's affair."""
    says = {}
    for wishes in (["range"], ["uniform"], ["range", "uniform"], ["range", "range", "uniform"], [None, "range"], [None]):
        group, topic = place(k)
        for n, wish in enumerate(wishes):
            enter(k, group, f"m{n}", topic, serverAssignor=wish)
        says[" ".join(map(str, wishes))] = describe(k, group)[0]["assignorName"]
    return says


@probe
def consumer_regex(k):
    """Kafka looks for matches in the background; how many heartbeats that takes is its own affair."""
    group, topic, other = place(k, 2, others=1)

    def joined(count, **wanted):
        """What the member holds when it has `count` partitions."""
        beat(k, group, "a", -1)
        epoch = enter(k, group, "a", **wanted)["memberEpoch"]

        def held():
            nonlocal epoch
            epoch = beat(k, group, "a", epoch)["memberEpoch"]
            return describe(k, group)[0]

        got = k.until(held, lambda d: d["groupState"] == "Stable" and sum(len(t["partitions"]) for t in d["members"][0]["assignment"]["topicPartitions"]) == count)
        return got["members"][0] | {"memberEpoch": "<epoch>"}

    says = {"both topics": joined(3, subscribedTopicRegex=topic[:-1] + "[0-9]", subscribedTopicNames=None)}
    says["a part of the name"] = joined(0, subscribedTopicRegex=topic[-7:], subscribedTopicNames=None)
    says["nothing, and a name"] = joined(1, subscribedTopicRegex="nothing.*", subscribedTopicNames=[other])
    says["bad later"] = beat(k, group, "a", epoch_of(k, group, "a"), subscribedTopicRegex="a{2,1}")
    says["empty"] = alone(k, "a", subscribedTopicRegex="", subscribedTopicNames=None)
    expressions = ("(", ")(", "[z-a]", "*", "(?=a)", "(a)\\1", "\\p{Foo}", "\\C", "\\Z", "a{1001}", "a{1000}", "(?i)a", "(?P<n>a)", "[[:alpha:]]+", "\\Qa.b\\E.*", "\\p{L}+", "\\z")
    says["errors"] = {one: alone(k, "a", subscribedTopicRegex=one, subscribedTopicNames=None)["errorCode"] for one in expressions}
    return says


@probe
def consumer_topic_comes(k):
    """A topic that was subscribed to before it was there."""
    group, topic = new_group(k), k.name("topic")
    says = {"join": enter(k, group, "a", topic)}
    first = epoch = says["join"]["memberEpoch"]
    k.ask("CreateTopics", 7, topics=[{"name": topic, "numPartitions": 2, "replicationFactor": 1}])
    k.await_leader(topic, 2)
    says["then"] = k.until(lambda: beat(k, group, "a", epoch), lambda a: a["memberEpoch"] != epoch)
    epoch = says["then"]["memberEpoch"]
    k.ask("CreatePartitions", 3, topics=[{"name": topic, "count": 3, "assignments": None}], timeoutMs=5000)
    says["grown"] = k.until(lambda: beat(k, group, "a", epoch), lambda a: a["memberEpoch"] != epoch)
    epoch = says["grown"]["memberEpoch"]
    k.ask("DeleteTopics", 6, topics=[{"name": topic}], timeoutMs=5000)
    says["gone"] = k.until(lambda: beat(k, group, "a", epoch), lambda a: a["assignment"] is not None)
    says["given up"] = beat(k, group, "a", epoch, topicPartitions=[])
    return counted(says, first)


@probe
def consumer_commits(k):
    """KIP-1251: a commit of an older epoch counts for what was held since."""
    group, topic = place(k, 4)
    epoch = enter(k, group, "a", topic)["memberEpoch"]
    says = {f"v{v}": commit(k, group, topic, v, epoch, "a", version=v) for v in range(2, 10)}
    says["v10"] = commit(k, group, k.topic_id(topic), 10, epoch, "a", version=10)
    says["newer epoch"] = commit(k, group, topic, 1, epoch + 1, "a")
    says["older epoch"] = commit(k, group, topic, 1, epoch - 1, "a")
    says["epoch -1"] = commit(k, group, topic, 1, -1, "a")
    says["unknown member"] = commit(k, group, topic, 1, epoch, "x")
    says["no member, epoch -1"] = commit(k, group, topic, 1)
    says["no member, epoch -1, v8"] = commit(k, group, topic, 1, version=8)
    enter(k, group, "b", topic)
    beat(k, group, "a", epoch, topicPartitions=own(k, topic, 0, 1, 2, 3))
    says["to be given up"] = commit(k, group, topic, 3, epoch, "a", partition=3)
    beat(k, group, "a", epoch, topicPartitions=own(k, topic, 0, 1))
    now = epoch_of(k, group, "a")
    says["epochs since"] = now - epoch
    says["former epoch, held since"] = commit(k, group, topic, 4, epoch, "a", partition=0)
    says["former epoch, given up"] = commit(k, group, topic, 4, epoch, "a", partition=3)
    says["this epoch, given up"] = commit(k, group, topic, 5, now, "a", partition=3)

    def fetch(member, at, version=9):
        who = {"groupId": group, "memberId": member, "memberEpoch": at}
        return k.ask("OffsetFetch", version, groups=[who | {"topics": [{"name": topic, "partitionIndexes": [0, 3]}]}])

    says["fetch"] = fetch("a", now)
    says["fetch, older epoch"] = fetch("a", now - 1)
    says["fetch, newer epoch"] = fetch("a", now + 1)
    says["fetch, unknown member"] = fetch("x", now)
    says["fetch, null member"] = fetch(None, -1)
    says["fetch, null member, an epoch"] = fetch(None, now)
    says["fetch, empty member"] = fetch("", -1)
    says["fetch v8"] = fetch_offsets(k, group, [{"name": topic, "partitionIndexes": [0, 3]}])
    for member in ("a", "b"):
        beat(k, group, member, -1)
    says["nobody there, epoch -1"] = commit(k, group, topic, 6)
    says["nobody there, an epoch"] = commit(k, group, topic, 6, now, "a")
    says["nobody there, fetch with a member"] = fetch("a", now)
    return says


@probe
def consumer_admin(k):
    """What the requests for classic groups say of a consumer group, and the reverse."""
    group, topic = place(k, 2)
    epoch = enter(k, group, "a", topic, rackId="r1")["memberEpoch"]
    commit(k, group, topic, 1, epoch, "a")
    absent, old = new_group(k), classic(k, topic)[0]

    def forget(topic):
        return k.ask("OffsetDelete", 0, groupId=group, topics=[{"name": topic, "partitions": [{"partitionIndex": 0}]}])

    says = {f"described v{v}": describe(k, group, version=v) for v in (0, 1)}
    says["authorized operations"] = describe(k, group, includeAuthorizedOperations=True)[0]["authorizedOperations"]
    says |= {"classic": describe(k, old), "unknown": describe(k, absent), "empty id": describe(k, "")}
    says["unknown, authorized operations"] = describe(k, absent, includeAuthorizedOperations=True)
    says["same twice"] = len(describe(k, group, group))
    says |= {f"DescribeGroups v{v}": k.ask("DescribeGroups", v, groups=[group]) for v in (5, 6)}
    says["listed"] = [listed(k, group, v) for v in (3, 4, 5)]
    says["listed by type"] = [len(listed(k, group, typesFilter=[t])) for t in ("consumer", "Consumer", "classic")]
    says["listed by state"] = [len(listed(k, group, statesFilter=[s])) for s in ("stable", "Empty", "Reconciling")]
    says["delete while it lives"] = k.ask("DeleteGroups", 2, groupsNames=[group])
    says["forget what it reads"] = forget(topic)
    says["forget another topic"] = forget(k.topic())
    beat(k, group, "a", -1)
    says["listed when empty"] = listed(k, group)
    says["forget when empty"] = forget(topic)
    says["delete when empty"] = k.ask("DeleteGroups", 2, groupsNames=[group])
    says["described after"] = describe(k, group)
    says["listed after"] = listed(k, group)
    return counted(says, epoch)


@probe
def consumer_group_configs(k):
    group = new_group(k)
    interval = "consumer.heartbeat.interval.ms"

    def read():
        resources = [{"resourceType": GROUP, "resourceName": group, "configurationKeys": [interval, "consumer.session.timeout.ms"]}]
        return k.ask("DescribeConfigs", 4, resources=resources, includeSynonyms=True)

    says = {
        "interval": configure(k, group, consumer_heartbeat_interval_ms="7000"),
        "heard of it": k.until(lambda: enter(k, group, "a")["heartbeatIntervalMs"], lambda ms: ms == 7000, 5),
        "described": read(),
        "too short": configure(k, group, consumer_heartbeat_interval_ms="4999"),
        "too long": configure(k, group, consumer_session_timeout_ms="60001"),
        "no number": configure(k, group, consumer_session_timeout_ms="soon"),
        "null": configure(k, group, consumer_session_timeout_ms=None),
        "unknown key": configure(k, group, nope="1"),
        "append": configure(k, group, 2, consumer_session_timeout_ms="1"),
        "empty group id": configure(k, "", consumer_session_timeout_ms="50000"),
        "assignment interval": configure(k, group, consumer_assignment_interval_ms="0"),
        "delete": configure(k, group, DELETE, consumer_heartbeat_interval_ms=None),
    }
    says["heard after"] = k.until(lambda: enter(k, group, "a")["heartbeatIntervalMs"], lambda ms: ms == 5000, 5)
    says["described after"] = read()
    return says


@probe
def consumer_revocation_ends(k):
    """Who does not give up in its rebalance time-out what it must is taken out."""
    group, topic = place(k, 2)
    epoch = enter(k, group, "a", topic, rebalanceTimeoutMs=1000)["memberEpoch"]
    later = enter(k, group, "b", topic)["memberEpoch"]
    beat(k, group, "a", epoch, topicPartitions=own(k, topic, 0, 1))
    k.until(lambda: len(describe(k, group)[0]["members"]), lambda count: count == 1)
    return counted({"described": describe(k, group), "first": beat(k, group, "a", epoch), "second": beat(k, group, "b", later)}, epoch)


@probe
def consumer_after_classic_when_empty(k):
    """A group without members is of whoever comes next: its offsets stay, and its epochs or generations begin anew."""
    topic = k.topic(2)
    group, member, generation = classic(k, topic)
    commit(k, group, topic, 7, generation, member)
    leave(k, group, member)
    says = {"listed": listed(k, group), "consumer joins": enter(k, group, "a", topic), "listed then": listed(k, group)}
    says["offset"] = fetch_offsets(k, group, [{"name": topic, "partitionIndexes": [0]}])
    enter(k, group, "b", topic)
    for name in ("a", "b"):
        beat(k, group, name, -1)
    says["empty"] = describe(k, group)
    _, member, generation = classic(k, topic, group)
    says["classic generation"] = generation
    says["listed at the end"] = listed(k, group)
    says["offset at the end"] = fetch_offsets(k, group, [{"name": topic, "partitionIndexes": [0]}])
    return says


@probe
def consumer_joins_classic_group(k):
    """Live migration: the group changes its protocol, and changes back when the last newer member has gone."""
    topic = k.topic(2)
    group, old, generation = classic(k, topic)
    says = {"newer member joins": enter(k, group, "a", topic)}
    epoch = says["newer member joins"]["memberEpoch"]
    says["described"] = describe(k, group)
    says["listed"] = listed(k, group)
    says["older member's commit"] = commit(k, group, topic, 1, generation, old, version=7)
    says["older member's heartbeat"] = heartbeat(k, group, generation, old)
    says["older member's heartbeat, next generation"] = heartbeat(k, group, generation + 1, old)
    says["older member joins again"] = join(k, group, old, protocols=subscription(topic, owned=(topic, [0, 1])))
    now = says["older member joins again"]["generationId"]
    says["older member syncs"] = sync(k, group, now, old)
    says["older member joins with less"] = join(k, group, old, protocols=subscription(topic, owned=(topic, [0])))
    now = says["older member joins with less"]["generationId"]
    says["older member syncs again"] = sync(k, group, now, old)
    says["newer member's heartbeat"] = beat(k, group, "a", epoch)
    says["described when both are there"] = describe(k, group)
    says["newer member leaves"] = beat(k, group, "a", -1)
    says["listed then"] = listed(k, group)
    says["older member's heartbeat then"] = heartbeat(k, group, now, old)
    says["listed after it"] = listed(k, group)
    says["DescribeGroups"] = k.ask("DescribeGroups", 6, groups=[group])
    says["older member joins the classic group"] = joined = join(k, group, old, protocols=subscription(topic, owned=(topic, [0])))
    says["generations since"] = joined["generationId"] - now
    del joined["members"]
    return hide(read(says), old=old)


@probe
def consumer_joins_rebalancing_group(k):
    group, topic = place(k, 2)
    old = join(k, group, protocols=subscription(topic))["memberId"]
    says = {"before the join": enter(k, group, "a", topic)["errorCode"]}
    beat(k, group, "a", -1)
    group = new_group(k)
    know(k, group, topic)
    old = join(k, group, protocols=subscription(topic))["memberId"]
    generation = join(k, group, old, protocols=subscription(topic))["generationId"]
    says["before the sync"] = enter(k, group, "a", topic)
    says["the sync"] = sync(k, group, generation, old, [(old, assignment(topic, 0, 1))])
    says["listed"] = listed(k, group)
    return hide(read(says), old=old)


@probe
def consumer_static_migration(k):
    """A static member comes back with the newer protocol, and with the older one again."""
    group, topic = place(k, 2)
    protocols = subscription(topic)
    joined = join(k, group, protocols=protocols, groupInstanceId="i1")
    old, generation = joined["memberId"], joined["generationId"]
    sync(k, group, generation, old, [(old, assignment(topic, 0, 1))], groupInstanceId="i1")
    says = {"newer self": enter(k, group, "a", topic, instanceId="i1")}
    says["described"] = describe(k, group)
    says["older self"] = heartbeat(k, group, generation, old, groupInstanceId="i1")
    says["older one while it is there"] = back = join(k, group, protocols=protocols, groupInstanceId="i1")
    says["listed"] = listed(k, group)
    says["newer self then"] = beat(k, group, "a", says["newer self"]["memberEpoch"], instanceId="i1")
    back["members"] = len(back["members"])
    return hide(read(says), old=old, back=back["memberId"])


@probe
def classic_joins_consumer_group(k):
    group, topic = place(k, 2)
    epoch = enter(k, group, "a", topic)["memberEpoch"]
    protocols, garbage = subscription(topic), [{"name": "range", "metadata": b"\xff"}]
    says = {
        "other type": join(k, group, protocols=protocols, kind="connect"),
        "other type, with an id": join(k, group, "x", protocols=protocols, kind="connect"),
        "no protocols": join(k, group, protocols=[]),
        "metadata that is none": join(k, group, "x", protocols=garbage),
        "session 1 ms": join(k, group, protocols=protocols, session=1),
    }
    first = join(k, group, protocols=protocols)
    member = first["memberId"]
    says |= {"without an id": first | {"memberId": len(member)}, "with it": join(k, group, member, protocols=protocols)}
    generation = says["with it"]["generationId"]
    says["sync"] = sync(k, group, generation, member)
    says["sync, null type"] = sync(k, group, generation, member, protocolType=None, protocolName=None)
    says["sync, other protocol"] = sync(k, group, generation, member, protocolName="sticky")
    says["sync, other type"] = sync(k, group, generation, member, protocolType="connect")
    says["sync, other generation"] = sync(k, group, generation + 1, member)
    says["sync v4"] = sync(k, group, generation, member, version=4)
    says["sync as the newer member"] = sync(k, group, epoch, "a")
    says["heartbeat"] = heartbeat(k, group, generation, member)
    says["heartbeat, older generation"] = heartbeat(k, group, generation - 1, member)
    says["heartbeat as the newer member"] = heartbeat(k, group, epoch, "a")
    says["commit"] = commit(k, group, topic, 1, generation, member)
    says["commit v7"] = commit(k, group, topic, 1, generation, member, version=7)
    says["commit, older generation"] = commit(k, group, topic, 1, generation - 1, member)
    says["commit, newer generation"] = commit(k, group, topic, 1, generation + 1, member)
    says["other protocols"] = join(k, group, protocols=[protocols[0] | {"name": "sticky"}])
    says["described"] = describe(k, group)
    says["leave"] = leave(k, group, member)
    says["leave again"] = leave(k, group, member)
    says["described after"] = describe(k, group)
    return hide(read(counted(says, epoch)), old=member)


@probe
def classic_id_speaks_newer(k):
    """A member may go on by the newer protocol under its own id; and any id may join by the older one."""
    group, topic = place(k, 2)
    first = enter(k, group, "a", topic)["memberEpoch"]
    says = {"id of one's own": join(k, group, "me", protocols=subscription(topic))}
    says["heartbeat of the newer protocol"] = beat(k, group, "me", says["id of one's own"]["generationId"])
    says["described"] = describe(k, group)
    says["newer member joins by the older one"] = join(k, group, "a", protocols=subscription(topic))
    says["described then"] = describe(k, group)
    return read(counted(says, first))


@probe
def operator_takes_members_out(k):
    """LeaveGroup, as kafka-consumer-groups and the admin client send it."""
    group, topic = place(k, 2)
    first, *_ = [enter(k, group, name, topic, instanceId=f"i-{name}")["memberEpoch"] for name in ("a", "b", "c")]
    enter(k, group, "d", topic)
    says = {
        "by instance": leave(k, group, "", groupInstanceId="i-a"),
        "by instance again": leave(k, group, "", groupInstanceId="i-a"),
        "by instance and id": leave(k, group, "b", groupInstanceId="i-b"),
        "by instance and another id": leave(k, group, "x", groupInstanceId="i-c"),
        "by id": leave(k, group, "d"),
        "static by id": leave(k, group, "c"),
        "unknown": leave(k, group, "c"),
        "described": describe(k, group),
    }
    return counted(says, first)


@probe
def consumer_joins_other_groups(k):
    """Groups that cannot become consumer groups, and one that only keeps offsets."""
    topic = k.topic()
    other = new_group(k)
    protocols = [{"name": "v1", "metadata": b""}]
    member = join(k, other, protocols=protocols, kind="connect")["memberId"]
    generation = join(k, other, member, protocols=protocols, kind="connect")["generationId"]
    sync(k, other, generation, member, [(member, b"")], protocolType="connect", protocolName="v1")
    says = {"connectors": enter(k, other, "a", topic)}
    says["heartbeat of a classic group"] = beat(k, other, member, generation)
    says["leave of a classic group"] = beat(k, other, member, -1)
    offsets = new_group(k)
    know(k, offsets, topic)
    commit(k, offsets, topic, 3)
    says["only offsets"] = counted(enter(k, offsets, "a", topic))
    says["offset"] = fetch_offsets(k, offsets, [{"name": topic, "partitionIndexes": [0]}])
    return hide(says, old=member)
