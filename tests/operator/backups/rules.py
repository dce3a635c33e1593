"""What must hold after each step: a green backup restores, and the backup becomes green."""

import json
import shutil
import time
from dataclasses import dataclass

import gateway
from waiting import PATIENCE_S, NotYet, Violation, eventually

from .site import Site

# From this age on, the alert on a stale backup fires.
GREEN_AGE_MS_MAX = 60_000
# In S3 the writer reads one old object back for each new one, which it stores every two seconds.
READ_BACK_S_PER_OBJECT = 3.0
RESTORE_PAUSE_S = 6.0
# The operator acts on an error that all members have reported for so long.
RED_S = 6.0
OWNER = "kvorum-backup.json"


@dataclass(frozen=True)
class Report:
    """What one member says of the backup."""

    writer: str
    revision: int
    age_ms: int
    error: str

    @property
    def is_green(self) -> bool:
        return not self.error and self.revision > 0 and self.age_ms <= GREEN_AGE_MS_MAX


def reports(site: Site) -> list[Report]:
    members = site.members

    def ask(n: int) -> Report:
        members.check_alive()
        said = gateway.call(members.client_ports[n], "kvorum/backup", {})
        return Report(
            said.get("writer", ""), int(said.get("revision", 0)), int(said.get("age_ms", 0)), said.get("error", "")
        )

    return eventually("the members report on the backup", lambda: [ask(n) for n in members.running])


def restore_newest(site: Site) -> gateway.View:
    """What a member serves that is restored from the newest moment."""
    trial = site.new_members(1)
    flags = [
        f"--data-dir={trial.data_dir(0)}",
        f"--name={trial.member_name(0)}",
        f"--initial-cluster={trial.initial_cluster()}",
    ]
    outcome = site.run("restore", site.location.url, "--keep-revisions", *flags)
    if not outcome.succeeded:
        shutil.rmtree(trial.directory)
        raise NotYet(f"the restore fails: {outcome.output}")
    trial.start(0)
    view = trial.read()
    trial.kill(0)
    shutil.rmtree(trial.directory)
    return view


def check_claim(site: Site, revision: int) -> None:
    """The restore gives the state of the running cluster, at this revision or a later one."""
    restored = restore_newest(site)
    expected = frozenset(write for write in site.members.read().writes if write.revision <= restored.revision)
    if restored.writes != expected:
        text = f"{len(restored.writes ^ expected)} keys of revision {restored.revision} differ from the cluster's"
        # Damage may fail a restore, but never change its result.
        raise Violation(text) if site.location.inherited is None else NotYet(text)
    if restored.revision < revision:
        raise NotYet(f"the restore ends at revision {restored.revision}")


def check_failure_is_shown(site: Site) -> None:
    endpoints = "--endpoints=" + ",".join(site.members.client(n) for n in site.members.running)

    def is_shown() -> None:
        status = site.run("status", endpoints).output
        doctor = site.run("doctor", endpoints).output
        if all(report.error for report in reports(site)) and not ("FAILS" in status and " backup-" in doctor):
            raise NotYet(f"{status}\n{doctor}")

    eventually("status and doctor show the error of the backup", is_shown, 1.0)


def delete_damaged_owner(site: Site) -> bool:
    """Does what the error asks for. False if the object is gone or intact: the members must notice that by themselves."""
    location = site.location
    owner = location.files / OWNER
    try:
        json.loads(owner.read_bytes())
    except FileNotFoundError:
        return False
    except ValueError:
        check_failure_is_shown(site)
        site.note(f"  delete {OWNER}")
        with site.bucket.lock:
            owner.unlink()
        if location.inherited is not None:
            del location.inherited[owner]
        return True
    return False


def intervene(site: Site, error: str) -> bool:
    """Does what the manual asks of the operator. False if the members must get by without."""
    location = site.location
    # A cluster that continues the inherited history may report older damage instead.
    refused = location.inherited if "another" in error else None
    if refused is None and not location.has_vanished and location.damages < 2:
        return False
    check_failure_is_shown(site)
    if refused is not None:
        if changed := {path.name for path, _ in location.contents().items() ^ refused.items()}:
            raise Violation(f"the cluster refuses the backup of another history, but has changed {sorted(changed)}")
        site.note("  choose a new location")
        site.location = site.new_location()
        site.restart(kill=False)
    else:
        site.note("  ask for a base")
        site.must("backup", "base", location.url, *(["--anew"] if location.has_vanished else []))
    return True


def check(site: Site) -> None:
    """Waits until all members are green, and a write from after the step is restored."""
    site.bucket.calm()
    wanted = site.write().revision
    patience_s = PATIENCE_S + (READ_BACK_S_PER_OBJECT * len(site.location.objects()) if site.is_s3 else 0)
    began = red_since = restored_at = time.monotonic()
    has_intervened = False
    complaint = ""
    errors = {""}
    while (now := time.monotonic()) < began + patience_s:
        said = reports(site)
        for error in {report.error for report in said} - errors:
            errors.add(error)
            site.note(f"  red: {error}")
        if any(f"{OWNER} is damaged; delete it" in report.error for report in said):
            # In S3 only a member that starts may see it. It hides other errors, so the operator may have to act again.
            red_since = now
            if delete_damaged_owner(site):
                began = time.monotonic()
        elif not all(report.error for report in said):
            red_since = now
        elif now > red_since + RED_S and not has_intervened and intervene(site, said[0].error):
            has_intervened = True
            began = time.monotonic()
        claimed = max((report.revision for report in said if report.is_green), default=0)
        has_caught_up = claimed >= wanted and all(report.is_green for report in said)
        if not claimed:
            complaint = ""
        elif (has_caught_up and not complaint) or now > restored_at + RESTORE_PAUSE_S:
            complaint = complaint_about(site, claimed)
            restored_at = time.monotonic()
            if has_caught_up and not complaint:
                site.note(f"  green, and revision {claimed} restores")
                site.location.is_suspect = site.location.has_vanished = False
                site.location.inherited = None
                return
        time.sleep(1)
    complaint = complaint or f"the backup is not green at revision {wanted}: {reports(site)}"
    raise Violation(f"after {patience_s:.0f} s {complaint}")


def complaint_about(site: Site, claimed: int) -> str:
    """Empty if the claim is true. A false one is excused only while the writer has something to find."""
    try:
        check_claim(site, claimed)
    except NotYet as reason:
        complaint = f"the backup is green at revision {claimed}, but {reason}"
        if not site.location.is_suspect:
            raise Violation(complaint) from None
        return complaint
    return ""
