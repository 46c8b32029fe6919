"""A host of tests/hosts/systemd, on which an operator follows the pages."""

import json
import os
import pty
import re
import shlex
import subprocess
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pages import Command, Part, followed

SYSTEMD = Path(__file__).resolve().parents[1] / "hosts/systemd"
SETTINGS = "/etc/raftkv/raftkv.toml"
DEADLINE = 60
PASSWORD = "a-long-enough-password"
# An operator repeats these commands until they show what the page does. All others must work at the first attempt.
ONLY_LOOKS = re.compile(
    r"raftkv (--\S+ \S+ )?((archive )?status|get|clients$|\w+ list)|etcdctl (member list|endpoint)|curl |promtool query"
)
# A host's shell keeps its variables from one command to the next. The timeout allows for a busy machine.
SHELL = """
export RAFTKV_TIMEOUT=30s
[ ! -e /run/variables ] || . /run/variables
trap 'export -p >/run/variables' EXIT
set -o pipefail
"""


def eventually(attempt):
    """Repeats `attempt` until its assertions hold."""
    end = time.monotonic() + DEADLINE
    while True:
        try:
            return attempt()
        except AssertionError:
            if time.monotonic() > end:
                raise
            time.sleep(0.5)


def on_each(hosts: Iterable["Host"], action: Callable[["Host"], object]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, hosts))


class Host:
    booted: list["Host"] = []

    def __init__(self, name: str, address: str = ""):
        """As in the manual, the host dbN runs node N, and has the address 10.0.0.1N."""
        self.name = name
        self.address = address or ("10.0.0.7" if name == "laptop" else f"10.0.0.1{name[2:]}")

    def boot(self) -> None:
        """As on Debian, the host's own name leads to loopback there."""
        subprocess.run([SYSTEMD, "host", self.name, self.address, "127.0.1.1"], check=True)
        Host.booted.append(self)

    def argv(self, *words: str) -> list[str]:
        return [str(SYSTEMD), "on", self.name, *words]

    def attempt(self, line: str, stdin: str = "") -> tuple[int, str]:
        """Returns the exit code and all output. A question, such as dpkg's about a file, gets no answer."""
        argv = self.argv("bash", "-c", SHELL + line)
        done = subprocess.run(
            argv, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=5 * DEADLINE
        )
        return done.returncode, done.stdout

    def attempt_on_terminal(self, line: str) -> tuple[int, str]:
        """Runs a command on a terminal, types a password at each prompt for one, and agrees to each question."""
        terminal, device = pty.openpty()
        argv = ["timeout", str(DEADLINE), "setsid", "--ctty", "--wait", *self.argv("bash", "-c", SHELL + line)]
        output = b""
        with subprocess.Popen(argv, stdin=device, stdout=device, stderr=device) as process:
            os.close(device)
            try:
                while chunk := os.read(terminal, 4096):
                    output += chunk
                    if re.search(rb"password[^\n]*: $", output):
                        os.write(terminal, f"{PASSWORD}\n".encode())
                    elif output.endswith(b"[y/N] "):
                        os.write(terminal, b"y\n")
            except OSError:
                pass  # Reading fails once the command has closed its terminal.
        os.close(terminal)
        return process.returncode, re.sub(r"\x1b\[[\d;]*m", "", output.decode())

    def sh(self, line: str, stdin: str = "") -> str:
        """Runs a command of the test's own, which must succeed."""
        code, output = self.attempt(line, stdin)
        assert code == 0, f"on {self.name}, `{line}` exits with {code}:\n{output}"
        return output

    def json(self, arguments: str):
        return json.loads(self.sh(f"raftkv {arguments} -o json 2>/dev/null"))

    def follow(self, part: Part, start: str = "", **options) -> str:
        """Runs all commands of the part's code blocks, or the one command that begins with `start`."""
        commands = [part.command(start)] if start else part.commands
        assert commands, f"{part.name} has no commands"
        return "".join(self.run(command, **options) for command in commands)

    def run(
        self, command: Command, swap: dict[str, str] | None = None, exits: Iterable[int] = (), compare: bool = True
    ) -> str:
        """Runs a command of a page, and compares its output with the page's.

        `swap` replaces what the page only gives as an example. `exits` has the allowed exit codes, if the command may
        fail although the page shows no error. `compare` is false where the output depends on the machine or the load.
        """
        line = command.text
        for example, actual in (swap or {}).items():
            line = line.replace(example, actual)
        shows_error = any(shown.startswith("error[") for shown in command.output)
        asks_password = re.search(r"user (add|password) \S+$", line)
        needs_terminal = asks_password or any("[y/N]" in shown for shown in command.output)

        def attempt() -> str:
            code, output = self.attempt_on_terminal(line) if needs_terminal else self.attempt(line)
            context = f"{command.place}: on {self.name}, `{line}` exits with {code}"
            assert code in exits if exits else bool(code) == shows_error, f"{context}:\n{output}"
            missing = command.line_missing_from(output) if compare else None
            assert missing is None, f"{context}, and does not print `{missing}`:\n{output}"
            return output

        output = eventually(attempt) if ONLY_LOOKS.match(line) else attempt()
        without_progress = re.sub(r"(?m)^\(Reading database.*\n", "", output)
        print(f"{self.name}$ {line}\n{without_progress}", end="", flush=True)
        followed.add(command.place)
        return output

    def write(self, path: str, text: str) -> None:
        self.sh(f"cat >{path}", text)

    def set(self, settings: str) -> None:
        """Adds lines to the settings file, in place of those for the same keys."""
        for line in settings.splitlines():
            self.unset(line.split()[0])
            self.sh(f"echo {shlex.quote(line)} >>{SETTINGS}")

    def unset(self, key: str) -> None:
        self.sh(f"sed -i '/^{key} =/d' {SETTINGS}")

    def copy(self, files: str, target: "Host") -> None:
        """Copies files to the other host's working directory."""
        passage = self.sh("mktemp -d -p /share").strip()
        self.sh(f"cp -p {files} {passage}")
        target.sh(f"cp -p {passage}/* . && rm -r {passage}")

    def unit(self, key: str) -> str:
        return self.sh(f"systemctl show --value --property {key} raftkv").strip()
