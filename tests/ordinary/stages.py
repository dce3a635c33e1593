"""What a slow cluster must get through: it serves, loses its leader, and gets a new member in that leader's place."""

import contextlib
import os
import random
import threading
import time
from functools import partial
from pathlib import Path

from gateway import Json, call, encode
from processes import append
from slow_cluster import SPARE, SlowCluster
from waiting import NotYet, Overdue, eventually, until

# The seconds of each stage by its name, or `None` if the cluster was stuck in it.
Times = dict[str, float | None]

PAUSE_PATIENCE_S = 15
ELECTION_PATIENCE_S = 45
JOIN_PATIENCE_S = 90
CALL_TIMEOUT_S = 10
CLIENTS_PER_MEMBER = 2
VALUE_BYTES = 100_000
KEY = {"key": encode("key")}


class Clients:
    """Light clients that put a key and read it, until the process ends."""

    def __init__(self, members: list[str]) -> None:
        self._success_starts = [0.0]
        for member in members * CLIENTS_PER_MEMBER:
            threading.Thread(target=self._work, args=[member], daemon=True).start()

    def _work(self, member: str) -> None:
        while True:
            start = time.monotonic()
            with contextlib.suppress(NotYet):
                call(member, "kv/put", KEY, CALL_TIMEOUT_S)
                call(member, "kv/range", KEY, CALL_TIMEOUT_S)
                self._success_starts.append(start)
            time.sleep(2 * random.random())

    def wait_for_success(self, patience_s: float) -> float:
        """Returns the seconds until a put that starts from now on, and its read, have succeeded."""
        start = time.monotonic()
        until("a client writes and reads", lambda: max(self._success_starts) > start, patience_s, pause_s=0.1)
        return time.monotonic() - start


class Stages:
    """Each stage returns its seconds, or raises `Overdue` after `patience_factor` times its patience."""

    def __init__(self, cluster: SlowCluster, serve_s: int, patience_factor: int) -> None:
        self._cluster = cluster
        self._serve_s = serve_s
        self._patience_factor = patience_factor
        self._clients = Clients([cluster.client(n) for n in cluster.membership])

    def serve(self) -> float:
        """Its result is the longest wait for a success."""
        end = time.monotonic() + self._serve_s
        longest = 0.0
        while time.monotonic() < end:
            longest = max(longest, self._clients.wait_for_success(self._patience_factor * PAUSE_PATIENCE_S))
        return longest

    def kill_leader(self) -> float:
        patience_s = self._patience_factor * ELECTION_PATIENCE_S
        self._cluster.kill(eventually("a member leads", self._cluster.current_leader, patience_s=patience_s))
        return self._clients.wait_for_success(patience_s)

    def join(self) -> float:
        cluster = self._cluster
        start = time.monotonic()
        deadline = start + self._patience_factor * (JOIN_PATIENCE_S + 2 * cluster.condition.transfer_s)
        cluster.membership = [*cluster.processes, SPARE]
        steps = {
            "the killed member is removed": self._remove_killed,
            "a learner is added": self._add_learner,
            "the learner gets the data": self._run_learner,
            "the learner is promoted": self._promote,
            "the new member takes a write": partial(call, cluster.client(SPARE), "kv/put", KEY, CALL_TIMEOUT_S),
        }
        for expectation, step in steps.items():
            eventually(expectation, step, pause_s=0.5, patience_s=deadline - time.monotonic())
        return time.monotonic() - start

    # A change that has timed out may have been applied, so each attempt begins with the list of members.

    def _remove_killed(self) -> None:
        for n, member in self._members().items():
            if n not in self._cluster.membership:
                self._administer("remove", {"ID": member["ID"]})

    def _add_learner(self) -> None:
        if SPARE not in self._members():
            self._administer("add", {"peerURLs": [self._peer_url(SPARE)], "isLearner": True})

    def _run_learner(self) -> None:
        """etcd exits if it asks a peer that has not applied the addition yet. A service manager would restart it."""
        cluster = self._cluster
        if SPARE not in cluster.processes or not cluster.processes[SPARE].is_alive():
            cluster.start(SPARE)
        if cluster.status(SPARE).applied < cluster.condition.data_bytes // VALUE_BYTES:
            raise NotYet("it has not applied the data")

    def _promote(self) -> None:
        member = self._members()[SPARE]
        if member.get("isLearner"):
            self._administer("promote", {"ID": member["ID"]})

    def _members(self) -> dict[int, Json]:
        numbers = {self._peer_url(n): n for n in range(self._cluster.size)}
        listed = self._administer("list", {"linearizable": True})["members"]
        return {numbers[member["peerURLs"][0]]: member for member in listed}

    def _peer_url(self, n: int) -> str:
        return f"http://{self._cluster.advertised_peer(n)}"

    def _administer(self, verb: str, request: Json) -> Json:
        leader = self._cluster.client(self._cluster.current_leader())
        return call(leader, f"cluster/member/{verb}", request, CALL_TIMEOUT_S)


def start_and_fill(cluster: SlowCluster) -> None:
    for n in cluster.membership:
        cluster.start(n)
    leader = cluster.client(eventually("a member leads", cluster.current_leader))
    for number in range(cluster.condition.data_bytes // VALUE_BYTES):
        # Random bytes cannot be compressed.
        put = {"key": encode(f"data/{number}"), "value": encode(os.urandom(VALUE_BYTES))}
        eventually("the cluster takes its data", partial(call, leader, "kv/put", put, CALL_TIMEOUT_S))
    for n in cluster.membership:
        eventually("each member has the data", partial(call, cluster.client(n), "kv/range", KEY, CALL_TIMEOUT_S))


def run_stages(cluster: SlowCluster, serve_s: int, patience_factor: int) -> Times:
    start_and_fill(cluster)
    cluster.slow_down(eventually("a member leads", cluster.current_leader))
    stages = Stages(cluster, serve_s, patience_factor)

    journal = Path(cluster.directory, "steps.log")
    times: Times = {}
    for name, stage in {"serve": stages.serve, "kill": stages.kill_leader, "join": stages.join}.items():
        append(journal, name)
        try:
            times[name] = stage()
        except Overdue as overdue:
            append(journal, str(overdue))
            times[name] = None
    return times
