"""Watch clients on plain sockets, so that one script can have thousands, and can stop reading any of them."""

import base64
import functools
import json
import socket
import struct
import sys
from collections.abc import Iterator
from dataclasses import dataclass

from common import fail
from gateway import decode, prefix_range

PREFIX = "flags/"
TIMEOUT_S = 60
# Most clients get the same message, so it is parsed only once.
parsed_once = functools.lru_cache(maxsize=64)


@dataclass(frozen=True)
class Put:
    revision: int
    key: str
    value: str


class Client:
    """A watch of `PREFIX` with its own connection. The prefix must be empty at its start."""

    name: str

    def __init__(self, port: int, will_stall: bool) -> None:
        self.will_stall = will_stall
        self.is_watching = False
        self.has_ended = False
        # The number of puts that it has received.
        self.puts = 0
        self._input = bytearray()

        self.socket = socket.socket()
        self.socket.settimeout(TIMEOUT_S)
        if will_stall:
            # With the segments of loopback, the kernel would buffer megabytes for each client in the member's place.
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * 1024)
        self.socket.connect(("127.0.0.1", port))
        self.socket.sendall(self._request())
        self.socket.setblocking(False)

    def receive(self) -> list[Put]:
        try:
            received = self.socket.recv(256 * 1024)
        except ConnectionResetError:
            received = b""
        self.has_ended = not received
        self._input += received
        return list(self._decode())

    def _request(self) -> bytes:
        raise NotImplementedError

    def _decode(self) -> Iterator[Put]:
        raise NotImplementedError

    def _end(self, reason: bytes) -> None:
        print(f"  the member ended a stream: {reason[:200]!r}", file=sys.stderr)
        self.has_ended = True


class Chunked(Client):
    """A response over HTTP/1.1, whose messages end with `separator`."""

    separator: bytes

    def __init__(self, port: int, will_stall: bool) -> None:
        super().__init__(port, will_stall)
        self._has_head = False
        self._text = bytearray()

    def _decode(self) -> Iterator[Put]:
        if not self._has_head:
            head, separator, body = self._input.partition(b"\r\n\r\n")
            if not separator:
                return
            if not head.startswith(b"HTTP/1.1 200"):
                fail(f"a stream was refused: {self._input.decode(errors='replace')}")
            self._has_head, self._input = True, body

        searched = max(0, len(self._text) - 1)
        self._decode_chunks()
        while (end := self._text.find(self.separator, searched)) >= 0:
            message = bytes(self._text[:end])
            del self._text[: end + len(self.separator)]
            searched = 0
            yield from self._handle(message)

    def _decode_chunks(self) -> None:
        while (size_end := self._input.find(b"\r\n")) >= 0:
            end = size_end + 2 + int(self._input[:size_end], 16)
            if len(self._input) < end + 2:
                return
            self._text += self._input[size_end + 2 : end]
            del self._input[: end + 2]

    def _handle(self, message: bytes) -> list[Put]:
        raise NotImplementedError


class V1(Chunked):
    name = "/v1"
    separator = b"\n\n"

    def _request(self) -> bytes:
        return f"GET /v1/watch?prefix={PREFIX} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()

    def _handle(self, message: bytes) -> list[Put]:
        fields = dict(line.split(b": ", 1) for line in message.split(b"\n"))
        match fields.get(b"event"):
            case b"change":
                return puts_of_event(fields[b"data"])
            case b"ready":
                self.is_watching = True
            case b"end":
                self._end(fields[b"data"])
            case b"reset" if not self.is_watching:
                pass
            case b"heartbeat" | None:
                pass
            case _:
                fail(f"a stream got a wrong event: {message[:200]!r}")
        return []


@parsed_once
def puts_of_event(data: bytes) -> list[Put]:
    event = json.loads(data)
    return [Put(event["revision"], change["key"], change["value"]) for change in event["changes"]]


class Gateway(Chunked):
    name = "gateway"
    separator = b"\n"

    def _request(self) -> bytes:
        body = json.dumps({"create_request": prefix_range(PREFIX)})
        return f"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()

    def _handle(self, message: bytes) -> list[Put]:
        if not message.startswith(b'{"result"'):
            self._end(message)
            return []
        self.is_watching = True
        return puts_of_line(message)


@parsed_once
def puts_of_line(line: bytes) -> list[Put]:
    records = (event["kv"] for event in json.loads(line)["result"].get("events", []))
    return [Put(int(kv["mod_revision"]), decode(kv["key"]), decode(kv["value"])) for kv in records]


class Grpc(Client):
    """Its windows never close, so it stalls like a frozen process, with full sockets."""

    name = "gRPC"
    # From RFC 9113.
    DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
    ACK, END_STREAM, END_HEADERS, INITIAL_WINDOW_SIZE = 1, 1, 4, 4
    WINDOW_BYTES = 1 << 30

    def __init__(self, port: int, will_stall: bool) -> None:
        super().__init__(port, will_stall)
        self._messages = bytearray()

    def _request(self) -> bytes:
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":path": "/etcdserverpb.Watch/Watch",
            ":authority": "localhost",
            "content-type": "application/grpc",
        }
        block = b"".join(b"\0" + counted(name.encode()) + counted(value.encode()) for name, value in headers.items())
        keys = {name: counted(base64.b64decode(key)) for name, key in prefix_range(PREFIX).items()}
        create = b"\x0a" + counted(b"\x0a" + keys["key"] + b"\x12" + keys["range_end"])
        return b"".join(
            [
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
                frame(self.SETTINGS, 0, 0, struct.pack(">HI", self.INITIAL_WINDOW_SIZE, self.WINDOW_BYTES)),
                frame(self.WINDOW_UPDATE, 0, 0, self.WINDOW_BYTES.to_bytes(4)),
                frame(self.HEADERS, self.END_HEADERS, 1, block),
                frame(self.DATA, 0, 1, len(create).to_bytes(5) + create),
            ]
        )

    def _decode(self) -> Iterator[Put]:
        while len(self._input) >= (end := 9 + int.from_bytes(self._input[:3])):
            kind, flags, payload = self._input[3], self._input[4], bytes(self._input[9:end])
            del self._input[:end]
            if kind == self.DATA:
                self._messages += payload
            elif kind in (self.SETTINGS, self.PING) and not flags & self.ACK:
                self.socket.sendall(frame(kind, self.ACK, 0, payload if kind == self.PING else b""))
            elif kind in (self.RST_STREAM, self.GOAWAY) or (kind == self.HEADERS and flags & self.END_STREAM):
                self._end(payload)
        while len(self._messages) >= (end := 5 + int.from_bytes(self._messages[1:5])):
            self.is_watching = True
            yield from puts_of_response(bytes(self._messages[5:end]))
            del self._messages[:end]


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def counted(content: bytes) -> bytes:
    """Below 127 bytes, HPACK and protobuf write a length alike."""
    return bytes([len(content)]) + content


@parsed_once
def puts_of_response(response: bytes) -> list[Put]:
    events, kv, key, mod_revision, value = 11, 2, 1, 3, 5
    records = (dict(fields_of(dict(fields_of(event))[kv])) for field, event in fields_of(response) if field == events)
    return [Put(int(record[mod_revision]), record[key].decode(), record[value].decode()) for record in records]


def fields_of(message: bytes) -> Iterator[tuple[int, bytes]]:
    """The fields of a protobuf message. A number comes as its digits."""
    at = 0

    def varint() -> int:
        nonlocal at
        first = at
        while message[at] & 0x80:
            at += 1
        at += 1
        return sum((byte & 0x7F) << (7 * place) for place, byte in enumerate(message[first:at]))

    while at < len(message):
        (field, wire_type), number = divmod(varint(), 8), varint()
        if wire_type == 0:
            yield field, str(number).encode()
        else:
            yield field, message[at : at + number]
            at += number


KINDS: dict[str, type[Client]] = {"v1": V1, "grpc": Grpc, "gateway": Gateway}
