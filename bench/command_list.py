"""The rows of `bench/commands`: whole commands, each beside the command of etcdctl for the same job."""

import base64
import json
import os
import random
import string
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from common import Cluster, fail

COMMAND_TIMEOUT = 600
# A short command runs so often for one measurement.
SHORT_RUNS = 20
FIRST_KEY = "app/team-0/service-0/item-0"
# It sorts after all other keys, so only a complete list has it.
LAST_KEY = "app/zone/last-item"


@dataclass
class Row:
    # The arguments of kvorum.
    ours: str
    # The arguments of etcdctl, if it can do the job.
    theirs: str | None
    # Text in kvorum's output that shows that the job is done.
    expected: str
    runs: int = 1


def alike(arguments: str, expected: str, runs: int = 1) -> Row:
    return Row(f"etcdctl {arguments}", arguments, expected, runs)


def rows(keys: int) -> list[Row]:
    """The commands for the records of `write_records`, in a file called `records`."""
    every_key = "get app/ --prefix"
    history = f"watch --prefix app/ --since 1 --count {keys}"
    return [
        Row(f"get {FIRST_KEY}", f"get {FIRST_KEY}", '"id": 0', SHORT_RUNS),
        Row("put one 1", "put one 1", "", SHORT_RUNS),
        Row("lock one echo held", "lock one echo held", "held", SHORT_RUNS),
        alike(f"get {FIRST_KEY}", '"id": 0', SHORT_RUNS),
        alike(every_key, LAST_KEY),
        alike(f"{every_key} --keys-only", LAST_KEY),
        alike(f"{every_key} --hex", "".join(f"\\x{byte:02x}" for byte in LAST_KEY.encode())),
        alike(f"{every_key} -w fields", LAST_KEY),
        alike(f"{every_key} -w json", base64.b64encode(LAST_KEY.encode()).decode()),
        Row(every_key, every_key, LAST_KEY),
        Row(f"{every_key} -o json", f"{every_key} -w json", LAST_KEY),
        Row("ls app/", f"{every_key} --keys-only", LAST_KEY),
        Row("tree app/", f"{every_key} --keys-only", "last-item"),
        Row("export", f"{every_key} -w json", LAST_KEY),
        Row(history, None, LAST_KEY),
        Row(f"{history} -o json", None, LAST_KEY),
        Row("diff app/ --since 1", None, LAST_KEY),
        # It comes last, because it lengthens the history.
        Row("import records -o json", None, f'"records":{keys}'),
    ]


def write_records(directory: str, keys: int, seed: int) -> None:
    """Writes the file `records`, with JSON documents of about 300 bytes as values."""
    rng = random.Random(seed)
    words = ["".join(rng.choices(string.ascii_lowercase, k=rng.randint(3, 9))) for _ in range(3000)]
    with Path(directory, "records").open("w") as file:
        for n in range(keys):
            key = LAST_KEY if n == keys - 1 else f"app/team-{n % 50}/service-{n // 50 % 40}/item-{n}"
            value = json.dumps({"id": n, "note": " ".join(rng.choices(words, k=40))})
            print(json.dumps({"key": key, "value": value}), file=file)


def run(program: str, arguments: str, cluster: Cluster, output: int = subprocess.DEVNULL) -> bytes:
    """Runs a command in the directory above the cluster's. A timeout here would make Python poll for its end."""
    environment = os.environ | {
        "KVORUM_ENDPOINTS": cluster.endpoints(),
        "ETCDCTL_ENDPOINTS": cluster.endpoints(),
        "ETCDCTL_COMMAND_TIMEOUT": f"{COMMAND_TIMEOUT}s",
    }
    ran = subprocess.run(
        [program, *arguments.split()],
        check=False,
        cwd=cluster.parent,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.PIPE,
    )
    if ran.returncode != 0:
        fail(f"{arguments} on {cluster.name}: {ran.stderr.decode(errors='replace').strip()}")
    return ran.stdout


def check(row: Row, cluster: Cluster) -> None:
    if row.expected.encode() not in run(cluster.program, row.ours, cluster, subprocess.PIPE):
        fail(f"the output of `kvorum {row.ours}` lacks {row.expected}")


def milliseconds(program: str, arguments: str, cluster: Cluster, runs: int) -> float:
    started = time.perf_counter()
    for _ in range(runs):
        run(program, arguments, cluster)
    return 1000 * (time.perf_counter() - started) / runs
