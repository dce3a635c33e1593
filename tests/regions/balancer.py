"""A real HAProxy with deploy/haproxy.cfg. It stands in the east with the applications, so the west is a round trip away."""

import csv
import socket
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from balanced_site import BalancedSite
from credentials import Credentials
from processes import Process
from relay import Link
from runner import ROOT
from sites import NETS, Site
from waiting import NotYet, Violation, eventually

CLIENT_PORT = 2379
CHECK_PORT = 2381
ADDRESS = f"127.0.0.1:{CLIENT_PORT}"
ADMIN_SOCKET = Path("/run/haproxy/admin.sock")
TIMEOUT_S = 30.0
DISABLED = "default-server disabled"
# The relays to the members listen here.
RELAY_NETS = {"east": "127.0.1", "west": "127.0.2"}


@dataclass(frozen=True)
class Network:
    round_trip_s: float
    # Whether HAProxy reaches only the client ports, and so must check with TLS.
    has_tls_checks: bool


class Balancer:
    def __init__(self, root: Path, sites: list[BalancedSite], credentials: Credentials, network: Network) -> None:
        text = (ROOT / "deploy/haproxy.cfg").read_text().replace(f"bind :{CLIENT_PORT}", f"bind {ADDRESS}")
        if network.has_tls_checks:
            identity = root / "haproxy.pem"
            identity.write_text(credentials.certificate("app").read_text() + credentials.key("app").read_text())
            check = f"check check-ssl ca-file {credentials.authority} crt {identity}"
            text = text.replace(f"check port {CHECK_PORT}", check)
        for site in sites:
            round_trip_s = network.round_trip_s if site.name == "west" else 0.0
            text = text.replace(NETS[site.name], RELAY_NETS[site.name])
            for n in range(site.size):
                link = Link(f"{RELAY_NETS[site.name]}.{n + 1}", round_trip_s, delays_connect=True)
                link.relay(partial(site.client, n), CLIENT_PORT)
                link.relay(partial(site.metrics_address, n), CHECK_PORT)
        self._configuration = root / "haproxy.cfg"
        self._configuration.write_text(text)

        ADMIN_SOCKET.parent.mkdir()
        self._process = Process(["haproxy", "-f", str(self._configuration)], {}, root / "haproxy.log")

    def restart(self) -> None:
        with self._process:
            self._process.kill()
        self._process = self._process.again()

    def disable(self, site: Site) -> None:
        self._order(site, "disable server {server}; shutdown sessions server {server}")
        self._edit_backend(site, f"# {DISABLED}", DISABLED)

    def enable(self, site: Site) -> None:
        self._edit_backend(site, DISABLED, f"# {DISABLED}")
        self._order(site, "enable server {server}")

    def wait_for_state(self, site: Site, state: str) -> None:
        """Waits until all members of a site are `UP`, `DOWN`, or disabled: `MAINT`."""

        def has_state() -> None:
            rows = csv.DictReader(self._ask("show stat").splitlines())
            states = [row["status"] for row in rows if row["svname"].startswith(site.name)]
            if states != [state] * site.size:
                raise NotYet(f"it shows {states}")

        eventually(f"HAProxy shows {site.name} as {state}", has_state)

    def _edit_backend(self, site: Site, old: str, new: str) -> None:
        before, heading, backend = self._configuration.read_text().partition(f"\nbackend {site.name}\n")
        self._configuration.write_text(before + heading + backend.replace(old, new, 1))

    def _order(self, site: Site, template: str) -> None:
        for n in range(site.size):
            command = template.format(server=f"{site.name}/{site.name}{n + 1}")
            if complaint := self._ask(command).strip():
                raise Violation(f"HAProxy refuses `{command}`: {complaint}")

    def _ask(self, command: str) -> str:
        if not self._process.is_alive():
            raise Violation(f"HAProxy has ended: {self._process.output()}")
        try:
            with socket.socket(socket.AF_UNIX) as admin:
                admin.settimeout(TIMEOUT_S)
                admin.connect(str(ADMIN_SOCKET))
                admin.sendall(f"{command}\n".encode())
                return admin.makefile().read()
        except OSError as error:
            raise NotYet(f"`{command}` fails: {error}") from None
