"""A link of TCP relays that delays bytes, and can be cut."""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable
from enum import Enum
from functools import partial

CHUNK_BYTES = 256 << 10
# With CHUNK_BYTES, this limits what is under way in one direction of a connection.
CHUNKS_MAX = 64


class Cut(Enum):
    """What a link holds back arrives when it is mended, as TCP would send it again."""

    SILENT = "holds back all bytes"
    ANSWERS = "holds back the answers"
    RESET = "resets all connections"


class Link:
    """Its thread and its ports last as long as the process."""

    def __init__(self, host: str, round_trip_s: float, *, delays_connect: bool = False) -> None:
        """With `delays_connect`, a new connection first loses a round trip, as in TCP's handshake."""
        self._host = host
        self._connect_s = round_trip_s if delays_connect else 0.0
        self._delay_s = round_trip_s / 2
        self._cut: Cut | None = None
        self._requests_pass = asyncio.Event()
        self._answers_pass = asyncio.Event()
        self._connections: set[asyncio.StreamWriter] = set()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self.mend()

    def relay(self, target: Callable[[], str], port: int = 0) -> str:
        """Returns a new HOST:PORT. Each connection to it leads to the HOST:PORT that `target` names at that time."""
        listener = socket.create_server((self._host, port))
        server = asyncio.start_server(partial(self._serve, target), sock=listener, limit=CHUNK_BYTES)
        asyncio.run_coroutine_threadsafe(server, self._loop).result()
        return f"{self._host}:{listener.getsockname()[1]}"

    def cut(self, cut: Cut) -> None:
        asyncio.run_coroutine_threadsafe(self._change(cut), self._loop).result()

    def mend(self) -> None:
        asyncio.run_coroutine_threadsafe(self._change(None), self._loop).result()

    async def _change(self, cut: Cut | None) -> None:
        self._cut = cut
        self._requests_pass.set()
        self._answers_pass.set()
        if cut is Cut.SILENT:
            self._requests_pass.clear()
        if cut in (Cut.SILENT, Cut.ANSWERS):
            self._answers_pass.clear()
        if cut is Cut.RESET:
            for connection in self._connections:
                connection.transport.abort()

    async def _serve(
        self, target: Callable[[], str], near_reader: asyncio.StreamReader, near: asyncio.StreamWriter
    ) -> None:
        ends = [near]
        self._connections.add(near)
        try:
            if self._cut is Cut.RESET:
                return
            if self._connect_s:
                await asyncio.sleep(self._connect_s)
            host, _, port = target().rpartition(":")
            far_reader, far = await asyncio.open_connection(host, int(port), limit=CHUNK_BYTES)
            ends.append(far)
            self._connections.add(far)
            await asyncio.gather(
                self._carry(near_reader, far, self._requests_pass), self._carry(far_reader, near, self._answers_pass)
            )
        except OSError:
            # The target is down. The caller sees the end of its connection.
            pass
        finally:
            for end in ends:
                self._connections.discard(end)
                end.close()

    async def _carry(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, passes: asyncio.Event) -> None:
        """Carries one direction of a connection. An empty chunk is its end, which is delayed like the bytes."""
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_MAX)

        async def receive() -> None:
            with contextlib.suppress(OSError):
                while chunk := await source.read(CHUNK_BYTES):
                    await chunks.put((self._loop.time() + self._delay_s, chunk))
            await chunks.put((self._loop.time() + self._delay_s, b""))

        receiver = asyncio.create_task(receive())
        with contextlib.suppress(OSError):
            while True:
                due, chunk = await chunks.get()
                await asyncio.sleep(due - self._loop.time())
                await passes.wait()
                if not chunk or sink.is_closing():
                    break
                sink.write(chunk)
                await sink.drain()
        receiver.cancel()
        sink.close()
