"""Runs the steps of a shape on one member, with the Go client in tests/clients/go/steps."""

import dataclasses
import json
import os
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from common import ROOT, Cluster, fail
from shape_list import Step

CLIENT = f"{ROOT}/target/clients/steps"
SETTLE_SECONDS_MAX = 600


@dataclass
class Timing:
    # The time that one caller waits for one request.
    ms: float
    answer: int


def build_client() -> None:
    subprocess.run([f"{ROOT}/tools/go", "build", "-C", f"{ROOT}/tests/clients/go", "-o", CLIENT, "./steps"], check=True)


def drop_from_page_cache(directory: str) -> None:
    for path in filter(Path.is_file, Path(directory).rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def restart(member: Cluster, step: Step) -> Timing:
    member.processes[0].terminate()
    member.processes[0].wait(SETTLE_SECONDS_MAX)
    member.kill(0)
    if "cold" in step.options:
        drop_from_page_cache(member.data_dir(0))
    started = time.monotonic()
    member.start(0)
    member.wait_until_serving()
    return Timing(1000 * (time.monotonic() - started), 0)


def send(client: subprocess.Popen[str], step: Step) -> Timing:
    assert client.stdin is not None
    assert client.stdout is not None
    print(json.dumps(dataclasses.asdict(step)), file=client.stdin, flush=True)
    result = json.loads(client.stdout.readline() or fail(f"the client has failed at {step}"))
    return Timing(1000 * result["seconds"] * step.callers / step.calls, result["answer"])


def measure(member: Cluster, steps: list[Step]) -> dict[str, Timing]:
    rows: dict[str, Timing] = {}
    pipe = subprocess.PIPE
    with member, subprocess.Popen([CLIENT, member.endpoints()], stdin=pipe, stdout=pipe, text=True) as client:
        try:
            for step in steps:
                if step.kind == "settle":
                    member.wait_until_idle(SETTLE_SECONDS_MAX)
                    continue
                timing = restart(member, step) if step.kind == "restart" else send(client, step)
                if step.row:
                    rows[step.row] = timing
        finally:
            client.kill()
    return rows
