"""What the measurements share: the kinds of clusters, the machine, and the document with the results."""

import argparse
import dataclasses
import functools
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from typing import Any

from gateway import get, metrics
from members import Cluster, Etcd, EtcdRef, Kvorum, ended_by_signals, fail, free_ports
from plots import with_plot

__all__ = ["Cluster", "Etcd", "EtcdRef", "Kvorum", "ended_by_signals", "fail", "free_ports", "get", "metrics"]

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
DOCUMENT = os.path.join(ROOT, "docs", "reference", "performance.md")
OTHER_DOCUMENT = os.path.join(ROOT, "docs", "reference", "measurements.md")
IN_MEMORY = {"tmpfs", "ramfs", "devtmpfs"}
# Time limit of one `kvorum bench`, in seconds.
LOAD_TIMEOUT = 7200


def file_system(path: str) -> str:
    """The type of the file system that holds `path`."""
    path = os.path.realpath(path)
    best = ("", "unknown")
    with open("/proc/self/mountinfo") as mounts:
        for line in mounts:
            fields = line.split()
            mount, kind = fields[4], fields[fields.index("-") + 1]
            inside = path == mount or path.startswith(mount.rstrip("/") + "/")
            if inside and len(mount) >= len(best[0]):
                best = (mount, kind)
    return best[1]


def disk_bytes_written(path: str) -> int | None:
    """What the disk below `path` wrote since the system's start, whoever asked for it; `None` if it has no counter.
    (What /proc/PID/io tells of a process counts whole pages of the cache, up to 2 MiB for a byte that changed.)"""
    device = os.stat(path).st_dev
    with open("/proc/diskstats") as disks:
        for line in disks:
            fields = line.split()
            if (int(fields[0]), int(fields[1])) == (os.major(device), os.minor(device)):
                return int(fields[9]) * 512
    return None


def working_directory(parent: str) -> tuple[str, str]:
    """A new directory on a real file system; to be deleted by the caller."""
    os.makedirs(parent, exist_ok=True)
    kind = file_system(parent)
    if kind in IN_MEMORY:
        fail(f"--data-dir is on {kind}, in memory: an fsync there costs nothing; give a directory on a disk")
    return tempfile.mkdtemp(prefix="run-", dir=parent), kind


def binary(given: str | None) -> str:
    path = given or os.path.join(ROOT, "target", "release", "kvorum")
    if not os.path.isfile(path):
        fail(f"there is no {path}; run `cargo build --release`, or give --kvorum PATH")
    return os.path.abspath(path)


def is_packaged(program: str) -> bool:
    """Only the program of the packages is static: it names no dynamic linker."""
    with open(program, "rb") as file:
        return b"/ld-linux" not in file.read(4096)


def version(program: str) -> str:
    """The version and the build of a kvorum."""
    number = first_line([program, "--version"]).split(" (")[0]
    return f"{number} ({'packaged' if is_packaged(program) else 'ordinary build'})"


def run_load(program: str, cluster: Cluster, arguments: str) -> dict[str, Any]:
    """Runs `kvorum bench`, on all members unless `arguments` names endpoints. Returns its report."""
    command = [program, "bench", *arguments.split(), f"--pids={','.join(map(str, cluster.pids()))}", "--output=json"]
    environment = os.environ | {"KVORUM_ENDPOINTS": cluster.endpoints()}
    ran = subprocess.run(command, check=False, capture_output=True, text=True, timeout=LOAD_TIMEOUT, env=environment)
    if ran.returncode != 0:
        fail(f"bench {arguments} on {cluster.name}: {ran.stderr.strip()} {ran.stdout.strip()}")
    return json.loads(ran.stdout)


@functools.cache
def slow_fsync_library() -> str:
    library = os.path.join(ROOT, "target", "slow_fsync.so")
    os.makedirs(os.path.dirname(library), exist_ok=True)
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, os.path.join(ROOT, "bench", "slow_fsync.c")], check=True)
    return library


def with_slow_fsync(command: list[str], micros: int) -> list[str]:
    """The command with a delay in each fsync."""
    if is_packaged(command[0]):
        fail("cannot slow the fsync of a static program; measure this with the ordinary build")
    return ["env", f"LD_PRELOAD={slow_fsync_library()}", f"SLOW_FSYNC_MICROS={micros}", *command]


class SlowDisks(Kvorum):
    """Each fsync takes 10 ms longer, as on cloud volumes."""

    name = "slow"

    def command(self, n: int) -> list[str]:
        return with_slow_fsync(super().command(n), 10_000)


class Secured(Kvorum):
    """A cluster with mTLS."""

    def prepare(self) -> None:
        super().prepare()
        self.certify("member", "node")
        self.certify("client", "root")
        self.probe_ports = free_ports(self.size)

    def probe_port(self, n: int) -> int:
        return self.probe_ports[n]

    def command(self, n: int) -> list[str]:
        files = {"cert-file": "node.crt", "key-file": "node.key", "trusted-ca-file": "ca.crt"}
        tls = [f"--{port}{flag}={self.directory}/certs/{files[flag]}" for port in ("", "peer-") for flag in files]
        return [*super().command(n), *tls, f"--listen-metrics=127.0.0.1:{self.probe_port(n)}"]

    def identity(self) -> str:
        certs = f"{self.directory}/certs"
        return f"--cacert={certs}/ca.crt --cert={certs}/root.crt --key={certs}/root.key"


def first_line(command: list[str]) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=10, check=True).stdout.splitlines()[0]


def etcd_program(given: str | None) -> str:
    if given:
        return shutil.which(given) or fail(f"--etcd: there is no program {given}")
    if not shutil.which("go"):
        fail("building etcd needs Go (https://go.dev/dl); install it, or give --etcd PATH")
    return build_newest_etcd("server", "etcd-newest")


def build_newest_etcd(package: str, name: str) -> str:
    program = f"{ROOT}/target/tools/bin/{name}"
    build = [f"{ROOT}/tools/go", "build", "-modfile=newest.mod", "-o", program, f"./{package}"]
    subprocess.run(build, check=True, cwd=f"{ROOT}/tools/etcd-ref")
    return program


def etcd_version(given: str | None) -> str:
    if given:
        return first_line([given, "--version"]).split(":")[-1].strip()
    with open(f"{ROOT}/tools/etcd-ref/newest.mod") as module:
        return re.findall(r"go\.etcd\.io/etcd/server/v3 v(\S+)", module.read())[0]


def machine(kind: str) -> str:
    """The machine in a few words, without names and places."""
    model = "unknown processor"
    with open("/proc/cpuinfo") as info:
        for line in info:
            if line.startswith("model name"):
                model = " ".join(line.split(":", 1)[1].split())
                break
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30)
    cores = len(os.sched_getaffinity(0))
    return f"{cores} cores of {model}, {memory:.0f} GiB, Linux {platform.release().split('-')[0]}, data on {kind}"


def write_part(document: str, part: str, text: str) -> None:
    """Replaces the report between the markers of `part`, and redraws its plot."""
    begin, end = f"<!-- {part}: begin -->", f"<!-- {part}: end -->"
    with open(document) as file:
        old = file.read()
    pattern = re.compile(re.escape(begin) + ".*?" + re.escape(end), re.DOTALL)
    if not pattern.search(old):
        if document == DOCUMENT:
            write_part(OTHER_DOCUMENT, part, text)
        elif document == OTHER_DOCUMENT:
            print(f"the manual has no table for {part}; it is only printed", file=sys.stderr)
        else:
            fail(f"{document} has no lines `{begin}` and `{end}`")
        return
    report = with_plot(document, part, text.strip())
    new = pattern.sub(lambda _: f"{begin}\n{report}\n{end}", old)
    with open(document + ".new", "w") as file:
        file.write(new)
    os.replace(document + ".new", document)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kvorum", metavar="PATH", help="the binary [default: target/release/kvorum]")
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        default=os.path.join(ROOT, "target", "bench"),
        help="where the members keep their data, on a disk [default: target/bench]",
    )
    parser.add_argument(
        "--document",
        metavar="FILE",
        default=DOCUMENT,
        help="where the results are written [default: the page in docs that has their markers]",
    )
    parser.add_argument("--dry-run", action="store_true", help="print the results, write no document")
    parser.add_argument("--json", metavar="FILE", help="write all single results there too")


def save_json(path: str | None, results: object) -> None:
    if path:
        with open(path, "w") as file:
            json.dump(results, file, indent=1, default=dataclasses.asdict)
