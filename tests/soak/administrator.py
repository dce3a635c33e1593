"""Kills members, renews certificates, compacts, and compares the copies of the store."""

import json
import random
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial

from client import World
from deployment import PRIMARY
from gateway import Json
from rpc import Channel, Failed, Message
from waiting import NotYet, Violation, eventually


class Administrator:
    """Repeats the same three cycles, so that all quarters of an hour have the same faults and the same leaders."""

    def __init__(self, world: World, watched_revision: Callable[[], int]) -> None:
        self._plan = world.plan
        self._deployment = world.deployment
        self._referee = world.referee
        self._watched_revision = watched_revision
        self._random = random.Random(world.plan.seed)

    def cycle(self, number: int) -> None:
        cycle_s = self._plan.cycle_s
        revision = self._watched_revision()
        self._deployment.renew_certificates()
        self._referee.count("certificate renewals")

        # Otherwise the member that stays up would win an election, and then lead for good.
        leader = number % len(PRIMARY)
        eventually(f"n{leader} becomes the leader", partial(self._move_leader, leader))

        time.sleep(self._random.uniform(0.3, 0.5) * cycle_s)
        if leader == 0:
            # The follower stays down until it needs a snapshot.
            self._kill(2, "follower", down_s=cycle_s / 3)
        else:
            self._kill(leader, "leader", down_s=cycle_s / 20)
        self.compare_copies()

        # In the other cycles, the members compact by age.
        if leader == 1:
            eventually("a compaction succeeds", partial(self._compact, revision))

    def call(self, n: int, method: str, request: Json) -> Message:
        self._deployment.check_members()
        with closing(Channel(self._deployment.root, self._deployment.client(n), "root")) as channel:
            return channel.call(method, request)

    def _move_leader(self, target: int) -> None:
        states = [self.call(n, "Maintenance.Status", {}) for n in PRIMARY]
        ids = [state.header.member_id for state in states]
        leader = states[target].leader
        if leader not in ids:
            raise NotYet("there is no leader")
        if leader != ids[target]:
            self.call(ids.index(leader), "Maintenance.MoveLeader", {"targetID": ids[target]})

    def _kill(self, n: int, role: str, down_s: float) -> None:
        self._deployment.check_members()
        self._referee.note(f"kill the {role} n{n} for {down_s:.0f} s")
        self._referee.count(f"kills of a {role}")
        self._deployment.kill(n)
        time.sleep(down_s)
        self._deployment.start(n)
        eventually(f"n{n} serves again", partial(self.call, n, "KV.Range", {"key": b"any"}))

    def _compact(self, revision: int) -> None:
        try:
            self.call(0, "KV.Compact", {"revision": revision, "physical": True})
        except Failed as failure:
            # An earlier attempt or the compaction by age has passed this revision.
            if failure.code != "OUT_OF_RANGE":
                raise
        self._referee.count("physical compactions")

    def compare_copies(self) -> None:
        """All members and the standby have the same history."""

        def compare() -> None:
            revision = self._referee.acknowledged
            answers: list[Message] = []
            for n in range(self._deployment.size):
                # A linearizable read waits until the member has the revision.
                self.call(n, "KV.Range", {"key": b"any"})
                answers.append(self.call(n, "Maintenance.HashKV", {"revision": revision}))
            if len({answer.compact_revision for answer in answers}) > 1:
                raise NotYet("they are compacted at different revisions")
            if len({answer.hash for answer in answers}) > 1:
                raise Violation(f"HashKV differs at revision {revision}: {[answer.hash for answer in answers]}")

        eventually("the members and the standby can be compared", compare, pause_s=1)
        self._referee.count("comparisons of all copies")

    def verify_backup(self) -> None:
        """The backup restores all writes that have been acknowledged so far."""
        deployment = self._deployment
        flags = [f"--backup-key-file={deployment.root}/backup.key", "--output=json"]

        def verify() -> None:
            restored = json.loads(deployment.run("backup", "verify", str(deployment.backup), *flags))
            if restored["revision"] < self._referee.acknowledged:
                raise NotYet(f"it ends with {restored}")

        eventually(f"the backup restores revision {self._referee.acknowledged}", verify, pause_s=1)
