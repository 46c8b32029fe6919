"""Members on loopback, which run etcd or raftkv with the same flags.

ETCD may name etcd's program, and ETCDUTL the program that restores its snapshots.
"""

import http.client
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

ETCD = os.environ.get("ETCD", "etcd")
ETCDUTL = os.environ.get("ETCDUTL", "etcdctl")


def wait_until(what: str, holds: Callable[[], object], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s in vain until {what}")
        time.sleep(0.2)


def call(endpoint: str, path: str, request: object, seconds: float = 60) -> dict[str, Any]:
    """Calls the JSON gateway. The reply is empty after any failure."""
    try:
        with closing(http.client.HTTPConnection(endpoint, timeout=seconds)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else {}
    except (OSError, http.client.HTTPException):
        return {}


class Members:
    """Uses six ports from `port` on, and keeps the data and logs in `directory`."""

    def __init__(self, raftkv: str, directory: Path, port: int, *flags: str, size: int = 3) -> None:
        self.raftkv = raftkv
        self.directory = directory
        self.flags = flags
        self.endpoints = [f"127.0.0.1:{port + number}" for number in range(size)]
        self.peers = {f"m{number}": f"http://127.0.0.1:{port + 3 + number}" for number in range(size)}
        self.cluster = ",".join(f"{name}={url}" for name, url in self.peers.items())
        self.processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> "Members":
        self.directory.mkdir(exist_ok=True)
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.kill()
        if failure:
            for log in sorted(self.directory.glob("*.log")):
                print(f"{log.name} ends with:", *log.read_text().splitlines()[-10:], sep="\n")

    def start_etcd(self) -> None:
        self._start(ETCD)
        self.wait_until_serving()

    def start_raftkv(self) -> None:
        self._start(self.raftkv)

    def wait_until_serving(self) -> None:
        def all_serve() -> bool:
            self.check_running()
            return all(call(endpoint, "kv/range", {"key": "AA=="}, 5) for endpoint in self.endpoints)

        wait_until("all members serve", all_serve, 600)

    def check_running(self) -> None:
        assert all(process.poll() is None for process in self.processes), "a member has exited"

    def open_watches(self) -> float:
        pages = ""
        for endpoint in self.endpoints:
            with closing(http.client.HTTPConnection(endpoint, timeout=30)) as connection:
                connection.request("GET", "/metrics")
                pages += connection.getresponse().read().decode()
        of_raftkv = re.findall(r"^raftkv_watches_open (\S+)", pages, re.M)
        return sum(map(float, of_raftkv or re.findall(r"^etcd_debugging_mvcc_watcher_total (\S+)", pages, re.M)))

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
        while self.processes:
            self.processes.pop().wait()

    def move(self, *words: str) -> dict[str, Any]:
        command = [self.raftkv, "move", *words, "--endpoints", self.endpoints[0], "--output", "json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def move_in(self) -> None:
        self.move("freeze", "--yes", "--timeout=60s")
        self.kill()
        self.start_raftkv()
        self.wait_until_serving()

    def freeze_raftkv(self) -> dict[str, Any]:
        return self.move("back", str(self.directory / "restore.db"), "--yes", "--timeout=60s")

    def swap_back(self) -> None:
        """Follows the steps that `freeze_raftkv` leaves to do."""
        self.kill()
        file = self.directory / "restore.db"
        for name, peer in self.peers.items():
            data = self.directory / name
            shutil.rmtree(data)
            member = [f"--name={name}", f"--initial-cluster={self.cluster}", f"--initial-advertise-peer-urls={peer}"]
            command = [ETCDUTL, "snapshot", "restore", str(file), f"--data-dir={data}", *member]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
        file.unlink()
        self.start_etcd()

    def _start(self, program: str) -> None:
        for endpoint, (name, peer) in zip(self.endpoints, self.peers.items(), strict=True):
            command = [
                "etcd",
                f"--name={name}",
                f"--data-dir={self.directory / name}",
                f"--listen-client-urls=http://{endpoint}",
                f"--advertise-client-urls=http://{endpoint}",
                f"--listen-peer-urls={peer}",
                f"--initial-advertise-peer-urls={peer}",
                f"--initial-cluster={self.cluster}",
                *self.flags,
            ]
            with (self.directory / f"{name}.log").open("ab") as log:
                self.processes.append(subprocess.Popen(command, executable=program, stdout=log, stderr=log))
