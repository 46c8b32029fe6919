"""Counts the caches that a running kube-apiserver rebuilds after a restart of etcd, and after each move.

The cluster moves in and back twice.

    caches.py RAFTKV BASE_PORT

KUBE_BIN names the folder of kube-apiserver, and ETCD may name etcd's program. Everything listens on loopback.
"""

import http.client
import json
import os
import re
import secrets
import signal
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from etcd_members import Members
from support import run, until

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
NEW_OBJECT = {"metadata": {"generateName": "written-"}}


class ApiServer:
    """Runs during a `with` block."""

    def __init__(self, work: Path, port: int, endpoints: list[str]) -> None:
        self.port = port
        self.token = secrets.token_hex(16)
        (work / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        run("openssl", "genrsa", "-out", work / "key", 2048)
        flags = {
            "etcd-servers": ",".join(f"http://{endpoint}" for endpoint in endpoints),
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": port,
            "endpoint-reconciler-type": "none",
            "cert-dir": work / "certificates",
            "token-auth-file": work / "tokens",
            "service-cluster-ip-range": "10.0.0.0/24",
            "service-account-issuer": "https://127.0.0.1",
            "service-account-key-file": work / "key",
            "service-account-signing-key-file": work / "key",
        }
        command = [f"{os.environ['KUBE_BIN']}/kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())]
        with (work / "kube-apiserver.log").open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def __enter__(self) -> "ApiServer":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def call(self, path: str, body: object = None) -> str:
        """A failure is an AssertionError, so that `until` repeats the call."""
        # kube-apiserver signs its own certificate.
        tls = ssl._create_unverified_context()
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        try:
            with closing(http.client.HTTPSConnection("127.0.0.1", self.port, context=tls, timeout=90)) as connection:
                connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
                response = connection.getresponse()
                text = response.read().decode()
        except OSError as error:
            raise AssertionError(error) from error
        assert response.status < 300, text
        return text

    def write(self) -> None:
        until("a write", lambda: self.call(CONFIG_MAPS, NEW_OBJECT), 300, interval=1)

    def check_frozen(self) -> None:
        """A refused write must leave the server ready, and reading from the members."""
        for _ in range(10):
            try:
                self.call(CONFIG_MAPS, NEW_OBJECT)
            except AssertionError as refusal:
                assert "frozen for a move back" in str(refusal), refusal
            else:
                raise AssertionError("a frozen cluster has accepted a write")
            self.call("/api/v1/namespaces/default")
            self.call("/readyz")

    def builds(self) -> dict[str, str]:
        """Returns how often each cache has been built."""
        series = r"^apiserver_watch_cache_initializations_total(\S+) (\S+)"
        return dict(re.findall(series, self.call("/metrics"), re.M))


def count_rebuilt(server: ApiServer, members: Members, outage: Callable[[], None]) -> int:
    """Waits until every cache has a watch again, which is either its old one or that of a new list."""

    def await_watches() -> None:
        caches = len(server.builds())
        until("each cache has a watch", lambda: members.open_watches() >= caches, 300, interval=1)

    await_watches()
    # The other caches get no event for this write, so their watches resume from before it.
    server.write()
    before = server.builds()
    outage()
    server.write()
    await_watches()
    return len(server.builds().items() - before.items())


def main(raftkv: str, work: Path, port: int) -> None:
    with Members(raftkv, work, port) as members:

        def restart() -> None:
            members.kill()
            members.start_etcd()

        def move_back() -> None:
            members.freeze_raftkv()
            server.check_frozen()
            members.swap_back()

        members.start_etcd()
        with ApiServer(work, port + 80, members.endpoints) as server:
            until("the API server is ready", lambda: server.call("/readyz"), 600, interval=1)
            caches = len(server.builds())
            assert caches, "kube-apiserver reports no cache"
            by_restart = count_rebuilt(server, members, restart)
            by_moves = [count_rebuilt(server, members, move) for move in [members.move_in, move_back] * 2]
    print(f"of {caches} caches, {by_restart} were rebuilt after a restart of etcd, and {by_moves} after the moves")
    assert max(by_moves) <= by_restart


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory() as directory:
        main(sys.argv[1], Path(directory), int(sys.argv[2]))
