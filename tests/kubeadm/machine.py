"""A machine: network, mount and host-name namespaces of its own, on a bridge that has no route to the outside."""

import ctypes
import socket
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support import expect, run, write

CLONE_NEWNET = 0x4000_0000
SUBNET = "198.51.100"
PRIVATE_DIRECTORIES = ("/var/lib", "/run", "/etc")


def create_bridge() -> None:
    run(["ip", "link", "add", "bridge0", "up", "type", "bridge"])
    run(["ip", "address", "add", f"{SUBNET}.1/24", "dev", "bridge0"])


class Machine:
    def __init__(self, work: Path, number: int) -> None:
        self.name = f"cp{number}"
        self.ip = f"{SUBNET}.{10 + number}"
        self.root = work / self.name
        self.logs = work / "logs"
        for directory in PRIVATE_DIRECTORIES:
            self.path(directory).mkdir(parents=True)
        write(self.path("/etc/hosts"), f"127.0.0.1 localhost\n{self.ip} {self.name}\n")
        write(self.path("/etc/passwd"), "root:x:0:0::/root:/bin/sh\n")
        holder = self._hold_namespaces()
        self._enter = ["nsenter", "--target", str(holder), "--net", "--mount", "--uts"]
        # A socket belongs to the network namespace of the thread that creates it.
        self._inside = ThreadPoolExecutor(1, initializer=_enter_network, initargs=(holder,))
        run(
            [
                "ip",
                "link",
                "add",
                self.name,
                "up",
                "master",
                "bridge0",
                "type",
                "veth",
                "peer",
                "eth0",
                "netns",
                str(holder),
            ]
        )
        self.run(["ip", "address", "add", f"{self.ip}/24", "dev", "eth0"])
        for device in ("lo", "eth0"):
            self.run(["ip", "link", "set", device, "up"])

    def path(self, inside: str) -> Path:
        """The path from outside of a file in one of the machine's private directories."""
        return self.root / inside.lstrip("/")

    def log(self, program: str) -> Path:
        return self.logs / f"{self.name}-{program}.log"

    def run(self, argv: Sequence[str]) -> str:
        return run([*self._enter, *argv])

    def spawn(self, argv: Sequence[str]) -> subprocess.Popen[bytes]:
        with self.log(argv[0]).open("ab") as log:
            return subprocess.Popen([*self._enter, *argv], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def connect(self, host: str, port: int, seconds: float) -> socket.socket:
        """Connects as a program on this machine would."""
        connection = self._inside.submit(socket.socket).result()
        connection.settimeout(seconds)
        try:
            connection.connect((host, port))
        except OSError:
            connection.close()
            raise
        return connection

    def _hold_namespaces(self) -> int:
        """Starts the process that keeps the namespaces alive, and returns its id."""
        mounts = [f"mount --no-mtab --bind '{self.path(directory)}' {directory}" for directory in PRIVATE_DIRECTORIES]
        script = " && ".join([*mounts, f"echo {self.name} >/proc/sys/kernel/hostname", "echo ready", "exec sleep 1h"])
        holder = subprocess.Popen(["unshare", "--net", "--mount", "--uts", "sh", "-c", script], stdout=subprocess.PIPE)
        expect(holder.stdout and holder.stdout.readline(), b"ready\n", f"the namespaces of {self.name}")
        return holder.pid


def _enter_network(pid: int) -> None:
    with Path(f"/proc/{pid}/ns/net").open() as namespace:
        expect(ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET), 0, "setns")
