"""etcd's Go client goes through switchovers and failovers. This judges the reports of tests/clients/go/application."""

import itertools
import json
import subprocess
import time
from dataclasses import dataclass

from balancer import ADDRESS
from credentials import Login
from deployment import Deployment
from gateway import encode
from relay import Cut
from waiting import NotYet, Violation, eventually

WRITTEN = {"key": encode("app/written")}
WATCHERS = {"watcher", "lone watcher"}
ACTIVITIES = WATCHERS | {"writer", "holder", "contender", "lone contender", "lone lease"}


@dataclass(frozen=True)
class Report:
    activity: str
    time: float
    cluster: int
    revision: int
    error: str


class GoClient:
    def __init__(self, deployment: Deployment, ttl_s: int) -> None:
        self._deployment = deployment
        credentials = deployment.credentials
        command = ["go-application", f"--endpoint=https://{ADDRESS}", f"--ttl={ttl_s}", *credentials.tls_flags("app")]
        if credentials.login is not Login.CERTIFICATE:
            command += ["--user=app", f"--password={credentials.password}"]

        output = deployment.root / "application.jsonl"
        with output.open("w") as stdout, (deployment.root / "application.log").open("w") as stderr:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=stdout, stderr=stderr)
        self._output = output.open()
        self._partial_line = ""
        # The reports since the start, or since the recovery from the last failover.
        self._reports: list[Report] = []
        self._wait_for(ACTIVITIES, since=0.0)

    def _read_reports(self) -> None:
        if self._process.poll() is not None:
            raise Violation("the application has ended; see application.log")
        *lines, self._partial_line = (self._partial_line + self._output.read()).split("\n")
        self._reports += [Report(**json.loads(line)) for line in lines]

    def _successes(self, activity: str) -> list[Report]:
        return [report for report in self._reports if report.activity == activity and not report.error]

    def _failures(self) -> list[Report]:
        return [report for report in self._reports if report.error]

    def _wait_for(self, activities: set[str], since: float) -> None:
        """Waits until the last step of each activity is a success at the primary."""
        status = eventually("the primary serves", lambda: self._deployment.primary.call(0, "kv/range", WRITTEN))
        cluster = int(status["header"]["cluster_id"])

        def all_succeed() -> None:
            self._read_reports()
            last = {report.activity: report for report in self._reports if report.time > since}
            for activity in sorted(activities):
                if activity not in last or last[activity].cluster != cluster:
                    raise NotYet(f"the last report of the {activity} is {last.get(activity)}")

        eventually("the application works at the primary", all_succeed, pause_s_max=0.25)

    def check(self) -> None:
        """Nothing has failed, and each watcher has received exactly the acknowledged writes, in their order."""
        self._wait_for(WATCHERS | {"writer"}, time.time())
        if failures := self._failures():
            raise Violation(f"the application has failed without a failover: {failures[:5]}")

        written = [report.revision for report in self._successes("writer")]
        for watcher in WATCHERS:
            received = [report.revision for report in self._successes(watcher)]
            if received != sorted(set(received)):
                raise Violation(f"the {watcher} has received events twice or out of order")
            both_ran = range(max(written[0], received[0]), min(written[-1], received[-1]) + 1)
            if differences := sorted(revision for revision in set(written) ^ set(received) if revision in both_ran):
                raise Violation(f"the writer and the {watcher} disagree about the revisions {differences}")

    def switchover(self) -> None:
        last_write = len(self._successes("writer")) - 1
        self._deployment.switch_over()
        self._wait_for(ACTIVITIES, time.time())
        self.check()

        writes = self._successes("writer")[last_write:]
        pause_s = max(after.time - before.time for before, after in itertools.pairwise(writes))
        self._deployment.note(f"  writes paused for {pause_s:.2f} s")
        self._deployment.pauses_s.append(pause_s)
        self._deployment.counts["writes watched"] += len(writes) - 1

    def failover(self) -> None:
        deployment = self._deployment
        deployment.link.cut(Cut.SILENT)
        # The watchers see writes that the standby lacks, so they must not resume silently.
        self.check()
        deployment.fail_over()
        promoted_at = time.time()
        self._wait_for(WATCHERS | {"writer"}, promoted_at)
        if untold := WATCHERS - {failure.activity for failure in self._failures() if "compacted" in failure.error}:
            raise Violation(f"after a failover, the watches of {untold} have not failed as compacted")

        deployment.return_unfenced()
        self._wait_for(ACTIVITIES, time.time())
        if len({report.cluster for report in self._reports if report.time > promoted_at and not report.error}) > 1:
            raise Violation("the application has reached the old primary after the failover")

        for failure in self._failures():
            deployment.note(f"  the {failure.activity} has failed: {failure.error}")
        self._reports.clear()

        deployment.fence()
        deployment.rejoin()
        self.check()
