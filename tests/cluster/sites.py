"""Clusters in two regions. Each region is a network namespace, and reaches the other only through a `Link`.

The script's own namespace is next to both, and forwards no packets. The process must run under `ISOLATED`.
"""

import contextlib
import shutil
import subprocess
import tempfile

from gateway import Json, call, encode
from members import Kvorum
from namespaces import prepare_namespaces, run
from processes import Outcome, begin, clean_environment, finish
from relay import Link
from waiting import NotYet, eventually

ROUND_TRIP_S = 0.08
CALL_TIMEOUT_S = 10.0
# Reserved for documentation (RFC 5737).
NETS = {"east": "192.0.2", "west": "198.51.100"}
LINK_HOST = "203.0.113.1"


def connect_regions(round_trip_s: float = ROUND_TRIP_S) -> Link:
    prepare_namespaces()
    run(f"ip address add {LINK_HOST}/32 dev lo")
    for region, net in NETS.items():
        run(f"ip netns add {region}")
        run(f"ip link add {region} up type veth peer name uplink netns {region}")
        run(f"ip address add {net}.254/24 dev {region}")
        run(f"ip -n {region} address add {net}.1/24 dev uplink")
        run(f"ip -n {region} link set lo up")
        run(f"ip -n {region} link set uplink up")
        run(f"ip -n {region} route add {LINK_HOST} via {net}.254")
    return Link(LINK_HOST, round_trip_s)


class Site(Kvorum):
    """A cluster that starts at once. Its files stay until `delete`, so that a failed test leaves them."""

    def __init__(self, program: str, parent: str, region: str, link: Link, source: Site | None = None) -> None:
        super().__init__(program, parent)
        self.name = region
        self.source = source
        self.directory = tempfile.mkdtemp(prefix=f"{region}-", dir=parent)
        self.prepare()
        self.urls = [f"http://{link.relay(lambda n=n: self.client(n))}" for n in range(self.size)]
        self.start_all()

    def host(self, n: int) -> str:
        return f"{NETS[self.name]}.1"

    def command(self, n: int) -> list[str]:
        flags = ["--allow-plaintext", "--advertise-client", self.urls[n]]
        if self.source:
            flags += ["--standby-of", ",".join(self.source.urls)]
        return ["nsenter", f"--net=/run/netns/{self.name}", *super().command(n), *flags]

    def start_all(self) -> None:
        for n in range(self.size):
            if n not in self.processes:
                self.start(n)

    def delete(self) -> None:
        self.kill_all()
        shutil.rmtree(self.directory)

    def call(self, n: int, method: str, request: Json) -> Json:
        self.check_members()
        return call(self.client(n), method, request, CALL_TIMEOUT_S)

    def wait_until_serving(self) -> None:
        for n in range(self.size):
            eventually(f"{self.name} serves", lambda n=n: self.call(n, "kv/range", {"key": encode("any")}))

    def has_role(self, *roles: str) -> Json:
        """The status of the site, if all members are in the same one of these roles, and none waits for a snapshot."""
        states = [self.call(n, "kvorum/site", {}) for n in range(self.size)]
        found = {role_of(state) for state in states}
        if len(found) > 1 or not found <= set(roles) or any(state.get("awaits_snapshot") for state in states):
            raise NotYet(f"its members say {states}")
        return states[0]

    def wait_for_role(self, *roles: str) -> Json:
        return eventually(f"{self.name} has the role {' or '.join(roles)}", lambda: self.has_role(*roles))

    def leading(self) -> int | None:
        for n in self.processes:
            with contextlib.suppress(NotYet):
                status = self.call(n, "maintenance/status", {})
                if status.get("leader") == status["header"]["member_id"]:
                    return n
        return None

    def begin(self, *arguments: str) -> subprocess.Popen[str]:
        """Starts a command of kvorum at this site."""
        command = [self.program, *arguments, "--context=none", f"--endpoints={self.endpoints()}"]
        return begin(command, clean_environment())

    def insist(self, *arguments: str) -> Outcome:
        """Repeats a command until it succeeds, because an election may come between."""

        def attempt() -> Outcome:
            self.check_members()
            outcome = finish(self.begin(*arguments))
            if not outcome.succeeded:
                raise NotYet(outcome.stderr)
            return outcome

        return eventually(f"`kvorum {' '.join(arguments)}` succeeds at {self.name}", attempt, 0.3)


def role_of(status: Json) -> str:
    return status.get("role", "none").removeprefix("SITE_ROLE_").lower()
