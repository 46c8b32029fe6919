"""The members of raftkv or etcd on the hosts. Their logs are in the working directory."""
import abc
import json
import os
import signal
import socket
import ssl
import struct
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import ports
from bucket import LATENCY_S, Bucket
from hosts import ROOT, Network, name, volume, within

NATIVE_PORT = 7400
PEER_PORT = 7401
REDIS_PORT = 7403
ETCD_PORT = 7405
PKI = ROOT / "pki"
ARCHIVE = ROOT / "archive"
# `struct.error` is the end of a connection.
ERRORS = (OSError, struct.error, ports.Refused)
# A member that has failed again and again gets its vote back after up to 64 election timeouts.
ARMING_S_MAX = 90


class Failure(Exception):
    """The trial cannot go on."""


def await_that(condition: Callable[[], object], what: str, limit_s: float = 30, rest_s: float = 0.05) -> None:
    deadline = time.monotonic() + limit_s
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited {limit_s:.0f} s in vain until {what}")
        time.sleep(rest_s)


class Cluster(abc.ABC):
    def __init__(self, network: Network) -> None:
        self.network = network
        self.hosts = network.hosts
        self.members: dict[int, subprocess.Popen[bytes]] = {}

    @abc.abstractmethod
    def command(self, host: int) -> list[str]: ...

    def start(self, host: int) -> None:
        with open(f"{name(host)}.log", "ab") as log:
            command = within(host) + self.command(host)
            self.members[host] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def connect(self, host: int, port: int, user: str, timeout_s: float) -> socket.socket:
        return socket.create_connection((name(host), port), timeout_s)


class Etcd(Cluster):
    def command(self, host: int) -> list[str]:
        flags = {
            "name": name(host),
            "data-dir": volume(host) / "data",
            "listen-client-urls": f"http://0.0.0.0:{ETCD_PORT}",
            "advertise-client-urls": f"http://{name(host)}:{ETCD_PORT}",
            "listen-peer-urls": f"http://0.0.0.0:{PEER_PORT}",
            "initial-advertise-peer-urls": f"http://{name(host)}:{PEER_PORT}",
            "initial-cluster": ",".join(f"{name(peer)}=http://{name(peer)}:{PEER_PORT}" for peer in self.hosts),
            # This is the default from version 3.5 on. Without it, each member that returns forces an election.
            "pre-vote": "true",
        }
        return ["etcd", *(f"--{flag}={value}" for flag, value in flags.items())]


class Raftkv(Cluster):
    def __init__(self, network: Network, program: str, bucket: Bucket | None) -> None:
        super().__init__(network)
        self.program = program
        # Only a pair has a bucket, which is its witness.
        self.bucket = bucket
        self.priorities = [50 for _ in self.hosts]
        self.claim_after = "never"

    def settings(self, host: int) -> dict[str, object]:
        return {
            "id": host,
            "data": str(volume(host) / "data"),
            "peers": [f"{peer}={name(peer)}:{NATIVE_PORT}/{name(peer)}:{PEER_PORT}" for peer in self.hosts],
            "listen-etcd": f"{name(host)}:{ETCD_PORT}",
            "listen-redis": f"{name(host)}:{REDIS_PORT}",
            "leader-priority": self.priorities[host],
            "witness-claim-after": self.claim_after,
            **self.security_settings(host),
            **({"witness-credentials": str(self.bucket.credentials)} if self.bucket else {}),
        }

    def security_settings(self, host: int) -> dict[str, object]:
        return {"insecure": True}

    def _write_settings(self, host: int) -> Path:
        file = ROOT / f"{name(host)}.toml"
        file.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in self.settings(host).items()))
        return file

    def command(self, host: int) -> list[str]:
        return [self.program, "serve", f"--config={self._write_settings(host)}"]

    def set_priority(self, host: int, priority: int) -> None:
        self.priorities[host] = priority
        self._write_settings(host)
        self.members[host].send_signal(signal.SIGHUP)

    def environment(self, user: str, hosts: Sequence[int] = ()) -> dict[str, str]:
        """Returns the variables of a native client, which tries the hosts in this order, or else all of them."""
        endpoints = ",".join(f"{name(host)}:{NATIVE_PORT}" for host in hosts or self.hosts)
        return {**os.environ, "RAFTKV_ENDPOINTS": endpoints}

    def etcdctl_flags(self, host: int) -> list[str]:
        return [f"--endpoints=http://{name(host)}:{ETCD_PORT}"]

    def administer(self, *arguments: str, may_fail: bool = False) -> None:
        command = [self.program, *arguments]
        done = subprocess.run(command, env=self.environment("admin"), capture_output=True, text=True)
        if done.returncode != 0 and not may_fail:
            raise Failure(f"`raftkv {' '.join(arguments)}` exits with {done.returncode}: {done.stdout}{done.stderr}")

    def set_witness(self) -> None:
        assert self.bucket
        # The command tests the store with hundreds of requests, so the latency begins after it.
        self.administer(*self.bucket.witness_set())
        self.bucket.latency_s = LATENCY_S
        self.await_armed()

    def await_armed(self) -> None:
        """Waits until the pair reports that either member could go on alone."""
        await_that(lambda: any(map(self._reports_armed, self.hosts)), "the pair can fail over", ARMING_S_MAX, 0.5)

    def _reports_armed(self, host: int) -> bool:
        diagnostics = struct.pack("<xB2x", 5) + ports.sized(b"witness?do=look")
        try:
            with self.connect(host, NATIVE_PORT, "admin", 5) as connection:
                report = json.loads(ports.Native(connection).call(ports.SCAN, diagnostics)[4:])
        except ERRORS:
            return False
        return bool(report["is_settled"]) and sum(node["can_take_over"] for node in report["nodes"].values()) == 2


class Production(Raftkv):
    """A cluster with TLS, users and an archive, as in docs/operating/production.md."""

    def __init__(self, network: Network, program: str, bucket: Bucket | None) -> None:
        super().__init__(network, program, bucket)
        self.administer("certificate", "new-authority", f"--dir={PKI}")
        for host in self.hosts:
            self.administer("certificate", "new", name(host), "--node", f"--dir={PKI}")
        self._contexts = {user: self._issue_certificate(user) for user in ("admin", "app")}

    def _issue_certificate(self, user: str) -> ssl.SSLContext:
        self.administer("certificate", "new", user, f"--dir={PKI}")
        context = ssl.create_default_context(cafile=PKI / "ca.crt")
        context.load_cert_chain(PKI / f"{user}.crt", PKI / f"{user}.key")
        return context

    def security_settings(self, host: int) -> dict[str, object]:
        own = PKI / name(host)
        return {"tls": "require", "tls-ca": f"{PKI}/ca.crt", "tls-cert": f"{own}.crt", "tls-key": f"{own}.key"}

    def environment(self, user: str, hosts: Sequence[int] = ()) -> dict[str, str]:
        access = {"RAFTKV_TLS_CA": f"{PKI}/ca.crt", "RAFTKV_TLS_CERT": f"{PKI}/{user}.crt"}
        return super().environment(user, hosts) | access

    def etcdctl_flags(self, host: int) -> list[str]:
        access = [f"--cacert={PKI}/ca.crt", f"--cert={PKI}/admin.crt", f"--key={PKI}/admin.key"]
        return [f"--endpoints=https://{name(host)}:{ETCD_PORT}", *access]

    def connect(self, host: int, port: int, user: str, timeout_s: float) -> socket.socket:
        plain = super().connect(host, port, user, timeout_s)
        return self._contexts[user].wrap_socket(plain, server_hostname=name(host))

    def add_users(self) -> None:
        # The fault `frozen` runs `move back`, which refuses a cluster with users unless etcd will find its `root`.
        for user, permissions in ("admin", "admin"), ("root", "admin"), ("app", "read,write"):
            self.administer("user", "add", user, "--no-password")
            self.administer("user", "grant", user, permissions, "")
        self.administer("user", "revoke", "default", "read,write", "")

    def start_archiver(self) -> None:
        with open("archiver.log", "ab") as log:
            command = [self.program, "archive", "run", str(ARCHIVE), "--every=1s"]
            self._archiver = subprocess.Popen(command, env=self.environment("admin"), stdout=log, stderr=log)
        await_that(lambda: any(ARCHIVE.rglob("*.zst")), "the archive has a backup")

    def check_archive(self) -> None:
        """Fails unless the archiver still runs and stores writes, and what it has stored is intact."""
        stored = set(ARCHIVE.rglob("*.zst"))
        self.administer("update", "last", "value")
        await_that(lambda: set(ARCHIVE.rglob("*.zst")) - stored, "the archive grows")
        self._archiver.terminate()
        self._archiver.wait()
        self.administer("archive", "verify", str(ARCHIVE))
