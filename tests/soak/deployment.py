"""Three members and a standby, with mTLS, users and a backup, and with settings that make each cycle short."""

import os
from pathlib import Path

from members import Kvorum, free_ports
from processes import execute
from recording import STANDBY, Plan
from rpc import CERTIFIED_USERS, PASSWORD
from waiting import NotYet, eventually

# The standby is a cluster of one member, which has the number after those of the primary.
PRIMARY = (0, 1, 2)
STANDBY_MEMBER = 3

# With the defaults, this load would fill the caches for hours, which looks like a leak.
SETTINGS = [
    "--memory-budget=256MiB",
    "--memtable-bytes=2MiB",
    "--cache-bytes=2MiB",
    "--log-bytes-max=4MiB",
    "--scrub-interval=1m",
    "--auth-token-ttl=5s",
    "--bcrypt-cost=4",
]

USERS = """\
[users]
root = { password-file = "password" }
kubernetes = { roles = ["registry"] }
app = { password-file = "password", roles = ["app"] }
careless = { password-file = "password", roles = ["app"] }
site = { password-file = "password", roles = ["kvorum:copy"] }

[roles]
registry.permissions = [{ access = "readwrite", prefix = "registry/" }]
app.permissions = [{ access = "readwrite", prefix = "app/" }]
"kvorum:copy".permissions = []
"""


class Deployment(Kvorum):
    """Its files stay, so that a failed test leaves them."""

    def __init__(self, program: Path, root: Path, plan: Plan) -> None:
        super().__init__(str(program), size=len(PRIMARY) + 1)
        self.root = root
        self.directory = str(root)
        self.backup = root / "backup"
        self._plan = plan
        self._metrics_ports = free_ports(self.size)
        self.prepare()

    def start_all(self) -> None:
        (self.root / "password").write_text(PASSWORD)
        (self.root / "users.toml").write_text(USERS)
        (self.root / "backup.key").write_text(os.urandom(32).hex())
        self.backup.mkdir()
        self.renew_certificates()

        for n in PRIMARY:
            self.start(n)
        self.insist("auth", "apply", f"{self.root}/users.toml", *self.client_flags())
        self.start(STANDBY_MEMBER)
        self.wait_until_serving()

    def member_name(self, n: int) -> str:
        return STANDBY if n == STANDBY_MEMBER else super().member_name(n)

    def probe_port(self, n: int) -> int:
        return self._metrics_ports[n]

    def endpoints(self) -> str:
        return ",".join(f"https://{self.client(n)}" for n in PRIMARY)

    def initial_cluster_of(self, n: int) -> str:
        members = PRIMARY if n in PRIMARY else [n]
        return ",".join(f"{self.member_name(member)}={self.peer(member)}" for member in members)

    def command(self, n: int) -> list[str]:
        own = f"{self.root}/certs/{self.member_name(n)}"
        flags = [*SETTINGS, f"--history={self._plan.history_s}s"]
        flags += ["--client-cert-auth", f"--listen-metrics=127.0.0.1:{self.probe_port(n)}"]
        for port in ("--", "--peer-"):
            flags += [f"{port}cert-file={own}.crt", f"{port}key-file={own}.key"]
            flags += [f"{port}trusted-ca-file={self.root}/certs/ca.crt"]

        if n == STANDBY_MEMBER:
            flags += [f"--standby-of={self.endpoints()}", f"--standby-user=site:{PASSWORD}"]
            flags += self._tls_flags("--standby-", "nobody")
        else:
            cycle_s = round(self._plan.cycle_s)
            flags += [f"--backup-to={self.backup}", f"--backup-key-file={self.root}/backup.key"]
            flags += [f"--backup-keep={cycle_s}s", f"--backup-base-interval={max(cycle_s // 2, 1)}s"]
        return [*super().command(n), *flags]

    def _tls_flags(self, prefix: str, name: str) -> list[str]:
        files = {"cacert": "ca.crt", "cert": f"{name}.crt", "key": f"{name}.key"}
        return [f"{prefix}{flag}={self.root}/certs/{file}" for flag, file in files.items()]

    def client_flags(self) -> list[str]:
        return [f"--endpoints={self.endpoints()}", *self._tls_flags("--", "root")]

    def renew_certificates(self) -> None:
        flags = [f"--dir={self.root}/certs", "--replace", f"--valid={self._plan.certificate_lifetime_s}s"]
        for n in range(self.size):
            self.run("cert", "member", self.member_name(n), f"--host={self.host(n)}", *flags)
        for name in (*CERTIFIED_USERS, "nobody"):
            self.run("cert", "client", name, *flags)

    def run(self, *arguments: str) -> str:
        outcome = execute([self.program, *arguments], self.root / "commands.log")
        if not outcome.succeeded:
            raise NotYet(outcome.output)
        return outcome.stdout

    def insist(self, *arguments: str) -> str:
        def attempt() -> str:
            self.check_members()
            return self.run(*arguments)

        return eventually(f"`kvorum {' '.join(arguments[:2])}` succeeds", attempt, pause_s=0.3)
