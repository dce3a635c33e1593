"""A site as the manual sets it up behind a balancer: with mTLS, users, and a port for health checks."""

import http.client
import subprocess
from contextlib import closing
from pathlib import Path

from credentials import Credentials
from gateway import Connection, Json
from members import free_ports
from relay import Link
from sites import CALL_TIMEOUT_S, Site
from waiting import NotYet, eventually


class TlsConnection(Connection):
    def __init__(self, address: str, credentials: Credentials, headers: dict[str, str]) -> None:
        super().__init__(address, headers=headers)
        context = credentials.tls_context("root")
        self._http = http.client.HTTPSConnection(address, timeout=CALL_TIMEOUT_S, context=context)


class BalancedSite(Site):
    def __init__(
        self, program: Path, parent: Path, region: str, link: Link, credentials: Credentials, source: Site | None = None
    ) -> None:
        self._credentials = credentials
        self._tokens: dict[int, str] = {}
        super().__init__(str(program), str(parent), region, link, source)

    def prepare(self) -> None:
        super().prepare()
        self._metrics_ports = free_ports(self.size)

    def metrics_address(self, n: int) -> str:
        return f"{self.host(n)}:{self._metrics_ports[n]}"

    def command(self, n: int) -> list[str]:
        command = [word.replace("http://", "https://") for word in super().command(n) if word != "--allow-plaintext"]
        command += [f"--listen-metrics={self.metrics_address(n)}", *self._credentials.member_flags()]
        if self.source:
            command += self._credentials.login_flags("site", "standby-")
        return command

    def begin(self, *arguments: str) -> subprocess.Popen[str]:
        return super().begin(*arguments, *self._credentials.login_flags("root"))

    def call(self, n: int, method: str, request: Json) -> Json:
        """Calls as root. A token is kept only while it works, because a restart of the member ends it."""
        self.check_members()
        login = {"name": "root", "password": self._credentials.password}
        token = self._tokens.pop(n, None) or self._call(n, "auth/authenticate", login, {})["token"]
        response = self._call(n, method, request, {"Authorization": token})
        self._tokens[n] = token
        return response

    def _call(self, n: int, method: str, request: Json, headers: dict[str, str]) -> Json:
        with closing(TlsConnection(self.client(n), self._credentials, headers)) as connection:
            return connection.call(method, request)

    def wait_for_check(self, path: str, expected: int) -> None:
        def all_answer() -> None:
            self.check_members()
            for n in range(self.size):
                with closing(Connection(self.metrics_address(n))) as connection:
                    status, page = connection.get(path)
                if status != expected:
                    raise NotYet(f"{self.member_name(n)} answers {status}: {page}")

        eventually(f"{self.name} answers {path} with {expected}", all_answer)
