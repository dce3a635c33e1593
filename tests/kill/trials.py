"""Runs one procedure with one layout: first without a kill, and then once for each point."""

import argparse
import random
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

from file_table import FileTable
from machine import Killed, Layout, WrongData
from operations import NEVER, Operation, Point, Recorder, points_of
from procedures import Procedure
from sync_order import missing_syncs, notices_planted_fault
from waiting import Violation

# Some changes depend on a race, such as the vote of a second election.
ATTEMPTS_PER_POINT = 3
# A background thread may reach its point only after the member has begun to serve.
BACKGROUND_S = 1.0


class Trials:
    """The process must have its own mounts and its own network."""

    def __init__(self, kind: type[Procedure], layout: Layout, options: argparse.Namespace) -> None:
        self._options = options
        self._scratch: Path = options.dir / "scratch"
        self._scratch.mkdir(parents=True)
        subprocess.run(["mount", "--no-mtab", "-t", "tmpfs", "none", self._scratch], check=True)
        self._logs = self._scratch / "logs"
        self._logs.mkdir()
        self._procedure = kind(layout, options.prepared_by or options.program, options.etcd, self._scratch)
        for machine in self._procedure.machines:
            machine.variables = {"LD_PRELOAD": str(options.libraries / "sparse.so")}
        self._table = FileTable(options.table) if options.table else None
        self._reported: set[str] = set()
        self._kills = 0
        self._refusals: Counter[str] = Counter()

    def run(self) -> bool:
        """Prints the violations and a summary. Returns whether there was no violation."""
        try:
            self._procedure.prepare()
            for machine in self._procedure.machines:
                machine.save_disks()
            points = points_of(self._run_undisturbed())
        except Violation as violation:
            self._report(NEVER, f"without a kill: {self._explain(violation)}")
            return False

        chosen = self._choose(points)
        missed = [point for point in chosen if not any(self._run_killed(point) for _ in range(ATTEMPTS_PER_POINT))]
        print(f"{self._kills} kills at {len(points)} points, {len(self._reported)} violations")
        for point in missed:
            print(f"  not reached again: {point}")
        for refusal, count in self._refusals.items():
            print(f"  refused by the second version ({count}): {refusal}")
        return not self._reported

    def _choose(self, points: list[Point]) -> list[Point]:
        options = self._options
        chosen = [point for point in points if re.search(options.at, str(point))]
        if options.sample is not None and options.sample < len(chosen):
            return random.Random(options.seed).sample(chosen, options.sample)
        return chosen

    def _begin(self, point: Point) -> Recorder:
        procedure = self._procedure
        for machine in procedure.machines:
            machine.reset_disks()
        self._use(self._options.begun_by or self._options.program)
        recorder = Recorder(self._options.libraries, procedure.victim.disks, self._logs, point)
        procedure.victim.variables = recorder.variables
        procedure.refusal = None
        procedure.begin()
        return recorder

    def _use(self, program: Path) -> None:
        for machine in self._procedure.machines:
            machine.program = program

    def _run_undisturbed(self) -> list[Operation]:
        recorder = self._begin(NEVER)
        self._procedure.attempt()
        operations = recorder.operations()
        if self._procedure.refusal:
            raise Violation("the command must succeed")
        if not operations:
            raise Violation("no file operation was recorded; give a --program that is dynamically linked")
        self._procedure.expect_served()
        self._procedure.check()
        if not self._options.begun_by:
            self._check_syncs(operations)
        self._check_table(NEVER, recorder)
        return operations

    def _check_syncs(self, operations: list[Operation]) -> None:
        for fault in missing_syncs(operations, has_ended=self._procedure.is_command):
            self._report(NEVER, fault)
        if not notices_planted_fault(operations):
            self._report(NEVER, "a planted missing sync goes unnoticed")

    def _run_killed(self, point: Point) -> bool:
        """Returns whether the trial has a verdict. It has none if the procedure ends without reaching the point."""
        recorder = self._begin(point)
        try:
            if not self._is_killed_in_attempt():
                return False
            self._kills += 1
            self._resume()
        except Violation as violation:
            self._report(point, f"after `{point}`: {self._explain(violation)}")
        self._check_table(point, recorder)
        return True

    def _is_killed_in_attempt(self) -> bool:
        try:
            self._procedure.attempt()
        except Killed:
            return True
        return self._procedure.victim.is_killed_within(BACKGROUND_S)

    def _resume(self) -> None:
        """One version may refuse what another has begun, provided that the other can still finish it."""
        try:
            self._finish_with(self._options.program)
        except Violation as violation:
            if isinstance(violation, WrongData) or not self._options.begun_by:
                raise
            self._refusals[self._explain(violation)] += 1
            self._finish_with(self._options.begun_by)
        self._procedure.check()

    def _finish_with(self, program: Path) -> None:
        self._use(program)
        self._procedure.attempt()
        self._procedure.expect_served()

    def _check_table(self, point: Point, recorder: Recorder) -> None:
        victim = self._procedure.victim
        if self._table:
            for fault in self._table.unlisted(recorder.operations(), victim.data_dir.relative_to(victim.disks)):
                self._report(point, fault)

    def _explain(self, violation: Violation) -> str:
        refusal = self._procedure.refusal
        text = f"{refusal}; then {violation}" if refusal else str(violation)
        return text.replace(f"{self._scratch}/", "")

    def _report(self, point: Point, fault: str) -> None:
        if fault not in self._reported:
            self._reported.add(fault)
            print(fault, flush=True)
            shutil.copytree(self._logs, self._options.dir / f"point-{point.number}", dirs_exist_ok=True)
