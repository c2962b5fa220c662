"""Earlier releases of klamm, for the upgrade tests."""

import signal
import subprocess
from pathlib import Path

from cluster import Cluster
from harness import SYSTEM, require


def binary(*commit: str) -> Path:
    """The binary of a commit, or of the latest release. The first call builds it."""
    return Path(subprocess.check_output([SYSTEM / "baseline", "binary", *commit], text=True).strip())


def check_refuses_newer(cluster: Cluster, old: Path) -> None:
    """The old release would overlook a journal and misread the state files, so it must neither start nor change a file."""
    node = cluster.ids[0]
    cluster.signal(node, signal.SIGKILL)
    require(any(cluster.data(node).glob("*.wal")), "the crash has left no journal")
    require_refusal(cluster, node, old)
    cluster.start_brokers(node)
    require(cluster.signal(node, signal.SIGTERM) == 0, "the node has not shut down cleanly")
    require_refusal(cluster, node, old)


def require_refusal(cluster: Cluster, node: int, old: Path) -> None:
    def files() -> dict[Path, tuple[int, int]]:
        paths = (path for path in cluster.data(node).rglob("*") if path.name != ".lock")
        return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in paths}

    before = files()
    command = [str(old), "serve", str(cluster.properties(node))]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    require(result.returncode and "Is a directory" in result.stderr, f"the old release ended with: {result.stderr}")
    require(files() == before, "the old release has changed the directory")
