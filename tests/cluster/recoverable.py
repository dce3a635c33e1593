"""A cluster that `kvorum recover` can serve: each member has a file of settings, with `discover` and a backup."""

import json
import shutil
from pathlib import Path

import gateway
from members import START_TIMEOUT, Kvorum
from processes import begin, clean_environment, finish
from waiting import Violation

CATCH_UP_S = 600.0


def as_toml(flags: list[str]) -> str:
    """Converts flags of `kvorum serve`, each `--NAME` or `--NAME=VALUE`."""
    settings = (flag.removeprefix("--").partition("=") for flag in flags)
    return "".join(f"{name} = {json.dumps(value or True)}\n" for name, _, value in settings)


class Recoverable(Kvorum):
    @property
    def backup(self) -> str:
        return f"{self.directory}/backup"

    def settings(self, n: int) -> list[str]:
        return [
            f"--name={self.member_name(n)}",
            f"--data-dir={self.data_dir(n)}",
            f"--listen-client={self.client(n)}",
            f"--listen-peer={self.peer(n)}",
            f"--discover={self.initial_cluster()}",
            f"--cluster-size={self.size}",
            f"--backup-to={self.backup}",
        ]

    def settings_file(self, n: int) -> Path:
        return Path(f"{self.data_dir(n)}.toml")

    def prepare(self) -> None:
        super().prepare()
        for n in range(self.size):
            self.settings_file(n).write_text(as_toml(self.settings(n)))

    def command(self, n: int) -> list[str]:
        return [self.program, "serve", "--until-stdin-closes", f"--config={self.settings_file(n)}"]

    def wait_until_ready(self) -> None:
        """Members with `discover` bootstrap only on request."""
        self.must("cluster", "found", "--wait=60s", "--context=none", f"--endpoints={self.client(0)}")
        self.wait_until_serving()

    def must(self, *arguments: str) -> str:
        outcome = finish(begin([self.program, *arguments], clean_environment()), CATCH_UP_S)
        if not outcome.succeeded:
            raise Violation(f"`kvorum {' '.join(arguments)}` fails: {outcome.output}")
        return outcome.output

    def wait_for_backup(self, revision: int) -> None:
        def has_revision() -> bool:
            listed = finish(begin([self.program, "backup", "list", self.backup, "--output=json"], clean_environment()))
            spans = json.loads(listed.stdout or "{}").get("spans", [])
            return any(span["last"]["revision"] >= revision for span in spans)

        self.wait_until(f"the backup has revision {revision}", has_revision, CATCH_UP_S, 1.0)

    def lose_disks(self, *members: int) -> None:
        """Returns when these members run again, on empty directories."""
        for n in members:
            self.kill(n)
        for n in members:
            shutil.rmtree(self.data_dir(n))
            self.start(n)
        for n in members:
            self.wait_until("the empty member waits", lambda n=n: gateway.is_live(self.probe_port(n)), START_TIMEOUT)

    def recover_arguments(self, n: int) -> list[str]:
        return ["recover", f"--config={self.settings_file(n)}", "--yes"]
