"""A minimal RESP connection. Unlike the libraries, it keeps the type of each reply and never repeats a command."""

import socket
from typing import NamedTuple

HOST = "127.0.0.1"
# Seconds after which a wait counts as a hang.
PATIENCE = 60


class Reply(NamedTuple):
    """The type byte and the value: bytes, an integer, a list of replies (maps are flat) or None."""

    kind: str
    value: object

    def __repr__(self):
        return f"{self.kind}{self.value!r}"


def encode(commands):
    parts = []
    for command in commands:
        parts.append(b"*%d\r\n" % len(command))
        for word in command:
            word = word if isinstance(word, bytes) else str(word).encode()
            parts.append(b"$%d\r\n%s\r\n" % (len(word), word))
    return b"".join(parts)


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection((HOST, port), PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.input.close()
        self.socket.close()

    def call(self, *command):
        self.send(encode([command]))
        return self.read()

    def send(self, data):
        self.socket.sendall(data)

    def read(self):
        line = self.input.readline()
        if not line:
            raise ConnectionError("the server closed the connection")
        assert line.endswith(b"\r\n"), line
        kind, rest = chr(line[0]), line[1:-2]
        if kind in "+-,#":
            return Reply(kind, rest)
        if kind == ":":
            return Reply(kind, int(rest))
        if kind == "_" or rest == b"-1":
            return Reply(kind, None)
        if kind in "$=":
            data = self.input.read(int(rest) + 2)
            assert data.endswith(b"\r\n"), data
            return Reply(kind, data[:-2])
        assert kind in "*%~>", line
        return Reply(kind, [self.read() for _ in range(int(rest) * (2 if kind == "%" else 1))])
