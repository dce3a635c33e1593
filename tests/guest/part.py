"""What each part of the test works with: its directory, its payload and its guest."""

import time
from pathlib import Path

import host
from artifacts import Binaries
from processes import append
from vm import Guest
from waiting import Violation


def require(condition: object, failure: str) -> None:
    if not condition:
        raise Violation(failure)


class Part:
    """A part fills its payload, boots its guest, and raises `Violation` at the first wrong result."""

    def __init__(self, directory: Path, binaries: Binaries) -> None:
        self.directory = directory
        self.binaries = binaries
        self.payload = directory / "payload"
        self.payload.mkdir(parents=True, exist_ok=True)
        self.guest = Guest(directory)
        self._started_at = time.monotonic()

    def add(self, source: Path, name: str) -> None:
        """Makes a file or a directory available as /payload/NAME. /payload/bin is in the scripts' PATH."""
        target = self.payload / name
        target.parent.mkdir(parents=True, exist_ok=True)
        host.run("cp", "--recursive", "--dereference", "--no-target-directory", source, target)

    def boot(self, memory_mib: int) -> Guest:
        self.guest.create(self.payload, memory_mib)
        self.report("boot")
        self.guest.boot()
        return self.guest

    def report(self, text: str) -> None:
        """Prints the step that begins, or a result."""
        print(f"{self.directory.name} {time.monotonic() - self._started_at:5.0f} s  {text}", flush=True)
        append(self.directory / "commands.log", f"--- {text}")

    def report_versions(self, *packages: str) -> None:
        """Prints the versions of Debian packages in the guest."""
        versions = self.guest.run("dpkg-query --show " + " ".join(packages))
        self.report(", ".join(versions.replace("\t", " ").splitlines()))
