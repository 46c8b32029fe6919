"""The files and commands of a host of tests/hosts."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from support import expect, run

STATE = Path(os.environ["STATE"])


class Machine:
    def __init__(self, number: int) -> None:
        self.name = f"host{number}"
        self.ip = f"10.9.0.{number}"
        self.enter = ["site", "on", str(number)]
        self.root = Path("/proc", (STATE / f"{number}/pid").read_text(), "root")

    def path(self, path: str) -> Path:
        return self.root / path.lstrip("/")

    def run(self, argv: Sequence[str]) -> str:
        return run([*self.enter, *argv])

    def start(self, command: str) -> subprocess.Popen[bytes]:
        """Starts a long command, whose output goes to the host's /var/log/commands."""
        with self.path("/var/log/commands").open("ab") as log:
            return subprocess.Popen([*self.enter, *command.split()], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def finish(self, process: subprocess.Popen[bytes]) -> None:
        expect(process.wait(900), 0, f"the exit code of {process.args!r}")

    def complete(self, command: str) -> None:
        self.finish(self.start(command))
