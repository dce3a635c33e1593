"""The terms and revisions that clients have seen in the headers of responses.

Patroni takes a lower term under one cluster ID for stale data, and a watcher misses changes after a lower revision. So
neither may fall from one check to the next, unless a step calls one of the `forget` methods.
"""

from dataclasses import dataclass

import gateway
from cluster import Cluster, Machine, names
from waiting import Violation


@dataclass(frozen=True)
class Header:
    cluster_id: int
    term: int
    revision: int


def read_header(member: Machine, *, is_serializable: bool = False) -> Header:
    request = {"key": gateway.encode("none"), "serializable": is_serializable}
    header = gateway.call(member.client_port, "kv/range", request)["header"]
    return Header(int(header["cluster_id"]), int(header["raft_term"]), int(header["revision"]))


class Headers:
    def __init__(self) -> None:
        self._terms: dict[int, int] = {}
        # Clients take their revisions along to another site or a restored cluster, whatever its ID.
        self.revision = 0

    def check(self, cluster: Cluster, headers: list[Header]) -> None:
        """Judges the headers of linearizable reads from a majority of the cluster."""
        members = names(cluster.started)
        cluster_ids = {header.cluster_id for header in headers}
        if len(cluster_ids) > 1:
            raise Violation(f"{members} show different cluster IDs: {headers}")
        cluster.cluster_id = cluster_ids.pop()

        # The lowest term counts, because a candidate's higher one may be lost with its disk.
        term = min(header.term for header in headers)
        seen = self._terms.get(cluster.cluster_id, 0)
        if term < seen:
            raise Violation(f"the term of cluster {cluster.cluster_id:x} fell from {seen} to {term} at {members}")
        self._terms[cluster.cluster_id] = term

        revision = min(header.revision for header in headers)
        if revision < self.revision:
            raise Violation(f"the revision fell from {self.revision} to {revision} at {members}")
        self.revision = revision

    def forget_term(self, cluster: Cluster) -> None:
        """Allows a lower term under the ID of this cluster."""
        self._terms.pop(cluster.cluster_id, None)

    def forget_all_terms(self) -> None:
        """Allows a lower term in a cluster that is bootstrapped anew, and may get the ID of any earlier one."""
        self._terms.clear()

    def forget_revision(self) -> None:
        """Allows a lower revision, because the operator goes back to older data without a bump."""
        self.revision = 0
