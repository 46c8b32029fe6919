"""Counts the caches that a running kube-apiserver rebuilds after a restart of etcd, and after the move.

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

from clients import http_get
from etcd_members import Members
from support import run, until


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
        body = {"metadata": {"generateName": "written-"}}
        until("a write", lambda: self.call("/api/v1/namespaces/default/configmaps", body), 300, interval=1)

    def builds(self) -> dict[str, str]:
        """Returns how often each cache has been built."""
        series = r"^apiserver_watch_cache_initializations_total(\S+) (\S+)"
        return dict(re.findall(series, self.call("/metrics"), re.M))


def open_watches(members: Members) -> float:
    pages = "".join(http_get(f"http://{endpoint}/metrics", 30)[1] for endpoint in members.endpoints)
    of_raftkv = re.findall(r"^raftkv_watches_open (\S+)", pages, re.M)
    return sum(map(float, of_raftkv or re.findall(r"^etcd_debugging_mvcc_watcher_total (\S+)", pages, re.M)))


def count_rebuilt(server: ApiServer, members: Members, outage: Callable[[], None]) -> int:
    """Waits until every cache has a watch again, which is either its old one or that of a new list."""

    def await_watches() -> None:
        caches = len(server.builds())
        until("each cache has a watch", lambda: open_watches(members) >= caches, 300, interval=1)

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

        def move() -> None:
            members.move("freeze", "--yes", "--timeout=60s")
            members.kill()
            members.start_raftkv()
            members.wait_until_serving()

        members.start_etcd()
        with ApiServer(work, port + 80, members.endpoints) as server:
            until("the API server is ready", lambda: server.call("/readyz"), 600, interval=1)
            caches = len(server.builds())
            assert caches, "kube-apiserver reports no cache"
            by_restart = count_rebuilt(server, members, restart)
            by_move = count_rebuilt(server, members, move)
    print(f"of {caches} caches, {by_restart} were rebuilt after a restart of etcd, and {by_move} after the move")
    assert by_move <= by_restart


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory() as directory:
        main(sys.argv[1], Path(directory), int(sys.argv[2]))
