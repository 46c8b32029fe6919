"""Moves three members by the manual's steps, under a writer, a watch, a lock's holder and its waiter."""

import os
import re
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from etcd_members import call
from move_speed import Write, keep_writing, pause_around, store_keys, verify
from support import PROGRAM, REPOSITORY, background, check, run, same, until

ETCD_IMAGE = "localhost/etcd:3.4.0-debian"
RAFTKV_IMAGE = "localhost/etcd:3.6.0-raftkv.test"
KEYS = int(os.environ.get("KEYS", 500))
LOCK_TTL = int(os.environ.get("LOCK_TTL", 120))


def block_of(page: str, text: str) -> str:
    """Returns the one block of commands or settings on a page of the manual that contains this text."""
    blocks = re.findall(r"^```(?:sh|ini)\n(.*?)^```", (REPOSITORY / "docs/operating" / page).read_text(), re.M | re.S)
    (found,) = (block for block in blocks if text in block)
    return re.sub(r"REGISTRY/\S+", RAFTKV_IMAGE, found)


class Application:
    """An etcdctl that keeps running."""

    def __init__(self, endpoints: list[str], *words: str) -> None:
        command = ["etcdctl", "--endpoints", ",".join(endpoints), "--dial-timeout=60s", *words]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.lines: list[str] = []
        background(self._read)

    def _read(self) -> None:
        for line in self.process.stdout or ():
            self.lines.append(line.strip())

    def __enter__(self) -> "Application":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def await_line(self, start: str) -> None:
        until(f"etcdctl prints {start}, or ends", lambda: self.has_ended() or self._has_printed(start))
        assert not self.has_ended(), f"{self.process.args!r} has exited with {self.process.returncode}"

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def _has_printed(self, start: str) -> bool:
        return any(line.startswith(start) for line in self.lines)


def etcdctl(endpoints: list[str], *words: str) -> str:
    return run("etcdctl", "--endpoints", ",".join(endpoints), "--command-timeout=60s", *words)


@contextmanager
def applications(endpoints: list[str]) -> Iterator[None]:
    """Checks that a watch, a lock's holder and its waiter live through the block."""

    def contenders() -> list[str]:
        return etcdctl(endpoints, "get", "--prefix", "--keys-only", "lock/").split()

    with ExitStack() as running:
        revision = call(endpoints[0], "kv/range", {"key": "AA=="})["header"]["revision"]
        watch = running.enter_context(Application(endpoints, "watch", f"--rev={revision}", "watched"))
        etcdctl(endpoints, "put", "watched", "before")
        watch.await_line("before")
        holder = running.enter_context(Application(endpoints, "lock", f"--ttl={LOCK_TTL}", "lock"))
        holder.await_line("lock/")
        waiter = running.enter_context(Application(endpoints, "lock", f"--ttl={LOCK_TTL}", "lock"))
        until("the waiter queues", lambda: len(contenders()) == 2)
        queue = contenders()
        yield
        with check("the watch goes on"):
            etcdctl(endpoints, "put", "watched", "after")
            watch.await_line("after")
            same(watch.lines, "PUT watched before PUT watched after".split())
        with check("the holder keeps the lock, and the waiter gets it next"):
            same((holder.has_ended(), contenders(), waiter.lines), (False, queue, []))
            holder.process.send_signal(signal.SIGINT)
            waiter.await_line("lock/")


@contextmanager
def writing(endpoints: list[str]) -> Iterator[list[Write]]:
    writes: list[Write] = []
    stopped = threading.Event()
    writer = background(keep_writing, endpoints, writes, stopped)
    try:
        until("etcd acknowledges a write", lambda: writes)
        yield writes
    finally:
        stopped.set()
        writer.join()


def await_members(endpoints: list[str]) -> None:
    until("all members serve", lambda: all(call(at, "kv/range", {"key": "AA=="}, 5) for at in endpoints), 300)


def move(endpoints: list[str], swap: Callable[[], object], program: Path = PROGRAM) -> None:
    """The members may still be starting as etcd."""
    access = ["--endpoints", ",".join(endpoints), "--timeout=60s"]
    await_members(endpoints)
    store_keys(endpoints[0], KEYS)
    version = call(endpoints[0], "maintenance/status", {})["version"]
    with applications(endpoints), writing(endpoints) as writes:
        with check(f"etcd {version} with {KEYS:,} keys is checked and frozen"):
            run(program, "move", "check", *access)
            frozen = run(program, "move", "freeze", "--yes", *access)
            revision = int(re.findall(r"frozen at revision (\d+)", frozen)[0])
        with check("writes resume after the swap"):
            swap()
            until("raftkv acknowledges a write", lambda: writes[-1].revision > revision, 300)
            await_members(endpoints)
    with check("every member runs raftkv, and has every acknowledged write"):
        for endpoint in endpoints:
            same(call(endpoint, "maintenance/status", {})["version"], "3.6.0")
            verify(endpoint, KEYS, writes)
    last, first = pause_around(revision, writes)
    print(f"writes paused for {first - last:.1f} s; the lock's TTL was {LOCK_TTL} s", flush=True)
