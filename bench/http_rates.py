"""The rates of gets and puts that wrk reaches with kvorum's `/v1/keys` and with etcd's JSON gateway."""

import json
import os
import random
import secrets
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from common import Cluster, Kvorum, fail
from gateway import Connection, call, encode
from usage import Meter

SCRIPT = Path(__file__).with_name("http.lua")
KEYS = [f"bench/{number:05}" for number in range(10_000)]
KEYS_PER_TXN = 100
VALUE_BYTES = 256
TIMEOUT_S = 30
GETS, PUTS = "linearizable gets", "puts"


@dataclass(frozen=True)
class Load:
    wrk: str
    connections: int
    seconds: int
    warmup: int


@dataclass(frozen=True)
class Workload:
    # Method, path and body.
    requests: list[tuple[str, str, str]]
    # A part of each correct response.
    expected: str
    # Whether each request has a new Idempotency-Key.
    is_keyed: bool = False


@dataclass(frozen=True)
class Rate:
    responses: int
    per_second: float
    p99_ms: float
    # Of all members together, per response.
    cpu_us: float


def value_of(seed: str) -> str:
    return random.Random(seed).randbytes(VALUE_BYTES // 2).hex()


# wrk cannot match a response with its request, so all keys have one value while they are read.
FIRST_VALUE = value_of("first")


def v1_workloads() -> dict[str, Workload]:
    return {
        GETS: Workload([("GET", f"/v1/keys/{key}", "") for key in KEYS], FIRST_VALUE),
        PUTS: Workload([("PUT", f"/v1/keys/{key}", value_of(key)) for key in KEYS], '"revision":'),
    }


def gateway_workloads() -> dict[str, Workload]:
    gets = [json.dumps({"key": encode(key)}) for key in KEYS]
    puts = [json.dumps({"key": encode(key), "value": encode(value_of(key))}) for key in KEYS]
    return {
        GETS: Workload([("POST", "/v3/kv/range", body) for body in gets], encode(FIRST_VALUE)),
        PUTS: Workload([("POST", "/v3/kv/put", body) for body in puts], '"revision":'),
    }


def fill(cluster: Cluster) -> None:
    with closing(Connection(cluster.client(0), TIMEOUT_S)) as connection:
        for first in range(0, len(KEYS), KEYS_PER_TXN):
            keys = KEYS[first : first + KEYS_PER_TXN]
            puts = [{"request_put": {"key": encode(key), "value": encode(FIRST_VALUE)}} for key in keys]
            connection.call("kv/txn", {"success": puts})


def revision(cluster: Cluster) -> int:
    return int(call(cluster.client(0), "kv/range", {"key": encode(KEYS[0])}, TIMEOUT_S)["header"]["revision"])


def run_wrk(cluster: Cluster, load: Load, workload: Workload, seconds: int) -> Rate:
    requests = Path(cluster.directory, "requests")
    requests.write_text("".join("\t".join(request) + "\n" for request in workload.requests))
    command = [load.wrk, f"--threads={cluster.size}", f"--connections={load.connections}", f"--duration={seconds}s"]
    command += [f"--timeout={TIMEOUT_S}s", f"--script={SCRIPT}", f"http://{cluster.client(0)}"]
    command += ["--", str(requests), workload.expected]
    environment = os.environ | {"MEMBERS": cluster.endpoints()}
    if workload.is_keyed:
        environment["IDEMPOTENCY"] = secrets.token_hex(8)

    meter = Meter(cluster.pids())
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=seconds + 60)
    if ran.returncode != 0:
        fail(f"wrk failed on {cluster.name}: {ran.stderr.strip()} {ran.stdout.strip()}")
    result = json.loads(ran.stdout.splitlines()[-1])
    responses = result["responses"]
    if result["failed"] or not responses:
        fail(f"{cluster.name} sent {responses} responses, and {result['failed']} requests failed: {ran.stderr.strip()}")
    per_second = 1e6 * responses / result["duration_us"]
    return Rate(responses, per_second, result["p99_us"] / 1000, meter.total().per(responses).cpu_us)


def measure_rates(cluster: Cluster, load: Load) -> dict[str, Rate]:
    """Needs an empty cluster. Ends the script after a wrong response."""
    fill(cluster)
    rates: dict[str, Rate] = {}
    for name, workload in (v1_workloads() if isinstance(cluster, Kvorum) else gateway_workloads()).items():
        if load.warmup:
            run_wrk(cluster, load, workload, load.warmup)
        before = revision(cluster)
        rate = rates[name] = run_wrk(cluster, load, workload, load.seconds)
        written = revision(cluster) - before
        if name == PUTS and written < rate.responses:
            fail(f"{cluster.name} acknowledged {rate.responses} puts, but has only {written} new revisions")
        print(f"  {cluster.name:7} {rate.per_second:10.0f}/s  {name}", file=sys.stderr)
    return rates
