"""Runs commands, and produces and consumes with klamm's own."""

import contextlib
import http.client
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from harness import ROOT, CheckError

DEPLOY = ROOT / "node/deploy"
Command = Sequence[str | Path]


def expect(condition: object, otherwise: str) -> None:
    if not condition:
        raise CheckError(otherwise)


def run(*command: str | Path, stdin: str = "", env: Mapping[str, str] | None = None, error: type[Exception] = CheckError) -> str:
    """The standard output of a command. Raises `error` if it fails."""
    text = " ".join(map(str, command))
    try:
        done = subprocess.run(command, input=stdin, env=env, capture_output=True, text=True, timeout=120)
    except (FileNotFoundError, subprocess.TimeoutExpired) as why:
        raise CheckError(f"{text}: {why}") from None
    if done.returncode:
        raise error(f"{text} exited with {done.returncode}: {done.stdout}{done.stderr}".strip())
    return done.stdout


@contextlib.contextmanager
def background(command: Command, log: Path, env: Mapping[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    """A process that is killed on leaving the `with` block. Its standard input stays open."""
    with log.open("ab") as file, subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=file, stderr=file) as process:
        try:
            yield process
        finally:
            process.kill()


def get(port: int, path: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def lines(first: int, count: int) -> str:
    return "".join(f"{number}\n" for number in range(first, first + count))


def produce(klamm: Path, bootstrap: str, records: str) -> None:
    run(klamm, "produce", "numbers", "-b", bootstrap, stdin=records)


def expect_records(klamm: Path, bootstrap: str, records: str) -> None:
    # Not --exit-at-end: just after a restart, a leader's high watermark can be behind the acknowledged records.
    found = run(klamm, "consume", "numbers", "--from-beginning", "--count", str(len(records.split())), "-b", bootstrap)
    expect(found == records, f"consumed {found.split()}, but produced {records.split()}")
