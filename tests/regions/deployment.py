"""Two sites behind HAProxy, and the procedures of docs/reference/failover-clients.md. Nothing else moves a client."""

import json
import random
import time
from collections import Counter
from pathlib import Path

from balanced_site import BalancedSite
from balancer import Balancer, Network
from credentials import Credentials, Login
from processes import append
from sites import connect_regions


class Deployment:
    def __init__(self, program: Path, root: Path, seed: int, login: Login, network: Network) -> None:
        self.root = root
        self.counts: Counter[str] = Counter()
        # The longest time without a successful write, for each switchover in which the application measures it.
        self.pauses_s: list[float] = []
        self._random = random.Random(seed)
        self.link = connect_regions(network.round_trip_s)
        self.credentials = Credentials(program, root / "credentials", login)

        self.primary = BalancedSite(program, root, "east", self.link, self.credentials)
        self.primary.wait_for_check("/readyz", 200)
        self.primary.insist("auth", "apply", str(self.credentials.users))
        self.standby = BalancedSite(program, root, "west", self.link, self.credentials, self.primary)
        self.standby.wait_for_role("standby")

        # The primary accepts its credentials for the other site only once it has a standby.
        self.primary.source = self.standby
        self.primary.kill_all()
        self.primary.start_all()

        self.balancer = Balancer(root, [self.primary, self.standby], self.credentials, network)
        self._wait_for_roles()

    def note(self, text: str) -> None:
        append(self.root / "steps.log", text)

    def _wait_for_roles(self) -> None:
        self.standby.wait_for_role("standby")
        self.balancer.wait_for_state(self.primary, "UP")
        self.balancer.wait_for_state(self.standby, "DOWN")

    def switch_over(self) -> None:
        self.standby.insist("promote", "--check")
        # Switchovers should meet the health checks and the renewals of leases in any phase.
        time.sleep(self._random.uniform(0.0, 3.0))

        self.note("  kvorum promote")
        self.standby.insist("promote")
        self.primary, self.standby = self.standby, self.primary
        self._wait_for_roles()

    def fail_over(self) -> float:
        """Steps 1 to 3, with the link already cut. Returns the time before which the new primary has every write."""
        if self._random.random() < 0.5:
            self.note(f"  kill all of {self.primary.name}")
            self.primary.kill_all()
            self.counts["kills of a site"] += 1

        self.note(f"  disable {self.primary.name}")
        self.balancer.disable(self.primary)
        outcome = self.standby.insist("promote", "--force", "--yes", "--output=json")
        self.note("  the standby is promoted")
        self.primary, self.standby = self.standby, self.primary
        return json.loads(outcome.stdout)["complete_ms"] / 1000

    def return_unfenced(self) -> None:
        """The old primary passes the check again, and a restart of HAProxy makes all clients choose a site anew."""
        self.note(f"  {self.standby.name} returns unfenced, and HAProxy restarts")
        self.standby.start_all()
        self.standby.wait_for_check("/primary", 200)

        self.balancer.restart()
        self.balancer.wait_for_state(self.standby, "MAINT")
        self.balancer.wait_for_state(self.primary, "UP")

    def fence(self) -> None:
        """Steps 4 and 5."""
        self.note("  mend the link")
        self.link.mend()
        self.standby.wait_for_role("fenced")
        self.standby.wait_for_check("/readyz", 503)

        self.balancer.enable(self.standby)
        self.balancer.wait_for_state(self.standby, "DOWN")

    def rejoin(self) -> None:
        """Step 6, without an import."""
        self.note("  kvorum standby rejoin")
        self.standby.insist("standby", "rejoin", "--yes")
        self._wait_for_roles()
