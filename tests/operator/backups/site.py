"""What one run has: a cluster, the location of its backup, and a client that writes."""

import contextlib
import itertools
import os
import random
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import gateway
from bucket import Bucket, Directory
from members import Kvorum
from processes import Outcome, append, execute
from waiting import PATIENCE_S, NotYet, Violation, eventually


class Members(Kvorum):
    """Its files stay for the report of a failure. The processes end with the namespace of the run."""

    def __init__(self, program: Path, directory: Path, size: int) -> None:
        super().__init__(str(program), size=size)
        directory.mkdir()
        self.directory = str(directory)
        self.variables: dict[str, str] = {}
        self.is_forced = False
        self.prepare()

    def command(self, n: int) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        forced = [self.program, "etcd", *self.etcd_flags(n), "--force-new-cluster"]
        return ["env", *variables, *(forced if self.is_forced else super().command(n))]

    @property
    def running(self) -> list[int]:
        return sorted(self.processes)

    def stop(self, members: list[int], kill: bool) -> None:
        for n in [] if kill else members:
            self.processes[n].terminate()
        for n in members:
            if not kill and not self.processes[n].ends_within(PATIENCE_S):
                raise Violation(f"{self.member_name(n)} does not stop")
            self.kill(n)

    def check_alive(self) -> None:
        self.check_members()
        for n in self.processes:
            if "panicked at" in self.log(n):
                raise Violation(f"a member has panicked\n{self.log_tail(n)}")

    def read(self) -> gateway.View:
        def attempt() -> gateway.View:
            self.check_alive()
            return gateway.read(self.client_ports[self.running[0]])

        return eventually("the cluster serves", attempt)


@dataclass
class Location:
    url: str
    files: Path
    # The members must get over the first one by themselves.
    damages: int = 0
    # Something has happened since the last check that the writer needs time to find.
    is_suspect: bool = False
    has_vanished: bool = False
    # The objects, as they were when a cluster came whose history may be another one.
    inherited: dict[Path, bytes] | None = None

    def objects(self) -> list[Path]:
        """Without the files of puts that are under way."""
        walk = os.walk(self.files)
        return sorted(Path(folder, name) for folder, _, names in walk for name in names if "#" not in name)

    def contents(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.objects()}


class Site:
    def __init__(self, program: Path, directory: Path, seed: int) -> None:
        self.program = program
        self.directory = directory
        self.random = random.Random(seed)
        self._numbers = itertools.count(1)
        self.is_s3 = seed % 2 == 0
        self.bucket = Bucket(Directory(directory), seed)
        os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test", AWS_REGION="us-east-1")
        os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{self.bucket.server_port}"
        self._settings: dict[str, str] = {}
        if self.chance(0.3):
            key = directory / "backup.key"
            key.write_text(f"{seed:044}")
            os.environ["KVORUM_BACKUP_KEY_FILE"] = self._settings["KVORUM_BACKUP_KEY_FILE"] = str(key)
        # Most runs have no scheduled base, because it would hide damage that the writer misses.
        if self.chance(0.2):
            self._settings.update(KVORUM_BACKUP_BASE_INTERVAL="20s", KVORUM_BACKUP_KEEP="30s")
        self.location = self.new_location()
        self.members = self.new_members(self.random.choice([1, 3, 3]))
        self.note(f"{self.members.size} members back up to {self.location.url} with {self._settings}")
        self.start(list(range(self.members.size)))
        self.is_idle = False
        threading.Thread(target=self._write_steadily, daemon=True).start()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def note(self, text: str) -> None:
        append(self.directory / "steps.log", text)

    def new_path(self, kind: str) -> Path:
        return self.directory / f"{kind}-{next(self._numbers)}"

    def new_location(self) -> Location:
        files = self.new_path("location")
        files.mkdir()
        return Location(f"s3://backups/{files.name}" if self.is_s3 else str(files), files)

    def new_members(self, size: int) -> Members:
        return Members(self.program, self.new_path("cluster"), size)

    def start(self, members: list[int]) -> None:
        self.members.variables = self._settings | {"KVORUM_BACKUP_TO": self.location.url}
        for n in members:
            self.members.start(n)

    def restart(self, kill: bool) -> None:
        running = self.members.running
        self.members.stop(running, kill)
        self.start(running)

    def run(self, *arguments: str) -> Outcome:
        return execute([str(self.program), *arguments], self.directory / "commands.log")

    def must(self, *arguments: str) -> None:
        outcome = self.run(*arguments)
        if not outcome.succeeded:
            raise Violation(f"`{' '.join(arguments)}` fails: {outcome.output}")

    def write(self) -> gateway.Write:
        def attempt() -> gateway.Write:
            self.members.check_alive()
            return self._put()

        return eventually("the cluster takes a write", attempt)

    def _put(self) -> gateway.Write:
        """Each key is written once, so the keys of a cluster tell its state at each revision."""
        members = self.members
        port = members.client_ports[random.choice(members.running or [0])]
        return gateway.put(port, os.urandom(8).hex(), os.urandom(16), gateway.TIMEOUT_S)

    def _write_steadily(self) -> None:
        while threading.main_thread().is_alive():
            time.sleep(0.7)
            if not self.is_idle:
                with contextlib.suppress(NotYet):
                    self._put()
