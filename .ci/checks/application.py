"""A Java application that a check starts and kills."""

import subprocess
from pathlib import Path
from typing import Self

from harness import CheckError

JVM = Path(__file__).resolve().parents[1] / "clients/jvm"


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
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([JVM, *self.arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise CheckError(f"{self.arguments[0]} exited with code {self.process.returncode}, see {self.log.name}")
