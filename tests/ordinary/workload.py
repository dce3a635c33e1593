"""What ordinary clients do, with the commands of the version under test."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor

from gateway import encode
from processes import Outcome, Process, execute
from surroundings import Surroundings, insist
from waiting import NotYet, Overdue, eventually

# The text of each problem, by a name that does not depend on the version.
Problems = dict[str, str]

# It needs several frames of HTTP/2.
LARGE_VALUE = "large" * 4000
FINDING = "finding "
# These describe the machine on which the test runs, and can outlast all rounds.
OF_THE_MACHINE = "slow-disk,slow-network,slow-member,disk-space"


class Workload:
    """Its steps are independent of each other. Each returns its problems."""

    def __init__(self, surroundings: Surroundings) -> None:
        self._surroundings = surroundings
        self._endpoints = surroundings.standby_endpoints + surroundings.primary_endpoints
        self._log = surroundings.directory / "commands.log"
        self._prefix = uuid.uuid4().hex

    def put_and_get(self) -> Problems:
        key = f"{self._prefix}/written"
        for value in ["small", LARGE_VALUE]:
            if not (put := self._run("put", key, value)).succeeded:
                return {"put": put.output}
        got = self._run("get", key)
        return {} if got.succeeded and got.stdout.strip() == LARGE_VALUE else {"get": got.output[:500]}

    def watch(self) -> Problems:
        """The watchers start one after another with a past change, and are all open when the key changes again."""
        key = f"{self._prefix}/watched"
        since = self._put_directly(key, "value-1") - 1
        command = self._command(self._endpoints, "watch", key, f"--since={since}")
        watchers: list[Process] = []
        try:
            for n in range(self._surroundings.watchers):
                watchers.append(Process(command, {}, self._surroundings.directory / f"watch-{n}.log"))
                self._await_event(watchers[-1], "value-1")
            self._put_directly(key, "value-2")
            for watcher in watchers:
                self._await_event(watcher, "value-2")
        except Overdue as overdue:
            return {"watch": str(overdue)}
        finally:
            for watcher in watchers:
                with watcher:
                    watcher.kill()
        return {}

    def lock(self) -> Problems:
        locked = self._run("lock", "--ttl=60s", f"{self._prefix}/lock", "--", "echo", "held")
        return {} if locked.succeeded and "held" in locked.stdout else {"lock": locked.output}

    def list_members(self) -> Problems:
        """Administration needs the endpoints of a single site."""
        command = self._command(self._surroundings.primary_endpoints, "member list")
        listed = execute(command, self._log)
        return {} if listed.succeeded else {"member list": listed.output}

    def doctor(self) -> Problems:
        examined = self._run("doctor", "-o", "json", f"--ignore={OF_THE_MACHINE}")
        try:
            report = json.loads(examined.stdout)
        except ValueError:
            return {"doctor": examined.output}
        if not report["members"]:
            return {"doctor": examined.output}
        return {FINDING + finding["code"]: json.dumps(finding) for finding in report["findings"]}

    def _await_event(self, watcher: Process, value: str) -> None:
        def has_event() -> None:
            if value not in watcher.output():
                raise NotYet(watcher.last_line() or "it is silent")

        eventually(f"a watcher gets {value}", has_event, patience_s=self._surroundings.timeout_s)

    def _put_directly(self, key: str, value: str) -> int:
        answer = insist(self._surroundings.member, "kv/put", {"key": encode(key), "value": encode(value)})
        return int(answer["header"]["revision"])

    def _command(self, endpoints: list[str], name: str, *arguments: str) -> list[str]:
        connection = [f"--endpoints={','.join(endpoints)}", f"--timeout={self._surroundings.timeout_s}s"]
        return [self._surroundings.program, *name.split(), *connection, *arguments]

    def _run(self, name: str, *arguments: str) -> Outcome:
        return execute(self._command(self._endpoints, name, *arguments), self._log)


def run_workload(surroundings: Surroundings) -> Problems:
    """The steps run side by side, because they mostly wait."""
    workload = Workload(surroundings)
    steps = [workload.put_and_get, workload.watch, workload.lock, workload.list_members, workload.doctor]
    with ThreadPoolExecutor(len(steps)) as pool:
        running = [pool.submit(step) for step in steps]
    return {name: text for step in running for name, text in step.result().items()}
