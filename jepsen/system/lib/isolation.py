"""Runs each test in a process of its own, with a time limit and a temporary folder. pytest.ini loads this module.

A test can block inside librdkafka, where no signal handler runs, and its client threads would reconnect to the next test's nodes.
pytest adopts the orphans of a test, so that it can kill everything that the test started, also in other sessions.
"""

import contextlib
import ctypes
import os
import pickle
import re
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path
from typing import IO, NoReturn

import pytest
from _pytest.runner import runtestprotocol

FOLDER = pytest.StashKey[Path]()
DEFAULT_LIMIT_SECONDS = 300
# For a test to unwind after SIGTERM. .ci/run kills pytest after 10 s.
GRACE_SECONDS = 8
PR_SET_CHILD_SUBREAPER = 36


def pytest_sessionstart() -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot become a subreaper")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


def pytest_runtest_protocol(item: pytest.Item) -> bool:
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    name = re.sub(r"\W+", "-", item.name.removeprefix("test_")).strip("-")
    folder = item.stash[FOLDER] = Path(tempfile.mkdtemp(prefix=f"klamm-{name}-"))
    try:
        reports = supervise(item)
    except KeyboardInterrupt:
        raise KeyboardInterrupt(f"{item.name} was interrupted; logs and data are in {folder}") from None
    if all(report.passed for report in reports):
        shutil.rmtree(folder)
    for report in reports:
        report.user_properties.append(("folder", str(folder)))
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def supervise(item: pytest.Item) -> list[pytest.TestReport]:
    mark = item.get_closest_marker("limit")
    limit = mark.args[0] if mark else DEFAULT_LIMIT_SECONDS
    with tempfile.TemporaryFile() as results:
        if (pid := os.fork()) == 0:
            run_test(item, limit, results)
        code, started = None, time.monotonic()
        try:
            code = wait(pid, limit)
        finally:
            try:
                if code is None:
                    # Waits for its programs too: klamm-jepsen must thaw its disks, or its nodes cannot be killed.
                    with contextlib.suppress(ProcessLookupError, ChildProcessError):
                        os.killpg(pid, signal.SIGTERM)
                        wait(None, GRACE_SECONDS)
            finally:
                kill_descendants()
        seconds = time.monotonic() - started
        results.seek(0)
        serialized = pickle.loads(data) if (data := results.read()) else []
    reports = [item.config.hook.pytest_report_from_serializable(config=item.config, data=each) for each in serialized]
    problem = f"exceeded its time limit of {limit} s" if code is None else f"exited with code {code}"
    if code != 0 and all(report.passed for report in reports):
        # The test shared pytest's capture files.
        capture = item.config.pluginmanager.getplugin("capturemanager")
        output = [("Captured output", "".join(capture.read_global_capture()))] if capture else []
        reports = [pytest.TestReport(item.nodeid, item.location, {}, "failed", f"the test {problem}", "call", output, seconds)]
    return reports


def run_test(item: pytest.Item, limit: float, results: IO[bytes]) -> NoReturn:
    code = 1
    try:
        # Signals to pytest's process group must not interrupt the unwinding.
        os.setpgid(0, 0)
        signal.signal(signal.SIGTERM, lambda *_: pytest.fail(f"exceeded its time limit of {limit} s, or was interrupted"))
        os.environ["TMPDIR"] = tempfile.tempdir = str(item.stash[FOLDER])
        reports = runtestprotocol(item, log=False)
        pickle.dump([item.config.hook.pytest_report_to_serializable(config=item.config, report=each) for each in reports], results)
        results.flush()
        sys.stdout.flush()
        code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(code)


def wait(pid: int | None, seconds: float) -> int | None:
    """The exit code of `pid`, or None after `seconds`. Raises ChildProcessError when no child is left.

    Also reaps orphans, because scripts take a zombie for a running process.
    """
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        ended, status = os.waitpid(-1, os.WNOHANG)
        if ended == pid:
            return os.waitstatus_to_exitcode(status)
        if not ended:
            time.sleep(0.05)
    return None


def kill_descendants() -> None:
    """The children of a killed process become pytest's, and are killed in the next round."""
    while children := [int(pid) for path in Path("/proc/self/task").glob("*/children") for pid in path.read_text().split()]:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):
            os.wait()
