"""Finds what can run with a fresh seed: the simulator's kinds of worlds, and the seeded tests of the workspace."""

import json
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CARGO = ["cargo", "test", "--workspace", "--locked"]
SALT = "KVORUM_TEST_SALT"
PROCESS_SEED = "KVORUM_TEST_SEED"
# A test is a candidate if its file has one of these. Its first run shows whether it draws random numbers.
SEEDED_SOURCE = re.compile(rf"\b(Random::new|scaled|count_from)\(|{PROCESS_SEED}")
# These need their fixed seeds: they compare with recorded data, or search for a planted bug. The worlds of
# `cluster` run by their kinds instead.
FIXED = re.compile(r"released|planted|^sim/cluster/(?!forks::)")
# The shares of the CPU time. Each other kind of world has one.
WORLD_SHARES = {"wide": 8, "long": 2, "rescue": 2}
SHARES_OF_ALL_TESTS = 6


@dataclass
class Subject:
    """A command that takes its seed from an environment variable."""

    name: str
    command: list[str]
    directory: Path
    seed_variable: str
    # The shell command that repeats a run, with `{seed}` in the place of its seed.
    replay: str
    environment: dict[str, str] = field(default_factory=dict[str, str])
    share: float = 1
    runs: int = 0
    failures: int = 0
    cpu_seconds: float = 0

    def has_used_seed(self, output: str) -> bool:
        return self.seed_variable != SALT or "random numbers are salted" in output


@dataclass
class Target:
    """An executable that Cargo has built."""

    name: str
    kind: str
    executable: str
    crate: Path
    source: Path

    def lines(self, *arguments: str) -> list[str]:
        return subprocess.check_output([self.executable, *arguments], text=True).splitlines()

    def source_of(self, test: str) -> str:
        """The text of the innermost module of `test` that has a file of its own."""
        modules = test.split("::")[:-1]
        for depth in range(len(modules), 0, -1):
            path = self.source.parent.joinpath(*modules[:depth])
            for file in (path.with_suffix(".rs"), path / "mod.rs"):
                if file.exists():
                    return file.read_text()
        return self.source.read_text()


def build(selection: list[str]) -> Iterator[Target]:
    command = [*CARGO, "--no-run", "--message-format=json-render-diagnostics", *selection]
    for line in subprocess.check_output(command, cwd=ROOT, text=True).splitlines():
        message = json.loads(line)
        if message.get("executable") and (message["profile"]["test"] or message["target"]["name"] == "sim"):
            target = message["target"]
            crate = Path(message["manifest_path"]).parent
            yield Target(target["name"], target["kind"][0], message["executable"], crate, Path(target["src_path"]))


def worlds(target: Target) -> Iterator[Subject]:
    for kind in target.lines("--kinds"):
        yield Subject(
            name=f"world/{kind}",
            command=[target.executable],
            directory=target.crate,
            seed_variable="KVORUM_SIM_FIRST",
            replay=f"KVORUM_SIM_KIND={kind} KVORUM_SIM_SEED={{seed}} {' '.join(CARGO)} --example sim > trace.txt",
            environment={"KVORUM_SIM_KIND": kind, "KVORUM_SIM_SEEDS": "1"},
            share=WORLD_SHARES.get(kind, 1),
        )


def tests(target: Target) -> Iterator[Subject]:
    selection = "--lib" if target.kind == "lib" else f"--{target.kind} {target.name}"
    for line in target.lines("--list", "--format=terse"):
        test = line.removesuffix(": test")
        name = f"{target.crate.name}/{'lib' if target.kind == 'lib' else target.name}/{test}"
        source = target.source_of(test)
        if FIXED.search(name) or not SEEDED_SOURCE.search(source):
            continue
        variable = PROCESS_SEED if PROCESS_SEED in source else SALT
        arguments = ["--exact", test, "--nocapture"]
        # The other ignored tests need a parent process or the last release.
        if re.search(rf'"a long round.*\s+(async )?fn {test.split("::")[-1]}\(', source):
            arguments.append("--ignored")
        yield Subject(
            name=name,
            command=[target.executable, *arguments],
            directory=target.crate,
            seed_variable=variable,
            replay=f"{variable}={{seed}} {' '.join([*CARGO, selection, '--', *arguments])}",
        )


def subjects_of(targets: list[Target]) -> list[Subject]:
    kinds = [world for target in targets if target.kind == "example" for world in worlds(target)]
    seeded = [test for target in targets if target.kind != "example" for test in tests(target)]
    for test in seeded:
        test.share = SHARES_OF_ALL_TESTS / len(seeded)
    return sorted(kinds + seeded, key=lambda subject: (-subject.share, subject.name))
