"""The cluster under test, and the applications that use it."""

import itertools
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from kube_api import ApiError
from members import Kvorum
from processes import Outcome, execute
from waiting import NotYet, Violation

FILL_PATIENCE_S = 900
# Without a pause, callers that are refused would take the processor from the members.
RETRIES_PER_S = 2
# After any other error they come back soon, so that a flood is still in flight when the store reaches its step.
FAILURE_PAUSE_S = 1


@dataclass(frozen=True)
class Plan:
    program: Path
    home: Path
    soft_quota_bytes: int
    seconds: int


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Violation(otherwise)


class Store(Kvorum):
    """Members that raise etcd's alarm at their quota. A quota of 0 is no limit."""

    def __init__(self, plan: Plan, quota_bytes: int, size: int = 3) -> None:
        super().__init__(str(plan.program), str(plan.home), size)
        self.quota_bytes = quota_bytes

    def command(self, n: int) -> list[str]:
        return [*super().command(n), f"--quota-bytes={self.quota_bytes}B", "--quota-alarm-stays"]

    def kvorum(self, *words: str) -> Outcome:
        return execute([self.program, *words, f"--endpoints={self.endpoints()}"], Path(self.directory, "commands.log"))

    def set_soft_quota(self, size_bytes: int) -> None:
        outcome = self.kvorum("settings", "set", "soft-quota", f"{size_bytes}B", "--wait=1m")
        expect(outcome.succeeded, f"cannot set the soft quota: {outcome.output}")


class Application:
    """Callers that begin together, and repeat a step with rising numbers until the context ends."""

    def __init__(self, step: Callable[[int], object], pause_s: float = 0.0, callers: int = 1) -> None:
        self.successes = 0
        self.errors = Counter[str]()
        self.was_refused = False
        self._step = step
        self._pause_s = pause_s
        self._callers = callers
        self._numbers = itertools.count()
        self._start = threading.Barrier(callers)
        self._stopped = threading.Event()
        self._runs: list[Future[None]] = []

    def __enter__(self) -> Self:
        pool = ThreadPoolExecutor(self._callers)
        self._runs = [pool.submit(self._run) for _ in range(self._callers)]
        pool.shutdown(wait=False)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for run in self._runs:
            run.result()

    def _run(self) -> None:
        self._start.wait()
        while not self._stopped.wait(self._pause_s):
            try:
                self._step(next(self._numbers))
                self.successes += 1
            except (NotYet, ApiError, OSError) as error:
                self.errors[str(error)] += 1
                is_refused = "database space exceeded" in str(error)
                self.was_refused |= is_refused
                self._stopped.wait(self._callers / RETRIES_PER_S if is_refused else FAILURE_PAUSE_S)

    def expect_no_failure(self) -> None:
        expect(self.successes and not self.errors, f"the quiet application has failed: {self.errors.most_common(3)}")
