"""etcd's clients as processes that put keys, for `bench/recovery`. Their sources are in `clients`.

Each prints a line for each put: the number of the caller, the start and the end in microseconds of the wall clock, and
`ok` or the error.
"""

import os
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from common import ROOT, fail
from installer import TOOLS, install
from waiting import within

GO_CALLER = f"{ROOT}/target/clients/caller"
JAVA_BUILD = f"{ROOT}/target/clients/java"
INTERVAL_MS = 10
PATIENCE = 90.0


def build_go() -> None:
    subprocess.run(
        [f"{ROOT}/tools/go", "build", "-C", f"{ROOT}/tests/clients/go", "-o", GO_CALLER, "./caller"], check=True
    )


def build_java_and_python() -> None:
    subprocess.run([f"{ROOT}/tests/clients/java/build"], check=True)
    install("python-client")


def go(endpoints: str, timeout_ms: int, *flags: str, interval_ms: int = INTERVAL_MS) -> list[str]:
    return [GO_CALLER, f"-endpoints={endpoints}", f"-timeout={timeout_ms}ms", f"-interval={interval_ms}ms", *flags]


def java(endpoints: str, timeout_ms: int) -> list[str]:
    classes = f"{JAVA_BUILD}/test-classes:{Path(JAVA_BUILD, 'classpath').read_text()}"
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", classes, "Caller", endpoints, str(timeout_ms), str(INTERVAL_MS)]


def python(endpoints: str, timeout_ms: int) -> list[str]:
    program = [f"{TOOLS}/python-client/bin/python", f"{ROOT}/tests/clients/python/caller.py"]
    return [*program, endpoints, str(timeout_ms), str(INTERVAL_MS)]


@dataclass(slots=True)
class Call:
    start: float
    end: float
    error: str | None


class Client:
    """A running client and its calls. A context: leaving it ends the process."""

    def __init__(self, command: list[str]) -> None:
        self.name = os.path.basename(command[0])
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.lock = threading.Lock()
        self.calls: list[Call] = []
        self.last_end_by_caller: dict[str, float] = {}
        self.last_success_start = 0.0
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self.process:
            self.process.kill()
            self.reader.join()

    def _read(self) -> None:
        for line in self.process.stdout or ():
            # The kill can cut the last line.
            if not line.endswith("\n"):
                return
            caller, start, end, outcome = line.rstrip().split(" ", 3)
            call = Call(int(start) / 1e6, int(end) / 1e6, None if outcome == "ok" else outcome)
            with self.lock:
                self.calls.append(call)
                self.last_end_by_caller[caller] = call.end
                if not call.error:
                    self.last_success_start = max(self.last_success_start, call.start)

    def _wait(self, what: str, has_happened: Callable[[], bool]) -> None:
        def is_over() -> bool:
            with self.lock:
                return not self.reader.is_alive() or has_happened()

        if not within(PATIENCE, is_over, 0.01) or not self.reader.is_alive():
            fail(f"{self.name} ended, or waited {PATIENCE:.0f} s for {what}; its last call: {self.calls[-1:]}")

    def wait_for_success(self) -> None:
        """Waits for the success of a put that starts from now on."""
        now = time.time()
        self._wait("a successful put", lambda: self.last_success_start > now)

    def succeeds_within(self, seconds: float) -> bool:
        """Like `wait_for_success`, where no success is a result, too."""
        now = time.time()
        return within(seconds, lambda: self.last_success_start > now)

    def wait_for_calls_before(self, moment: float) -> None:
        """Waits until the puts that started before `moment` have ended. A caller's puts must not overlap."""
        self._wait("its puts", lambda: min(self.last_end_by_caller.values()) > moment)

    def take(self) -> list[Call]:
        """The calls that have ended since the last time."""
        with self.lock:
            calls = self.calls
            self.calls = []
        return calls

    def finish(self) -> list[Call]:
        """Lets the Go client complete the puts that it has started, and takes its calls."""
        assert self.process.stdin
        self.process.stdin.close()
        if self.process.wait(PATIENCE) != 0:
            fail(f"{self.name} ended with code {self.process.returncode}")
        self.reader.join()
        return self.take()
