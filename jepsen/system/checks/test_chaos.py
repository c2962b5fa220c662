"""Runs both versions of the example in docs/testing/applications.md against `klamm dev --chaos`.

Only the buggy one may find a duplicate.
"""

import contextlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from harness import ROOT, CheckError, require, retry

EXAMPLE = ROOT / "node/examples/duplicate_orders.py"
SEED = 8
# Long enough for this seed's schedule to move leaders and coordinators, and to lose responses.
FIXED_SECONDS = 12


@contextlib.contextmanager
def running(command: list[object], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("w") as output, subprocess.Popen([str(part) for part in command], stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


def test_chaos(klamm, folder, port):
    example = [sys.executable, EXAMPLE, "--bootstrap", f"127.0.0.1:{port}"]
    dev_log, buggy_log, fixed_log = (folder / f"{name}.log" for name in ("dev", "buggy", "fixed"))
    with running([klamm, "dev", "--chaos", "--seed", SEED, "--port", port, "--dir", folder / "data"], dev_log) as dev:
        retry("starting the cluster", lambda: require("klamm is ready" in dev_log.read_text(), dev_log.read_text()))
        with running(example, buggy_log) as buggy, running([*example, "--fixed", "--seconds", FIXED_SECONDS], fixed_log) as fixed:
            if fixed.wait() != 0:
                raise CheckError(f"the fixed version failed: {fixed_log.read_text()}")
            if not re.search(r"closed [1-9]\d* connection", dev_log.read_text()):
                raise CheckError("no responses were lost while the fixed version ran")
            if buggy.wait() != 1 or "DUPLICATE" not in buggy_log.read_text():
                raise CheckError(f"the buggy version found no duplicate: {buggy_log.read_text()}")
        if dev.poll() is not None or "  failed  " in dev_log.read_text():
            raise CheckError(f"a fault or a node failed: {dev_log.read_text()}")
    print(f"buggy: {buggy_log.read_text().strip()}; fixed: {fixed_log.read_text().strip()}")
