"""The host's end of a serial port, behind which root/agent runs shell scripts.

A request is the line `MARK LENGTH`, followed by the script. In the response, the line `MARK` stands before the script's
output, after it, and again after its exit code and error output. The mark is random, so no output can imitate it.
"""

import socket
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

from processes import Outcome
from waiting import Overdue, Violation


class Disconnected(Violation):
    """The guest is not running, or it ended during a script."""


class Port:
    """Runs one script at a time. After an exception, the port may still be busy and must not be used again."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        try:
            self._socket.connect(str(path))
        except OSError as error:
            raise Disconnected(f"cannot connect to {path}: {error}") from None
        self._reader = self._socket.makefile("rb")

    def run(self, script: str, timeout_s: float, on_line: Callable[[str], object]) -> Outcome:
        """Passes each line of the standard output to `on_line` when it arrives, except for empty lines."""
        deadline = time.monotonic() + timeout_s
        mark = uuid.uuid4().hex
        stdout: list[str] = []
        try:
            self._socket.settimeout(timeout_s)
            self._socket.sendall(f"{mark} {len(script.encode())}\n{script}".encode())
            # An interrupted client may have left output behind.
            list(self._lines_until(mark, deadline))

            for line in self._lines_until(mark, deadline):
                stdout.append(line)
                if line:
                    on_line(line)
            exit_code, *stderr = self._lines_until(mark, deadline)
        except TimeoutError:
            raise Overdue(f"this script did not end within {timeout_s:.0f} s:\n{script}") from None
        except ConnectionError:
            raise Disconnected(f"the guest ended during this script:\n{script}") from None
        return Outcome(exit_code == "0", "\n".join(stdout), "\n".join(stderr))

    def _lines_until(self, mark: str, deadline: float) -> Iterator[str]:
        while (remaining_s := deadline - time.monotonic()) > 0:
            self._socket.settimeout(remaining_s)
            line = self._reader.readline().decode(errors="replace")
            if not line.endswith("\n"):
                raise ConnectionError
            if line == f"{mark}\n":
                return
            yield line[:-1]
        raise TimeoutError
