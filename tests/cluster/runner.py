"""Runs a random test once for each seed, several at a time, and reports how to repeat a run that fails.

For each run, the script starts itself again with `--inside`, as the first process of new namespaces. So runs cannot
meet, and all members end with their run.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

from namespaces import ISOLATED
from waiting import PATIENCE_S, Violation

ROOT = Path(__file__).resolve().parents[2]
# tools/python sets these.
LAUNCHER_VARIABLES = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE")


@dataclass(frozen=True)
class Result:
    seed: int
    directory: Path
    journal: str
    stdout: str
    failure: str | None


def absolute(text: str) -> Path:
    return Path(text).resolve()


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse(parser: argparse.ArgumentParser, name: str, jobs: int) -> argparse.Namespace:
    """Adds the flags that all suites have to those of one suite, and reads the command line."""
    add = parser.add_argument
    add("--program", type=absolute, default=ROOT / "target/debug/kvorum", help="kvorum [target/debug/kvorum]")
    add("--runs", type=positive, default=1, help="number of runs [1]")
    add("--seed", type=int, default=1, help="seed of the first run; the others count up from it [1]")
    add("--jobs", type=positive, default=jobs, help=f"runs at the same time [{jobs}]")
    add("--dir", type=absolute, default=ROOT / "target" / name, help=f"place for data and logs [target/{name}]")
    add("--keep", action="store_true", help="keep the files of runs that pass, too")
    add("--inside", action="store_true", help=argparse.SUPPRESS)

    options = parser.parse_args()
    if not options.program.is_file():
        parser.error(f"there is no {options.program}; run `cargo build`, or give --program")
    return options


class Suite:
    """A random test is a subclass with `flags`, `play` and `summary`. It writes its steps to `steps.log`."""

    # The report of a failure shows this many of the last lines of `steps.log`.
    journal_lines_shown = sys.maxsize

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options

    def flags(self) -> list[str]:
        """The suite's own flags that determine a run."""
        raise NotImplementedError

    def play(self) -> None:
        """Does one run inside its namespaces, and raises `Violation` at the first one."""
        raise NotImplementedError

    def summary(self, results: list[Result]) -> str:
        """Says what the runs have covered. The last line continues with their duration and the verdict."""
        raise NotImplementedError

    def isolation(self) -> list[str]:
        return ISOLATED

    def python(self) -> Path:
        """The interpreter of a run."""
        return Path(sys.executable)

    def variables(self) -> dict[str, str]:
        """The environment variables that a run needs beyond the usual ones."""
        return {}

    def main(self) -> int:
        if not self.options.inside:
            return self._run_all()
        try:
            self.play()
        except Violation as violation:
            print(f"violation: {violation}")
            return 1
        return 0

    def _run_all(self) -> int:
        options = self.options
        options.dir.mkdir(parents=True, exist_ok=True)
        began = time.monotonic()

        results: list[Result] = []
        pool = ThreadPoolExecutor(options.jobs)
        try:
            runs = [pool.submit(self._run_isolated, options.seed + offset) for offset in range(options.runs)]
            for run in as_completed(runs):
                results.append(run.result())
                self._report(results[-1])
        finally:
            # After Ctrl-C, the runs that are still queued must not start.
            pool.shutdown(cancel_futures=True)

        failed = sorted(result.seed for result in results if result.failure)
        verdict = f"FAILED seeds: {failed}" if failed else "no violation"
        print(f"{self.summary(results)} in {time.monotonic() - began:.0f} s; {verdict}")
        return 1 if failed else 0

    def _command(self, seed: int) -> list[str]:
        return [sys.argv[0], f"--program={self.options.program}", f"--seed={seed}", *self.flags()]

    def _run_isolated(self, seed: int) -> Result:
        directory = Path(tempfile.mkdtemp(prefix=f"seed-{seed}-", dir=self.options.dir))
        journal = directory / "steps.log"
        journal.touch()

        # No variable or saved context of the caller may reach the members and the commands.
        variables = {"PATH": os.environ["PATH"], "HOME": str(directory), "TMPDIR": str(directory)}
        variables |= {name: os.environ[name] for name in LAUNCHER_VARIABLES if name in os.environ}
        variables["OPERATOR_PATIENCE_S"] = str(PATIENCE_S)
        command = [*self.isolation(), self.python(), *self._command(seed), "--inside", f"--dir={directory}"]
        done = subprocess.run(command, env=variables | self.variables(), capture_output=True, text=True, check=False)

        failure = None if done.returncode == 0 else done.stdout + done.stderr or f"exit code {done.returncode}"
        result = Result(seed, directory, journal.read_text(), done.stdout, failure)
        if not failure and not self.options.keep:
            shutil.rmtree(directory)
        return result

    def _report(self, result: Result) -> None:
        if result.failure:
            steps = result.journal.splitlines()[-self.journal_lines_shown :]
            print(f"seed {result.seed}: FAILED", *steps, result.failure.rstrip(), sep="\n")
            print(f"logs and disks: {result.directory}")
            print(f"again: {shlex.join(self._command(result.seed))}\n")
        else:
            print(f"seed {result.seed}: ok")
        sys.stdout.flush()
