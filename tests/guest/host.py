"""The machine that runs the test: its commands, and the cache in target/guest."""

import fcntl
import hashlib
import os
import subprocess
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

from runner import ROOT

HERE = ROOT / "tests/guest"
CACHE = ROOT / "target/guest/cache"
# The longest command is the optimised build.
COMMAND_TIMEOUT_S = 3 * 3600


class SetupError(Exception):
    """The test could not run, so it says nothing about kvorum."""


def run(*command: str | Path, variables: dict[str, str] | None = None) -> str:
    """Runs a command on the host, and returns its standard output without surrounding white space."""
    try:
        done = subprocess.run(
            command,
            env=os.environ | (variables or {}),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SetupError(f"cannot run {command[0]}: {error}") from None
    if done.returncode != 0:
        raise SetupError(f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


@contextmanager
def locked(name: str) -> Generator[None]:
    """Waits until no other run holds the lock `name`."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def cached(name: str, inputs: list[str | Path], build: Callable[[Path], object]) -> Path:
    """Returns a directory that `build` fills once for these inputs. A path stands for the content of its file."""
    digest = hashlib.sha256()
    for item in inputs:
        digest.update(item.read_bytes() if isinstance(item, Path) else item.encode())
        digest.update(b"\0")
    directory = CACHE / f"{name}-{digest.hexdigest()[:12]}"
    complete = CACHE / f"{directory.name}.complete"

    with locked(name):
        if not (directory.exists() and complete.exists()):
            print(f"building {directory.relative_to(ROOT)}", flush=True)
            run("rm", "-rf", "--one-file-system", complete, directory)
            directory.mkdir()
            build(directory)
            complete.touch()
    return directory


def install(*tools: str) -> list[Path]:
    """Installs tools of tools/tools.toml, and returns the directory of each."""
    return [Path(line) for line in run(ROOT / "tools/install", *tools).splitlines()]
