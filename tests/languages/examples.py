#!/usr/bin/env python3
"""Runs one language's examples against three nodes, under the faults that its page names.

Usage: examples.py RAFTKV LANGUAGE DIRECTORY. `.ci/languages` provides the language's tools. The directory is emptied
first, and has the examples, their output and the nodes' logs after a failure.

The examples are copied from docs/clients/examples, and their libraries are installed by the page's shell commands.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

PAGES = Path(__file__).resolve().parents[2] / "docs/clients"
# The deadline of every wait, with a margin for a busy machine.
LONG = 120
# The file with the fixture, and the command that runs it.
FIXTURES = {
    "python": ("test_store.py", ["pytest", "--quiet", "--basetemp", "tmp/pytest"]),
    "node": ("store.test.mjs", ["node", "--test"]),
    "go": ("store_test.go", ["go", "test", "-count=1", "store_test.go"]),
}
NODES = range(3)


def blocks(text: str) -> list[tuple[str, str]]:
    """Returns the language and the text of each code block."""
    return re.findall(r"^```(\w*)\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + LONG
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.05)


def raftkv(*words: object) -> str:
    return subprocess.check_output(["raftkv", *map(str, words)], text=True)


def value(key: str) -> str:
    got = subprocess.run(["raftkv", "get", key], capture_output=True, text=True)
    assert got.returncode in (0, 3), got.stderr
    return got.stdout


def contenders(name: str) -> int:
    return int(raftkv("scan", f"{name}/", "--count"))


class Program:
    """A child process, whose output goes to a file."""

    started: list["Program"] = []

    def __init__(self, *command: str) -> None:
        self.log = Path(f"output-{len(Program.started)}.txt")
        with self.log.open("w") as log:
            print("$", *command[:3], file=log, flush=True)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        Program.started.append(self)

    def has_printed(self, pattern: str) -> bool:
        return re.search(pattern, self.log.read_text().partition("\n")[2]) is not None

    def prints(self, pattern: str) -> None:
        wait_until(f"{self.log} has `{pattern}`", lambda: self.process.poll() is not None or self.has_printed(pattern))
        assert self.has_printed(pattern), self.log.read_text()

    def exits(self, code: int) -> None:
        assert self.process.wait(LONG) == code, self.log.read_text()

    def send(self, number: int) -> None:
        assert self.process.poll() is None, self.log.read_text()
        self.process.send_signal(number)


class Page:
    """The examples of a page, as files in the working directory."""

    def __init__(self, language: str) -> None:
        self.language = language
        self.suffix = {"python": ".py", "node": ".mjs", "go": ".go"}[language]
        shutil.copytree(PAGES / "examples" / language, ".", dirs_exist_ok=True)
        # The other examples import `connect`.
        self.unused = {file.name for file in Path().glob(f"*{self.suffix}") if file.stem != "connect"}
        for kind, code in blocks((PAGES / f"{language}.md").read_text()):
            if kind == "sh":
                subprocess.run(["bash", "-ec", code], check=True, stdout=subprocess.DEVNULL)

    def start(self, example: str, *arguments: str) -> Program:
        file = example + self.suffix
        self.unused.discard(file)
        if self.language != "go":
            return Program(self.language, file, *arguments)
        # `go run` would not pass SIGSTOP on.
        if not Path(example).exists():
            subprocess.run(["go", "build", "-o", example, "connect.go", file], check=True)
        return Program(f"./{example}", *arguments)


def start_cluster() -> None:
    """Runs the commands of etcd.md, and takes over their variables."""
    section = (PAGES / "etcd.md").read_text().split("## A local cluster with TLS\n")[1]
    script = f"{{\n{blocks(section)[0][1]}}} >setup.txt\nenv -0"
    variables = subprocess.check_output(["bash", "-ec", script], text=True).split("\0")[:-1]
    os.environ.update(variable.partition("=")[::2] for variable in variables)
    # From now on, only a client that presents its certificate has any right.
    raftkv("user", "grant", "app", "admin", "")
    os.environ["RAFTKV_TLS_CERT"] = "app.crt"
    raftkv("user", "revoke", "default", "read,write", "")


def join_while_the_leader_dies(page: Page, leader: int, count: int) -> bool:
    """Lets three programs add `count` names each. Returns whether one of them was still at work after the fault."""
    raftkv("member", "lead", leader)
    names = [[f"{writer}{number}" for number in range(count)] for writer in "abc"]
    writers = [page.start("join", *own) for own in names]
    wait_until("they write", lambda: value("members").count(",") > 10)
    raftkv("dev", "kill", leader)
    is_in_time = any(writer.process.poll() is None for writer in writers)
    for writer in writers:
        writer.exits(0)
    assert sorted(json.loads(value("members"))) == sorted(sum(names, []))
    raftkv("remove", "members")
    raftkv("dev", "start", "-o", "json")
    return is_in_time


def no_name_is_lost_or_doubled_when_the_leader_dies(page: Page) -> None:
    # Each node leads and dies, because a client may be using only one of them. A fast machine needs more names.
    for node in NODES:
        assert any(join_while_the_leader_dies(page, node, count) for count in (50, 200, 800)), "the fault came too late"


def a_watch_outlasts_its_node_and_a_compaction(page: Page) -> None:
    raftkv("update", "app/port", "first")
    follower = page.start("follow")
    follower.prints("app/port.*first")
    for node in NODES:
        raftkv("dev", "kill", node)
        raftkv("update", "app/port", f"without-{node}")
        follower.prints(f"app/port.*without-{node}")
        raftkv("dev", "start", "-o", "json")
    # The restart breaks the connection, so the paused program cannot get these changes from its socket.
    follower.send(signal.SIGSTOP)
    raftkv("dev", "stop")
    raftkv("dev", "start", "-o", "json")
    raftkv("update", "app/host", "missed")
    raftkv("update", "app/port", "compacted")
    raftkv("history", "compact", "--all")
    follower.send(signal.SIGCONT)
    follower.prints("app/host.*missed")
    raftkv("update", "app/port", "last")
    follower.prints("app/port.*last")
    follower.send(signal.SIGKILL)


def a_paused_holder_of_a_lock_cannot_write(page: Page) -> None:
    paused = page.start("nightly", "paused")
    paused.prints("locked")
    paused.send(signal.SIGSTOP)
    assert value("report") == "", "the fault came too late"
    stopped_at = time.monotonic()
    successor = page.start("nightly", "successor")
    successor.prints("locked")
    assert time.monotonic() - stopped_at > 5, "the successor has not waited for the lease to expire"
    paused.send(signal.SIGCONT)
    paused.exits(1)
    paused.prints("the lock was lost")
    successor.exits(0)
    assert value("report") == "successor"


def a_lock_outlasts_the_first_node(page: Page) -> None:
    holder = page.start("nightly", "holder")
    holder.prints("locked")
    holder.send(signal.SIGSTOP)
    raftkv("dev", "kill", 0)
    holder.send(signal.SIGCONT)
    holder.exits(0)
    assert holder.has_printed("has failed"), "the fault came too late"
    assert value("report") == "holder" and value("/locks/nightly") == ""
    page.start("nightly", "later").exits(0)
    assert value("report") == "later"
    raftkv("dev", "start", "-o", "json")


@contextmanager
def hanging(node: int) -> Iterator[None]:
    """Pauses a node, whose port goes on accepting connections."""
    processes = json.loads(Path("raftkv-dev/cluster.json").read_text())["processes"]
    pid = next(process["pid"] for process in processes if process["id"] == node)
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def the_examples_start_while_the_first_node_hangs(page: Page) -> None:
    raftkv("member", "lead", 0)
    with hanging(0):
        raftkv("update", "app/port", "while-it-hangs")
        follower = page.start("follow")
        writer = page.start("join", "ann", "bob")
        page.start("nightly", "while-it-hangs").exits(0)
        writer.exits(0)
        follower.prints("app/port.*while-it-hangs")
        raftkv("update", "app/port", "changed")
        follower.prints("app/port.*changed")
        follower.send(signal.SIGKILL)
        assert value("report") == "while-it-hangs" and json.loads(value("members")) == ["ann", "bob"]
    raftkv("remove", "members")


def the_examples_go_on_when_their_node_hangs(page: Page) -> None:
    # Each node hangs, because a client may be using only one of them.
    for node in NODES:
        raftkv("member", "lead", node)
        raftkv("update", "app/port", f"before-{node}")
        follower = page.start("follow")
        follower.prints(f"app/port.*before-{node}")
        holder = page.start("nightly", f"without-{node}")
        holder.prints("locked")
        names = [f"name{number}" for number in range(100)]
        writer = page.start("join", *names)
        wait_until("it writes", lambda: value("members"))
        with hanging(node):
            raftkv("update", "app/port", f"without-{node}")
            holder.exits(0)
            writer.exits(0)
            follower.prints(f"app/port.*without-{node}")
            follower.send(signal.SIGKILL)
            assert value("report") == f"without-{node}" and json.loads(value("members")) == names
        raftkv("remove", "members")


def the_lock_is_that_of_raftkv_lock(page: Page) -> None:
    shell = Program("raftkv", "lock", "nightly", "--", "sh", "-c", "echo locked; exec sleep 1000")
    shell.prints("locked")
    library = page.start("nightly", "library")
    wait_until("the library waits", lambda: contenders("nightly") == 2)
    assert not library.has_printed("locked")
    shell.send(signal.SIGTERM)
    library.prints("locked")
    assert raftkv("lock", "nightly", "--", "raftkv", "get", "report") == "library"
    library.exits(0)


def the_election_is_that_of_raftkv_elect(page: Page) -> None:
    name = "election/scheduler"
    first = page.start("lead", "first")
    first.prints("leads")
    shell = Program("raftkv", "elect", name, "shell")
    wait_until("the shell waits", lambda: contenders(name) == 2)
    last = page.start("lead", "last")
    wait_until("the last waits", lambda: contenders(name) == 3)
    assert raftkv("elect", name) == "first\n"
    assert re.search(r"holds.*first\n.*waits.*shell\n.*waits.*last", raftkv("lock", "list"))
    assert not shell.has_printed("leads")

    first.send(signal.SIGSTOP)
    shell.prints("leads")
    first.send(signal.SIGCONT)
    first.exits(1)
    first.prints("the election was lost")
    assert not last.has_printed("leads")
    shell.send(signal.SIGTERM)
    last.prints("leads")
    last.send(signal.SIGTERM)
    last.exits(0)
    assert contenders(name) == 0


def the_fixture_starts_and_removes_a_node(page: Page) -> None:
    file, command = FIXTURES[page.language]
    page.unused.remove(file)
    Path("tmp").mkdir()
    subprocess.run(command, check=True, env={**os.environ, "TMPDIR": os.path.abspath("tmp")})
    assert not list(Path("tmp").rglob("cluster.json"))


def main(program: str, language: str, directory: str) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    Path(directory, "bin").mkdir(parents=True)
    os.chdir(directory)
    Path("bin/raftkv").symlink_to(program)
    for name in [name for name in os.environ if name.startswith("RAFTKV_")]:
        del os.environ[name]
    os.environ["PATH"] = f"{os.path.abspath('bin')}:{os.environ['PATH']}"
    os.environ.update(RAFTKV_PROFILE="none", RAFTKV_TIMEOUT="60s", no_proxy="127.0.0.1,localhost")
    checks = [
        no_name_is_lost_or_doubled_when_the_leader_dies,
        a_watch_outlasts_its_node_and_a_compaction,
        a_paused_holder_of_a_lock_cannot_write,
        {
            "python": a_lock_outlasts_the_first_node,
            "node": the_election_is_that_of_raftkv_elect,
            "go": the_lock_is_that_of_raftkv_lock,
        }[language],
        the_examples_start_while_the_first_node_hangs,
        the_examples_go_on_when_their_node_hangs,
        the_fixture_starts_and_removes_a_node,
    ]
    page = Page(language)
    try:
        start_cluster()
        for check in checks:
            print(check.__name__.replace("_", " "), flush=True)
            check(page)
    finally:
        for started in Program.started:
            started.process.kill()
        subprocess.run(["raftkv", "dev", "stop"], stdout=subprocess.DEVNULL)
    assert not page.unused, f"no check runs {page.unused}"
    raftkv("dev", "wipe")


if __name__ == "__main__":
    # The nodes have sessions of their own, so only this script can stop them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main(*sys.argv[1:])
