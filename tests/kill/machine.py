"""The machine of one member: its disks, its command lines and its process."""

import shutil
import signal
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import gateway
from members import free_port
from processes import Process
from recoverable import as_toml
from waiting import NotYet, Overdue, Violation, eventually

T = TypeVar("T")
Data = dict[str, bytes]

TOKEN = "kill-test"
TIMING = ["--election-timeout=200", "--heartbeat-interval=40"]


class Killed(Exception):
    """The shim has killed the process."""


class WrongData(Violation):
    """A member has served other data than expected."""


@dataclass(frozen=True)
class Layout:
    # The subcommand that creates the data directory, and thereby chooses its root: `serve` or `etcd`.
    creator: str
    # Those of `data`, `data/member`, `log` and `store` that are mount points.
    mounts: tuple[str, ...] = ()

    def __str__(self) -> str:
        return "+".join([self.creator, *self.mounts])


class Machine:
    def __init__(self, name: str, layout: Layout, program: Path, scratch: Path) -> None:
        self.name = name
        self.layout = layout
        self.program = program
        self.client_port = free_port()
        self.peer_port = free_port()
        self.peer = f"127.0.0.1:{self.peer_port}"
        self.disks = scratch / name
        self.data_dir = self.disks / "data"
        self.log = scratch / "logs" / f"{name}.log"
        self.settings = scratch / f"{name}.toml"
        # The environment of kvorum's processes.
        self.variables: dict[str, str] = {}
        self._image = scratch / f"{name}.image"
        self._process: Process | None = None
        self._mount_disks()

    def _mount_disks(self) -> None:
        """No rename can leave a bind mount, even though it stays on the same disk."""
        for path in [self.disks, *(self.disks / part for part in self.layout.mounts)]:
            path.mkdir(mode=0o700)
            subprocess.run(["mount", "--no-mtab", "--bind", path, path], check=True)

    def save_disks(self) -> None:
        self.kill()
        copy(self.disks, self._image)

    def reset_disks(self) -> None:
        """Returns to the state of `save_disks`."""
        self.kill()
        self.log.write_text("")
        # The mount points cannot be removed, but their content is.
        shutil.rmtree(self.disks, ignore_errors=True)
        if any(self._image.iterdir()):
            copy(self._image, self.disks)

    def mount_flags(self, **flags: str) -> list[str]:
        """Takes the name of a flag for each part, and returns the flags of the parts that have their own mount."""
        return [f"--{flag}={self.disks / part}" for part, flag in flags.items() if part in self.layout.mounts]

    def configure(self, *flags: str) -> None:
        """Writes the settings of `kvorum serve`."""
        own = [f"--name={self.name}", f"--data-dir={self.data_dir}", f"--cluster-token={TOKEN}", *TIMING]
        own += [f"--listen-client=127.0.0.1:{self.client_port}", f"--listen-peer={self.peer}"]
        self.settings.write_text(as_toml([*own, *self.mount_flags(log="log-dir", store="store-dir"), *flags]))

    def etcdutl_flags(self, cluster: list[Machine]) -> list[str]:
        return [
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--initial-advertise-peer-urls=http://{self.peer}",
            f"--initial-cluster-token={TOKEN}",
            initial_cluster(cluster, "http://"),
            *self.mount_flags(log="wal-dir"),
        ]

    def start(self, cluster: list[Machine], joins: bool = False) -> None:
        """Starts the member with the subcommand of its layout."""
        if self.layout.creator == "etcd":
            self.start_with_etcd_flags(cluster, f"--initial-cluster-state={'existing' if joins else 'new'}")
        else:
            self.serve(initial_cluster(cluster), *(["--join"] if joins else []))

    def serve(self, *flags: str) -> None:
        self.configure(*flags)
        self._launch([str(self.program), "serve", f"--config={self.settings}"], self.variables)

    def start_with_etcd_flags(self, cluster: list[Machine], *flags: str) -> None:
        client = f"http://127.0.0.1:{self.client_port}"
        command = [str(self.program), "etcd", *self.etcdutl_flags(cluster), f"--listen-peer-urls=http://{self.peer}"]
        command += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", *TIMING, *flags]
        store = {"KVORUM_STORE_DIR": str(self.disks / "store")} if "store" in self.layout.mounts else {}
        self._launch(command, self.variables | store)

    def start_etcd(self, etcd_ref: Path, cluster: list[Machine], *flags: str) -> None:
        ports = [f"--client-port={self.client_port}", f"--peer-port={self.peer_port}"]
        self._launch([str(etcd_ref), *self.etcdutl_flags(cluster), *ports, *TIMING, *flags], {})

    def _launch(self, command: list[str], variables: dict[str, str]) -> Process:
        self.kill()
        self._process = Process(command, variables, self.log)
        return self._process

    def restart(self) -> None:
        assert self._process
        self.kill()
        self._process = self._process.again()

    def kill(self) -> None:
        if self._process:
            with self._process:
                self._process.kill()

    def is_killed_within(self, seconds: float) -> bool:
        assert self._process
        return self._process.ends_within(seconds) and self._process.returncode == -signal.SIGKILL

    def stop(self) -> None:
        assert self._process
        self._process.terminate()
        eventually(f"{self.name} stops", self._exit_code)

    def run(self, *arguments: str) -> str | None:
        """Runs a command in place of the member. Returns its error, if it fails."""
        command = self._launch([str(self.program), *arguments], self.variables)
        code = eventually(f"`{arguments[0]}` ends", self._exit_code, pause_s=0.02)
        if code == -signal.SIGKILL:
            raise Killed
        return f"`{arguments[0]}` fails: {command.last_line()}" if code else None

    def _exit_code(self) -> int:
        assert self._process
        code = self._process.poll()
        if code is None:
            raise NotYet(self._process.last_line())
        return code

    def wait(self, expectation: str, attempt: Callable[[], T]) -> T:
        """Like `eventually`, but fails as soon as the member ends."""

        def while_running() -> T:
            assert self._process
            if self._process.poll() == -signal.SIGKILL:
                raise Killed
            if not self._process.is_alive():
                raise Violation(f"{self.name} exits: {self._process.last_line()}")
            return attempt()

        try:
            return eventually(expectation, while_running, pause_s=0.02)
        except Overdue as overdue:
            assert self._process
            raise Overdue(f"{overdue}; its log ends with: {self._process.last_line()}") from None

    def call(self, method: str, request: gateway.Json) -> gateway.Json:
        return self.wait(f"{self.name} serves", lambda: gateway.call(self.client_port, method, request))

    def write(self, data: Data) -> None:
        for key, value in data.items():
            self.call("kv/put", {"key": gateway.encode(key), "value": gateway.encode(value)})

    def view(self) -> gateway.View:
        return self.wait(f"{self.name} serves", lambda: gateway.read(self.client_port))

    def read(self) -> Data:
        return {write.key: write.value for write in self.view().writes}

    def expect(self, data: Data) -> None:
        """The first answer counts: a member must not serve other data even for a moment."""
        self._compare(self.view(), data)

    def expect_with(self, other: Machine, data: Data) -> None:
        """Like `expect`, for a member that has no quorum without `other`: the wait ends if `other` is killed."""
        self._compare(other.wait(f"{self.name} serves", lambda: gateway.read(self.client_port)), data)

    def _compare(self, view: gateway.View, data: Data) -> None:
        if (served := {write.key: write.value for write in view.writes}) != data:
            raise WrongData(f"{self.name} serves wrong data: {served} instead of {data}")

    def await_addresses(self) -> None:
        """Waits until all members have published theirs. Before that, they find each other only with the flags of their first start."""

        def attempt() -> None:
            members = self.call("cluster/member/list", {"linearizable": True})["members"]
            if not all(member.get("clientURLs") for member in members):
                raise NotYet(f"the members are {members}")

        self.wait("all members have published their addresses", attempt)

    def expect_voters(self, count: int) -> None:
        def attempt() -> None:
            listed = gateway.members(self.client_port)
            if len(listed) != count or any(member.is_learner for member in listed):
                raise NotYet(f"its members are {listed}")

        self.wait(f"the cluster has {count} voters", attempt)


def copy(source: Path, target: Path) -> None:
    subprocess.run(["cp", "-aT", "--sparse=always", source, target], check=True)


def initial_cluster(machines: list[Machine], scheme: str = "") -> str:
    return "--initial-cluster=" + ",".join(f"{machine.name}={scheme}{machine.peer}" for machine in machines)
