"""Minimal clients of the ports. Each call waits for its whole reply, and raises `Refused` unless it succeeds.

They have no thread and decode only what a row asks for, so that a call's latency is mostly the server's.
"""
import base64
import functools
import http.client
import itertools
import json
import socket
import struct
from collections.abc import Iterable, Iterator
from io import BufferedReader

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = 4
FRAME_BYTES = 16384
DEFAULT_WINDOW = 65535
LARGEST_WINDOW = 2**31 - 1
HELLO, WRITE, GET, SCAN, WATCH, EVENTS = 0x01, 0x10, 0x20, 0x21, 0x24, 0x81
TIMEOUT_S = 30


class Refused(Exception):
    pass


def connect(port: int | socket.socket) -> tuple[socket.socket, BufferedReader]:
    """Takes a port on loopback, or a socket that is already connected to one."""
    connection = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S) if isinstance(port, int) else port
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection, connection.makefile("rb")


def varint(number: int) -> bytes:
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*out, number])


def field(number: int, value: bytes | int) -> bytes:
    """Encodes a field of a protobuf message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def decode(message: bytes) -> Iterator[tuple[int, bytes | int]]:
    """Yields the number and the value of each field."""
    at = 0

    def number() -> int:
        nonlocal at
        value = shift = 0
        while True:
            value |= (message[at] & 0x7F) << shift
            at, shift = at + 1, shift + 7
            if message[at - 1] < 0x80:
                return value

    while at < len(message):
        tag, value = number(), number()
        if tag & 7 == 2:
            at += value
        yield tag >> 3, message[at - value : at] if tag & 7 == 2 else value


def fields(message: bytes, wanted: int) -> Iterator[bytes]:
    return (value for number, value in decode(message) if number == wanted and isinstance(value, bytes))


def integer(message: bytes, wanted: int) -> int:
    """Returns the first number in this field, or protobuf's default."""
    return next((value for number, value in decode(message) if number == wanted and isinstance(value, int)), 0)


def revision(reply: bytes) -> int:
    return integer(next(fields(reply, 1)), 3)


class Etcd:
    """A gRPC connection with one call or stream at a time."""

    def __init__(self, port: int | socket.socket, token: bytes = b"") -> None:
        self.socket, self.input = connect(port)
        self.streams = itertools.count(1, 2)
        self.stream = 0
        self.windows = {0: DEFAULT_WINDOW}
        self.initial_window = DEFAULT_WINDOW
        self.data = bytearray()
        self.received = 0
        self.unsent = b""
        self.trailers: bytes | None = None
        self.token = token
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self._send(SETTINGS, 0, 0, struct.pack("!HI", 4, LARGEST_WINDOW))
        self._send(WINDOW_UPDATE, 0, 0, struct.pack("!I", LARGEST_WINDOW - DEFAULT_WINDOW))
        self._receive()

    def _send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.unsent += len(payload).to_bytes(3, "big") + struct.pack("!BBI", kind, flags, stream) + payload
        # A call's headers share a packet with its message, as they do in gRPC's libraries.
        if kind != HEADERS:
            self.socket.sendall(self.unsent)
            self.unsent = b""

    def _receive(self) -> None:
        head = self.input.read(9)
        if len(head) < 9:
            raise Refused("the server has closed the connection")
        high, low, kind, flags, stream = struct.unpack("!BHBBI", head)
        payload = self.input.read(high << 16 | low)
        if kind == DATA:
            # The connection's window would run out after 2 GiB of replies.
            self.received += len(payload)
            if self.received > LARGEST_WINDOW // 2:
                self._send(WINDOW_UPDATE, 0, 0, struct.pack("!I", self.received))
                self.received = 0
            self.data += payload
        elif kind == HEADERS and flags & END_STREAM and stream == self.stream:
            self.trailers = payload
        elif kind == WINDOW_UPDATE and stream in self.windows:
            self.windows[stream] += int.from_bytes(payload, "big")
        elif kind == SETTINGS and not flags & ACK:
            self.initial_window = dict(struct.iter_unpack("!HI", payload)).get(4, self.initial_window)
            self._send(SETTINGS, ACK, 0, b"")
        elif kind == PING and not flags & ACK:
            self._send(PING, ACK, 0, payload)
        elif kind == GOAWAY or kind == RST_STREAM and stream == self.stream:
            raise Refused(self.trailers or payload)

    def open(self, method: str) -> None:
        self.stream, self.trailers = next(self.streams), None
        self.windows = {0: self.windows[0], self.stream: self.initial_window}
        path = (f"/{method}" if "." in method else f"/etcdserverpb.{method}").encode()
        headers = bytes([0x83, 0x86, 0x04, len(path)]) + path + b"\x01\x04etcd\x0f\x10\x10application/grpc"
        if self.token:
            headers += b"\x00\x05token" + bytes([len(self.token)]) + self.token
        self._send(HEADERS, END_HEADERS, self.stream, headers)

    def send(self, messages: Iterable[bytes], is_last: bool = False) -> None:
        data = b"".join(struct.pack("!BI", 0, len(message)) + message for message in messages)
        sent = 0
        while sent < len(data):
            size = min(len(data) - sent, FRAME_BYTES, *self.windows.values())
            if size <= 0:
                self._receive()
                continue
            sent += size
            self._send(DATA, END_STREAM if is_last and sent == len(data) else 0, self.stream, data[sent - size : sent])
            self.windows = {number: window - size for number, window in self.windows.items()}

    def next(self) -> bytes:
        while len(self.data) < (end := 5 + int.from_bytes(self.data[1:5], "big")):
            if self.trailers is not None:
                raise Refused(self.trailers)
            self._receive()
        message = bytes(self.data[5:end])
        del self.data[:end]
        return message

    def await_events(self, count: int) -> None:
        """Reads a watch stream until it has delivered this many events."""
        while count > 0:
            count -= sum(1 for _ in fields(self.next(), 11))

    def begin(self, method: str, request: bytes) -> None:
        self.open(method)
        self.send([request], is_last=True)

    def finish(self) -> bytes:
        """Returns all messages of the call that `begin` has sent, joined."""
        messages = [self.next()]
        while self.data or self.trailers is None:
            if self.data:
                messages.append(self.next())
            else:
                self._receive()
        return b"".join(messages)

    def call(self, method: str, request: bytes = b"") -> bytes:
        self.begin(method, request)
        return self.finish()


def base64_of(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Gateway:
    """A connection to etcd's JSON gateway. Bytes in a request are sent in base64."""

    def __init__(self, port: int) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)

    def open(self, path: str, **request: object) -> http.client.HTTPResponse:
        self.connection.request("POST", f"/v3/{path}", json.dumps(request, default=base64_of).encode())
        response = self.connection.getresponse()
        if response.status != 200:
            raise Refused(response.read(200))
        return response

    def call(self, path: str, **request: object) -> bytes:
        return self.open(path, **request).read()


def _crc_of_byte(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    return byte


CRC_TABLE = [_crc_of_byte(byte) for byte in range(256)]


# A row repeats its commands, and this loop takes longer than the server does.
@functools.lru_cache(maxsize=4096)
def crc32c(data: bytes, crc: int = 0) -> int:
    state = crc ^ 0xFFFFFFFF
    for byte in data:
        state = CRC_TABLE[(state ^ byte) & 0xFF] ^ state >> 8
    return state ^ 0xFFFFFFFF


def sized(data: bytes) -> bytes:
    return struct.pack("<I", len(data)) + data


def update(name: bytes, value: bytes = b"v") -> bytes:
    return struct.pack("<B3xII", 2, len(name), len(value)) + name + value


def step(kind: int, name: bytes, value: bytes = b"", lease: int = 0) -> bytes:
    return struct.pack("<BB2xII8xQ", kind, 3 if lease else 0, len(name), len(value), lease) + name + value


def arguments(conditions: list[bytes], steps: list[bytes]) -> bytes:
    return struct.pack("<HH4x", len(conditions), len(steps)) + b"".join(conditions + steps)


def command(kind: int, conditions: list[bytes], steps: list[bytes]) -> bytes:
    """Kind 22 is a transaction with ranges or nesting, and 11 any other."""
    return struct.pack("<B3xI4x", kind, len(steps)) + arguments(conditions, steps)


class Native:
    """A connection of the native protocol, which protocol/spec describes."""

    def __init__(self, port: int | socket.socket) -> None:
        self.socket, self.input = connect(port)
        self.requests = itertools.count(1)
        self._send(HELLO, b"RAFTKV\r\n" + struct.pack("<HHIB3xIQQI", 1, 1, 0, 1, 0, 0, 0, 0))
        self._receive()

    def _send(self, kind: int, head: bytes, rest: bytes = b"") -> None:
        length = 12 + len(head) + len(rest)
        covered = struct.pack("<IB3x", 8 + len(head), kind) + head
        self.socket.sendall(struct.pack("<II", length, crc32c(covered, length)) + covered + rest)

    def _receive(self) -> tuple[int, bytes]:
        frame = self.input.read(int.from_bytes(self.input.read(4), "little"))
        if not frame:
            raise Refused("the server has closed the connection")
        return frame[8], frame[12:]

    def send(self, kind: int, arguments: bytes, command: bytes = b"", is_local: bool = False) -> None:
        self._send(kind, struct.pack("<Q16xIxB2x", next(self.requests), 0, is_local) + arguments, command)

    def call(self, kind: int, arguments: bytes, command: bytes = b"", is_local: bool = False) -> bytes:
        """Returns the reply's body."""
        self.send(kind, arguments, command, is_local)
        return self.finish()

    def finish(self) -> bytes:
        reply = self._receive()[1]
        status, reason = struct.unpack_from("<HH", reply, 8)
        if status not in (200, 201):
            raise Refused(f"{status}/{reason} {reply[24:200]!r}")
        return reply[24:]

    def write(self, command: bytes) -> bytes:
        self.begin_write(command)
        return self.finish()

    def begin_write(self, command: bytes) -> None:
        self.send(WRITE, struct.pack("<I", crc32c(command)), command)

    def await_events(self, count: int, counts_frames: bool = False) -> None:
        while count > 0:
            kind, payload = self._receive()
            if kind != EVENTS:
                raise Refused(payload[:200])
            count -= 1 if counts_frames else struct.unpack_from("<I", payload, 20)[0]


def resp(*commands: list[bytes]) -> bytes:
    """Encodes a pipeline of Redis commands."""
    return b"".join(
        b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in command)
        for command in commands
    )


class Redis:
    def __init__(self, port: int | socket.socket) -> None:
        self.socket, self.input = connect(port)

    def reply(self) -> object:
        """Returns bytes, a number, None or a list of those."""
        line = self.input.readline()
        kind, text = line[:1], line[1:-2]
        if kind in (b"-", b"") or line == b"*-1\r\n":
            raise Refused(line)
        if kind == b"$":
            return self.input.read(int(text) + 2)[:-2] if int(text) >= 0 else None
        if kind == b"*":
            return [self.reply() for _ in range(int(text))]
        return int(text) if kind == b":" else text

    def call(self, *commands: list[bytes]) -> object:
        """Returns the reply to the last command."""
        self.socket.sendall(resp(*commands))
        return [self.reply() for _ in commands][-1]
