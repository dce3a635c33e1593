"""The machines of the Production page, which `site/machine` has made: root's commands there, and their accidents."""

import os
import subprocess
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from log_damage import damage_entry
from transcript import Reader, Result


class Machine(Reader):
    def __init__(self, address: str, environment: dict[str, str]) -> None:
        self.address = address
        self.environment = environment
        process = Path(environment["SITE"], f"{address}.pid").read_text().strip()
        self.data_dir = Path(f"/proc/{process}/root/var/lib/kvorum")

    def run(self, commands: str) -> Result:
        """Runs commands in root's terminal, and answers each question with yes."""
        print(f"{self.address}$ {commands.strip()}", flush=True)
        screen, terminal = os.openpty()
        command = ["ssh", self.address, f"export TERM=dumb; {commands}"]
        process = subprocess.Popen(command, env=self.environment, stdin=terminal, stdout=terminal, stderr=terminal)
        os.close(terminal)
        shown = b""
        # Linux reports the end of a terminal as an error.
        with suppress(OSError):
            while part := os.read(screen, 4096):
                shown += part
                if shown.endswith(b"[y/N] "):
                    os.write(screen, b"y\n")
        os.close(screen)
        print(shown.decode().strip(), flush=True)
        return Result(shown.decode(), process.wait())

    @contextmanager
    def running(self, command: str) -> Generator[None]:
        """Runs a program in the background. Afterwards it has ended, so its ports and its locks are free."""
        print(f"{self.address}$ {command} &", flush=True)
        remote = ["ssh", self.address, f"exec {command}"]
        with subprocess.Popen(remote, env=self.environment, stdin=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.kill()

    def start(self) -> None:
        self.expect("systemctl start --no-block kvorum", "")

    def crash(self) -> None:
        self.expect("systemctl kill --signal=KILL kvorum", "")

    def lose_disk(self) -> None:
        self.crash()
        self.expect("find /var/lib/kvorum -mindepth 1 -delete", "")

    def damage_log(self, value: str) -> None:
        self.crash()
        damage_entry(self.data_dir, value)
