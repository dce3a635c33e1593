"""Clients that leak, die and reconnect. The members must free all that they leave behind."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import leaker
from client import Client, World, change_of
from history import UNANNOUNCED, Watched
from rpc import Channel, below
from waiting import NotYet
from writers import HOT


class Crasher(Client):
    """Starts a leaking program, and kills it when it holds the lock."""

    period_s = 20.0

    def act(self) -> None:
        command = [sys.executable, "-B", leaker.__file__, self.world.deployment.directory, self.next_address()]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                for number in range(1, leaker.ROUNDS + 1):
                    line = process.stdout.readline().strip() if process.stdout else ""
                    if line != str(number):
                        raise NotYet(f"the leaking program has failed: {line}")
                    self.referee.count("watchers leaked", leaker.WATCHERS_PER_ROUND)
                    self.succeeded_at = time.monotonic()
                    if self.is_stopped.is_set():
                        return
            finally:
                process.kill()
                self.referee.count("clients killed")


class Storm(Client):
    """Opens many connections at once. Each logs in, watches from an old revision, and drops at its first event."""

    period_s = 12.0
    user = "careless"
    CONNECTIONS = 24
    REVISIONS_BACK_MAX = 300

    def act(self) -> None:
        channels = [self.connect() for _ in range(self.CONNECTIONS)]
        with ThreadPoolExecutor(self.CONNECTIONS) as pool:
            list(pool.map(self._visit, channels))

    def _visit(self, channel: Channel) -> None:
        after = max(1, self.referee.acknowledged - self.random.randrange(self.REVISIONS_BACK_MAX))
        with closing(channel):
            channel.log_in()
            with closing(channel.stream("Watch.Watch", self.timeout_s)) as stream:
                stream.send({"create_request": below(HOT) | {"start_revision": after + 1}})
                response = next(response for response in stream if response.events or response.canceled)

        if response.canceled and not response.compact_revision:
            raise NotYet(response.cancel_reason)
        if events := [change_of(event.kv) for event in response.events]:
            self.referee.submit(self.name, Watched(events[-1].revision, after, HOT, events))
            self.succeeded_at = time.monotonic()


class Hoarder(Client):
    """The planted leak: connections, watchers and keys that stay until the end, as if the member never freed them."""

    user = "careless"
    members = (0,)
    # The total is the same for each duration, and stays below the limits of the member.
    ROUNDS = 200
    WATCHERS_PER_ROUND = 40
    WATCHED_KEY_BYTES = 4000
    BYTES_PER_ROUND = 1 << 20

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.period_s = world.plan.seconds / self.ROUNDS
        self._hoard = ExitStack()

    def run(self) -> None:
        with self._hoard:
            super().run()

    def act(self) -> None:
        channel = self._hoard.enter_context(closing(self.connect()))
        channel.log_in()
        stream = leaker.leak_watchers(channel, self.WATCHERS_PER_ROUND, self.WATCHED_KEY_BYTES)
        self._hoard.enter_context(closing(stream))

        key = f"{UNANNOUNCED}hoard/{self.random.getrandbits(64):x}"
        channel.call("KV.Put", {"key": key.encode(), "value": self.random.randbytes(self.BYTES_PER_ROUND)})
