"""Damages the Raft log of a member."""

import mmap
from pathlib import Path


def damage_entry(data_dir: Path, value: str) -> None:
    """Overwrites a part of the entry that contains `value`. The member needs it unless its store was flushed since."""
    for segment in sorted(data_dir.glob("log/*.log")):
        with segment.open("r+b") as file, mmap.mmap(file.fileno(), 0) as content:
            if (offset := content.find(value.encode())) >= 0:
                content[offset : offset + 2] = b"\xff\xff"
                return
    raise LookupError(f"the log in {data_dir} lacks {value}")
