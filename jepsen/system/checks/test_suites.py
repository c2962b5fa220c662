"""Runs the suites that are programs of their own. Each program's header says what it tests."""

import contextlib
import os
import shutil
import socket
import subprocess

import pytest

from commands import background
from harness import ROOT, SYSTEM, is_executable, retry

busy, waiting, full, limit = pytest.mark.busy, pytest.mark.waiting, pytest.mark.full, pytest.mark.limit


def suite(program, *arguments):
    code = subprocess.call([SYSTEM / program, *map(str, arguments)], cwd=ROOT, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT)
    assert code == 0, f"{program} exited with code {code}"


@contextlib.contextmanager
def node(klamm, folder, port, *settings):
    """Yields the address of a node with the properties that Kafka had for the oracle. It must exit with 0 within 30 s of SIGTERM."""
    with background([SYSTEM / "node", klamm, folder / "node", str(port), *settings], folder / "node.log") as process:

        def listens():
            assert process.poll() is None, "the node has exited, see node.log"
            socket.create_connection(("127.0.0.1", port)).close()

        retry("waiting for the node", listens, 30)
        yield f"127.0.0.1:{port}"
        process.terminate()
        assert process.wait(30) == 0, "the node did not stop cleanly, see node.log"


def write_client_data(klamm, folder, port):
    with node(klamm, folder, port) as bootstrap:
        suite("clients/run", bootstrap, folder / "clients")


def keep_client_data(folder, pytestconfig):
    kept = pytestconfig.option.client_data / "node"
    shutil.rmtree(kept, ignore_errors=True)
    shutil.copytree(folder / "node", kept)


@pytest.fixture
def client_data(klamm, folder, port, pytestconfig):
    """Fills the folder `node` with what the clients wrote. Runs them first, unless an earlier test has."""
    if (kept := pytestconfig.option.client_data / "node").exists():
        shutil.copytree(kept, folder / "node")
    else:
        write_client_data(klamm, folder, port)
        keep_client_data(folder, pytestconfig)


@busy
@limit(120)
def test_oracle(klamm, folder, port):
    with node(klamm, folder, port, "log.durability=page-cache") as bootstrap:
        suite("oracle/oracle", "compare", bootstrap, SYSTEM / "oracle/kafka-4.4.0.jsonl")


@busy
@limit(900)
def test_clients(klamm, folder, port, pytestconfig):
    write_client_data(klamm, folder, port)
    keep_client_data(folder, pytestconfig)


@busy
@full
@limit(600)
def test_bigfile(klamm, folder, port, client_data, pytestconfig):
    with node(klamm, folder, port) as bootstrap:
        suite("clients/bigfile", bootstrap, folder, klamm, os.environ.get("CI_BIGFILE_MIB", 30))
    keep_client_data(folder, pytestconfig)


@busy
@full
def test_dump_log(folder, client_data):
    suite("clients/dump-log", folder / "node/data")


@waiting
@limit(900)
def test_kill9(klamm, folder, port, client_data):
    suite("clients/kill9", f"127.0.0.1:{port}", folder, 20, SYSTEM / "node", klamm, folder / "node", port)


@waiting
def test_kill9_page_cache(klamm, folder, port):
    suite("clients/kill9", f"127.0.0.1:{port}", folder, 5, SYSTEM / "node", klamm, folder / "node", port, "log.durability=page-cache")


@busy
@full
def test_admin_tools(klamm, folder, port):
    suite("clients/cluster", klamm, folder / "cluster", port)


@busy
@full
def test_dev(klamm, folder, port):
    suite("clients/dev", klamm, folder / "dev", port)


# It starts 24 clients at once, which the Kafka nodes of another test would starve.
@busy
@full
@limit(600)
def test_groups(klamm, folder, port):
    suite("clients/groups", klamm, folder / "groups", port)


@busy
@full
@limit(600)
def test_wipe(klamm, folder, port):
    suite("clients/wipe", klamm, folder / "wipe", port)


@busy
@full
def test_formats(klamm, folder, port):
    suite("clients/formats", klamm, folder / "formats", port)


def test_tables():
    suite("tables/compare")


@busy
def test_authorization(klamm, port):
    suite("authorization/run", "compare", klamm, "--port", port)


@busy
@limit(900)
def test_verdicts(klamm, port):
    suite("verdicts/run", klamm, "--port", port)


@limit(2400)
def test_conformance(klamm, folder, port):
    jepsen = ROOT / "target/release/klamm-jepsen"
    assert is_executable(jepsen), f"{jepsen} is missing: run `cargo build --release --bin klamm-jepsen`"
    suite("conformance", klamm, jepsen, folder, port)


@waiting
@limit(600)
def test_storm(klamm, folder, port):
    suite("clients/storm", klamm, folder / "storm", port, os.environ.get("CI_STORM_SECONDS", 45))


@waiting
@limit(400)
def test_lag(klamm, folder, port):
    suite("lag", klamm, folder / "lag", port)


@waiting
@limit(600)
def test_integration(klamm):
    suite("integration/run", klamm, "--quick")


@waiting
@limit(900)
def test_jepsen(folder):
    """`cargo jepsen` builds the binary that it tests, so `--klamm` does not apply."""
    suite("jepsen", folder / "jepsen")
