"""Eight clients run the guide's counter while members are killed."""

import itertools
import os

import pytest
from guide import wait_for

CLIENTS = 8
SCALE = int(os.environ.get("KVORUM_TEST_SCALE", "1"))
# The total and the kills of the short round, and of the long one.
ROUNDS = [(200, 2), pytest.param(1000 * SCALE, 2 + SCALE, marks=pytest.mark.full)]


def count_under_kills(programs, url, cluster, leader, total, kills):
    """Each number must be returned once. `leader` waits until all members serve, and returns the leader's index."""
    clients = [programs.python([url], "count.py", str(total // CLIENTS)) for _ in range(CLIENTS)]

    def numbers():
        assert all(client.poll() in (None, 0) for client in clients), warnings()
        return sorted(int(line) for client in clients for line in client.printed())

    def warnings():
        return "".join(client.warnings()[-500:] for client in clients)

    def count_to(goal):
        while (reached := len(numbers())) < goal:
            wait_for(f"the count passes {reached}", lambda reached=reached: len(numbers()) > reached, warnings)

    # Two of three kills hit the leader, which is the likeliest to leave a write without its response.
    step = total // (2 * kills + 1)
    for kill, offset in zip(range(kills), itertools.cycle([0, 0, 1])):
        victim = (leader() + offset) % cluster.size
        count_to((2 * kill + 1) * step)
        cluster.kill(victim)
        count_to((2 * kill + 2) * step)
        cluster.start(victim)
    count_to(total)
    assert numbers() == list(range(1, total + 1))
