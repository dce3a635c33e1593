"""Clusters whose members each have a network namespace, so that the kernel can cut, slow down and reset their links.

One bridge connects the members with their clients, another with each other. A proxy would not do: it accepts
connections for a member that is dead. The process must run under `ISOLATED`, which has no route to anything else.
"""

import random
from dataclasses import dataclass
from typing import Any

from gateway import call
from members import Cluster, Etcd, EtcdRef, Kvorum
from namespaces import prepare_namespaces, run
from slow_disks import SlowDisks

# Reserved for documentation (RFC 5737).
CLIENT_NET = "192.0.2"
PEER_NET = "198.51.100"
PATIENCE = 90.0


@dataclass
class Status:
    member: str
    leader: str | None
    term: int
    applied: int


class Hosts(Cluster):
    # A member uses these if they are set before it starts.
    disks: SlowDisks | None = None
    quota_bytes: int | None = None

    quota_flag = "--quota-backend-bytes"

    def prepare(self) -> None:
        prepare_namespaces()
        super().prepare()
        for bridge in ("clients", "peers"):
            run(f"ip link add {bridge} up type bridge")
        run(f"ip address add {CLIENT_NET}.254/24 dev clients")
        for n in range(self.size):
            run(f"ip netns add n{n}")
            run(f"ip -n n{n} link set lo up")
            for bridge, host in (("clients", self.host(n)), ("peers", self.peer_host(n))):
                run(f"ip link add {bridge}{n} up master {bridge} type veth peer name {bridge} netns n{n}")
                run(f"ip -n n{n} address add {host}/24 dev {bridge}")
                run(f"ip -n n{n} link set {bridge} up")

    def remove_network(self) -> None:
        """Makes room for another cluster in this process."""
        for n in range(self.size):
            run(f"ip link delete clients{n}")
            run(f"ip link delete peers{n}")
            run(f"ip netns delete n{n}")
        run("ip link delete clients")
        run("ip link delete peers")

    def host(self, n: int) -> str:
        return f"{CLIENT_NET}.{n + 1}"

    def peer_host(self, n: int) -> str:
        return f"{PEER_NET}.{n + 1}"

    def peer(self, n: int) -> str:
        return f"{self.peer_host(n)}:{self.peer_ports[n]}"

    def inside(self, n: int) -> str:
        return f"nsenter --net=/run/netns/n{n}"

    def launcher(self, n: int) -> list[str]:
        return self.inside(n).split() + (self.disks.launcher(n) if self.disks else [])

    def command(self, n: int) -> list[str]:
        quota = [f"{self.quota_flag}={self.quota_bytes}"] if self.quota_bytes else []
        return [*self.launcher(n), *super().command(n), *quota]

    def others(self, n: int) -> list[int]:
        return [other for other in range(self.size) if other != n]

    def cut_off(self, n: int) -> None:
        """Drops all packets between a member and its peers."""
        run(f"ip link set peers{n} nomaster")

    def reconnect(self, n: int) -> None:
        run(f"ip link set peers{n} master peers")

    def limit_links(self, bytes_per_second: int) -> None:
        """Limits what each member receives from its peers."""
        for n in range(self.size):
            run(f"tc qdisc add dev peers{n} root tbf rate {bytes_per_second}bps burst 128k latency 50ms")

    def reset_link(self, chance: random.Random) -> int:
        """Resets the connections between two members, and returns their number."""
        near, far = chance.sample(range(self.size), 2)
        reset = run(f"{self.inside(near)} ss --kill -Htn state established dst {self.peer_host(far)}")
        return len(reset.splitlines())

    def maintenance(self, n: int, method: str, request: dict[str, str]) -> dict[str, Any]:
        return call(self.client(n), f"maintenance/{method}", request, timeout_s=10)

    def status(self, n: int) -> Status:
        answer = self.maintenance(n, "status", {})
        return Status(
            member=answer["header"]["member_id"],
            leader=answer.get("leader"),
            term=int(answer.get("raftTerm", 0)),
            applied=int(answer.get("raftAppliedIndex", 0)),
        )

    def settled_leader(self) -> int:
        """The leader, once all members name it and have caught up."""
        goal = 0
        leaders: list[int] = []

        def is_settled() -> bool:
            nonlocal goal
            statuses = [self.status(n) for n in range(self.size)]
            goal = goal or max(status.applied for status in statuses)
            for n, candidate in enumerate(statuses):
                if all(status.leader == candidate.member and status.applied >= goal for status in statuses):
                    leaders.append(n)
            return bool(leaders)

        self.wait_until(f"the members of {self.name} agree on a leader", is_settled, PATIENCE)
        return leaders[0]

    def make_follower(self, n: int) -> None:
        def hand_over() -> bool:
            if self.settled_leader() != n:
                return True
            self.maintenance(n, "transfer-leadership", {"targetID": self.status((n + 1) % self.size).member})
            return False

        self.wait_until(f"the leader of {self.name} hands over", hand_over, PATIENCE, pause_s=0, member=n)

    def term(self) -> int:
        return self.status(self.settled_leader()).term

    def wait_until_ready(self) -> None:
        self.settled_leader()


class KvorumHosts(Hosts, Kvorum):
    quota_flag = "--quota-bytes"

    def command(self, n: int) -> list[str]:
        return [*super().command(n), "--allow-plaintext"]


class EtcdHosts(Hosts, Etcd):
    pass


class EtcdRefHosts(Hosts, EtcdRef):
    def command(self, n: int) -> list[str]:
        return [*super().command(n), "--client-host", self.host(n), "--peer-host", self.peer_host(n)]


KINDS: dict[str, type[Hosts]] = {"kvorum": KvorumHosts, "etcd": EtcdHosts, "etcd-ref": EtcdRefHosts}
