"""One run from start to end: the members, the load, the cycles of faults, and the final checks."""

import threading
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import namespaces
from administrator import Administrator
from careless import Crasher, Hoarder, Storm
from client import Client, World
from deployment import PRIMARY, Deployment
from gateway import metrics
from holders import Keeper, Locker, Renewer
from leaker import ABANDONED
from recording import Plan
from referee import Referee
from rpc import below, compile_protocol, load_protocol
from sampler import Sampler
from waiting import PATIENCE_S, NotYet, Violation, eventually, until
from watchers import Historian, Informer, Latecomer, Watcher
from writers import Contender, Controller, Script, StandbyReader, Worker

# No whole number, so that the samples fall on all phases of the periodic clients.
SAMPLES_PER_CYCLE = 12.4


def play(plan: Plan, program: Path, root: Path, samples: Path) -> None:
    """Writes the recording, which includes the violations."""
    namespaces.run("ip link set lo up")
    compile_protocol(root)
    load_protocol(root)
    deployment = Deployment(program, root, plan)
    deployment.start_all()
    Scenario(World(plan, deployment, Referee(root / "steps.log")), samples).run()


def stop(clients: Sequence[Client]) -> None:
    for client in clients:
        client.stop()
    for client in clients:
        client.thread.join(PATIENCE_S)
        if client.thread.is_alive():
            raise Violation(f"a request of {client.name} does not end")


class Scenario:
    def __init__(self, world: World, samples: Path) -> None:
        self._plan = world.plan
        self._deployment = world.deployment
        self._referee = world.referee

        self._historian = Historian(world)
        self._watchers = [Informer(world), Watcher(world, 1), Latecomer(world, 2)]
        self._renewers = [Renewer(world, n) for n in range(3)]
        self._careless = [Crasher(world), Storm(world), *([Hoarder(world)] if world.plan.has_leak else [])]
        self._writers = [
            *(kind(world, n) for kind in (Controller, Contender) for n in range(3)),
            *(kind(world, n, renewer) for kind in (Keeper, Locker) for n, renewer in enumerate(self._renewers)),
            *(Worker(world, n) for n in range(2)),
            StandbyReader(world),
            Script(world),
        ]
        self._clients = [self._historian, *self._watchers, *self._renewers, *self._careless, *self._writers]

        self._administrator = Administrator(world, self._watched_revision)
        self._sampler = Sampler(world, samples)
        self._is_over = threading.Event()

    def run(self) -> None:
        observer = threading.Thread(target=self._observe, daemon=True)
        observer.start()
        for client in self._clients:
            client.thread.start()

        has_reached_end = False
        with self._referee.judging("cluster"):
            self._run_cycles()
            has_reached_end = True
        self._is_over.set()
        observer.join()

        if has_reached_end:
            with self._referee.judging("final checks"):
                self._deployment.renew_certificates()
                self._drain()
                self._check_at_rest()
        self._sampler.finish(has_reached_end)

    def _watched_revision(self) -> int:
        """All well-behaved watchers have the events up to this revision."""
        return min(watcher.revision for watcher in (self._historian, *self._watchers))

    def _observe(self) -> None:
        while not self._is_over.wait(self._plan.cycle_s / SAMPLES_PER_CYCLE):
            with self._referee.judging("sampler"):
                self._sampler.sample()
            for client in self._clients:
                with self._referee.judging(client.name):
                    client.check_progress()

    def _run_cycles(self) -> None:
        plan = self._plan
        for number in range(round(plan.seconds / plan.cycle_s)):
            self._sleep_until(number * plan.cycle_s)
            with self._referee.judging(f"cycle {number}"):
                self._administrator.cycle(number)
            self._deployment.check_members()
            if self._referee.has_seen_enough():
                raise Violation("too many violations")
        self._sleep_until(plan.seconds)

    def _sleep_until(self, seconds: float) -> None:
        time.sleep(max(0, seconds - self._sampler.seconds()))

    def _drain(self) -> None:
        """Each client still works after the last fault, and no answer stays unchecked."""
        since = time.monotonic()
        revision = self._referee.acknowledged

        def succeeds(client: Client) -> None:
            if client.succeeded_at < since:
                raise NotYet(f"its last failure is: {client.last_failure}")

        for client in self._clients:
            eventually(f"{client.name} succeeds", partial(succeeds, client))
        stop(self._careless)
        until(f"all watchers reach revision {revision}", lambda: self._watched_revision() >= revision, PATIENCE_S)

        stop([*self._writers, *self._watchers])
        until("the history has all acknowledged revisions", self._referee.has_checked_all, PATIENCE_S)
        stop([self._historian, *self._renewers])

    def _check_at_rest(self) -> None:
        eventually("the members free what the clients have left", self._check_freed)
        self._administrator.compare_copies()
        self._administrator.verify_backup()
        for n in range(self._deployment.size):
            if "panicked at" in self._deployment.log(n):
                raise Violation(f"{self._deployment.log_path(n)} has a panic")

    def _check_freed(self) -> None:
        if count := self._administrator.call(0, "KV.Range", below(ABANDONED)).count:
            raise NotYet(f"{count} leases of dead clients have not expired")
        for n in PRIMARY:
            found = metrics(self._deployment.probe_port(n))
            for gauge in ("etcd_debugging_mvcc_watcher_total", "etcd_debugging_mvcc_watch_stream_total"):
                if found[gauge]:
                    raise NotYet(f"{gauge} is {found[gauge]:.0f} at n{n}")
