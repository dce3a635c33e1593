"""Members and commands as processes."""

import os
import shlex
import signal
import subprocess
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from waiting import PATIENCE_S, Violation


@dataclass(frozen=True)
class Programs:
    kvorum: Path
    etcd: Path
    etcdutl: Path


@dataclass(frozen=True)
class Outcome:
    succeeded: bool
    output: str


def append(log: Path, text: str) -> None:
    with log.open("a") as file:
        print(f"{datetime.now(UTC):%H:%M:%S.%f}"[:-3], text, file=file)


def execute(command: list[str], log: Path) -> Outcome:
    append(log, f"$ {shlex.join(command)}")
    try:
        done = subprocess.run(command, input=b"", capture_output=True, timeout=PATIENCE_S, check=False)
    except subprocess.TimeoutExpired:
        raise Violation(f"`{shlex.join(command)}` does not end") from None
    output = (done.stdout + done.stderr).decode(errors="replace").strip()
    append(log, f"exit code {done.returncode}: {output}")
    if "panicked at" in output:
        raise Violation(f"`{shlex.join(command)}` panicked: {output}")
    return Outcome(done.returncode == 0, output)


class Process:
    """One start of a member."""

    def __init__(self, command: list[str], variables: dict[str, str], log: Path) -> None:
        append(log, f"$ {shlex.join(command)}")
        self.started_at = time.monotonic()
        self._command = command
        self._variables = variables
        self._log = log
        self._log_start = log.stat().st_size
        with log.open("ab") as file:
            self._child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=os.environ | variables
            )

    def again(self) -> "Process":
        return Process(self._command, self._variables, self._log)

    def is_alive(self) -> bool:
        return self._child.poll() is None

    def output(self) -> str:
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    def last_line(self) -> str:
        return self.output().strip().rpartition("\n")[2]

    def send(self, number: signal.Signals) -> None:
        self._child.send_signal(number)

    def freeze(self) -> None:
        """Returns when no thread writes any more."""
        self.send(signal.SIGSTOP)
        if self.is_alive():
            os.waitid(os.P_PID, self._child.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def ends_within(self, seconds: float) -> bool:
        try:
            self._child.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        return True
