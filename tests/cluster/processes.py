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
class Outcome:
    succeeded: bool
    stdout: str
    stderr: str

    @property
    def output(self) -> str:
        return (self.stdout + self.stderr).strip()


def append(log: Path, text: str) -> None:
    with log.open("a") as file:
        print(f"{datetime.now(UTC):%H:%M:%S.%f}"[:-3], text, file=file)


def clean_environment() -> dict[str, str]:
    """The script's environment without the variables that would configure kvorum or etcd."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("KVORUM_", "ETCD_"))}


def begin(command: list[str], environment: dict[str, str] | None = None) -> subprocess.Popen[str]:
    """Starts a command, whose outcome `finish` collects."""
    pipe = subprocess.PIPE
    return subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, text=True, errors="replace", env=environment
    )


def finish(command: subprocess.Popen[str], timeout_s: float = PATIENCE_S) -> Outcome:
    try:
        stdout, stderr = command.communicate(timeout=timeout_s)
    except subprocess.TimeoutExpired:
        command.kill()
        raise Violation(f"{command.args} does not end: {command.communicate()}") from None
    if "panicked at" in stdout + stderr:
        raise Violation(f"{command.args} panicked: {stdout}{stderr}")
    return Outcome(command.returncode == 0, stdout, stderr.strip())


def execute(command: list[str], log: Path) -> Outcome:
    append(log, f"$ {shlex.join(command)}")
    process = begin(command)
    outcome = finish(process)
    append(log, f"exit code {process.returncode}: {outcome.output}")
    return outcome


class Process(subprocess.Popen[bytes]):
    """One start of a member. It appends its command line and its output to `log`."""

    def __init__(self, command: list[str], variables: dict[str, str], log: Path) -> None:
        append(log, f"$ {shlex.join(command)}")
        self.started_at = time.monotonic()
        self._command = command
        self._variables = variables
        self._log = log
        self._log_start = log.stat().st_size

        # The pipe closes even if the script is killed, which ends a member that has `--until-stdin-closes`.
        environment = clean_environment() | variables
        with log.open("ab") as file:
            super().__init__(command, stdin=subprocess.PIPE, stdout=file, stderr=file, env=environment)

    def again(self) -> Process:
        return Process(self._command, self._variables, self._log)

    def is_alive(self) -> bool:
        return self.poll() is None

    def output(self) -> str:
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    def last_line(self) -> str:
        return self.output().strip().rpartition("\n")[2]

    def freeze(self) -> None:
        """Returns when no thread writes any more."""
        self.send_signal(signal.SIGSTOP)
        if self.is_alive():
            os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def ends_within(self, seconds: float) -> bool:
        try:
            self.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        return True
