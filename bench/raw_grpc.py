"""Just enough of protobuf and gRPC to send several calls in one TCP write, which no client library promises."""
import socket
import struct
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

PATIENCE_SECONDS = 120
DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
FRAME_HEAD_BYTES, MESSAGE_HEAD_BYTES = 9, 5

# By field number. A value is an integer or bytes, as the message's schema has it.
Fields = dict[int, list[Any]]


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    return varint(tag << 3 | 2) + varint(len(value)) + value


def fields(message: bytes) -> Fields:
    at = 0
    found: Fields = defaultdict(list)

    def next_varint() -> int:
        nonlocal at
        number = shift = 0
        while True:
            at += 1
            number |= (message[at - 1] & 127) << shift
            shift += 7
            if message[at - 1] < 128:
                return number

    while at < len(message):
        key, number = next_varint(), next_varint()
        if key & 7 == 2:
            found[key >> 3].append(message[at:at + number])
            at += number
        else:
            found[key >> 3].append(number)
    return found


def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return len(body).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + body


class Connection:
    """A connection to a member on loopback. Headers are indexed from the second call of a method on."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        windows = frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30)) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + windows)
        self.input = b""
        self.last_stream = -1
        self.window = 65535
        self.table: list[tuple[bytes, bytes]] = []
        self.data: dict[int, bytes] = defaultdict(bytes)
        self.ended: set[int] = set()
        self.metadata: list[tuple[bytes, bytes]] = []

    def header(self, name: bytes, value: bytes) -> bytes:
        if (name, value) in self.table:
            return bytes([128 | 62 + self.table.index((name, value))])
        self.table.insert(0, (name, value))
        return bytes([64, len(name)]) + name + (bytes([len(value)]) if len(value) < 127 else b"\x7f" + varint(len(value) - 127)) + value

    def send(self, method: bytes, messages: Sequence[bytes], ends: bool = True) -> list[int]:
        """Begins a call for each message, in one write, and returns their streams."""
        while self.window < sum(len(message) + MESSAGE_HEAD_BYTES for message in messages):
            self.read()
        path = method if method.startswith(b"/") else b"/etcdserverpb." + method
        headers = [(b":path", path), (b":authority", b"localhost"),
                   (b"content-type", b"application/grpc"), (b"te", b"trailers"), *self.metadata]
        output, streams = b"", []
        for message in messages:
            self.last_stream += 2
            # POST and http, from the static table.
            output += frame(HEADERS, 4, self.last_stream, b"\x83\x86" + b"".join(self.header(*it) for it in headers))
            output += frame(DATA, ends, self.last_stream, struct.pack(">BI", 0, len(message)) + message)
            self.window -= len(message) + MESSAGE_HEAD_BYTES
            streams.append(self.last_stream)
        self.socket.sendall(output)
        return streams

    def read(self) -> None:
        more = self.socket.recv(1 << 20)
        if not more:
            raise OSError("a member closed its connection")
        data, at = self.input + more, 0
        while len(data) - at >= FRAME_HEAD_BYTES + (size := int.from_bytes(data[at:at + 3], "big")):
            kind, flags, stream = struct.unpack_from(">BBI", data, at + 3)
            at += FRAME_HEAD_BYTES + size
            body = data[at - size:at]
            if kind == DATA:
                self.data[stream] += body
            elif kind == RST_STREAM or (kind == HEADERS and flags & 1):
                self.ended.add(stream)
            elif kind in (SETTINGS, PING) and not flags & 1:
                self.socket.sendall(frame(kind, 1, 0, body if kind == PING else b""))
            elif kind == WINDOW_UPDATE and stream == 0:
                self.window += int.from_bytes(body, "big")
        self.input = data[at:]

    def message(self, stream: int) -> Fields:
        """The stream's next message."""
        while len(self.data[stream]) < (end := MESSAGE_HEAD_BYTES + int.from_bytes(self.data[stream][1:MESSAGE_HEAD_BYTES], "big")):
            if stream in self.ended:
                raise OSError("a call failed")
            self.read()
        message = self.data[stream][MESSAGE_HEAD_BYTES:end]
        self.data[stream] = self.data[stream][end:]
        return fields(message)

    def calls(self, method: bytes, messages: Sequence[bytes]) -> list[Fields]:
        streams = self.send(method, messages)
        while not self.ended.issuperset(streams):
            self.read()
        return [self.message(stream) for stream in streams]
