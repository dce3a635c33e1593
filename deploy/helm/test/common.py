"""Paths, commands and waiting."""

import os
import subprocess
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from waiting import NotYet, eventually

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "deploy/helm/kvorum"
KVORUM = Path(os.environ["KVORUM"])
PAUSE_S = 0.1

Json = dict[str, Any]

# Exceptions of background threads. They fail the next wait.
crashes: list[str] = []


class Failure(Exception):
    """A test has failed."""


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=600, check=False)


def output(result: subprocess.CompletedProcess[str]) -> str:
    """The standard output of a command that must have succeeded."""
    expect(result.returncode == 0, f"{result.args} ended with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def run(*command: str | Path, stdin: str = "") -> str:
    return output(attempt(*command, stdin=stdin))


def released_chart(home: Path) -> Path:
    """Unpacks the chart of the last release into `home`, with the files that it links to."""
    commit = run(ROOT / "tools/release/commit").strip()
    run("git", "-C", ROOT, "archive", "--output", home / "released.tar", commit, "deploy")
    run("tar", "--extract", "--file", home / "released.tar", "--directory", home)
    return home / "deploy/helm/kvorum"


def until[T](what: str, condition: Callable[[], T | None], seconds: float = 120) -> T:
    """Waits for a true result of `condition`, and returns it."""

    def true_result() -> T:
        if result := condition():
            return result
        expect(not crashes, "\n".join(crashes))
        raise NotYet("it did not happen")

    return eventually(what, true_result, PAUSE_S, seconds, pause_s_max=PAUSE_S)


def background(work: Callable[[], object]) -> threading.Thread:
    def guarded() -> None:
        try:
            work()
        except Exception:  # noqa: BLE001 - the test fails with it
            crashes.append(traceback.format_exc())

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread
