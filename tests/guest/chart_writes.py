"""A client that writes through the chart's Service all the time, and the check that no acknowledged write is lost."""

import itertools
from dataclasses import dataclass

import kubernetes
from gateway import prefix_range
from kubernetes import Node, Pod
from ledger import Change, state_of
from part import require
from waiting import NotYet

LOG = "/run/acknowledged"
# The members share one slow CPU with Kubernetes. An outage that lasts until DNS records expire would exceed this.
PAUSE_S_MAX = 10


@dataclass(frozen=True)
class Acknowledged:
    change: Change
    guest_time_s: float


class Writer:
    """Controls node/writer.py."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._writes: list[Acknowledged] = []

    def start(self) -> None:
        service = self._node.api("/api/v1/namespaces/default/services/kvorum")["spec"]["clusterIP"]
        self._node.guest.run(f"touch {LOG}")
        self._node.start_service("writer", f"sh -c 'exec python3 /payload/node/writer.py {service}:2379 >>{LOG}'")
        self._wait_for_next_write()

    def verify(self, members: list[Pod]) -> None:
        """Each member must have each write's value and revision. The pauses count from the previous call."""
        verified = len(self._writes)
        self._wait_for_next_write()

        for member in members:
            stored = state_of(self._node.request(f"http://{member.address}:2379/v3/kv/range", prefix_range("app/")))
            lost = [write.change for write in self._writes if stored.get(write.change.key) != write.change]
            require(not lost, f"{member.name} lacks {len(lost)} acknowledged writes, such as {lost[:5]}")

        times = [write.guest_time_s for write in self._writes[verified - 1 :]]
        pause_s = max(later - earlier for earlier, later in itertools.pairwise(times))
        self._node.part.report(
            f"{len(members)} members have all {len(self._writes)} writes; paused for {pause_s:.1f} s"
        )
        require(pause_s <= PAUSE_S_MAX, f"writes paused for more than {PAUSE_S_MAX} s of the guest's time")

    def _wait_for_next_write(self) -> None:
        def attempt() -> None:
            if not self._read_log():
                raise NotYet("the writer's log has no new line")

        self._read_log()
        kubernetes.wait("a write through the Service succeeds", attempt)

    def _read_log(self) -> int:
        """Returns the number of new writes."""
        lines = self._node.guest.run(f"tail --lines=+{len(self._writes) + 1} {LOG}").splitlines()
        for key, revision, time_s in map(str.split, lines):
            self._writes.append(Acknowledged(Change(int(revision), key, key), float(time_s)))
        return len(lines)
