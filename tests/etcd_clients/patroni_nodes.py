"""Two nodes of Patroni with PostgreSQL, on loopback. If the caller is root, they run as the user postgres."""

import glob
import json
import os
import secrets
import shutil
import subprocess
import tempfile
import urllib.request
from pathlib import Path
from typing import Any

POSTGRES = sorted(glob.glob("/usr/lib/postgresql/*/bin"))[-1]
ACCOUNT: dict[str, Any] = {"user": "postgres", "group": "postgres", "extra_groups": []} if os.geteuid() == 0 else {}
WEB = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Nodes:
    """Uses four ports from `port` on. `etcd3` and `dcs` are the sections of these names in Patroni's settings."""

    def __init__(self, port: int, etcd3: object, dcs: object, program: str = "patroni") -> None:
        self.port = port
        self.etcd3 = etcd3
        self.dcs = dcs
        self.program = program
        self.scope = f"demo{secrets.token_hex(3)}"
        self.directory = Path(tempfile.mkdtemp(prefix="patroni-scenario-"))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        if ACCOUNT:
            shutil.chown(self.directory, "postgres")

    def start(self, node: int) -> None:
        settings = self.directory / f"n{node}.yml"
        settings.write_text(json.dumps(self._settings(node)))
        with self.log(node).open("ab") as log:
            command = [self.program, str(settings)]
            self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.directory, **ACCOUNT)

    def crash(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()
        stop = [f"{POSTGRES}/pg_ctl", "-D", f"n{node}", "stop", "-m", "immediate"]
        subprocess.run(stop, capture_output=True, cwd=self.directory, check=False, **ACCOUNT)

    def close(self) -> None:
        for node in list(self.processes):
            self.crash(node)

    def log(self, node: int) -> Path:
        return self.directory / f"n{node}.log"

    def rest(self, node: int, path: str, method: str = "GET", body: object = None) -> bytes | None:
        """Returns None after a failure."""
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(f"http://127.0.0.1:{self.port + node}{path}", data, method=method)
        try:
            return WEB.open(request, timeout=60).read() or b"ok"
        except OSError:
            return None

    def sql(self, node: int, text: str) -> str:
        """Returns an empty string after a failure."""
        command = [f"{POSTGRES}/psql", "-XAtq", "-h", "127.0.0.1", "-p", str(self.port + 2 + node), "-U", "postgres"]
        return subprocess.run([*command, "-c", text], capture_output=True, text=True, check=False).stdout.strip()

    def _settings(self, node: int) -> object:
        rest = f"127.0.0.1:{self.port + node}"
        postgres = f"127.0.0.1:{self.port + 2 + node}"
        return {
            "scope": self.scope,
            "name": f"n{node}",
            "etcd3": self.etcd3,
            "restapi": {"listen": rest, "connect_address": rest},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": self.dcs, "initdb": ["no-sync", {"auth": "trust"}]},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "data_dir": f"{self.directory}/n{node}",
                "bin_dir": POSTGRES,
                "pgpass": f"{self.directory}/pass{node}",
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "copy", "password": "copy"},
                },
                "parameters": {
                    "unix_socket_directories": str(self.directory),
                    "fsync": "off",
                    "shared_buffers": "16MB",
                },
            },
        }
