"""The client libraries, each wrapped in a small program in drivers/, so that the checks are written once for all languages.

A driver reads lines of `[operation, argument...]`, calls its library, and answers `{"result": ...}` or `{"error": "..."}`.
"""

import json
import os
import select
import subprocess
import sys
import tempfile
from typing import NamedTuple

from servers import INSTALLED, TESTS
from wire import HOST, PATIENCE

MODES = ("plain", "cluster", "sentinel")
INTERPRETERS = {".py": sys.executable, ".js": "node", ".rb": "ruby", ".php": "php"}


class Library(NamedTuple):
    name: str
    driver: str
    modes: tuple = MODES
    protocols: tuple = (2, 3)
    in_gate: bool = True
    packages: str = "requirements"


LIBRARIES = [
    Library("redis-py", "redis_py.py"),
    Library("redis-py-5", "redis_py.py", packages="requirements-old", in_gate=False),
    Library("valkey-py", "redis_py.py", in_gate=False),
    Library("valkey-glide", "valkey_glide.py", modes=("plain", "cluster")),
    Library("node-redis", "node_redis.js"),
    Library("ioredis", "ioredis.js"),
    Library("redis-rb", "redis_rb.rb", in_gate=False),
    Library("redis-rb-4", "redis_rb.rb", protocols=(2,), in_gate=False),
    Library("go-redis", "go_redis.go", in_gate=False),
    Library("redigo", "redigo.go", modes=("plain",), protocols=(2,), in_gate=False),
    Library("phpredis", "phpredis.php", modes=("plain", "cluster"), protocols=(2,), in_gate=False),
]


class ClientError(Exception):
    """An error that the library passed to the application."""


class Driver:
    def __init__(self, library):
        self.library = library
        program = TESTS / "drivers" / library.driver
        environment = {**os.environ, "PYTHONPATH": str(INSTALLED / library.packages)}
        command = [INSTALLED / program.stem] if program.suffix == ".go" else [INTERPRETERS[program.suffix], program, library.name]
        self.log = tempfile.TemporaryFile("w+")
        self.child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log, bufsize=1, encoding="utf-8", env=environment)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.kill()
        self.child.wait()
        self.log.close()

    def __call__(self, operation, *arguments):
        print(json.dumps([operation, *arguments]), file=self.child.stdin)
        assert select.select([self.child.stdout], [], [], PATIENCE)[0], f"{self.library.name} hangs in {operation}"
        line = self.child.stdout.readline()
        if not line:
            self.log.seek(0)
            raise AssertionError(f"{self.library.name} ended in {operation}: {self.log.read()[-2000:]}")
        answer = json.loads(line)
        if "error" in answer:
            raise ClientError(f"{operation}: {answer['error']}")
        return answer.get("result")

    def connect(self, cluster, nodes, mode, protocol, user=None, password=None, db=0):
        ports = [cluster.port(node, mode) for node in nodes]
        self("connect", dict(host=HOST, ports=ports, mode=mode, protocol=protocol, user=user, password=password, db=db, ca=cluster.ca))
