"""The rows of the commands, the Rust client, the HTTP routes and the history checker."""

import contextlib
import http.client
import json
import random
import resource
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from harness import HOST, Body, CheckError, require, retry
from security import expect

from . import apis, groups, traffic
from .background import own_node
from .node import REQUEST_SECONDS, Node
from .row import HALF, Rounds, Row, Work

RECORDS, GROUPS = 200_000, 200
KLAMM, KCAT = "klamm", "kcat"
# Makes what a command or a route reports on.
Setup = Callable[[Node, int], object]


def run(command: Sequence[object], units: float, stdin: Path = Path("/dev/null"), stdout: Path = Path("/dev/null")) -> Work:
    """The CPU time is the program's own."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with stdin.open("rb") as source, stdout.open("wb") as sink:
        done = subprocess.run([*map(str, command)], stdin=source, stdout=sink, stderr=subprocess.PIPE, timeout=5 * REQUEST_SECONDS)
    if done.returncode:
        raise CheckError(f"`{' '.join(map(str, command))}` exited with code {done.returncode}: {done.stderr.decode()[-500:]}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return Work(units, cpu_seconds=after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def klamm(node: Node, command: str, *arguments: object) -> list[object]:
    return [node.options.klamm, command, "-b", node.cluster.bootstrap, *arguments]


def kcat(node: Node, *arguments: object) -> list[object]:
    """By default, it waits for a second whenever its queue is full, and for half of one at the end."""
    return [KCAT, "-b", node.cluster.bootstrap, "-q", "-X", "queued.min.messages=10000000", "-X", "fetch.wait.max.ms=10", *arguments]


def events(node: Node, count: int) -> Path:
    """Lines of a key, a tab and JSON. Few keys are frequent, so that the partitions differ in size."""
    rng, path = random.Random(1), node.folder / "events"

    def line() -> str:
        event = {"customer": f"{rng.getrandbits(64):016x}", "path": f"/shop/items/{rng.randrange(50_000)}", "price": rng.random()}
        return f"user-{int(rng.paretovariate(0.5))}\t{json.dumps(event | {'action': rng.choice(['view', 'click', 'buy'])})}\n"

    path.write_text("".join(line() for _ in range(10_000)) * (count // 10_000))
    return path


def produce(program: str, node: Node, count: int) -> Rounds:
    path = events(node, count)
    while True:
        topic = node.new_topic(traffic.PARTITIONS)
        command = klamm(node, "produce", topic, "-k", "\t") if program == KLAMM else kcat(node, "-P", "-t", topic, "-K", "\t")
        yield partial(run, command, count, stdin=path)
        expect("the records in the log", node.records_in(topic, traffic.PARTITIONS), count)


def consume(program: str, flags: list[str], node: Node, count: int) -> Rounds:
    topic, output = node.new_topic(traffic.PARTITIONS), node.folder / f"output-{program}"
    run(klamm(node, "produce", topic, "-k", "\t"), count, stdin=events(node, count))
    node.undo.callback(output.unlink, missing_ok=True)
    command = klamm(node, "consume", topic, "--from-beginning") if program == KLAMM else kcat(node, "-C", "-t", topic)
    while True:
        with traffic.page_cache(node):
            yield partial(run, [*command, "-e", *flags], count, stdout=output)
        with output.open("rb") as lines:
            expect("the number of lines", sum(1 for _ in lines), count)
        output.unlink()


def bench(mode: str, node: Node, partitions: int) -> Rounds:
    count, topic = traffic.SMALL.count(traffic.round_bytes(node) // 2), node.new_topic(partitions)
    commands = {"produce": klamm(node, "bench", "-t", topic, "produce", "-n", count, "-s", 100)}
    commands["consume"] = klamm(node, "bench", "-t", topic, "consume", "-n", count)
    run(commands["produce"], count)
    while True:
        yield partial(run, commands[mode], count)


def administer(words: str, setup: Setup, node: Node, size: int) -> Rounds:
    """In `words`, NAME stands for what `setup` returns."""
    command, *arguments = words.replace("NAME", str(setup(node, size))).split()
    while True:
        yield partial(run, klamm(node, command, *arguments), 1)


def get(route: str, setup: Setup, node: Node, size: int) -> Rounds:
    path = route.replace("NAME", str(setup(node, size)))

    def request(path: str) -> bytes:
        connection.request("GET", path)
        response = connection.getresponse()
        content = response.read()
        require(response.status == http.HTTPStatus.OK, f"{path}: status {response.status}")
        return content

    def repeat() -> Work:
        count, deadline = 0, time.monotonic() + node.options.seconds
        while time.monotonic() < deadline:
            request(path)
            count += 1
        return Work(count)

    with contextlib.closing(http.client.HTTPConnection(HOST, node.cluster.http_port(1), timeout=REQUEST_SECONDS)) as connection:
        if setup != topics:
            count = len(node.ask("ListGroups")["groups"])
            is_complete = partial(lambda: require(len(json.loads(request("/v3/kafka/local/consumer"))["consumers"]) == count, "not yet"))
            retry("waiting for the lag monitor's first poll", is_complete)
        while True:
            yield repeat


def topics(node: Node, count: int) -> object:
    return node.new_topics(count)[0]


def many_groups(node: Node, count: int) -> object:
    return groups.create_groups(node, count)[0][0]


def wide_group(node: Node, partitions: int) -> object:
    return groups.create_groups(node, 1, partitions)[0][0]


def history(count: int) -> Iterator[Body]:
    """A valid one. Each transaction sends to two keys and polls both, and a key is retired after some hundred records."""
    rng = random.Random(1)
    logs: dict[int, list[list[int]]] = {}
    positions: dict[tuple[int, int], int] = {}
    for number in range(count):
        process, keys = rng.randrange(10), rng.sample(range(number // 1000 * 8, number // 1000 * 8 + 8), 2)
        polled = {}
        yield {"process": process, "type": "invoke", "f": "txn", "value": [*(["send", key, number] for key in keys), ["poll"]]}
        for key in keys:
            log = logs.setdefault(key, [])
            log.append([len(log), number])
            polled[key], positions[process, key] = log[positions.get((process, key), 0) : -1], len(log) - 1
        yield {"process": process, "type": "ok", "f": "txn", "value": [*(["send", key, logs[key][-1]] for key in keys), ["poll", polled]]}
    yield {"process": 10, "type": "invoke", "f": "poll", "value": [["poll"]]}
    yield {"process": 10, "type": "ok", "f": "poll", "value": [["poll", logs]]}


def check(flags: list[str], node: Node, count: int) -> Rounds:
    path = node.folder / "history.jsonl"
    with path.open("w") as file:
        for index, operation in enumerate(history(count)):
            print(json.dumps({"index": index, "time": index, **operation}), file=file)
    while True:
        yield partial(run, [node.options.jepsen, "check", *flags, path], count)


def kcat_row(name: str, own: Callable[..., Rounds], peer: Callable[..., Rounds]) -> Row:
    return Row(f"klamm {name}", RECORDS, "records", "record", own, HALF, peer=(KCAT, peer), is_timed=True, is_per_item=True)


def command_row(words: str, setup: Setup, size: int, of: str) -> Row:
    return Row(f"klamm {words.removesuffix(' NAME')}", size, of, "run", partial(administer, words, setup))


def route_row(route: str, setup: Setup, size: int, of: str) -> Row:
    """A node keeps polling its groups after the first request for their lag, which would count against later rows."""
    name = f"GET {route.replace('/v3/kafka/local/consumer/NAME', '/v3/…')}"
    return Row(name, size, of, "request", partial(get, route, setup), own_node=own_node)


ROWS = [
    kcat_row("produce", partial(produce, KLAMM), partial(produce, KCAT)),
    kcat_row("consume", partial(consume, KLAMM, []), partial(consume, KCAT, [])),
    kcat_row("consume -f json", partial(consume, KLAMM, ["-f", "json"]), partial(consume, KCAT, ["-J"])),
    *(Row(f"Rust client, {mode}", 100, "partitions", "record", partial(bench, mode)) for mode in ("produce", "consume")),
    *(command_row(words, topics, apis.TOPICS, "topics") for words in ("topic list", "cluster describe", "cluster health")),
    command_row("topic describe NAME", lambda node, size: node.new_topic(size), 100, "partitions"),
    command_row("group list", many_groups, GROUPS, "groups"),
    command_row("group describe NAME", wide_group, 100, "partitions"),
    command_row("acl list", apis.create_acls, apis.ACLS, "ACLs"),
    *(route_row(route, topics, apis.TOPICS, "topics") for route in ("/metrics", "/readyz")),
    *(route_row(route, many_groups, GROUPS, "groups") for route in ("/klamm/v1/lag", "/lag/metrics")),
    route_row("/v3/kafka/local/consumer/NAME/lag", wide_group, 100, "partitions"),
    Row("Check a history", 10_000, "txns", "txn", partial(check, []), is_per_item=True),
    Row("Check, --ww-deps", 10_000, "txns", "txn", partial(check, ["--ww-deps"]), is_per_item=True),
]
