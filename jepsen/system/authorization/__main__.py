"""Sends each API to one node with SASL and the standard authorizer, under many sets of ACLs.

  record            runs Apache Kafka and writes its answers to kafka-4.4.0.jsonl
  compare KLAMM     runs klamm with the same properties, and prints how its answers differ
  compare --kafka   does the same with Apache Kafka, which shows that the answers are reproducible

A comparison fails on a difference that deviations.txt does not list, and on a listed deviation that no longer occurs.
It reads the message schemas from Kafka's cached jars (see jepsen/system/kafka/env), but does not run Java.
"""

import argparse
import collections
import fnmatch
import json
import re
import shutil
import signal
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import wire

from . import acls, answers, fixtures, matrix, semantics, server
from .server import CheckError
from .session import Body, Node, Probe, Session

HERE = Path(__file__).resolve().parent
KAFKA = HERE.parent / "kafka" / "node"
RECORDED = HERE / "kafka-4.4.0.jsonl"
DEVIATIONS = HERE / "deviations.txt"
SERVED_APIS = HERE.parents[2] / "docs" / "reference" / "apis.md"
PROBES = semantics.PROBES + matrix.PROBES
# Answers by probe and case.
Answers = dict[tuple[str, str], object]


@dataclass(frozen=True)
class Case:
    probe: Probe
    name: str
    prefix: str
    user: str | None


def plan(probes: Sequence[Probe]) -> tuple[list[Case], dict[str, Sequence[str]]]:
    """The cases, and the ACLs of each user. Cases with the same ACLs share a user."""
    cases: list[Case] = []
    users: dict[tuple[str, ...], str] = {}
    for probe in probes:
        for name, texts in probe.cases.items():
            prefix = f"case{len(cases)}-"
            user = users.setdefault(tuple(text.replace("$", prefix) for text in texts), f"user{len(users)}")
            cases.append(Case(probe, name, prefix, {acls.UNAUTHENTICATED: None, acls.SUPER_USER: server.ROOT}.get(name, user)))
    return cases, {user: texts for texts, user in users.items()}


def run(node: Node, case: Case) -> object:
    session = Session(node, case.prefix, case.probe.listener, case.user)
    try:
        return answers.normalize(session, case.probe.run(session))
    except (LookupError, TypeError, ValueError) as error:
        return {"unexpected response": repr(error)}
    except (CheckError, wire.Closed, OSError) as error:
        raise CheckError(f"{case.probe.name}/{case.name}: {error!r}") from None
    finally:
        session.disconnect()


def collect(program: Path, folder: Path, port: int, probes: Sequence[Probe]) -> Answers:
    cases, users = plan(probes)
    grants = users | {server.ROOT: ["deny All cluster", "deny All topic:*", "deny All group:*", "deny All txn:*"]}
    with server.running(program, folder, port, users):
        node = Node(server.ports(port))
        setup = Session(node, "setup-")
        fixtures.create_shared(setup)
        setup.prepare("CreateAcls", 3, creations=[acls.creation(text, user) for user, texts in grants.items() for text in texts])
        setup.sync()
        return {(case.probe.name, case.name): run(node, case) for case in cases}


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def write(found: Answers) -> None:
    """Writes one line for the cases of a probe that have the same answer."""
    lines: dict[tuple[str, str], Body] = {}
    for (probe, case), answer in found.items():
        lines.setdefault((probe, compact(answer)), {"probe": probe, "cases": [], "answer": answer})["cases"].append(case)
    RECORDED.write_text("".join(compact(line) + "\n" for line in lines.values()))


def read(path: Path) -> Answers:
    return {(line["probe"], case): line["answer"] for line in map(json.loads, path.read_text().splitlines()) for case in line["cases"]}


def deviations() -> list[str]:
    patterns = []
    for line in DEVIATIONS.read_text().splitlines():
        if line.strip() and not line.startswith("#"):
            pattern, _, reason = line.partition("  # ")
            if not reason.strip():
                sys.exit(f"{DEVIATIONS.name}: no reason is given for {line}")
            patterns.append(pattern.strip())
    return patterns


def missing_probes() -> list[str]:
    """The served APIs that the matrix does not send to each of their listeners."""
    probed = {(probe.name.split()[0], probe.listener) for probe in matrix.PROBES}
    rows = re.findall(r"^\| \d+ \| (\w+) \|.*\| (yes|no) \| (yes|no) \|$", SERVED_APIS.read_text(), re.MULTILINE)
    assert rows, f"{SERVED_APIS} has no table of APIs"
    served = {(api, listener) for api, *flags in rows for listener, flag in zip(matrix.BOTH, flags, strict=True) if flag == "yes"}
    return [f"MISSING no probe for {api} on the {listener} listener" for api, listener in sorted(served - probed)]


def compare(recorded: Answers, found: Answers, patterns: list[str], is_complete: bool) -> list[str]:
    """The failures. A difference that several cases of a probe share is reported once."""
    unused = set(patterns)
    cases = collections.defaultdict(list)
    for (probe, case), answer in found.items():
        for path, kafka, here in answers.differences(recorded.get((probe, case), "not recorded"), answer, ""):
            matching = {pattern for pattern in patterns if fnmatch.fnmatchcase(f"{probe}/{case}{path}", pattern)}
            unused -= matching
            if not matching:
                cases[probe, path, compact(kafka)[:400], compact(here)[:400]].append(case)
    failures = [
        f"DIFFERS {probe}/{{{' | '.join(names)}}}{path}\n  kafka {kafka}\n  here  {here}"
        for (probe, path, kafka, here), names in cases.items()
    ]
    if is_complete:
        failures += [f"STALE {DEVIATIONS.name}: nothing differs at {pattern}" for pattern in sorted(unused)]
        failures += [f"STALE recorded answer: no case {probe}/{case}" for probe, case in sorted(recorded.keys() - found.keys())]
        failures += missing_probes()
    return failures


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "jepsen/system/authorization/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", required=True)
    recording, comparing = commands.add_parser("record"), commands.add_parser("compare")
    recording.set_defaults(kafka=True, only=[])
    program = comparing.add_mutually_exclusive_group(required=True)
    program.add_argument("klamm", nargs="?", type=Path, metavar="KLAMM", help="the klamm binary")
    program.add_argument("--kafka", action="store_true", help="run Apache Kafka, for which no deviation is allowed")
    comparing.add_argument(
        "--only", action="append", default=[], metavar="TEXT", help="run the probes whose name contains TEXT; repeatable"
    )
    comparing.add_argument("--answers", type=Path, default=RECORDED, metavar="FILE", help="compare with another file of recorded answers")
    for command in (recording, comparing):
        command.add_argument("--port", type=int, default=21000, help="use loopback ports PORT and PORT+1 (default: %(default)s)")
    return parser.parse_args()


def main() -> int:
    options = arguments()
    probes = [probe for probe in PROBES if not options.only or any(text in probe.name for text in options.only)]
    assert len({probe.name for probe in PROBES}) == len(PROBES), "two probes have the same name"
    if not probes:
        sys.exit(f"no probe name contains {' or '.join(options.only)}")
    patterns = [] if options.kafka else deviations()
    # Unwinding stops the node.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="klamm-authorization-"))
    try:
        found = collect(KAFKA if options.kafka else options.klamm.resolve(), folder, options.port, probes)
    except (CheckError, wire.Closed, OSError) as error:
        sys.exit(f"FAILED: {str(error) or 'the node closed a connection'}\nlogs and data are in {folder}")
    if options.command == "record":
        write(found)
        broken = [key for key, answer in found.items() if isinstance(answer, dict) and "unexpected response" in answer]
        failures = [f"FAILED {probe}/{case}: {found[probe, case]}" for probe, case in broken]
    else:
        failures = compare(read(options.answers), found, patterns, is_complete=not options.only)
    print(*failures, f"authorization: {len(probes)} probes, {len(found)} cases, {len(failures)} failures", sep="\n")
    if failures:
        print(f"logs and data are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


sys.exit(main())
