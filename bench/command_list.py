"""The rows of `bench/commands`: whole commands and HTTP requests, each beside etcd's for the same job."""

import base64
import contextlib
import http.client
import json
import os
import random
import shutil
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
# All keys that begin with `app/`.
GATEWAY_RANGE = 'POST /v3/kv/range {"key":"YXBwLw==","range_end":"YXBwMA=="}'
# The data directory that a restore creates.
RESTORED = "restored"
# Enough of a response for its last record.
TAIL_BYTES = 1024


@dataclass
class Row:
    # A command line, or an HTTP request with its method. The `etcdctl` and `etcdutl` here are those of kvorum.
    ours: str
    # The same job with etcd, if it can do that.
    theirs: str | None
    # Text in kvorum's output that shows that the job is done.
    expected: str
    runs: int = 1


@dataclass
class System:
    """A running member, and the programs that go with it, by the first word of their command lines."""

    cluster: Cluster
    programs: dict[str, list[str]]


def kvorum_with(program: str, cluster: Cluster) -> System:
    return System(cluster, {"kvorum": [program], "etcdctl": [program, "etcdctl"], "etcdutl": [program, "etcdutl"]})


def alike(command: str, expected: str, runs: int = 1) -> Row:
    return Row(command, command, expected, runs)


def rows(keys: int) -> list[Row]:
    """The commands for the records of `write_records`, after `save_snapshots`."""
    every_key = "get app/ --prefix"
    their_list = f"etcdctl {every_key}"
    their_save = "etcdctl snapshot save saved"
    their_restore = f"etcdutl snapshot restore etcd.snapshot --data-dir {RESTORED}"
    history = f"kvorum watch --prefix app/ --since 1 --count {keys}"
    last_in_base64 = base64.b64encode(LAST_KEY.encode()).decode()
    return [
        Row(f"kvorum get {FIRST_KEY}", f"etcdctl get {FIRST_KEY}", '"id": 0', SHORT_RUNS),
        Row("kvorum put one 1", "etcdctl put one 1", "", SHORT_RUNS),
        Row("kvorum lock one echo held", "etcdctl lock one echo held", "held", SHORT_RUNS),
        alike(f"etcdctl get {FIRST_KEY}", '"id": 0', SHORT_RUNS),
        alike(their_list, LAST_KEY),
        alike(f"{their_list} --keys-only", LAST_KEY),
        alike(f"{their_list} --hex", "".join(f"\\x{byte:02x}" for byte in LAST_KEY.encode())),
        alike(f"{their_list} -w fields", LAST_KEY),
        alike(f"{their_list} -w json", last_in_base64),
        Row(f"kvorum {every_key}", their_list, LAST_KEY),
        Row(f"kvorum {every_key} -o json", f"{their_list} -w json", LAST_KEY),
        Row("kvorum ls app/", f"{their_list} --keys-only", LAST_KEY),
        Row("kvorum tree app/", f"{their_list} --keys-only", "last-item"),
        Row("kvorum export", f"{their_list} -w json", LAST_KEY),
        alike(GATEWAY_RANGE, last_in_base64),
        Row("GET /v1/watch?prefix=app/", GATEWAY_RANGE, LAST_KEY),
        Row("kvorum snapshot save saved", their_save, "saved"),
        alike(their_save, "Snapshot saved"),
        Row(f"kvorum restore kvorum.snapshot --data-dir {RESTORED}", their_restore, f"{keys} keys"),
        alike(their_restore, f"{keys} keys"),
        Row(history, None, LAST_KEY),
        Row(f"{history} -o json", None, LAST_KEY),
        Row("kvorum diff app/ --since 1", None, LAST_KEY),
        # It comes last, because it lengthens the history.
        Row("kvorum import records -o json", None, f'"records":{keys}'),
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


def save_snapshots(kvorum: System, source_of_etcds: System) -> None:
    """Writes the files that the rows restore."""
    run("kvorum snapshot save kvorum.snapshot", kvorum)
    run("etcdctl snapshot save etcd.snapshot", source_of_etcds)


def run(command: str, system: System, keeps_output: bool = False) -> bytes:
    """Runs a command in the directory above the cluster's. A timeout here would make Python poll for its end."""
    cluster = system.cluster
    name, *arguments = command.split()
    if name in ("GET", "POST"):
        return request(cluster, name, *arguments)
    environment = os.environ | {
        "KVORUM_ENDPOINTS": cluster.endpoints(),
        "ETCDCTL_ENDPOINTS": cluster.endpoints(),
    }
    if name == "etcdctl":
        # etcd's `get` ignores the variable for this flag.
        arguments.insert(0, f"--command-timeout={COMMAND_TIMEOUT}s")
    ran = subprocess.run(
        [*system.programs[name], *arguments],
        check=False,
        cwd=cluster.parent,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE if keeps_output else subprocess.DEVNULL,
        stderr=subprocess.PIPE,
    )
    if ran.returncode != 0:
        fail(f"{command} on {cluster.name}: {ran.stderr.decode(errors='replace').strip()}")
    return (ran.stdout or b"") + ran.stderr


def request(cluster: Cluster, method: str, path: str, body: str | None = None) -> bytes:
    """Reads a response to its end, or a stream to the end of its first state. Returns only the last bytes."""
    with contextlib.closing(http.client.HTTPConnection(cluster.client(0), timeout=COMMAND_TIMEOUT)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            fail(f"{path} on {cluster.name}: {response.read().decode(errors='replace')}")
        tail = b""
        while b"event: ready" not in tail and (piece := response.read1()):
            tail = (tail + piece[-TAIL_BYTES:])[-TAIL_BYTES:]
        return tail


def remove_restored(cluster: Cluster) -> None:
    shutil.rmtree(f"{cluster.parent}/{RESTORED}", ignore_errors=True)


def check(row: Row, kvorum: System) -> None:
    remove_restored(kvorum.cluster)
    if row.expected.encode() not in run(row.ours, kvorum, keeps_output=True):
        fail(f"the output of `{row.ours}` lacks {row.expected}")


def milliseconds(command: str, system: System, runs: int) -> float:
    remove_restored(system.cluster)
    started = time.perf_counter()
    for _ in range(runs):
        run(command, system)
    return 1000 * (time.perf_counter() - started) / runs
