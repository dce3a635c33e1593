"""The load of a Kubernetes cluster: large objects that are swapped, watched and compacted (`kvorum bench kubernetes`)."""

import subprocess
from dataclasses import dataclass

from common import Cluster, run_load
from tables import Result

VALUE_BYTES = 10_000
# This part of a value is random; the rest compresses to almost nothing.
COMPRESSED_PART = 0.45
WRITERS = 64


@dataclass
class Objects:
    """So many objects in a cluster."""

    cluster: Cluster
    program: str
    count: int
    # The flags with the client's certificate, for a cluster with TLS.
    identity: str = ""

    def run(self, more: str) -> Result:
        sizes = f"--in-flight {WRITERS} --key-space {self.count} --value-size {VALUE_BYTES}"
        return run_load(self.program, self.cluster, f"kubernetes {sizes} {self.identity} {more}")

    def create(self) -> Result:
        return self.run("")

    def swap(self, seconds: int, rate: int | None = None) -> Result:
        return self.run(f"--no-fill --warmup 0s --duration {seconds}s" + (f" --rate-max {rate}" if rate else ""))


def p99_ms(result: Result, kind: str) -> float:
    return result[kind]["latency_us"]["p99"] / 1000


def disk_bytes(directory: str) -> int:
    # Files may go while they are counted, which du reports with its exit code.
    ran = subprocess.run(["du", "-s", "-B1", directory], capture_output=True, text=True, check=False, timeout=60)
    return int(ran.stdout.split()[0])
