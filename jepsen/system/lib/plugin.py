"""The options, test sets and fixtures of the system tests. pytest.ini loads this module."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import harness
from cluster import Cluster
from isolation import FOLDER

SETS = ("default", "full", "all")


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("klamm").addoption
    add("--klamm", type=Path, default=harness.ROOT / "target/release/klamm", help="the binary to test (default: target/release/klamm)")
    add("--set", choices=SETS, default="full" if os.environ.get("CI_FULL") else "default", help="`all` adds the manual tests to `full`")
    add("--old", type=harness.binary, help="the binary that upgrade tests start from (default: a release, built once)")
    add("--kafka-version", help="the Kafka release of migration and takeover tests (default: that of kafka/pom.xml)")
    add("--seed", type=int, help="the first seed of test_corruption (default: 0), or the node order of test_migration (default: 1)")
    add("--rounds", type=int, default=29, help="of test_corruption (default: %(default)s)")
    add("--client-data", type=Path, metavar="DIR", help="keeps the data that test_clients wrote, for the tests of a later run")


def pytest_configure(config: pytest.Config) -> None:
    if config.args_source != pytest.Config.ArgsSource.ARGS:
        config.args = [str(harness.SYSTEM / "checks")]
    if config.option.set != "default":
        # The scripts `conformance` and `jepsen` read it.
        os.environ["CI_FULL"] = "1"
    if not config.option.collectonly:
        # One line for each test.
        config.option.verbose += 1
    if not config.option.client_data:
        config.option.client_data = Path(tempfile.mkdtemp(prefix="klamm-client-data-"))
        config.add_cleanup(lambda: shutil.rmtree(config.option.client_data))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keeps the tests of `--set`. If the arguments select none of those, it keeps the smallest set that has one."""
    sets = {item: 2 if item.get_closest_marker("manual") else 1 if item.get_closest_marker("full") else 0 for item in items}
    chosen = max(SETS.index(config.option.set), min(sets.values(), default=0))
    config.hook.pytest_deselected(items=[item for item in items if sets[item] > chosen])
    items[:] = [item for item in items if sets[item] <= chosen]


def pytest_collection_finish(session: pytest.Session) -> None:
    path = session.config.option.klamm
    if not session.config.option.collectonly and not harness.is_executable(path):
        raise pytest.UsageError(f"{path} is not an executable file: run `cargo build --release --bin klamm`, or pass --klamm PATH")


def pytest_report_teststatus(report: pytest.TestReport) -> tuple[str, str, str] | None:
    """Shows a test's duration, and the last line that it printed or why it failed. A run that is cut off shows nothing else."""
    if report.failed:
        cause = getattr(getattr(report.longrepr, "reprcrash", None), "message", str(report.longrepr)).partition("\n")[0]
        folder = dict(report.user_properties)["folder"]
        return "failed", "F", f"FAILED after {report.duration:.0f} s: {cause[:300]}; logs and data are in {folder}"
    if report.when != "call" or not report.passed:
        return None
    summary = report.capstdout.strip().rpartition("\n")[2]
    return "passed", ".", f"PASSED in {report.duration:.0f} s: {summary[:200]}"


@pytest.fixture
def klamm(pytestconfig: pytest.Config) -> Path:
    """The binary under test."""
    return Path(pytestconfig.option.klamm).resolve()


@pytest.fixture
def folder(request: pytest.FixtureRequest) -> Path:
    """The test's own folder, which is kept if the test fails."""
    path: Path = request.node.stash[FOLDER]
    return path


@pytest.fixture
def port() -> Iterator[int]:
    """The first of 256 free loopback ports."""
    with harness.reserved_ports() as first:
        yield first


@pytest.fixture
def new_cluster(klamm: Path, folder: Path, port: int) -> Iterator[Callable[..., Cluster]]:
    """Formats a cluster with the options of `Cluster`. `program`, `folder` and `port` default to the test's."""
    with contextlib.ExitStack() as stack:

        def create(settings: harness.Settings | None = None, **options: Any) -> Cluster:
            defaults: dict[str, Any] = {"program": klamm, "folder": folder, "port": port}
            return stack.enter_context(Cluster(settings=settings or {}, **defaults | options))

        yield create


@pytest.fixture
def stack(new_cluster: Callable[..., Cluster]) -> Iterator[contextlib.ExitStack]:
    """Closes the test's clients, before its clusters are killed."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def kafka_version(pytestconfig: pytest.Config) -> str | None:
    """The value of `--kafka-version`, which then applies to the test's Kafka nodes."""
    version: str | None = pytestconfig.option.kafka_version
    if version:
        os.environ["CI_KAFKA_VERSION"] = version
    return version
