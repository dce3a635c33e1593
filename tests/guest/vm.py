"""A QEMU guest without a network device. The host reaches it only through serial ports.

Its disks are the root file system, the read-only payload in /payload, and the empty `SPARE_DISK`. They outlast a reboot
and a power cut. All timeouts count the host's time, which passes faster than that of a busy guest.
"""

import subprocess
import textwrap
from collections.abc import Callable
from pathlib import Path

import host
import root_image
from agent import Disconnected, Port
from processes import Outcome, append
from waiting import NotYet, Violation, eventually, until

SPARE_DISK = "/dev/vdb"
# The root file system as it was before the first boot, read-only.
PRISTINE_DISK = "/dev/vdc"
# Only a failing run waits this long, so it can be generous to emulation on a loaded machine.
TIMEOUT_S = 900
# The test can run this many scripts at a time. One more port is for tests/guest/shell.
TEST_PORTS = 4
SHELL_PORT = TEST_PORTS + 1

# With -icount, the guest's clock follows its instructions, so that elections and probes survive a busy host.
MACHINE = "-nodefaults -nic none -display none -no-reboot -accel tcg -cpu Westmere -smp 1 -icount shift=0,sleep=on"
KERNEL_FLAGS = [
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1",
    # These save time under emulation. With fixed addresses, QEMU translates each library only once.
    "mitigations=off norandmaps nowatchdog tsc=reliable no_timer_check init_on_alloc=0 cryptomgr.notests",
    "audit=0 apparmor=0 selinux=0",
]
# The kernel has only the NVMe driver built in. It numbers such disks at random, so the others use virtio.
DISKS = {
    "root": ("nvme,serial=root", "file=root.qcow2"),
    "payload": ("virtio-blk", "file=payload.raw,format=raw,readonly=on"),
    "spare": ("virtio-blk", "file=spare.qcow2"),
    "pristine": ("virtio-blk", "file=pristine.raw,format=raw,readonly=on"),
}


def port_path(directory: Path, number: int) -> Path:
    return directory / f"{number}.sock"


class Guest:
    """The files of a guest are in `directory`. Scripts run as root under `bash -euo pipefail`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._log = directory / "commands.log"
        self._memory_mib = 0
        self._qemu: subprocess.Popen[bytes] | None = None
        self._idle_ports: list[Port] = []

    @property
    def pid(self) -> int | None:
        """The process ID of QEMU while it runs."""
        return self._qemu.pid if self._qemu and self._qemu.poll() is None else None

    def create(self, payload: Path, memory_mib: int) -> None:
        self._memory_mib = memory_mib
        (self.directory / "pristine.raw").unlink(missing_ok=True)
        (self.directory / "pristine.raw").symlink_to(root_image.disk())
        create = ["qemu-img", "create", "-f", "qcow2"]
        host.run(*create, "-b", "pristine.raw", "-F", "raw", self.directory / "root.qcow2")
        host.run(*create, self.directory / "spare.qcow2", "4G")
        host.run("mke2fs", "-t", "ext4", "-O", "^has_journal", "-d", payload, self.directory / "payload.raw", "4G")

    def boot(self) -> None:
        """Returns when the agent runs. Other services may still be starting."""
        append(self._log, "boot")
        console = self.directory / "console.log"
        with console.open("wb") as file:
            self._qemu = subprocess.Popen(
                self._command(), cwd=self.directory, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

        until("the guest boots", lambda: not self.pid or b"agent ready" in console.read_bytes(), TIMEOUT_S, 0.5)
        if not self.pid:
            raise host.SetupError(f"the guest did not boot:\n{console.read_text(errors='replace')}")
        self.connect()

    def connect(self) -> None:
        self._idle_ports = [Port(port_path(self.directory, number + 1)) for number in range(TEST_PORTS)]

    def cut_power(self) -> None:
        """Loses everything that the guest's kernel has not yet written to a disk."""
        if self._qemu:
            self._qemu.kill()
            self._qemu.wait(TIMEOUT_S)

    def reboot(self) -> None:
        # The delay lets the agent respond first.
        self.run("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl start reboot.target")
        until("the guest shuts down", lambda: not self.pid, TIMEOUT_S, 0.5)
        self.boot()

    def attempt(
        self, script: str, timeout_s: float = TIMEOUT_S, on_line: Callable[[str], object] | None = None
    ) -> Outcome:
        """Runs a script that may fail. Its output goes to `on_line`, or else to the log. Threads may share a guest."""
        script = textwrap.dedent(script).strip()
        append(self._log, f"$ {script}")

        if not self._idle_ports:
            raise Disconnected(f"the guest has no idle port for this script:\n{script}")
        port = self._idle_ports.pop()
        outcome = port.run(script, timeout_s, on_line or (lambda line: append(self._log, line)))
        self._idle_ports.append(port)

        append(self._log, f"[{'ok' if outcome.succeeded else 'failed'}] {outcome.stderr}")
        return outcome

    def run(self, script: str, timeout_s: float = TIMEOUT_S) -> str:
        """Runs a script that must succeed, and returns its standard output without surrounding white space."""
        outcome = self.attempt(script, timeout_s)
        if not outcome.succeeded:
            raise Violation(f"this script failed:\n{textwrap.dedent(script).strip()}\nIt printed:\n{outcome.output}")
        return outcome.stdout.strip()

    def expect(self, script: str, expected: str) -> None:
        if (output := self.run(script)) != expected:
            raise Violation(f"expected {expected!r}, but got {output!r} from:\n{script}")

    def wait(self, expectation: str, script: str, timeout_s: float = TIMEOUT_S) -> str:
        """Repeats a script until it succeeds, and returns its output as `run` does."""

        def attempt() -> str:
            outcome = self.attempt(script, timeout_s)
            if not outcome.succeeded:
                raise NotYet(f"`{script}` failed: {outcome.output}")
            return outcome.stdout.strip()

        return eventually(expectation, attempt, pause_s=2, patience_s=timeout_s, pause_s_max=10)

    def write(self, path: str, text: str) -> None:
        """Writes a small file, and creates its directory."""
        self.run(f"mkdir -p {Path(path).parent}\ncat >{path} <<'END-OF-FILE'\n{text.rstrip()}\nEND-OF-FILE")

    def _command(self) -> list[str]:
        command = ["qemu-system-x86_64", *MACHINE.split(), "-m", str(self._memory_mib), "-serial", "stdio"]
        command += ["-kernel", str(root_image.kernel()), "-append", " ".join(KERNEL_FLAGS)]

        # The host keeps its power, so a flush need only reach the host's page cache.
        for name, (device, file) in DISKS.items():
            command += ["-drive", f"id={name},if=none,cache=unsafe,{file}", "-device", f"{device},drive={name}"]

        command += ["-device", "virtio-serial"]
        for number in range(1, SHELL_PORT + 1):
            command += ["-chardev", f"socket,id=port{number},path={port_path(Path(), number)},server=on,wait=off"]
            command += ["-device", f"virtserialport,chardev=port{number},nr={number}"]
        return command
