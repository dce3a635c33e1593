"""Violations, and waits for a condition that end in one."""

import os
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

# Only a failing run waits this long, so it can be generous to a loaded machine.
PATIENCE_S = float(os.environ.get("OPERATOR_PATIENCE_S", "90"))


class Violation(Exception):
    """The program broke a rule."""


class Overdue(Violation):
    """A wait reached its deadline."""


class NotYet(Exception):
    """A request or a condition failed, and may succeed later."""


def eventually(
    expectation: str,
    attempt: Callable[[], T],
    pause_s: float = 0.05,
    patience_s: float = PATIENCE_S,
    pause_s_max: float = 1.0,
) -> T:
    """Repeats `attempt` while it raises `NotYet`. The pauses grow, because polling takes time from the members."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            return attempt()
        except NotYet as reason:
            if time.monotonic() > deadline:
                raise Overdue(f"expected within {patience_s:.0f} s that {expectation}, but: {reason}") from None
        time.sleep(pause_s)
        pause_s = min(pause_s * 1.25, pause_s_max)


def until(expectation: str, condition: Callable[[], object], patience_s: float, pause_s: float = 0.05) -> None:
    """Waits until `condition` is true. The pauses do not grow, so a benchmark can time the wait."""

    def attempt() -> None:
        if not condition():
            raise NotYet("it did not happen")

    eventually(expectation, attempt, pause_s, patience_s, pause_s_max=pause_s)


def within(seconds: float, condition: Callable[[], bool], pause_s: float = 0.1) -> bool:
    """Returns whether `condition` becomes true in time. On a slow machine, a short wait proves nothing."""
    try:
        until("the condition holds", condition, seconds, pause_s)
    except Overdue:
        return False
    return True
