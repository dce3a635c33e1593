"""Watches members all through a step, because an empty store may be served for only a moment."""

import threading
from collections.abc import Generator
from contextlib import closing, contextmanager, suppress

import gateway
from cluster import Machine
from waiting import NotYet, Violation

PAUSE_S = 0.05
QUIET_S = 0.5
TIMEOUT_S = 1.0
# A serializable read needs no leader, so it gets an answer whenever any read would.
COUNT_KEYS = gateway.ALL_KEYS | {"count_only": True, "serializable": True}


@contextmanager
def never_empty(members: list[Machine]) -> Generator[None]:
    """Fails if one of the members, which all have keys now, answers a read without any."""
    is_over = threading.Event()
    sightings: list[str] = []

    def watch(member: Machine) -> None:
        with closing(gateway.Connection(member.client, TIMEOUT_S)) as connection:
            while not is_over.wait(PAUSE_S):
                with suppress(NotYet):
                    answer = connection.call("kv/range", COUNT_KEYS)
                    if int(answer.get("count", 0)) == 0:
                        sightings.append(f"{member.label} serves an empty store: {answer}")
                # A member closes its connections when it restarts and when its wait ends. The next read follows at once.
                connection.wait_for_close(QUIET_S)

    threads = [threading.Thread(target=watch, args=[member], daemon=True) for member in members]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
        # This explains any other failure of the step.
        if sightings:
            raise Violation(sightings[0])
