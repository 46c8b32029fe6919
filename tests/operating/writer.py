"""An application that writes while the operator works, and remembers which writes were acknowledged."""

import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from hosts import Host, eventually

PREFIX = "app1/writer/"
# The seconds between two writes leave CPU time to the hosts.
PAUSE = 0.05


class Writer:
    """Each write creates a key with a number. No write may fail, except during an `outage`."""

    def __init__(self, host: Host, **variables: str):
        self.host = host
        self.variables = {"RAFTKV_TIMEOUT": "30s", **variables}
        self.number = 0
        self.acknowledged: list[int] = []
        self.given_up: set[int] = set()
        self.failures: list[str] = []
        # The writer holds this lock during each write.
        self.turn = threading.Lock()
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self._write, daemon=True)
        self.thread.start()
        self.check()

    def _raftkv(self, *words: str) -> subprocess.CompletedProcess[str]:
        assignments = [f"{name}={value}" for name, value in self.variables.items()]
        argv = self.host.argv("env", *assignments, "raftkv", *words)
        return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def _write(self) -> None:
        while not self.stopped.wait(PAUSE):
            with self.turn:
                self.number += 1
                done = self._raftkv("put", f"{PREFIX}{self.number}", str(self.number))
                if done.returncode == 0:
                    self.acknowledged.append(self.number)
                else:
                    self.failures.append(done.stderr)

    def use(self, **variables: str) -> None:
        with self.turn:
            self.variables.update(variables)

    def give_up_after(self, number: int) -> None:
        """Stops expecting the writes from `number` + 1 until now, because an earlier state is about to be restored."""
        self.given_up.update(range(number + 1, self.number + 1))

    def _await_writes(self) -> None:
        before = len(self.acknowledged)

        def has_written() -> None:
            assert len(self.acknowledged) >= before + 2, f"the writer is stuck: {self.failures[-1:]}"

        eventually(has_written)

    def check(self) -> None:
        """Checks that writes succeed, that none has failed, and that the cluster has all of them."""
        self._await_writes()
        with self.turn:
            assert not self.failures, f"{len(self.failures)} writes have failed, the first with:\n{self.failures[0]}"
            done = self._raftkv("export", PREFIX)
            assert done.returncode == 0, done.stderr
            stored = {pair["key"]: pair["value"] for pair in map(json.loads, done.stdout.splitlines())}
            expected = [number for number in self.acknowledged if number not in self.given_up]
            lost = [number for number in expected if stored.get(f"{PREFIX}{number}") != str(number)]
            assert not lost, f"these acknowledged writes are lost: {lost}"
            print(f"the cluster has all {len(expected)} acknowledged writes", flush=True)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Allows writes to fail, where a page says that the cluster stops serving."""
        self.check()
        yield
        self._await_writes()
        self.failures.clear()
        self.check()

    def stop(self) -> None:
        self.check()
        self.stopped.set()
        self.thread.join()
