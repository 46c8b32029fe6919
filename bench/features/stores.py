"""Runs raftkv, etcd or Redis on loopback, and reads what their processes use."""
import contextlib
import ctypes
import os
import re
import resource
import socket
import ssl
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from ports import TIMEOUT_S, Etcd, Redis, Refused, field, fields, integer

START_TIMEOUT_S = 30
# A store is quiet once it uses less than a tenth of a core for this long.
QUIET_S = 0.01
QUIET_TIMEOUT_S = 3


@dataclass(frozen=True)
class Setup:
    nodes: int = 3
    # The ports that raftkv opens besides its native one. With the etcd port it keeps a history, as etcd does.
    ports: tuple[str, ...] = ("etcd",)
    has_tls: bool = False
    settings: tuple[str, ...] = ()


class Store(contextlib.ExitStack):
    """The servers of one system. `native`, `etcd` and `redis` are the leader's ports, or 0."""

    def __init__(self, system: str, program: str, setup: Setup) -> None:
        super().__init__()
        self.system, self.program, self.setup = system, program, setup
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-features-")))
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        self.servers: list[subprocess.Popen[bytes]] = []
        self.members: list[dict[str, int]] = []
        self.native = self.etcd = self.redis = 0
        self.token = b""
        self.tls: ssl.SSLContext | None = None
        # While this is a list, it receives the peak memory of each command.
        self.commands_mib: list[float] | None = None

    def start(self) -> None:
        if self.setup.has_tls:
            self._issue_certificates()
        names = ("native", "peer", "admin", *self.setup.ports)
        self.members = [{name: self._reserve_port() for name in names} for _ in range(self.setup.nodes)]
        command_of = {"raftkv": self._raftkv, "etcd": self._etcd, "Redis": self._redis}[self.system]
        self.servers = [self.spawn(command_of(node)) for node in range(self.setup.nodes)]

    def await_leader(self) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline and all(server.poll() is None for server in self.servers):
            for ports in self.members:
                self.native, self.etcd, self.redis = (ports.get(name, 0) for name in ("native", "etcd", "redis"))
                with contextlib.suppress(OSError, Refused):
                    if self._leads():
                        return
            time.sleep(0.02)
        raise Refused(f"{self.system} does not serve:\n{self.log()[-2000:]}")

    def connect(self, port: int) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.tls.wrap_socket(connection, server_hostname="localhost") if self.tls else connection

    def grpc(self) -> Etcd:
        return Etcd(self.connect(self.etcd), self.token)

    def resp(self) -> Redis:
        return Redis(self.connect(self.redis))

    def command(self, words: str) -> list[str]:
        """Returns a command line of raftkv or etcdctl for this store."""
        if self.system == "raftkv":
            tls = ["--tls-ca=ca.crt", "--tls-cert=app.crt"] * self.setup.has_tls
            return [self.program, f"--endpoints=127.0.0.1:{self.native}", *tls, *words.split()]
        tls = ["--cacert=ca.crt", "--cert=app.crt", "--key=app.key"] * self.setup.has_tls
        return ["etcdctl", f"--endpoints={self._url(self.etcd)}", *tls, *words.split()]

    def run(self, words: str, stdin: bytes = b"", exit_codes: tuple[int, ...] = (0,)) -> bytes:
        """Runs that command line in the store's directory, and returns its standard output."""
        # A child's peak memory includes that of the process that forked it, so GNU time forks the command.
        wrapper = [] if self.commands_mib is None else ["time", "--quiet", "--format=%M", "--output=kib"]
        output = self._run(wrapper + self.command(words), stdin, exit_codes)
        if self.commands_mib is not None:
            self.commands_mib.append(int((self.directory / "kib").read_text()) / 1024)
        return output

    def spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        """Starts a process that writes to the log, and that is killed with the store."""
        with open(self.directory / "log", "ab") as log:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the servers, and of all commands that have ended."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return commands.ru_utime + commands.ru_stime + sum(cpu_seconds_of(server.pid) for server in self.servers)

    def peak_mib(self) -> float:
        """Returns the peak resident size of the largest server."""
        statuses = "".join(Path(f"/proc/{server.pid}/status").read_text() for server in self.servers)
        return max(map(int, re.findall(r"VmHWM:\s*(\d+)", statuses))) / 1024

    def await_quiet(self) -> None:
        """Waits for the work that follows a reply, such as that of the followers."""
        deadline = time.monotonic() + QUIET_TIMEOUT_S
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(QUIET_S)
            if self.cpu_seconds() - before < QUIET_S / 10:
                return

    def _run(self, command: list[str], stdin: bytes = b"", exit_codes: tuple[int, ...] = (0,)) -> bytes:
        # With a timeout, `run` would poll for the exit in steps that add up to a millisecond.
        done = subprocess.run(command, cwd=self.directory, env=self.environment, input=stdin, capture_output=True)
        if done.returncode not in exit_codes:
            raise Refused(f"exit code {done.returncode}: {(done.stderr or done.stdout)[-500:]!r}")
        return done.stdout

    def _leads(self) -> bool:
        if not self.etcd:
            return self.resp().call([b"SET", b"bystander", b"v"]) == b"OK"
        etcd = self.grpc()
        status = etcd.call("Maintenance/Status")
        if integer(status, 4) != integer(next(fields(status, 1)), 2):
            return False
        etcd.call("KV/Put", field(1, b"bystander"))
        return True

    def _reserve_port(self) -> int:
        """Binds a port without listening. A server can still take it, but the kernel gives it to nobody else."""
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return int(holder.getsockname()[1])

    def _issue_certificates(self) -> None:
        for words in "new-authority", "new node --node", "new app":
            self._run([self.program, "certificate", *words.split()])
        self.tls = ssl.create_default_context(cafile=self.directory / "ca.crt")
        self.tls.load_cert_chain(self.directory / "app.crt", self.directory / "app.key")
        self.tls.set_alpn_protocols(["h2"] if "etcd" in self.setup.ports else [])

    def _url(self, port: int) -> str:
        return f"{'https' if self.setup.has_tls else 'http'}://127.0.0.1:{port}"

    def _raftkv(self, node: int) -> list[str]:
        peers = (f"{n}=127.0.0.1:{ports['native']}/127.0.0.1:{ports['peer']}" for n, ports in enumerate(self.members))
        flags = [f"--id={node}", f"--data=data-{node}", f"--peers={','.join(peers)}", *self.setup.settings]
        flags += [f"--listen-{name}=127.0.0.1:{self.members[node][name]}" for name in ("admin", *self.setup.ports)]
        flags += ["--tls-ca=ca.crt", "--tls-cert=node.crt", "--tls-key=node.key"] * self.setup.has_tls
        return [self.program, "serve", *flags]

    def _etcd(self, node: int) -> list[str]:
        client, peer = (self._url(self.members[node][name]) for name in ("etcd", "peer"))
        peers = (f"{n}={self._url(ports['peer'])}" for n, ports in enumerate(self.members))
        flags = [f"--name={node}", f"--data-dir=data-{node}", f"--initial-cluster={','.join(peers)}"]
        flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
        flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        if self.setup.has_tls:
            tls = "trusted-ca-file=ca.crt", "cert-file=node.crt", "key-file=node.key", "client-cert-auth"
            flags += [f"--{side}{flag}" for side in ("", "peer-") for flag in tls]
        return ["etcd", *flags, "--log-level=error"]

    def _redis(self, node: int) -> list[str]:
        port = self.members[node]["redis"]
        tls = f"0 --tls-port {port} --tls-ca-cert-file ca.crt --tls-cert-file node.crt --tls-key-file node.key"
        flags = f"--bind 127.0.0.1 --appendonly yes --appendfsync always --port {tls if self.setup.has_tls else port}"
        # A rewrite of the log would run in a child, whose CPU time is not counted.
        return ["redis-server", *flags.split(), "--save", "", "--auto-aof-rewrite-percentage", "0"]


LIBC = ctypes.CDLL(None)


def cpu_seconds_of(pid: int) -> float:
    """Reads a process's CPU clock, which has nanoseconds and includes the threads that have ended."""
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise Refused(f"the server with process id {pid} has exited")
    return time.clock_gettime(clock.value)
