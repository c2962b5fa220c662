"""Streams groups (KIP-1071): topologies, internal topics, task assignment, offsets and administration.

Which member gets which task is up to the assignor, so groups with several members show only numbers of tasks.
"""

import functools
import json
import time
from collections.abc import Callable
from typing import Any

import kit
import probes_groups
from kit import Kit
from probes_groups import commit, fetch_offsets, listed
from probes_groups_kip848 import DELETE, EPOCHS, GROUP, configure, enter, know
from probes_transactions import Producer, code

Body = dict[str, Any]
JOIN, LEAVE, STATIC_LEAVE = 0, -1, -2
TOPIC = 2
ROLES = ("activeTasks", "standbyTasks", "warmupTasks")
NO_TASKS: Body = {role: [] for role in ROLES}
KEYS = ["session.timeout.ms", "heartbeat.interval.ms", "num.standby.replicas", "initial.rebalance.delay.ms", "assignment.interval.ms"]
CONFIGS = [f"streams.{key}" for key in KEYS]
NEWER_CONFIGS = [f"streams.{key}" for key in ("acceptable.recovery.lag", "task.offset.interval.ms", "rack.aware.assignment.tags")]
CONFIGURED: list[str] = []


def probe(function: Callable[[Kit], Body]) -> Callable[[Kit], Body]:
    """Deletes the group configs afterwards, because ListConfigResources would show them."""

    @functools.wraps(function)
    def run(k: Kit) -> Body:
        try:
            return function(k)
        finally:
            while CONFIGURED:
                configure(k, CONFIGURED.pop(), DELETE, **dict.fromkeys(CONFIGS + NEWER_CONFIGS))

    return kit.probe(run)


def subtopology(name: str, *sources: str, **fields: object) -> Body:
    return {"subtopologyId": name, "sourceTopics": list(sources), **fields}


def internal(name: str, partitions: int = 0, replicas: int = 0, **configs: str) -> Body:
    pairs = [{"key": key.replace("_", "."), "value": value} for key, value in configs.items()]
    return {"name": name, "partitions": partitions, "replicationFactor": replicas, "topicConfigs": pairs}


def tasks(*partitions: int, of: str = "0") -> list[Body]:
    return [{"subtopologyId": of, "partitions": list(partitions)}]


def numbers(task_ids: list[Body]) -> set[int]:
    return {partition for each in task_ids for partition in each["partitions"]}


class Group:
    """A group without assignment delays, and a new topic for each of `partitions`. The default topology reads the first topic."""

    def __init__(self, k: Kit, *partitions: int, version: int = 0, **configs: str) -> None:
        self.k, self.version, self.name = k, version, probes_groups.new_group(k)
        self.first_epoch: int | None = None
        CONFIGURED.append(self.name)
        configure(k, self.name, **{"streams_initial_rebalance_delay_ms": "0", "streams_assignment_interval_ms": "0"} | configs)
        # A coordinator that knows the topics has also applied the earlier configs.
        self.topics = [k.topic(count) for count in partitions]
        know(k, self.name, *self.topics)
        self.topic = self.topics[0]
        self.subtopologies = [subtopology("0", self.topic)]

    def show(self, value: Any, key: str = "", count_tasks: bool = False) -> Any:
        """Sorts lists, counts epochs from the group's first one, and hides status texts and endpoint information epochs."""
        if isinstance(value, dict):
            return {name: self.show(item, name, count_tasks) for name, item in value.items() if name != "endpointInformationEpoch"}
        if isinstance(value, list):
            if count_tasks and key in (*ROLES, "activePartitions", "standbyPartitions"):
                return sum(len(each["partitions"]) for each in value)
            return sorted((self.show(item, key, count_tasks) for item in value), key=lambda item: json.dumps(item, sort_keys=True))
        if key in EPOCHS and self.first_epoch is not None and value > 0:
            return f"first{value - self.first_epoch:+}"
        return bool(value) if key == "statusDetail" else value

    def described(self, name: str | None = None, **fields: object) -> Any:
        request = {"groupIds": [self.name if name is None else name], "includeAuthorizedOperations": True}
        return self.k.ask("StreamsGroupDescribe", self.version, **request | fields)["groups"][0]

    def describe(self, name: str | None = None, count_tasks: bool = False) -> Any:
        return self.show(self.described(name), count_tasks=count_tasks)

    def state(self) -> Any:
        described = self.described()
        return self.show({key: described[key] for key in ("errorCode", "groupState", "groupEpoch", "assignmentEpoch")})

    def delete(self) -> Any:
        return self.k.ask("DeleteGroups", 2, groupsNames=[self.name])["results"]

    def offsets(self, **member: object) -> Any:
        return self.k.ask("OffsetFetch", 9, groups=[{"groupId": self.name, "topics": None, **member}])["groups"]

    def grow(self, topic: str, partitions: int) -> None:
        self.k.ask("CreatePartitions", 3, topics=[{"name": topic, "count": partitions, "assignments": None}], timeoutMs=5000)
        self.k.await_leader(topic, partitions)
        know(self.k, self.name, topic)


class Member:
    """Remembers its epochs and its latest assignment, as a client does. `fields` are sent when it joins."""

    def __init__(self, group: Group, name: str = "a", count_tasks: bool = False, **fields: object) -> None:
        self.group, self.name, self.count_tasks, self.fields = group, name, count_tasks, fields
        self.epoch, self.endpoint_epoch, self.assigned = JOIN, 0, dict(NO_TASKS)
        self.endpoints: list[Body] = []

    def send(self, epoch: int, **fields: object) -> Any:
        request = {"groupId": self.group.name, "memberId": self.name, "memberEpoch": epoch, "endpointInformationEpoch": self.endpoint_epoch}
        response = self.group.k.ask("StreamsGroupHeartbeat", self.group.version, **request | fields)
        if response.get("errorCode") == 0:
            self.epoch, self.endpoint_epoch = response["memberEpoch"], response["endpointInformationEpoch"]
            self.group.first_epoch = self.group.first_epoch or self.epoch
            self.assigned |= {role: response[role] for role in ROLES if response[role] is not None}
            if response["partitionsByUserEndpoint"] is not None:
                self.endpoints = response["partitionsByUserEndpoint"]
        return self.group.show(response, count_tasks=self.count_tasks)

    def join(self, *subtopologies: Body, topology_epoch: int = 0, **fields: object) -> Any:
        topology = {"epoch": topology_epoch, "subtopologies": list(subtopologies) or self.group.subtopologies}
        request = {"rebalanceTimeoutMs": 10_000, "topology": topology, "processId": f"process-{self.name}", "clientTags": [], **NO_TASKS}
        return self.send(JOIN, **request | self.fields | fields)

    def beat(self, **fields: object) -> Any:
        """Reports that the member owns its latest assignment. Like the Java client, it repeats its user endpoint."""
        return self.send(self.epoch, **{"userEndpoint": self.fields.get("userEndpoint")} | self.assigned | fields)

    def leave(self, **fields: object) -> Any:
        return self.send(LEAVE, **fields)

    def owned(self, role: str = "activeTasks") -> set[int]:
        return numbers(self.assigned[role])

    def await_tasks(self) -> Any:
        """The status and the tasks, once there is no status. The number of epochs until then depends on timing."""
        status = self.group.k.until(self.beat, lambda response: not response["status"], 5)["status"]
        return self.group.show({"status": status, **self.assigned}, count_tasks=self.count_tasks)


def settle(*members: Member) -> None:
    """Each task needs one round to be revoked and one to be assigned, in each of its two roles."""
    for _ in range(5):
        for member in members:
            member.beat()


def outcome(response: Body) -> Body:
    return {"errorCode": response["errorCode"], "status": response["status"] and [each["statusCode"] for each in response["status"]]}


def partition_count(k: Kit, topic: str) -> int:
    return len(k.metadata(topic)["topics"][0]["partitions"])


@probe
def streams_invalid_requests(k: Kit) -> Body:
    """Invalid and unsupported fields. A rejected join does not create the group."""
    group = Group(k, 2)
    a = Member(group)
    joins: dict[str, Body] = {
        "empty group id": {"groupId": ""},
        "blank group id": {"groupId": " "},
        "empty member id": {"memberId": ""},
        "empty instance id": {"instanceId": ""},
        "empty rack": {"rackId": ""},
        "no rebalance timeout": {"rebalanceTimeoutMs": -1},
        "no topology": {"topology": None},
    }
    joins |= {f"null {role}": {role: None} for role in ROLES} | {f"owns {role}": {role: tasks(0)} for role in ROLES}
    says = {f"join, {case}": a.join(**fields) for case, fields in joins.items()}
    says["join, regular expression"] = a.join(subtopology("0", sourceTopicRegex=["a.*"]))
    says["unknown group"] = [a.send(1), a.leave(), group.describe(), group.describe("")]
    a.join()
    beats: dict[str, Body] = {
        "topology": {"topology": {"epoch": 0, "subtopologies": group.subtopologies}},
        "unknown subtopology": {"activeTasks": tasks(0, of="9")},
        "unknown task": {"activeTasks": tasks(2)},
        "negative task": {"activeTasks": tasks(-1)},
        "unknown standby task": {"standbyTasks": tasks(2)},
        "unknown instance id": {"instanceId": "static"},
    }
    beats |= {f"null {role}": {role: None} for role in ROLES}
    says |= {f"heartbeat, {case}": a.beat(**fields) for case, fields in beats.items()}
    says["negative epochs"] = [a.send(STATIC_LEAVE), a.send(STATIC_LEAVE, instanceId="static"), a.send(-3)]
    return says | {"afterwards": [a.beat(), group.state()]}


@probe
def streams_invalid_topologies(k: Kit) -> Body:
    """Each topology is the first of a group of its own."""
    group = Group(k, 2)
    topic, x, y = group.topic, k.name("x"), k.name("y")
    loop = [
        subtopology(name, repartitionSourceTopics=[internal(source)], repartitionSinkTopics=[sink])
        for name, source, sink in (("0", x, y), ("1", y, x))
    ]
    cases = {
        "changelog with partitions": [subtopology("0", topic, stateChangelogTopics=[internal(x, 2)])],
        "offsets topic as a source": [subtopology("0", "__consumer_offsets")],
        "transaction topic as a sink": [subtopology("0", topic, repartitionSinkTopics=["__transaction_state"])],
        "share topic as a changelog": [subtopology("0", topic, stateChangelogTopics=[internal("__share_group_state")])],
        "invalid source name": [subtopology("0", "not valid")],
        "invalid repartition name": [subtopology("0", topic, repartitionSourceTopics=[internal("")])],
        "no source": [subtopology("0")],
        "repartition topic without a writer": [subtopology("0", topic, repartitionSourceTopics=[internal(x)])],
        "loop": loop,
        "no subtopologies": [],
        "malformed, repeated id": [subtopology("0", topic), subtopology("0", topic)],
        "malformed, copartition index": [subtopology("0", topic, copartitionGroups=[{"sourceTopics": [0, 1]}])],
        "malformed, negative copartition index": [subtopology("0", topic, copartitionGroups=[{"repartitionSourceTopics": [-1]}])],
        "malformed, repeated changelog": [subtopology("0", topic, stateChangelogTopics=[internal(x), internal(x)])],
    }
    says = {}
    for case, subtopologies in cases.items():
        name = probes_groups.new_group(k)
        know(k, name, topic)
        response = Member(group).join(groupId=name, topology={"epoch": 0, "subtopologies": subtopologies})
        says[case] = {"errorCode": response["errorCode"], "described": group.described(name)["errorCode"]}
    return says


@probe
def streams_membership(k: Kit) -> Body:
    """One member joins, changes its metadata and leaves. The group is described, listed and deleted."""
    group = Group(k, 2, 1)
    group.subtopologies.append(subtopology("1", group.topics[1]))
    a = Member(group, rackId="r1", clientTags=[{"key": "zone", "value": "z1"}])

    def listings() -> Body:
        filters = {kind: {"typesFilter": [kind]} for kind in ("streams", "Streams", "consumer", "classic")}
        filters |= {state: {"statesFilter": [state]} for state in ("Stable", "empty", "NotReady")}
        return {"v3": listed(k, group.name, 3), "v5": listed(k, group.name)} | {
            case: len(listed(k, group.name, **fields)) for case, fields in filters.items()
        }

    return {
        "joined": a.join(),
        "first epoch": group.first_epoch,
        "before it reports its tasks": a.send(a.epoch),
        "reports its tasks": a.beat(),
        "unchanged": a.send(a.epoch),
        "described": group.describe(),
        "described twice, without operations": group.show(k.ask("StreamsGroupDescribe", 0, groupIds=[group.name] * 2)),
        "listed": listings(),
        "new rack": a.beat(rackId="r2"),
        "new tags": a.beat(clientTags=[{"key": "zone", "value": "z2"}]),
        "new rebalance timeout": a.beat(rebalanceTimeoutMs=20_000),
        "joins again": [a.join(), a.beat()],
        "deleted with a member": group.delete(),
        "left": [a.leave(), a.leave(), a.send(1)],
        "empty": [group.describe(), listings()],
        "joins the empty group": [a.join(), a.leave()],
        "deleted": [group.delete(), group.describe(), listed(k, group.name), group.delete()],
    }


@probe
def streams_topology_changes(k: Kit) -> Body:
    """A group keeps its first topology until it is deleted. A member with an older topology epoch is told so."""
    group = Group(k, 2, 2)
    a, b, other = Member(group, count_tasks=True), Member(group, "b", count_tasks=True), subtopology("0", group.topics[1])
    a.join(topology_epoch=1)
    return {
        "other topology": b.join(other, topology_epoch=1),
        "newer epoch": [b.join(topology_epoch=2), b.join(other, topology_epoch=2)],
        "older epoch": [b.join(other), b.beat(), outcome(a.beat())],
        "member topology epochs": {member["memberId"]: member["topologyEpoch"] for member in group.described()["members"]},
        "empty group": [outcome(a.leave()), outcome(b.leave()), a.join(other, topology_epoch=1)],
        "deleted group": [group.delete(), outcome(a.join(other))],
    }


@probe
def streams_source_topics(k: Kit) -> Body:
    """The assignment follows a source topic that is created, grows and is deleted."""
    group, missing = Group(k, 1), k.name("missing")
    group.subtopologies.append(subtopology("1", missing))
    a = Member(group)
    says = {"missing": [a.join(), a.beat(), group.describe()], "listed": listed(k, group.name)}
    says["listed by state"] = {state: len(listed(k, group.name, statesFilter=[state])) for state in ("NotReady", "not_ready")}
    says["not created"] = partition_count(k, missing)
    k.ask("CreateTopics", 7, topics=[{"name": missing, "numPartitions": 2, "replicationFactor": 1}], timeoutMs=5000)
    k.await_leader(missing, 2)
    know(k, group.name, missing)
    says["created"] = [a.beat(), a.beat(), group.state()]
    group.grow(missing, 3)
    says["grown"] = [a.beat(), a.beat(), group.state()]
    k.ask("DeleteTopics", 5, topicNames=[missing], timeoutMs=5000)
    know(k, group.name, k.topic())
    return says | {"deleted": [a.beat(), group.state(), a.beat(), group.state()]}


@probe
def streams_partitioning(k: Kit) -> Body:
    """Copartitioned topics and existing internal topics must have matching numbers of partitions."""
    says: Body = {}
    group = Group(k, 2, 3)
    a = Member(group)
    says["sources differ"] = [a.join(subtopology("0", *group.topics, copartitionGroups=[{"sourceTopics": [0, 1]}])), a.beat()]
    says["described"] = group.describe()
    group.grow(group.topic, 3)
    says["sources match"] = a.beat()

    group = Group(k, 2, 3)
    says["not copartitioned"] = Member(group).join(subtopology("0", *group.topics))

    group = Group(k, 2, 3)
    a = Member(group)
    says["changelog differs"] = a.join(subtopology("0", group.topic, stateChangelogTopics=[internal(group.topics[1])]))
    group.grow(group.topic, 3)
    says["changelog matches"] = [a.beat(), a.beat()]
    group.grow(group.topic, 4)
    says["source outgrows the changelog"] = [a.beat(), a.beat(), group.state(), partition_count(k, group.topics[1])]

    group, fixed = Group(k, 2), k.name("repartition")
    copartitioned = [{"sourceTopics": [0], "repartitionSourceTopics": [0]}]
    reader = subtopology("0", group.topic, repartitionSourceTopics=[internal(fixed, 3)], copartitionGroups=copartitioned)
    says["fixed repartition topic differs"] = [Member(group).join(reader), partition_count(k, fixed)]
    return says


@probe
def streams_internal_topics(k: Kit) -> Body:
    """The broker derives the partition counts of repartition and changelog topics, and creates them with their configs."""
    group = Group(k, 2, 3, 4)
    two, three, four = group.topics
    names = {word: k.name(word) for word in ("derived", "fixed", "chained", "copartitioned", "store", "fixed-store")}
    derived, fixed, chained, copartitioned, store, fixed_store = names.values()
    changelog = internal(store, replicas=1, cleanup_policy="compact", min_compaction_lag_ms="1000")
    group.subtopologies = [
        subtopology("0", two, three, repartitionSinkTopics=[derived, fixed, copartitioned], stateChangelogTopics=[changelog]),
        subtopology("1", repartitionSourceTopics=[internal(derived, replicas=-1, retention_ms="-1", segment_bytes="52428800")]),
        subtopology(
            "2", repartitionSourceTopics=[internal(fixed, 5)], repartitionSinkTopics=[chained], stateChangelogTopics=[internal(fixed_store)]
        ),
        subtopology("3", repartitionSourceTopics=[internal(chained)]),
        subtopology(
            "4",
            four,
            repartitionSourceTopics=[internal(copartitioned)],
            copartitionGroups=[{"sourceTopics": [0], "repartitionSourceTopics": [0]}],
        ),
    ]
    a = Member(group)
    says = {"joined": a.join(), "ready": a.await_tasks(), "topology": group.describe()["topology"]}
    for word, name in names.items():
        result = k.ask("DescribeConfigs", 4, resources=[{"resourceType": TOPIC, "resourceName": name, "configurationKeys": None}])
        configs = {each["name"]: each["value"] for each in result["results"][0]["configs"] if each["configSource"] == 1}
        says[word] = {"partitions": partition_count(k, name), "topic configs": configs}
    a.leave()
    says["group deleted"] = [group.delete(), partition_count(k, store)]

    group = Group(k, 2, 2)
    a, store = Member(group), group.topics[1]
    a.join(subtopology("0", group.topic, stateChangelogTopics=[internal(store)]))
    k.ask("DeleteTopics", 5, topicNames=[store], timeoutMs=5000)
    know(k, group.name, k.topic())
    return says | {"changelog deleted": a.beat(), "created again": [a.await_tasks(), partition_count(k, store)]}


@probe
def streams_failed_creation(k: Kit) -> Body:
    """The status says why an internal topic cannot be created."""
    says = {}
    for case, topic, cause in (
        ("replication factor", internal(k.name("store"), replicas=7), "replication factor"),
        ("unknown config", internal(k.name("store"), no_such_config="1"), "no.such.config"),
    ):
        group = Group(k, 1)
        a = Member(group)
        a.join(subtopology("0", group.topic, stateChangelogTopics=[topic]))

        def names_cause(a: Member = a, cause: str = cause) -> bool:
            response = k.ask("StreamsGroupHeartbeat", 0, groupId=a.group.name, memberId=a.name, memberEpoch=a.epoch)
            return any(cause in each["statusDetail"].lower() for each in response["status"])

        says[case] = {"names the cause": k.until(names_cause, bool, 2), "heartbeat": a.beat(), "described": group.describe()}
    return says


@probe
def streams_assignment_delays(k: Kit) -> Body:
    """The initial rebalance delay starts whenever an empty group gets a member."""
    group = Group(k, 2, streams_initial_rebalance_delay_ms="700")
    a, b = Member(group, count_tasks=True), Member(group, "b", count_tasks=True)
    started = time.monotonic()
    says: Body = {"delayed": [a.join(), b.join(), a.beat(), group.state()], "first epoch": group.first_epoch}
    says["assigned"] = [a.await_tasks(), b.await_tasks(), group.state(), time.monotonic() - started > 0.65]
    a.leave()
    b.leave()
    says["empty again"] = outcome(a.join())
    group = Group(k, 2, streams_assignment_interval_ms="15000")
    return says | {"assignment interval": [outcome(Member(group, name).join()) for name in "ab"]}


@probe
def streams_shutdown(k: Kit) -> Body:
    """A shutdown request reaches all members, also new ones, until the group is empty."""
    group = Group(k, 2)
    a, b, c = (Member(group, name) for name in "abc")
    a.join()
    b.join()
    return {
        "requested": outcome(a.beat(shutdownApplication=True)),
        "others": [outcome(b.beat()), outcome(c.join()), outcome(a.beat())],
        "requester left": [outcome(a.leave()), outcome(b.beat())],
        "all left": [outcome(b.leave()), outcome(c.leave()), outcome(a.join()), outcome(b.join())],
        "requested while leaving": [outcome(a.leave(shutdownApplication=True)), outcome(b.beat())],
    }


@probe
def streams_hand_over(k: Kit) -> Body:
    """A task moves only after its owner has reported that it no longer owns it."""
    group = Group(k, 4)
    a, b = Member(group, count_tasks=True), Member(group, "b", count_tasks=True)
    a.join()
    a.beat()
    everything = dict(a.assigned)
    return {
        "second joins": [b.join(), group.describe(count_tasks=True)],
        "first is told": [a.beat(), group.state()],
        "first has not revoked": a.beat(**everything),
        "second waits": b.beat(),
        "first has revoked": [a.beat(), group.state()],
        "second gets them": [b.beat(), b.beat(), group.describe(count_tasks=True)],
        "all tasks": sorted([*a.owned(), *b.owned()]),
        "second leaves": [b.leave(), group.state()],
        "first gets all": [a.beat(), a.beat(), group.state()],
    }


@probe
def streams_standby_tasks(k: Kit) -> Body:
    """Only stateful tasks have standby replicas, and never in the process of the active task."""
    group = Group(k, 4, 4, streams_num_standby_replicas="1")
    group.subtopologies = [subtopology("0", group.topic, stateChangelogTopics=[internal(group.topics[1])])]
    a, b, twin = Member(group), Member(group, "b"), Member(group, "twin", processId="process-a")

    def roles(*members: Member) -> Body:
        settle(*members)
        active, standby = ([task for member in members for task in member.owned(role)] for role in ROLES[:2])
        counts = sorted(len(member.owned()) for member in members)
        overlap = [sorted(member.owned() & member.owned("standbyTasks")) for member in members]
        return {"active": sorted(active), "standby": sorted(standby), "active per member": counts, "both roles": overlap}

    a.join()
    says: Body = {"one member": roles(a)}
    twin.join()
    says["one process"] = roles(a, twin)
    twin.leave()
    b.join()
    says["two processes"] = [roles(a, b), group.describe(count_tasks=True)["members"][0]["assignment"]]
    for replicas in ("2", "0", "1"):
        configure(k, group.name, streams_num_standby_replicas=replicas)
        know(k, group.name, k.topic())
        says[f"{replicas} replicas"] = roles(a, b)
    b.leave()
    says["promoted"] = roles(a)

    group = Group(k, 4, streams_num_standby_replicas="1")
    a, b = Member(group), Member(group, "b")
    a.join()
    b.join()
    return says | {"stateless": roles(a, b)}


@probe
def streams_fencing(k: Kit) -> Body:
    """The previous epoch is accepted only with tasks that are still assigned. A member that does not revoke in time is removed."""
    group = Group(k, 2)
    a, b = Member(group, count_tasks=True), Member(group, "b", count_tasks=True)
    a.join()
    oldest = a.epoch
    a.beat(rackId="r1")
    previous, everything = a.epoch, dict(a.assigned)
    b.join()
    settle(a, b)
    says = {
        "future epoch": a.send(a.epoch + 1, **a.assigned),
        "older epoch": a.send(oldest, **a.assigned),
        "previous epoch, revoked task": a.send(previous, **everything),
        "previous epoch, no tasks reported": a.send(previous),
        "previous epoch, assigned tasks": a.send(previous, **a.assigned),
        "unknown member": [Member(group, "c").send(a.epoch), Member(group, "c").leave()],
        "still a member": [a.beat(), group.state()],
    }
    group = Group(k, 2)
    a, b = Member(group, count_tasks=True, rebalanceTimeoutMs=300), Member(group, "b")
    a.join()
    b.join()
    says["told to revoke"] = a.beat()
    k.until(b.beat, lambda _: len(b.owned()) == 2, 5)
    return says | {"rebalance timeout": [sorted(b.owned()), a.beat(), group.state()]}


@probe
def streams_user_endpoints(k: Kit) -> Body:
    """Members learn which endpoint has which partitions, whenever their endpoint information epoch is not the group's."""
    group = Group(k, 2, 2, 2, streams_num_standby_replicas="1")
    group.subtopologies = [subtopology("0", *group.topics[:2], stateChangelogTopics=[internal(group.topics[2])])]
    a, b = (Member(group, name, userEndpoint={"host": name, "port": port}) for name, port in (("a", 8080), ("b", 65535)))
    c = Member(group, "c")

    def known(member: Member, *owners: Member) -> Body:
        """For each endpoint: whether it has the partitions of its member's tasks in each role."""
        found = {}
        for entry in member.endpoints:
            host, port = entry["userEndpoint"].values()
            owner = next((each for each in owners if each.name == host), None)
            found[f"{host}:{port}"] = owner and [
                {(each["topic"], partition) for each in entry[f"{role}Partitions"] for partition in each["partitions"]}
                == {(topic, task) for topic in group.topics[:2] for task in owner.owned(f"{role}Tasks")}
                for role in ("active", "standby")
            ]
        return found

    says = {"joined": a.join(), "acknowledged": outcome(a.beat()), "unchanged": a.beat()}
    says["stale epoch"] = a.beat(endpointInformationEpoch=-1)
    b.join()
    settle(a, b)
    says["two members"] = [known(a, a, b), known(b, a, b)]
    says["described"] = {each["memberId"]: list(each["userEndpoint"].values()) for each in group.described()["members"]}
    c.join()
    settle(a, b, c)
    says["member without an endpoint"] = known(c, a, b)
    c.leave()
    b.leave()
    settle(a)
    return says | {"alone again": known(a, a)}


@probe
def streams_commits(k: Kit) -> Body:
    """An older member epoch may commit for a task that the member has owned since that epoch."""
    group = Group(k, 2, 1)
    a, b = Member(group), Member(group, "b")
    producer = Producer.new(k, group.topic, is_v2=True)

    def commits(member: str, epoch: int, partition: int = 0) -> Body:
        transactional = producer.commit_offset(group.name, 2, 5, partition, memberId=member, generationIdOrMemberEpoch=epoch)
        return {"plain": commit(k, group.name, group.topic, 1, epoch, member, partition=partition), "transactional": code(transactional)}

    a.join()
    first = a.epoch
    says = {
        "current epoch": commits("a", first),
        "future epoch": commits("a", first + 1),
        "before the assignment": commits("a", first - 1),
        "unknown member": commits("b", first),
        "no member": commits("", -1),
        "version 8": commit(k, group.name, group.topic, 1, first, "a", version=8),
        "by topic id": commit(k, group.name, k.topic_id(group.topic), 1, first, "a", version=10),
        "other topic": commit(k, group.name, group.topics[1], 1, first, "a"),
    }
    a.beat(rackId="r1")
    b.join()
    a.beat()
    (kept,), (moved,) = a.owned(), {0, 1} - a.owned()
    says["stale epoch, task being revoked"] = commits("a", first, moved)
    settle(a, b)
    says["stale epoch, kept task"] = commits("a", first, kept)
    says["stale epoch, moved task"] = commits("a", first, moved)
    says["current epoch, moved task"] = commits("a", a.epoch, moved)
    says["stale epoch, other topic"] = commit(k, group.name, group.topics[1], 1, first, "a")
    both = [{"name": group.topic, "partitions": [{"partitionIndex": each, "committedOffset": 9} for each in (0, 1)]}]
    response = k.ask("OffsetCommit", 9, groupId=group.name, generationIdOrMemberEpoch=first, memberId="a", topics=both)
    says["stale epoch, both tasks"] = response["topics"]
    b.leave()
    before = a.epoch
    settle(a)
    says["task is back"] = {"old epoch": commits("a", before, moved), "new epoch": commits("a", a.epoch, moved)}
    producer.finish(commit=True)
    a.leave()
    says["after leaving"] = commit(k, group.name, group.topic, 3, before, "a")
    says["empty group"] = commits("", -1)
    producer.finish(commit=False)
    return says


@probe
def streams_offsets(k: Kit) -> Body:
    """Fetching and deleting offsets. Those of source and repartition topics cannot be deleted while the group has members."""
    group = Group(k, 1, 1, 1, 1)
    source, repartition, changelog, _ = group.topics
    group.subtopologies = [
        subtopology("0", source, repartitionSinkTopics=[repartition]),
        subtopology("1", repartitionSourceTopics=[internal(repartition)], stateChangelogTopics=[internal(changelog)]),
    ]
    a = Member(group)
    a.join()
    for topic in group.topics:
        commit(k, group.name, topic, 5, a.epoch, "a")

    def delete(*topics: str) -> Any:
        request = [{"name": topic, "partitions": [{"partitionIndex": 0}]} for topic in topics]
        return [group.show(k.ask("OffsetDelete", 0, groupId=group.name, topics=request)), group.show(group.offsets())]

    members = {"member": ("a", a.epoch), "stale": ("a", a.epoch - 1), "future": ("a", a.epoch + 1), "unknown": ("b", a.epoch)}
    says = {case: group.show(group.offsets(memberId=member, memberEpoch=epoch)) for case, (member, epoch) in members.items()}
    says["version 7"] = group.show(fetch_offsets(k, group.name, None, 7))
    says["deleted with a member"] = delete(*group.topics)
    a.leave()
    says["deleted without members"] = delete(source)
    return says | {"group deleted": [group.delete(), group.offsets()]}


@probe
def streams_and_classic_group(k: Kit) -> Body:
    """An empty group changes between the classic and the streams protocol, and keeps its offsets."""
    group = Group(k, 1)
    a = Member(group)
    _, member, generation = probes_groups.stable(k, group.name)
    commit(k, group.name, group.topic, 5, generation, member)
    says = {"classic group with a member": [a.join(), a.send(1), a.leave(), group.describe()]}
    probes_groups.leave(k, group.name, member)
    says["empty classic group"] = [a.send(1), outcome(a.join()), listed(k, group.name), group.offsets()]
    says["classic requests"] = [
        probes_groups.join(k, group.name)["errorCode"],
        probes_groups.heartbeat(k, group.name, a.epoch, "a")["errorCode"],
        probes_groups.sync(k, group.name, a.epoch, "a")["errorCode"],
        probes_groups.leave(k, group.name, "a"),
        k.ask("DescribeGroups", 6, groups=[group.name]),
    ]
    a.leave()
    _, member, _ = probes_groups.stable(k, group.name)
    says["classic again"] = [listed(k, group.name), group.offsets(), group.describe(), a.join()]
    probes_groups.leave(k, group.name, member)
    says["with another topology"] = [outcome(a.join(subtopology("1", group.topic))), a.assigned]

    group = Group(k, 1)
    commit(k, group.name, group.topic, 7)
    return says | {"group with only offsets": [outcome(Member(group).join()), listed(k, group.name), group.offsets()]}


@probe
def streams_and_other_groups(k: Kit) -> Body:
    """Consumer and share groups cannot take the id of a streams group or give it theirs, even when they are empty."""
    group = Group(k, 1)
    a = Member(group)

    def join(api: str, name: str) -> Any:
        if api == "ConsumerGroupHeartbeat":
            return enter(k, name, "m", group.topic)
        return k.ask(api, 1, groupId=name, memberId="m", memberEpoch=JOIN, subscribedTopicNames=[group.topic])

    says, apis = {}, ("ConsumerGroupHeartbeat", "ShareGroupHeartbeat")
    for state, step in (("with a member", a.join), ("empty", a.leave)):
        step()
        says[f"streams group, {state}"] = [join(api, group.name)["errorCode"] for api in apis]
    says["described as another type"] = [k.ask(api, 1, groupIds=[group.name]) for api in ("ConsumerGroupDescribe", "ShareGroupDescribe")]
    for api in apis:
        name = probes_groups.new_group(k)
        join(api, name)
        says[f"{api}, with a member"] = [a.join(groupId=name), a.send(1, groupId=name), a.leave(groupId=name), group.describe(name)]
        k.ask(api, 1, groupId=name, memberId="m", memberEpoch=LEAVE)
        says[f"{api}, empty"] = [a.join(groupId=name), listed(k, name)]
    return says


@probe
def streams_group_configs(k: Kit) -> Body:
    """Defaults, limits, and the effect on the heartbeat interval."""
    group = Group(k, 1, streams_heartbeat_interval_ms="7000", streams_session_timeout_ms="50000", streams_num_standby_replicas="2")
    a = Member(group)

    def read(name: str) -> Any:
        resources = [{"resourceType": GROUP, "resourceName": name, "configurationKeys": CONFIGS}]
        return k.ask("DescribeConfigs", 4, resources=resources, includeSynonyms=True)

    says = {"defaults": read(k.name("group")), "set": read(group.name), "interval": a.join()["heartbeatIntervalMs"]}
    limits = [(45000, 60000), (5000, 15000), (0, 2), (0, 2**31 - 1), (0, 15000)]
    for key, (low, high) in zip(CONFIGS, limits, strict=True):
        values = map(str, (low - 1, low, high, high + 1, "text"))
        says[key] = {value: configure(k, group.name, **{key: value})["responses"][0]["errorCode"] for value in values}
    says["unknown key"] = configure(k, group.name, streams_no_such_key="1")
    configure(k, group.name, DELETE, **dict.fromkeys(CONFIGS))
    know(k, group.name, k.topic())
    return says | {"deleted": [a.beat()["heartbeatIntervalMs"], read(group.name)]}


@probe
def streams_version_1(k: Kit) -> Body:
    """The recovery lag, reported task offsets, and topology descriptions (KIP-1331) without a plugin that stores them."""
    group = Group(k, 2, version=1, streams_acceptable_recovery_lag=str(2**40), streams_task_offset_interval_ms="20000")
    a = Member(group)
    offsets = [{"subtopologyId": "0", "partition": 0, "offset": 5}]

    def update(**fields: object) -> Any:
        return k.ask("StreamsGroupTopologyDescriptionUpdate", 0, **{"groupId": group.name, "memberId": "a"} | fields)

    says = {"defaults": Member(Group(k, 1, version=1)).join(), "joined": a.join(taskOffsets=[], taskEndOffsets=[])}
    says["task offsets"] = a.beat(taskOffsets=offsets, taskEndOffsets=[offsets[0] | {"offset": 9}])
    says["described"] = group.describe()
    says["with the topology"] = group.show(group.described(includeTopologyDescription=True))
    says["unknown group"] = group.described(k.name("missing"), includeTopologyDescription=True)
    says["update"] = [update(), update(memberId="b"), update(memberId=""), update(groupId=k.name("missing")), update(groupId="")]
    says["warm-up task"] = a.beat(warmupTasks=tasks(0))
    group.version = 0
    return says | {"version 0": a.beat()}


@probe
def streams_client_tags(k: Kit) -> Body:
    """A member lacks a tag of streams.rack.aware.assignment.tags. Version 0 does not know that status."""
    says = {}
    for version in (0, 1):
        a = Member(Group(k, 1, version=version, streams_rack_aware_assignment_tags="zone,rack"))
        tags = [{"key": key, "value": "1"} for key in ("zone", "rack")]
        says[f"v{version}"] = {"one tag": a.join(clientTags=tags[:1]), "again": outcome(a.beat()), "both": outcome(a.beat(clientTags=tags))}
    return says


@probe
def streams_static_members(k: Kit) -> Body:
    """A static member keeps its tasks while it is away, and its successor takes them over without a rebalance."""
    group = Group(k, 2, version=1)
    a, b, c = (Member(group, name, instanceId="one", processId="process") for name in "abc")
    says = {"joined": a.join(), "heartbeat": a.beat(instanceId="one"), "instance in use": b.join()}
    says["other member id"] = [outcome(b.send(epoch, instanceId="one")) for epoch in (a.epoch, LEAVE, STATIC_LEAVE)]
    says["unknown instance"] = [outcome(a.send(epoch, instanceId="two")) for epoch in (a.epoch, LEAVE, STATIC_LEAVE)]
    says["away"] = [a.send(STATIC_LEAVE, instanceId="one"), group.describe()]
    says["replaced"] = [b.join(), b.beat(instanceId="one"), group.describe()]
    says["former member"] = outcome(a.send(b.epoch, instanceId="one"))
    b.send(STATIC_LEAVE, instanceId="one")
    says["replaced by another process"] = [c.join(processId="other"), group.state()]
    return says | {"left": [c.leave(instanceId="one"), group.state()]}
