"""The directories of a machine, what an operator does to them, and the search for writes in their files."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from gateway import Write

ZEROS = bytes(64 << 10)
# The header page of a segment of the log, and the header of its first frame.
SEGMENT_START_BYTES = 4096 + 64


def bind(source: Path, target: Path) -> None:
    source.mkdir(mode=0o700, exist_ok=True)
    target.mkdir(mode=0o700, exist_ok=True)
    subprocess.run(["mount", "--no-mtab", "--bind", source, target], check=True)


@dataclass
class Disk:
    """All directories of one machine. Mounts only cover them, so the files are in place after `unmount`."""

    home: Path
    is_log_apart: bool = False
    is_store_apart: bool = False
    # The log or the store is there, and the data directory is not. A member must refuse to start then.
    is_incomplete: bool = False
    was_damaged: bool = False

    @property
    def data(self) -> Path:
        return self.home / "data"

    @property
    def root(self) -> Path:
        """The directory of the identity."""
        below = self.data / "member/kvorum"
        return below if below.is_dir() and not (self.data / "identity").exists() else self.data

    @property
    def log(self) -> Path:
        return (self.home if self.is_log_apart else self.root) / "log"

    @property
    def store(self) -> Path:
        return (self.home if self.is_store_apart else self.root) / "store"

    def copy(self, home: Path) -> Disk:
        """The copy is sparse, because most of a log is reserved space."""
        home.mkdir()
        parts = [self.home / name for name in ("data", "log", "store") if (self.home / name).exists()]
        subprocess.run(["cp", "--archive", "--sparse=always", *parts, home], check=True)
        return replace(self, home=home)

    def empty(self) -> None:
        """`rm -rf DIR/*`, which leaves hidden files."""
        for directory in (self.data, self.log, self.store):
            for entry in list(directory.glob("[!.]*")):
                if entry.is_dir() and not entry.is_symlink():
                    shutil.rmtree(entry)
                else:
                    entry.unlink()

    def damage_log(self) -> None:
        """Overwrites the start of each segment, so that the log cannot be opened. The values stay in the files."""
        self.was_damaged = True
        for segment in self.log.glob("*.log"):
            with segment.open("r+b") as file:
                file.write(os.urandom(SEGMENT_START_BYTES))

    def delete(self) -> None:
        self.unmount()
        shutil.rmtree(self.home)

    def move(self, home: Path) -> None:
        self.unmount()
        self.home = self.home.rename(home)

    def rearrange(self, *, is_log_apart: bool, is_store_apart: bool) -> None:
        before = replace(self)
        self.is_log_apart = is_log_apart
        self.is_store_apart = is_store_apart
        before.log.rename(self.log)
        before.store.rename(self.store)

    def suit_etcd_flags(self) -> None:
        """Moves the store into the data directory, because etcd's flags have no other place for it."""
        if self.is_store_apart and self.store.exists():
            self.unmount()
            self.store.rename(self.root / "store")
        self.is_store_apart = False

    def place_parts(self) -> bool:
        """Moves what a restore has put into the data directory to where the settings have it. False if nothing moves."""
        parts = [part for part in (self.log, self.store) if part.parent != self.root]
        misplaced = [part for part in parts if (self.root / part.name).exists()]
        for part in misplaced:
            shutil.copytree(self.root / part.name, part, dirs_exist_ok=True)
            shutil.rmtree(self.root / part.name)
        return bool(misplaced)

    def set_aside(self, name: str) -> Path:
        """The recipe of docs/reference/discovery.md."""
        self.unmount()
        aside = self.data / name
        aside.mkdir()
        for part in (self.root / "identity", self.root / "vote", self.data / "recovery", self.log, self.store):
            if part.exists():
                part.rename(aside / part.name)
        if (self.data / "member").exists():
            (self.data / "member").rename(aside / "member")
        return aside

    def link_parts(self) -> None:
        """Makes the data directory a source for a restore."""
        for part in (self.log, self.store):
            if part.exists() and not (self.root / part.name).exists():
                (self.root / part.name).symlink_to(part)

    def detach_volume(self) -> None:
        """Leaves an empty mount point in the place of the data directory."""
        self.unmount()
        bind(self.data, self.home / "volume")
        bind(self.home / f"mount-point-{len(list(self.home.iterdir()))}", self.data)
        self.is_incomplete = self.is_log_apart or self.is_store_apart

    def mount_volume(self) -> None:
        self.is_incomplete = False
        bind(self.home / "volume", self.data)

    def unmount(self) -> None:
        for line in reversed(Path("/proc/self/mounts").read_text().splitlines()):
            target = Path(line.split()[1].replace("\\040", " "))
            if target.is_relative_to(self.home):
                subprocess.run(["umount", "--no-mtab", "--lazy", target], check=True)


def written_parts(path: Path) -> Iterator[bytes]:
    """The content of a file, without the reserved space at the end of a log and with few of its zeros."""
    # A running member may have removed the file.
    with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
        # Otherwise the kernel reads the reserved space ahead.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        while part := file.read(len(ZEROS)):
            if part != ZEROS:
                yield part.replace(ZEROS[:256], b"")
            elif path.suffix in (".log", ".wal", ".tmp"):
                return


def absent(writes: AbstractSet[Write], root: Path, ignored: Path | None = None) -> set[Write]:
    """The writes that no file below `root` contains, apart from those below `ignored`.

    This needs no help from the program: values are random, so logs, bbolt and LZ4 all store them as they are. LZ4 may
    take their first and last bytes into a match.
    """
    missing = set(writes)
    for directory, _, names in os.walk(root):
        if ignored and Path(directory).is_relative_to(ignored):
            continue
        for name in names:
            # A spare segment has old bytes that nothing can read again.
            if missing and not name.startswith("spare-"):
                content = b"".join(written_parts(Path(directory, name)))
                missing = {w for w in missing if w.value[4:12] not in content and w.value[-12:-4] not in content}
    return missing
