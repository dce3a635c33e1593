"""Counts the instructions of a running member, which depend less on the machine than its CPU time does."""

import re
import subprocess
from pathlib import Path

from members import Kvorum, fail


class Counted(Kvorum):
    """One member under valgrind."""

    def command(self, n: int) -> list[str]:
        output = f"--callgrind-out-file={self.directory}/counts"
        # Counting slows the start, which is not wanted.
        return ["valgrind", "--tool=callgrind", "--instr-atstart=no", output, *super().command(n)]

    def control(self, option: str) -> None:
        command = ["callgrind_control", option, str(self.pids()[0])]
        subprocess.run(command, check=True, capture_output=True, timeout=120)

    def take(self) -> tuple[int, float]:
        """The instructions since the last call, and the time at which they were taken."""
        self.control("--dump")
        (dump,) = Path(self.directory).glob("counts.*")
        found = re.search(r"^totals: (\d+)", dump.read_text(), re.MULTILINE) or fail(f"{dump} has no total")
        taken_at = dump.stat().st_mtime
        dump.unlink()
        return int(found[1]), taken_at
