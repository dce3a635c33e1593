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


class NotYet(Exception):
    """A request or a condition failed, and may succeed later."""


def eventually(expectation: str, attempt: Callable[[], T], pause_s: float = 0.05, patience_s: float = PATIENCE_S) -> T:
    """Repeats `attempt` while it raises `NotYet`. The pauses grow, because polling takes time from the members."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            return attempt()
        except NotYet as reason:
            if time.monotonic() > deadline:
                raise Violation(f"expected within {patience_s:.0f} s that {expectation}, but: {reason}") from None
        time.sleep(pause_s)
        pause_s = min(pause_s * 1.25, 1.0)


def within(seconds: float, condition: Callable[[], bool], pause_s: float = 0.1) -> bool:
    """Gives something that need not happen the time to happen. No violation may follow from `False`."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(pause_s)
    return True
