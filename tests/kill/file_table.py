"""Checks that the manual's table of files has each entry that a procedure creates in a data directory."""

import re
from fnmatch import fnmatchcase
from pathlib import Path, PurePath

from operations import Operation


class FileTable:
    """The names in the first column of a page's tables. `N` and `UUID` in a name stand for any text."""

    def __init__(self, page: Path) -> None:
        first_cells = "".join(re.findall(r"^\|([^|]*)\|", page.read_text(), re.MULTILINE))
        names: list[str] = re.findall(r"`([^`]+)`", first_cells)
        self._patterns = [re.sub(r"\b(N|UUID)\b", "*", PurePath(name).name) for name in names]

    def unlisted(self, operations: list[Operation], data_dir: PurePath) -> list[str]:
        """Also finds the entries that exist only for a moment, because a kill can leave them."""
        roots = (data_dir, data_dir / "member/kvorum")
        created = {step.path for step in operations if step.kind in ("create", "rename") and step.path.parent in roots}
        return [f"the table of files lacks {path}" for path in sorted(created) if not self._has(path.name)]

    def _has(self, name: str) -> bool:
        spellings = (name, name.removesuffix(".tmp"))
        return any(fnmatchcase(spelling, pattern) for spelling in spellings for pattern in self._patterns)
