"""Records the file operations of processes with shim.c, and kills a process after one of them."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path, PurePath

# The numbers and random IDs in a path, which may differ from run to run.
VARYING = re.compile(r"[0-9a-f-]{16,}|\d+")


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


@dataclass(frozen=True)
class Point:
    """A change of the undisturbed run. Threads race, so another run finds it by its pattern and not by its number."""

    number: int
    change: str
    # A regular expression for lines of the trace, and which of its matches is meant, from 1.
    pattern: str
    occurrence: int

    def __str__(self) -> str:
        return f"{self.number} {self.change}"


NEVER = Point(number=0, change="", pattern="", occurrence=0)


def parse(line: str) -> Operation:
    thread, kind, path, source = line.split("\t")
    return Operation(int(thread), kind, PurePath(path), PurePath(source) if source else None)


def points_of(operations: list[Operation]) -> list[Point]:
    points: list[Point] = []
    trace = ""
    for number, change in enumerate((step for step in operations if step.kind != "sync"), 1):
        line = f"\t{change.kind}\t{change.path}\t{change.source or ''}\n"
        trace += line
        pattern = "[0-9a-f-]+".join(map(re.escape, VARYING.split(line)))
        points.append(Point(number, str(change), pattern, len(re.findall(pattern, trace))))
    return points


def build_libraries(directory: Path) -> None:
    for source in Path(__file__).parent.glob("*.c"):
        library = directory / f"{source.stem}.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-pthread", "-o", library, source], check=True)


class Recorder:
    """One trace of the operations below `root`, by all processes that have `variables`."""

    def __init__(self, libraries: Path, root: Path, directory: Path, point: Point) -> None:
        self._trace = directory / "trace"
        self._trace.write_text("")
        count = directory / "count"
        count.write_bytes(bytes(8))
        self.variables = {
            "LD_PRELOAD": f"{libraries}/shim.so:{libraries}/sparse.so",
            "KILL_ROOT": str(root),
            "KILL_TRACE": str(self._trace),
            "KILL_COUNT": str(count),
            "KILL_AT": point.pattern,
            "KILL_AFTER": str(point.occurrence),
        }

    def operations(self) -> list[Operation]:
        """Their paths are relative to the root."""
        complete_lines = self._trace.read_text().split("\n")[:-1]
        return [parse(line) for line in complete_lines]
