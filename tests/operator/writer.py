"""The client that writes beside the operator."""

import random
import threading
from collections.abc import Callable
from contextlib import suppress

from oracle import Oracle
from waiting import NotYet

PAUSE_S = 0.7
TIMEOUT_S = 0.7


class Writer:
    """Writes to any of `ports` until the process ends. No write is under way while a caller holds `pause`."""

    def __init__(self, oracle: Oracle, ports: Callable[[], list[int]]) -> None:
        self.pause = threading.RLock()
        self._is_due = threading.Event()
        self._oracle = oracle
        self._ports = ports
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()

    def write_now(self) -> None:
        """Begins a write, so that one is under way during the caller's next act."""
        self._is_due.set()

    def is_alive(self) -> bool:
        return self._thread.is_alive()

    def _write(self) -> None:
        while True:
            self._is_due.wait(PAUSE_S)
            self._is_due.clear()
            with self.pause, suppress(NotYet):
                if ports := self._ports():
                    self._oracle.write(random.choice(ports), TIMEOUT_S)
