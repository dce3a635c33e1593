"""Spends CPU time on fresh seeds. Each run is a process, so one that hangs or aborts fails alone, with its seed."""

import contextlib
import os
import re
import resource
import signal
import subprocess
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from subjects import Subject

# After so many failures, the time of a subject goes to the others.
FAILURES_MAX = 10
# A run that waits uses no CPU time. It may take this multiple of its CPU limit, because the machine may be busy.
ELAPSED_FACTOR = 5
# These variables would change a run in a way that the printed command does not repeat.
NOT_INHERITED = re.compile(r"KVORUM_(?!TEST_NO_SKIP)|RANDOM_")


@dataclass
class Outcome:
    output: str
    cpu_seconds: float
    failure: str | None


def run(subject: Subject, seed: int, limit_seconds: int) -> Outcome:
    def set_limits() -> None:
        resource.setrlimit(resource.RLIMIT_CPU, (limit_seconds, limit_seconds + 1))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        signal.alarm(ELAPSED_FACTOR * limit_seconds)

    inherited = {name: value for name, value in os.environ.items() if not NOT_INHERITED.match(name)}
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        process = subprocess.Popen(
            subject.command,
            cwd=subject.directory,
            env=inherited | subject.environment | {subject.seed_variable: str(seed)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            # In a session of its own, Linux would ignore the priority that the caller has chosen.
            process_group=0,
            preexec_fn=set_limits,  # noqa: PLW1509 (this program has one thread)
        )
        try:
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        finally:
            # A test that was ended leaves its members behind.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        log.seek(0)
        output = log.read()
    return Outcome(output, usage.ru_utime + usage.ru_stime, failure_of(process.returncode, output))


def failure_of(code: int, output: str) -> str | None:
    if code == 0:
        return None
    if -code in (signal.SIGXCPU, signal.SIGALRM):
        return "it hangs, or needs a higher --limit"
    reason = re.search(r"(?:FAILED: |panicked at .*\n)(.{1,300})", output)
    return reason[1] if reason else f"exit code {code}"


@dataclass
class Hunt:
    first_seed: int
    limit_seconds: int
    logs: Path
    # The candidates that have drawn no random number.
    unseeded: list[Subject] = field(default_factory=list[Subject])

    def spend(self, subjects: list[Subject], cpu_seconds: float) -> None:
        """Always runs the subject that is furthest below its share, so each has one run before any has two."""
        active = list(subjects)
        while active and sum(subject.cpu_seconds for subject in subjects) < cpu_seconds:
            subject = min(active, key=lambda subject: subject.cpu_seconds / subject.share)
            seed = self.first_seed + subject.runs
            outcome = run(subject, seed, self.limit_seconds)
            subject.runs += 1
            subject.cpu_seconds += outcome.cpu_seconds
            if outcome.failure:
                subject.failures += 1
                self.report(subject, seed, outcome)
                if subject.failures == FAILURES_MAX:
                    active.remove(subject)
            elif not subject.has_used_seed(outcome.output):
                active.remove(subject)
                self.unseeded.append(subject)

    def report(self, subject: Subject, seed: int, outcome: Outcome) -> None:
        self.logs.mkdir(parents=True, exist_ok=True)
        log = self.logs / f"{re.sub('[/:]+', '-', subject.name)}-{seed}.log"
        log.write_text(outcome.output)
        print(f"FAILED {subject.name}, seed {seed}: {outcome.failure}")
        print(f"  output: {log}")
        print(f"  repeat: {subject.replay.format(seed=seed)}", flush=True)
