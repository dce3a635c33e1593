"""Two real PostgreSQL servers under Patroni go through switchovers and failovers."""

import json
import time
from functools import partial

from balancer import ADDRESS
from deployment import Deployment
from gateway import Json, decode, encode
from installer import TOOLS
from members import free_port
from processes import Process, begin, finish
from relay import Cut
from waiting import NotYet, Violation, eventually

LEADER = {"key": encode("/service/test/leader")}
START_S = 300
# PostgreSQL does not run as root, which the script is in its namespaces.
UNPRIVILEGED = ["unshare", "--map-user=65534", "--map-group=65534"]


class Server:
    def __init__(self, deployment: Deployment, name: str) -> None:
        self.name = name
        self._api = f"127.0.0.1:{free_port()}"
        self._address = f"127.0.0.1:{free_port()}"
        self.configuration = deployment.root / f"{name}.yaml"
        self.configuration.write_text(json.dumps(self._settings(deployment)))
        command = [*UNPRIVILEGED, f"{TOOLS}/patroni/bin/patroni", str(self.configuration)]
        self._process = Process(command, {}, deployment.root / f"{name}.log")

    def _settings(self, deployment: Deployment) -> Json:
        credentials = deployment.credentials
        return {
            "scope": "test",
            "name": self.name,
            "restapi": {"listen": self._api, "connect_address": self._api},
            "etcd3": {
                "hosts": ADDRESS,
                "use_proxies": True,
                "protocol": "https",
                "cacert": str(credentials.authority),
                "cert": str(credentials.certificate("app")),
                "key": str(credentials.key("app")),
                "username": "app",
                "password": credentials.password,
            },
            # With the default of 10 s, most switchovers would fall between two renewals of the leader lock.
            "bootstrap": {"dcs": {"loop_wait": 1}, "initdb": ["no-sync"]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": self._address,
                "connect_address": self._address,
                "bin_dir": f"{TOOLS}/postgresql/bin",
                "data_dir": str(deployment.root / self.name),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                # Shared memory in files goes away with the directory of the run.
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        }

    def query(self, sql: str) -> str:
        if not self._process.is_alive():
            raise Violation(f"Patroni has ended on {self.name}: {self._process.last_line()}")
        psql = [f"{TOOLS}/postgresql/bin/psql", f"postgresql://postgres@{self._address}"]
        outcome = finish(begin([*psql, "--quiet", "--tuples-only", "--no-align", "--command", sql]))
        if not outcome.succeeded:
            raise NotYet(f"{self.name}: {outcome.stderr}")
        return outcome.stdout.strip()


class Patroni:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._servers = {name: Server(deployment, name) for name in ("pg1", "pg2")}
        self._checks = 0
        create = "CREATE TABLE IF NOT EXISTS checks (number int PRIMARY KEY)"
        eventually("PostgreSQL starts", lambda: self._leader().query(create), patience_s=START_S)
        # Patroni can miss a setting that changes while it creates a replica.
        for server in self._servers.values():
            eventually(f"{server.name} has the table", partial(server.query, "TABLE checks"), patience_s=START_S)

    def _lock(self) -> Json:
        rows = self._deployment.primary.call(0, "kv/range", LEADER).get("kvs")
        if not rows:
            raise NotYet("no server has the leader lock")
        return rows[0]

    def _leader(self) -> Server:
        return self._servers[decode(self._lock()["value"])]

    def _tenure(self) -> tuple[Json, str]:
        """Changes if the leader loses its lock, or is demoted, which restarts PostgreSQL."""
        return self._lock(), self._leader().query("SELECT pg_postmaster_start_time()")

    def check(self) -> None:
        """A new setting reaches both servers through the store. Only the leader takes rows, and both have all."""
        self._checks += 1
        setting = f"{self._checks}MB"
        eventually("patronictl changes a setting", lambda: self._configure(f"work_mem={setting}"))
        insert = f"INSERT INTO checks VALUES ({self._checks}) ON CONFLICT DO NOTHING"
        eventually("PostgreSQL takes a write", lambda: self._leader().query(insert))

        def servers_agree() -> None:
            for server in self._servers.values():
                found = server.query("SELECT current_setting('work_mem'), count(*), pg_is_in_recovery() FROM checks")
                expected = f"{setting}|{self._checks}|{'f' if server is self._leader() else 't'}"
                if found != expected:
                    raise NotYet(f"{server.name} has {found} in place of {expected}")

        eventually("both servers have the setting and the rows", servers_agree, pause_s=1.0)

    def _configure(self, setting: str) -> None:
        patronictl = [f"{TOOLS}/patroni/bin/patronictl", f"--config-file={self._leader().configuration}"]
        outcome = finish(begin([*patronictl, "edit-config", "--force", "--quiet", f"--pg={setting}"]))
        if not outcome.succeeded:
            raise NotYet(outcome.output)

    def _remaining_s(self) -> int:
        lease = self._deployment.primary.call(0, "lease/timetolive", {"ID": self._lock()["lease"]})
        return int(lease.get("TTL", 0))

    def _wait_for_renewal(self) -> None:
        """A promotion gives each lease its full TTL, so only a later expiry shows that Patroni renews it."""
        remaining_s = eventually("the leader lock has a lease", self._remaining_s)
        # The remaining time is rounded to seconds.
        expiry = time.monotonic() + remaining_s + 2

        def expires_later() -> None:
            if time.monotonic() + self._remaining_s() <= expiry:
                raise NotYet("its expiry has not moved")

        eventually("Patroni renews the leader lock at the primary", expires_later, pause_s=1.0)

    def switchover(self) -> None:
        before = eventually("PostgreSQL has a leader", self._tenure)
        self._deployment.switch_over()
        self._wait_for_renewal()
        self.check()
        after = eventually("PostgreSQL has a leader", self._tenure)
        if after != before:
            raise Violation(f"a switchover has demoted the leader of PostgreSQL: {before} became {after}")

    def failover(self) -> None:
        deployment = self._deployment
        before = eventually("PostgreSQL has a leader", self._tenure)
        deployment.link.cut(Cut.SILENT)
        # Patroni's caches get a setting that the standby lacks.
        self.check()
        deployment.fail_over()
        self._wait_for_renewal()
        self.check()

        deployment.return_unfenced()
        self._wait_for_renewal()
        deployment.fence()
        deployment.rejoin()
        self.check()
        if eventually("PostgreSQL has a leader", self._tenure) != before:
            deployment.counts["failovers that demoted PostgreSQL"] += 1
