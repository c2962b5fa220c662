"""Builds loadgen.c, on demand and outside the checkout."""

import functools
import hashlib
import os
import subprocess
import sys
from pathlib import Path

from harness import CACHE

HERE = Path(__file__).resolve().parent


def compiled(name: str, *libraries: str) -> Path:
    source = HERE / f"{name}.c"
    binary = CACHE / "bin" / f"{name}-{hashlib.sha256(source.read_bytes()).hexdigest()[:12]}"
    if not binary.exists():
        binary.parent.mkdir(parents=True, exist_ok=True)
        unfinished = binary.with_suffix(f".{os.getpid()}")
        subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-o", unfinished, source, *libraries], check=True)
        unfinished.replace(binary)
    return binary


def install_library(header: str, package: str) -> None:
    if subprocess.run(["cc", "-E", "-"], input=f"#include <{header}>".encode(), capture_output=True).returncode:
        subprocess.run(["apt-get", "update", "-q"], check=True, stdout=sys.stderr)
        install = ["apt-get", "install", "-qy", "--no-install-recommends", package]
        subprocess.run(install, check=True, stdout=sys.stderr, env=os.environ | {"DEBIAN_FRONTEND": "noninteractive"})


@functools.cache
def load_generator() -> Path:
    install_library("librdkafka/rdkafka.h", "librdkafka-dev")
    return compiled("loadgen", "-lrdkafka")
