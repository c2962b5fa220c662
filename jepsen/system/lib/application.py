"""Java applications and tools that a check starts and kills."""

import json
import os
import subprocess
from pathlib import Path
from typing import Self

from harness import SYSTEM, CheckError

JVM = SYSTEM / "clients/jvm"


class Application:
    """Runs `arguments`, a class and its arguments, for the duration of the `with` block."""

    def __init__(self, log: Path, *arguments: str | Path) -> None:
        self.log, self.arguments = log, arguments

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        # The application is the same release whichever the brokers are.
        environment = os.environ | {"CI_KAFKA_VERSION": ""}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([JVM, *self.arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise CheckError(f"{self.arguments[0]} exited with code {self.process.returncode}, see {self.log.name}")


class Launcher:
    """One JVM that runs Java tools one after the other."""

    def __init__(self, folder: Path) -> None:
        with (folder / "java.log").open("wb") as log:
            self.process = subprocess.Popen([JVM, "Launcher"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def run(self, *command: str, status: int = 0) -> str:
        assert self.process.stdin and self.process.stdout
        print(json.dumps(command), file=self.process.stdin, flush=True)
        if not (line := self.process.stdout.readline()):
            raise CheckError(f"the JVM exited during `{' '.join(command)}`, see java.log")
        result = json.loads(line)
        if result["status"] != status:
            raise CheckError(f"`{' '.join(command)}` exited with code {result['status']}, not {status}:\n{result['output'][:3000]}")
        return str(result["output"])
