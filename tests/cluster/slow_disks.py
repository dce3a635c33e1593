"""Disks whose syncs can be slowed down while their members run. They work alike for kvorum and for etcd."""

import contextlib
import subprocess
from collections.abc import Generator
from pathlib import Path


class SlowDisks:
    """The disks of the members 0 to `count - 1`, at first without a delay."""

    def __init__(self, directory: Path, count: int) -> None:
        self._program = directory / "slow_syncs"
        self._delay_files = [directory / f"sync-delay-{n}" for n in range(count)]
        subprocess.run(["cc", "-pthread", "-o", self._program, Path(__file__).with_name("slow_syncs.c")], check=True)
        self._delay_all(0)

    def launcher(self, n: int) -> list[str]:
        """The words before the member's command."""
        return [str(self._program), str(self._delay_files[n])]

    def delay(self, n: int, sync_ms: int) -> None:
        # The launcher must never read a partly written file.
        staged = self._delay_files[n].with_suffix(".new")
        staged.write_text(str(sync_ms))
        staged.replace(self._delay_files[n])

    @contextlib.contextmanager
    def all_delayed(self, sync_ms: int) -> Generator[None]:
        self._delay_all(sync_ms)
        try:
            yield
        finally:
            self._delay_all(0)

    def _delay_all(self, sync_ms: int) -> None:
        for n in range(len(self._delay_files)):
            self.delay(n, sync_ms)
