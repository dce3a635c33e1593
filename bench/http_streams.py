"""The memory of one member with many open streams of `/v1/watch`, and whether the streams deliver each change."""

import json
import random
import re
import selectors
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from common import Kvorum, fail, metrics
from gateway import Connection, encode

PREFIX = "flags/"
KEYS = 10
SMALL_BYTES = 100
LARGE_BYTES = 512 * 1024
SMALL_PER_SECOND = 5
LARGE_PER_SECOND = 2
# While large values change, only every 50th client reads.
READER_INTERVAL = 50
# More connections at once could overflow the member's listen queue.
OPENED_AT_ONCE = 100
TIMEOUT_S = 60


class Budgeted(Kvorum):
    def __init__(self, program: str, parent: str, budget_mib: int, streams: int) -> None:
        super().__init__(program, parent, 1)
        # A small budget lowers the default limit of connections below the number of streams.
        self.flags = [f"--memory-budget={budget_mib}MiB", f"--connections-max={streams + 1024}"]

    def command(self, n: int) -> list[str]:
        return [*super().command(n), *self.flags]


@dataclass(frozen=True)
class Phase:
    name: str
    changes: int
    readers: int
    # The readers that have received all changes on their first connection.
    complete: int
    # The readers whose stream has ended.
    ended: int
    # From the response to the last put until the slowest reader has that change. The wait ends after `TIMEOUT_S`.
    lag_s: float
    # The watchers that the member has at the end.
    open_streams: int
    peak_mib: float


class History:
    """The only writer of the store, so each revision is one known put."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.revision = int(connection.call("kv/range", {"key": encode(PREFIX)})["header"]["revision"])
        self.puts: dict[int, tuple[str, str]] = {}
        self.checked: dict[int, bytes] = {}

    def put(self, size: int) -> None:
        revision = self.revision + 1
        # A stream may deliver the change before the put returns.
        key, value = self.puts[revision] = f"{PREFIX}{revision % KEYS}", random.randbytes(size // 2).hex()
        response = self.connection.call("kv/put", {"key": encode(key), "value": encode(value)})
        if int(response["header"]["revision"]) != revision:
            fail(f"a put got revision {response['header']['revision']} instead of {revision}")
        self.revision = revision

    def present(self) -> dict[str, str]:
        return dict(self.puts.values())

    def check_change(self, revision: int, data: bytes) -> None:
        """Parses each event only once, so that the script keeps up with thousands of streams."""
        if self.checked.get(revision) == data:
            return
        event = json.loads(data)
        changes = [(change["key"], change.get("value")) for change in event["changes"]]
        if event["revision"] != revision or changes != [self.puts.get(revision)]:
            fail(f"a stream expected the put of revision {revision}, but got {data[:200]!r}")
        self.checked[revision] = data


class Stream:
    """One client with its own connection. It ends the script if it receives a wrong event."""

    def __init__(self, port: int, history: History, will_stall: bool) -> None:
        self.history = history
        self.will_stall = will_stall
        # Zero until the event `ready`.
        self.revision = 0
        self.heartbeats = 0
        self.has_ended = False
        self._first_keys: dict[str, str] = {}
        self._has_head = False
        self._chunks = bytearray()
        self._text = bytearray()

        self.socket = socket.socket()
        self.socket.settimeout(TIMEOUT_S)
        if will_stall:
            # With the segments of loopback, the kernel would buffer megabytes for each client in the member's place.
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * 1024)
        self.socket.connect(("127.0.0.1", port))
        self.socket.sendall(f"GET /v1/watch?prefix={PREFIX} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n\r\n".encode())
        self.socket.setblocking(False)

    def receive(self) -> None:
        try:
            received = self.socket.recv(256 * 1024)
        except ConnectionResetError:
            received = b""
        self.has_ended = not received
        self._chunks += received
        if not self._has_head:
            head, separator, body = self._chunks.partition(b"\r\n\r\n")
            if not separator:
                return
            if not head.startswith(b"HTTP/1.1 200"):
                fail(f"a stream was refused: {self._chunks.decode(errors='replace')}")
            self._has_head, self._chunks = True, body

        searched = max(0, len(self._text) - 1)
        self._decode_chunks()
        while (end := self._text.find(b"\n\n", searched)) >= 0:
            fields = dict(line.split(b": ", 1) for line in bytes(self._text[:end]).split(b"\n"))
            del self._text[: end + 2]
            searched = 0
            if b"event" in fields:
                self._handle(fields[b"event"], fields[b"data"])

    def _decode_chunks(self) -> None:
        while (size_end := self._chunks.find(b"\r\n")) >= 0:
            end = size_end + 2 + int(self._chunks[:size_end], 16)
            if len(self._chunks) < end + 2:
                return
            self._text += self._chunks[size_end + 2 : end]
            del self._chunks[: end + 2]

    def _handle(self, event: bytes, data: bytes) -> None:
        if event == b"change" and self.revision:
            self.revision += 1
            self.history.check_change(self.revision, data)
        elif event == b"heartbeat" and json.loads(data)["revision"] == self.revision:
            self.heartbeats += 1
        elif event == b"key" and not self.revision:
            record = json.loads(data)
            self._first_keys[record["key"]] = record["value"]
        elif event == b"ready" and self._first_keys == self.history.present():
            self.revision = json.loads(data)["revision"]
        elif event == b"end":
            print(f"  the member ended a stream: {data.decode()}", file=sys.stderr)
            self.has_ended = True
        elif event != b"reset" or self.revision:
            fail(f"a stream at revision {self.revision} got a wrong event {event.decode()}: {data[:200]!r}")


class Clients:
    def __init__(self, stack: ExitStack, member: Budgeted) -> None:
        self.stack = stack
        self.member = member
        self.history = History(stack.enter_context(closing(Connection(member.client(0), TIMEOUT_S))))
        self.selector = stack.enter_context(selectors.DefaultSelector())
        self.readers: list[Stream] = []
        self.lag_s = 0.0

    def open(self, count: int) -> None:
        for first in range(0, count, OPENED_AT_ONCE):
            for number in range(first, min(first + OPENED_AT_ONCE, count)):
                stream = Stream(self.member.client_ports[0], self.history, will_stall=number % READER_INTERVAL != 0)
                self.selector.register(self.stack.enter_context(stream.socket), selectors.EVENT_READ, stream)
                self.readers.append(stream)
            if not self.read_until(lambda: all(stream.revision for stream in self.readers), TIMEOUT_S):
                fail(f"a stream got no event `ready` within {TIMEOUT_S} s")

    def stall(self) -> None:
        for stream in self.readers:
            if stream.will_stall and not stream.has_ended:
                self.selector.unregister(stream.socket)
        self.readers = [stream for stream in self.readers if not stream.will_stall]

    def read_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > deadline:
                return False
            for key, _ in self.selector.select(0.1):
                stream: Stream = key.data
                stream.receive()
                if stream.has_ended:
                    self.selector.unregister(stream.socket)
        return True

    def idle(self, seconds: int) -> None:
        self.read_until(lambda: False, seconds)
        if not self.read_until(lambda: all(stream.heartbeats for stream in self.readers), TIMEOUT_S):
            fail(f"an idle stream got no heartbeat within {TIMEOUT_S} s")

    def change(self, size: int, per_second: int, seconds: int) -> None:
        def write() -> float:
            started = time.monotonic()
            for number in range(per_second * seconds):
                time.sleep(max(0.0, started + number / per_second - time.monotonic()))
                self.history.put(size)
            return time.monotonic()

        with ThreadPoolExecutor(1) as writer:
            writing = writer.submit(write)
            self.read_until(writing.done, seconds + TIMEOUT_S)
            written_at = writing.result()
        last = self.history.revision
        self.read_until(lambda: all(stream.has_ended or stream.revision == last for stream in self.readers), TIMEOUT_S)
        self.lag_s = time.monotonic() - written_at

    def measure(self, name: str, activity: Callable[[], None]) -> Phase:
        process = Path(f"/proc/{self.member.pids()[0]}")
        # This resets the peak of the resident memory: see proc(5).
        (process / "clear_refs").write_text("5")
        first = self.history.revision
        activity()
        self.member.check_members()

        last = self.history.revision
        phase = Phase(
            name=name,
            changes=last - first,
            readers=len(self.readers),
            complete=sum(stream.revision == last and not stream.has_ended for stream in self.readers),
            ended=sum(stream.has_ended for stream in self.readers),
            lag_s=self.lag_s,
            open_streams=int(metrics(self.member.probe_port(0))["etcd_debugging_mvcc_watcher_total"]),
            peak_mib=int(re.findall(r"VmHWM:\s+(\d+)", (process / "status").read_text())[0]) / 1024,
        )
        print(f"  {phase.peak_mib:7.0f} MiB  {name}", file=sys.stderr)
        return phase


def measure_streams(member: Budgeted, streams: int, seconds: int) -> list[Phase]:
    """Needs an empty member. The idle phase lasts half of `seconds`, and the two phases with changes `seconds` each."""
    with ExitStack() as stack:
        clients = Clients(stack, member)

        def fill() -> None:
            for _ in range(KEYS):
                clients.history.put(SMALL_BYTES)

        def open_and_idle() -> None:
            clients.open(streams)
            clients.idle(seconds // 2)

        def change_small_values() -> None:
            clients.change(SMALL_BYTES, SMALL_PER_SECOND, seconds)

        def stall_and_change_large_values() -> None:
            clients.stall()
            clients.change(LARGE_BYTES, LARGE_PER_SECOND, seconds)

        phases = {
            "no streams": fill,
            "idle": open_and_idle,
            f"values of {SMALL_BYTES} bytes change": change_small_values,
            f"values of {LARGE_BYTES // 1024} KiB change, and most clients stall": stall_and_change_large_values,
        }
        return [clients.measure(name, activity) for name, activity in phases.items()]
