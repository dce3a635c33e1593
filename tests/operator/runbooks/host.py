"""One machine, as a runbook for etcd sees it: a process, a data directory with `member`, and perhaps a `--wal-dir`."""

import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from members import free_port
from processes import Process, append
from waiting import PATIENCE_S, Violation


class Scope(Enum):
    """What a command deletes or copies, as a path in the data directory. A `--wal-dir` always goes with it."""

    MEMBER = "member"
    DIRECTORY = "."


@dataclass(frozen=True)
class Copy:
    scope: Scope
    place: Path


class Host:
    def __init__(self, name: str, directory: Path, journal: Path, has_wal_dir: bool) -> None:
        self.name = name
        self.client_port = free_port()
        self.peer_port = free_port()
        self.client_url = f"http://127.0.0.1:{self.client_port}"
        self.peer_url = f"http://127.0.0.1:{self.peer_port}"
        self.home = directory / name
        self.home.mkdir(parents=True)
        self.data_dir = self.home / "data"
        self.wal_dir = self.home / "wal" if has_wal_dir else None
        self.process: Process | None = None
        # As in a file of settings, these two stay until a runbook changes them.
        self.initial_cluster: list[Host] = []
        self.initial_state = "new"
        self._journal = journal

    def note(self, action: str) -> None:
        append(self._journal, f"  {self.name}: {action}")

    def identity_flags(self, token: str) -> list[str]:
        """The flags that the server and `etcdutl` share, apart from the data directory."""
        return [
            f"--name={self.name}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--initial-cluster=" + ",".join(f"{host.name}={host.peer_url}" for host in self.initial_cluster),
            f"--initial-cluster-token={token}",
            *([f"--wal-dir={self.wal_dir}"] if self.wal_dir else []),
        ]

    def stop(self, kills: bool = False) -> None:
        if not self.process:
            return
        self.note("kill" if kills else "stop")
        if kills:
            self.process.kill()
        else:
            self.process.terminate()
        if not self.process.ends_within(PATIENCE_S):
            raise Violation(f"{self.name} does not stop")
        self.process = None

    def delete(self, scope: Scope) -> None:
        self.note(f"delete {scope.name}")
        for path in self._paths(scope):
            if path.exists():
                shutil.rmtree(path)

    def copy(self, scope: Scope) -> Copy:
        self.note(f"copy {scope.name}")
        place = Path(tempfile.mkdtemp(prefix="copy-", dir=self.home))
        subprocess.run(["cp", "-a", "--sparse=always", *self._paths(scope), place], check=True)
        return Copy(scope, place)

    def put_back(self, copy: Copy) -> None:
        self.delete(copy.scope)
        self.note(f"put back {copy.scope.name}")
        for path in self._paths(copy.scope):
            path.parent.mkdir(mode=0o700, exist_ok=True)
            subprocess.run(["cp", "-a", copy.place / path.name, path], check=True)

    def _paths(self, scope: Scope) -> list[Path]:
        return [self.data_dir / scope.value, *([self.wal_dir] if self.wal_dir else [])]
