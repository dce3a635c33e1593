"""A single member with a memory budget and thousands of connections, and the memory that it uses."""

import re
from pathlib import Path

from common import Kvorum


class Budgeted(Kvorum):
    def __init__(self, program: str, parent: str, budget_mib: int, clients: int, size: int = 1) -> None:
        super().__init__(program, parent, size)
        # A small budget lowers the default limit of connections below the number of clients.
        self.flags = [f"--memory-budget={budget_mib}MiB", f"--connections-max={clients + 1024}"]

    def command(self, n: int) -> list[str]:
        return [*super().command(n), *self.flags]

    def memory_mib(self, field: str) -> float:
        status = Path(f"/proc/{self.pids()[0]}/status").read_text()
        return int(re.findall(rf"{field}:\s+(\d+)", status)[0]) / 1024

    def forget_peak_memory(self) -> None:
        """See proc_pid_clear_refs(5)."""
        Path(f"/proc/{self.pids()[0]}/clear_refs").write_text("5")

    def kernel_mib(self) -> float:
        """It includes the sockets that the member has closed."""
        rows = (row.split() for name in ("tcp", "tcp6") for row in Path("/proc/net", name).read_text().splitlines())
        port = f":{self.client_ports[0]:04X}"
        return sum(int(row[4].split(":")[0], 16) for row in rows if row[1].endswith(port)) / 2**20
