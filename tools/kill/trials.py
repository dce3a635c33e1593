"""Runs one procedure with one layout: first without a kill, and then once for each point."""

import argparse
import random
import re
import shutil
from pathlib import Path

from file_table import FileTable
from machine import Killed, Layout
from operations import NEVER, Operation, Recorder, changes
from procedures import Procedure
from sync_order import missing_syncs, notices_planted_fault
from waiting import Violation

# The directory for the disks of a row.
SCRATCH = "scratch"


class Trials:
    """The process must have its own mounts and its own network."""

    def __init__(self, kind: type[Procedure], layout: Layout, options: argparse.Namespace) -> None:
        self._options = options
        self._scratch: Path = options.dir / SCRATCH
        self._logs = self._scratch / "logs"
        self._logs.mkdir(parents=True)
        self._procedure = kind(layout, options.prepared_by or options.program, options.etcd, self._scratch)
        self._table = FileTable(options.table) if options.table else None
        self._reported: set[str] = set()
        self._kills = 0

    def run(self) -> bool:
        """Prints the violations and a summary. Returns whether there was no violation."""
        try:
            self._procedure.prepare()
            for machine in self._procedure.machines:
                machine.save_disks()
            points = changes(self._run_undisturbed())
        except Violation as violation:
            self._report(NEVER, f"without a kill: {self._explain(violation)}")
            return False

        for point in self._choose(points):
            self._run_killed(point)
        print(f"{self._kills} kills at {len(points)} points, {len(self._reported)} violations")
        return not self._reported

    def _choose(self, points: list[Operation]) -> list[int]:
        options = self._options
        chosen = [number for number, change in enumerate(points, 1) if re.search(options.at, f"{number} {change}")]
        if options.sample is not None and options.sample < len(chosen):
            return sorted(random.Random(options.seed).sample(chosen, options.sample))
        return chosen

    def _begin(self, point: int) -> Recorder:
        procedure = self._procedure
        for machine in procedure.machines:
            machine.reset_disks()
        self._use(self._options.begun_by or self._options.program)
        recorder = Recorder(self._options.shim, procedure.victim.disks, self._logs, point)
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
        self._procedure.check()

        for fault in missing_syncs(operations, has_ended=self._procedure.is_command):
            self._report(NEVER, fault)
        if not notices_planted_fault(operations):
            self._report(NEVER, "a planted missing sync goes unnoticed")
        self._check_table(NEVER, recorder)
        return operations

    def _run_killed(self, point: int) -> None:
        recorder = self._begin(point)
        try:
            if self._is_killed_in_attempt():
                self._kills += 1
                self._use(self._options.program)
                self._procedure.attempt()
                self._procedure.check()
        except Violation as violation:
            last = "".join(map(str, changes(recorder.operations())[point - 1 : point]))
            self._report(point, f"after {point} `{last}`: {self._explain(violation)}")
        self._check_table(point, recorder)

    def _is_killed_in_attempt(self) -> bool:
        """Threads race, so an attempt may need fewer changes than the undisturbed one did."""
        try:
            self._procedure.attempt()
        except Killed:
            return True
        return False

    def _check_table(self, point: int, recorder: Recorder) -> None:
        victim = self._procedure.victim
        if self._table:
            for fault in self._table.unlisted(recorder.operations(), victim.data_dir.relative_to(victim.disks)):
                self._report(point, fault)

    def _explain(self, violation: Violation) -> str:
        refusal = self._procedure.refusal
        return f"{refusal}; then {violation}" if refusal else str(violation)

    def _report(self, point: int, fault: str) -> None:
        if fault not in self._reported:
            self._reported.add(fault)
            print(fault.replace(f"{self._scratch}/", ""), flush=True)
            shutil.copytree(self._logs, self._options.dir / f"point-{point}", dirs_exist_ok=True)
