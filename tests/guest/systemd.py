"""The .deb on three machines under systemd: the Production page, restarts, a recovery, an upgrade and a reboot."""

import json
import shlex
from dataclasses import dataclass

import artifacts
import host
from part import Part, require
from runner import ROOT
from vm import PRISTINE_DISK, TIMEOUT_S, Guest

PAGE = "docs/guide/production.md"
# Where the last release has that page.
RELEASED_FOLDER = "docs/operations"
START_SITE = f"/payload/inside/site start {PRISTINE_DISK}"


@dataclass(frozen=True)
class Machine:
    guest: Guest
    address: str

    def ssh(self, script: str) -> str:
        """Returns the workstation's command that runs a script on this machine."""
        return f"ssh {self.address} {shlex.quote(f'set -e; {script}')}"

    def run(self, script: str) -> str:
        return self.guest.run(self.ssh(script))

    def expect(self, script: str, expected: str) -> None:
        self.guest.expect(self.ssh(script), expected)

    def local_read(self, key: str) -> str:
        """Returns the workstation's command that reads this member's own copy of a key."""
        tls = "--cacert prod/certs/ca.crt --cert prod/certs/root.crt --key prod/certs/root.key"
        return f"kvorum get {key} --serializable --endpoints {self.address}:2379 {tls}"


def show(unit_property: str) -> str:
    return f"systemctl show --property={unit_property} --value kvorum"


def test(part: Part) -> None:
    previous_version = artifacts.version(part.binaries.previous)
    previous_sources = artifacts.release_sources(previous_version)
    part.add(artifacts.deb(part.binaries.previous, previous_sources), "previous/kvorum.deb")
    part.add(previous_sources / RELEASED_FOLDER / "production.md", "previous/production.md")
    part.add(artifacts.deb(part.binaries.kvorum), "current/kvorum.deb")
    part.add(ROOT / PAGE, "current/production.md")
    part.add(part.binaries.kvorum, "kvorum")
    for directory in (host.HERE / "inside", ROOT / "tests/cluster", ROOT / "tools/manual"):
        part.add(directory, directory.name)

    guest = part.boot(memory_mib=3072)
    part.report_versions("systemd", "apt")
    guest.run(f"/payload/inside/site create; {START_SITE}")
    machines = [Machine(guest, f"10.0.0.{number}") for number in (1, 2, 3)]

    part.report("install the package, and follow the Production page")
    install(guest, machines, "current")
    part.report("kill, stop and start a member")
    restart(guest, machines[0])
    part.report("lose two disks, and recover")
    recover(guest, machines)
    part.report("purge the package")
    purge(guest, machines)

    part.report(f"install {previous_version}, and follow its Production page")
    install(guest, machines, "previous")
    part.report("upgrade one machine at a time")
    for machine in machines:
        upgrade(guest, machine)
    finish_upgrade(guest)
    part.report("reboot without a quorum")
    reboot(guest)
    part.report("check the data and the backup")
    check_cluster(guest, machines)


def install(guest: Guest, machines: list[Machine], release: str) -> None:
    for machine in machines:
        machine.run(f"dpkg --install /payload/{release}/kvorum.deb")
        machine.expect(show("ActiveState"), "inactive")

    follow_page = f"""
        PYTHONPATH=/payload/manual python3 - <<END
        import os, pathlib, transcript
        terminal = transcript.Terminal(pathlib.Path.home(), dict(os.environ))
        for block in transcript.blocks(pathlib.Path("/payload/{release}/production.md")):
            terminal.follow(block)
        END
    """
    guest.run(follow_page, 2 * TIMEOUT_S)

    # A system call that the unit forbids would have ended the member.
    for machine in machines:
        machine.expect(show("NRestarts"), "0")
        machine.expect(f"ps -o user= $({show('MainPID')})", "kvorum")


def restart(guest: Guest, machine: Machine) -> None:
    machine.run("systemctl kill --signal=KILL kvorum")
    restarted = f"test $({show('NRestarts')}) = 1; systemctl is-active kvorum"
    guest.wait("systemd restarts the killed member", machine.ssh(restarted))

    machine.expect(f"systemctl stop kvorum; {show('Result')}", "success")
    guest.run("kvorum put missed yes")
    guest.expect(f"{machine.ssh('systemctl start kvorum')}; {machine.local_read('missed')}", "yes")


def recover(guest: Guest, machines: list[Machine]) -> None:
    """Root runs the command, and each member does its own file work inside the sandbox of its unit."""
    survivor, *victims = machines
    contents = guest.run("kvorum export")
    for machine in victims:
        machine.run("systemctl stop kvorum; find /var/lib/kvorum -mindepth 1 -delete")
    for machine in victims:
        machine.run("systemctl start --no-block kvorum")
        guest.wait("the empty member waits", machine.ssh(f"curl -sSf {machine.address}:2381/livez"))
    guest.wait("the recovery can be planned", survivor.ssh("kvorum recover --dry-run"))

    settings_and_process = f"sha256sum /etc/kvorum/kvorum.toml; {show('MainPID')}"
    before = [machine.run(settings_and_process) for machine in machines]
    survivor.run("kvorum recover --yes; ls -d /var/lib/kvorum/set-aside-*")
    guest.expect("kvorum export", contents)
    for machine, unchanged in zip(machines, before, strict=True):
        guest.wait("systemd learns that the member is ready", machine.ssh("systemctl is-active kvorum"))
        machine.expect(settings_and_process, unchanged)
        machine.expect("find /var/lib/kvorum/ ! -user kvorum", "")
        guest.expect(machine.local_read("missed"), "yes")


def purge(guest: Guest, machines: list[Machine]) -> None:
    """Checks that a purge stops the member and keeps its data. Then deletes all that the page has created."""
    for machine in machines:
        machine.run("dpkg --purge kvorum; test -f /var/lib/kvorum/identity; test ! -e /etc/kvorum/kvorum.toml")
        machine.expect(show("ActiveState"), "inactive")
        machine.run("rm -r /var/lib/kvorum /etc/kvorum /etc/kvorum.env")
    guest.run("rm -r prod .config/kvorum /srv/s3/objects")


def upgrade(guest: Guest, machine: Machine) -> None:
    """The page has edited the settings. The package must keep them without a question, and restart nothing."""
    settings_and_process = f"sha256sum /etc/kvorum/kvorum.toml; {show('MainPID')}"
    before = machine.run(settings_and_process)
    machine.run("apt-get install -y /payload/current/kvorum.deb")
    machine.expect(settings_and_process, before)

    machine.run(f"systemctl restart kvorum; curl -sSf {machine.address}:2381/readyz")
    machine.run(f"cmp /payload/kvorum /proc/$({show('MainPID')})/exe")
    guest.run(f"kvorum put upgraded/{machine.address} yes")


def finish_upgrade(guest: Guest) -> None:
    # The members report their new feature level shortly after their start.
    guest.wait("the upgrade can be finished", "kvorum upgrade finish")
    status = json.loads(guest.run("kvorum upgrade status --output json"))
    levels = {member["feature_level"] for member in status["members"]}
    require(levels == {status["feature_level"]}, f"the upgrade is not finished: {status}")


def reboot(guest: Guest) -> None:
    """The other two machines go down with the guest, and stay down until the site is started again."""
    contents = guest.run("kvorum export")
    guest.reboot()
    guest.wait("the machine boots without a quorum", "systemctl is-active multi-user.target")
    last_lines = guest.run("journalctl --boot=-1 --unit=kvorum --lines=5")
    require("Deactivated successfully" in last_lines, f"the shutdown did not stop the member cleanly:\n{last_lines}")

    # 124 is the exit code of `timeout` for a command that still waits.
    guest.expect(show("ActiveState"), "activating")
    guest.expect("timeout 10 systemctl start kvorum || echo $?", "124")

    guest.run(f"{START_SITE}; systemctl start kvorum")
    guest.expect(show("NRestarts"), "0")
    guest.expect("kvorum export", contents)


def check_cluster(guest: Guest, machines: list[Machine]) -> None:
    for machine in machines:
        guest.wait(f"the member on {machine.address} starts by itself", machine.ssh("systemctl is-active kvorum"))
        guest.expect(machine.local_read("shop/drill"), "hello")
        guest.expect(machine.local_read(f"upgraded/{machine.address}"), "yes")

    revision = json.loads(guest.run("kvorum put rebooted yes --output json"))["revision"]
    verify = "env $(<prod/s3.env) KVORUM_BACKUP_KEY_FILE=prod/backup.key kvorum backup verify s3://backups/prod"
    guest.wait("the backup has the last write", f"{verify} | grep 'verified revision {revision} '")
    guest.wait("doctor finds no problem", "kvorum doctor")
