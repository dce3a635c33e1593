"""Records the file operations of processes with shim.c, and kills a process after one of them."""

import subprocess
from dataclasses import dataclass
from pathlib import Path, PurePath

NEVER = 0


@dataclass(frozen=True)
class Operation:
    thread: int
    # One of create, write, truncate, rename, remove and sync.
    kind: str
    path: PurePath
    # The old path of a rename.
    source: PurePath | None = None

    def __str__(self) -> str:
        return f"rename {self.source} to {self.path}" if self.source else f"{self.kind} {self.path}"


def changes(operations: list[Operation]) -> list[Operation]:
    return [operation for operation in operations if operation.kind != "sync"]


def build_shim(library: Path) -> None:
    source = Path(__file__).with_name("shim.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-pthread", "-o", library, source], check=True)


class Recorder:
    """One trace of the operations below `root`, by all processes that have `variables`."""

    def __init__(self, shim: Path, root: Path, directory: Path, kill_after: int) -> None:
        self._root = root
        self._trace = directory / "trace"
        self._trace.write_text("")
        count = directory / "count"
        count.write_bytes(bytes(8))
        self.variables = {
            "LD_PRELOAD": str(shim),
            "KILL_ROOT": str(root),
            "KILL_TRACE": str(self._trace),
            "KILL_COUNT": str(count),
            "KILL_AFTER": str(kill_after),
        }

    def operations(self) -> list[Operation]:
        """Their paths are relative to the root."""
        complete_lines = self._trace.read_text().split("\n")[:-1]
        return [self._parse(line) for line in complete_lines]

    def _parse(self, line: str) -> Operation:
        thread, kind, path, source = line.split("\t")
        return Operation(int(thread), kind, self._relative(path), self._relative(source) if source else None)

    def _relative(self, path: str) -> PurePath:
        return PurePath(path).relative_to(self._root)
