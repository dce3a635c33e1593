"""An original cluster, and a second network whose machines reach nothing of it but its backup location."""

import ctypes
import itertools
import os
import random
import signal
import subprocess
import threading
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import gateway
from bucket import Bucket, Directory
from gateway import Write
from members import free_ports
from namespaces import prepare_namespaces, run
from oracle import Oracle
from processes import Outcome, append, execute
from recoverable import Recoverable, as_toml
from waiting import PATIENCE_S, eventually
from writer import Writer

BUCKET = "s3://backups"


class Machines(Recoverable):
    """Three machines with empty disks. Their members end with the run, which keeps the disks after a violation."""

    def __init__(self, program: Path, home: Path, location: str) -> None:
        super().__init__(str(program))
        home.mkdir()
        self.directory = str(home)
        self.location = location
        self._journal = home.parent / "steps.log"
        self.prepare()

    @property
    def backup(self) -> str:
        return self.location

    def boot(self) -> None:
        for n in range(self.size):
            self.settings_file(n).write_text(as_toml(self.settings(n)))
            self.start(n)
        self.wait_until("the members answer", lambda: all(map(gateway.is_live, self.client_ports)), PATIENCE_S)

    def change_addresses(self, *members: int) -> None:
        for n in members:
            self.client_ports[n], self.peer_ports[n] = free_ports(2)

    def run(self, *arguments: str) -> Outcome:
        return execute([self.program, *arguments], self._journal.with_name("commands.log"))

    def recover(self, *flags: str) -> Outcome:
        append(self._journal, " ".join(["    kvorum recover --yes", *flags]))
        return self.run(*self.recover_arguments(0), *flags)


class WatchedDirectory(Directory):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.changed: list[str] = []

    def put(self, name: str, content: bytes) -> None:
        self.changed.append(f"{BUCKET}/{name}")
        super().put(name, content)

    def delete(self, name: str) -> None:
        self.changed.append(f"{BUCKET}/{name}")
        super().delete(name)


def enter_network(name: str) -> None:
    """Moves the calling thread, and with it the sockets and processes that it creates from now on."""
    with Path("/run/netns", name).open() as network:
        if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), 0) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter the network {name}")


class Ground:
    def __init__(self, program: Path, directory: Path, seed: int, *, is_busy: bool, is_s3: bool) -> None:
        self.random = random.Random(seed)
        self._directory = directory
        self._numbers = itertools.count(1)
        self._is_s3 = is_s3
        self._buckets: dict[str, Bucket] = {}
        self._bucket_lock = threading.Lock()
        self._watched = WatchedDirectory(directory)
        self._create_networks()

        self.oracle = Oracle(directory)
        self.original = Machines(program, directory / "original", self.new_location())
        self.original.boot()
        # Later commands use another server than the members, so that their writes can be told apart.
        self._serve_bucket("original", self._watched)
        self.original.wait_until_ready()
        # A moment can be restored only if a full backup precedes it.
        self.original.wait_for_backup(0)
        self.first_write = self.write(self.original)
        self.original.wait_for_backup(self.first_write.revision)
        self.writer = Writer(self.oracle, lambda: self.original.client_ports if is_busy else [])

        self.copy = Machines(program, directory / "copy", self.original.location)
        self.copy.client_ports = list(self.original.client_ports)
        self.copy.peer_ports = list(self.original.peer_ports)

    def _create_networks(self) -> None:
        prepare_namespaces()
        for name in ("original", "copy"):
            run(f"ip netns add {name}")
            run(f"ip -n {name} link set lo up")
        os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test", AWS_REGION="us-east-1")
        self._serve_bucket("copy", self._watched)
        self._serve_bucket("original", Directory(self._directory))

    def _serve_bucket(self, network: str, objects: Directory) -> None:
        """Enters a network, and starts a server for its future processes. All servers have the same objects."""
        enter_network(network)
        self._buckets[network] = Bucket(objects, seed=0)
        self._buckets[network].lock = self._bucket_lock
        self._enter(network)

    def _enter(self, network: str) -> None:
        enter_network(network)
        os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{self._buckets[network].server_port}"

    @contextmanager
    def at_copy(self) -> Generator[Machines]:
        self._enter("copy")
        try:
            yield self.copy
        finally:
            self._enter("original")

    def foreign_changes(self) -> list[str]:
        """The objects of the original's backup in S3 that others than its members have stored or deleted."""
        return [url for url in self._watched.changed if url.startswith(f"{self.original.location}/")]

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def note(self, text: str) -> None:
        append(self._directory / "steps.log", f"    {text}")

    def new_directory(self, stem: str) -> Path:
        path = self._directory / f"{stem}-{next(self._numbers)}"
        path.mkdir()
        return path

    def new_location(self) -> str:
        files = self.new_directory("location")
        return f"{BUCKET}/{files.name}" if self._is_s3 else str(files)

    def write(self, machines: Machines) -> Write:
        port = machines.client_ports[min(machines.processes)]
        write = partial(self.oracle.write, port, is_owed=machines is self.original)
        return eventually("the cluster takes a write", write)

    def clone_disks(self, *members: int) -> None:
        """Takes snapshots of the volumes of running members, all at the same moment."""
        original = self.original
        for n in members:
            original.processes[n].freeze()
        disks = map(original.data_dir, members)
        subprocess.run(["cp", "--archive", "--sparse=always", *disks, self.copy.directory], check=True)
        for n in members:
            original.processes[n].send_signal(signal.SIGCONT)
