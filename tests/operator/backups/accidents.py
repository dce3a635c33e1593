"""The steps of a run. Each begins with a backup that is green and restores."""

import contextlib
import re
import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path

from bucket import Habits
from waiting import NotYet, Violation

from .rules import check, reports, restore_newest
from .site import Site


def choose_object(site: Site, is_small: bool = False) -> Path:
    """Prefers the newest of a kind, which the newest moment needs."""
    objects = site.location.objects()
    changes = [path for path in objects if path.parent.name == "changes"]
    bases = [path for path in objects if path.parent.parent.name == "bases"]
    small = [path for path in objects if path not in changes + bases]
    kind = site.random.choice([changes[-1:], changes[-4:], changes, bases[-2:], bases[-2:], small]) or objects
    if is_small and small:
        kind = small
    # One draw, however many objects there are: the later steps of a seed stay the same.
    path = kind[int(site.random.random() * len(kind))]
    site.note(f"  {path.relative_to(site.location.files)}")
    site.location.damages += 1
    site.location.is_suspect = True
    return path


def afterwards(site: Site) -> None:
    """Something else may happen before the writer has found the damage."""
    action = site.random.choice([None, None, None, kill_writer, kill_all, verify])
    if action:
        site.note(f"  and {action.__name__}")
        action(site)


def verify(site: Site) -> None:
    site.run("backup", "verify", site.location.url)


def cut_object(site: Site) -> None:
    share = site.random.choice([0, 0.5, 0.99])
    # Retention may have deleted it meanwhile.
    with site.bucket.lock, contextlib.suppress(FileNotFoundError), choose_object(site).open("r+b") as file:
        file.truncate(int(len(file.read()) * share))
    afterwards(site)


def remove_object(site: Site) -> None:
    with site.bucket.lock:
        choose_object(site).unlink(missing_ok=True)
    afterwards(site)


def lose_small_object(site: Site) -> None:
    """One that is neither part of a base nor changes."""
    with site.bucket.lock:
        path = choose_object(site, is_small=True)
        if site.chance(0.5):
            path.write_bytes(b"")
        else:
            path.unlink(missing_ok=True)
    afterwards(site)


def delay_object(site: Site) -> None:
    """An object is away for a while. It then replaces whatever has taken its name."""
    aside = site.new_path("aside")
    path = choose_object(site)
    seconds = site.random.uniform(1, 10)
    with contextlib.suppress(FileNotFoundError):
        with site.bucket.lock:
            path.rename(aside)
        time.sleep(seconds)
        aside.rename(path)


def delay_requests(site: Site) -> None:
    site.bucket.habits = site.random.choice(
        [
            Habits(delay_s_max=5),
            Habits(listing_lag_s=10),
            Habits(refused_share=1),
            Habits(refused_share=0.4, late_effect_s=5),
        ]
    )
    site.note(f"  {site.bucket.habits}")
    time.sleep(4)
    if site.chance(0.5):
        kill_writer(site)
    time.sleep(site.random.uniform(2, 8))


def remove_bases(site: Site) -> None:
    with site.bucket.lock:
        for folder in list(site.location.files.glob("*/bases")):
            folder.rename(site.new_path("aside"))
    site.location.damages += 1
    site.location.is_suspect = True
    afterwards(site)


def remove_location(site: Site) -> None:
    """As when a mount is gone, or a bucket is emptied."""
    location = site.location
    with site.bucket.lock:
        location.files.rename(site.new_path("aside"))
        location.files.mkdir(exist_ok=True)
    location.damages += 1
    location.is_suspect = location.has_vanished = True
    afterwards(site)


def writer(site: Site) -> int:
    members = site.members
    names = {report.writer for report in reports(site)}
    return next((n for n in members.running if members.member_name(n) in names), members.running[0])


def kill_writer(site: Site) -> None:
    n = writer(site)
    site.members.kill(n)
    time.sleep(site.random.choice([0, 8]))
    site.start([n])


def pause_writer(site: Site) -> None:
    """It wakes up beside its successor."""
    process = site.members.processes[writer(site)]
    process.send_signal(signal.SIGSTOP)
    time.sleep(site.random.uniform(4, 12))
    process.send_signal(signal.SIGCONT)


def kill_all(site: Site) -> None:
    site.restart(kill=True)


def stop_all(site: Site) -> None:
    """An orderly stop stores the last write, or says that it is missing."""
    members = site.members
    running = members.running
    logged = {n: len(members.log(n)) for n in running}
    last = site.write()
    members.stop(running, kill=False)
    try:
        is_stored = last in restore_newest(site).writes
    except NotYet as reason:
        raise Violation(f"after an orderly stop, {reason}") from None
    if not is_stored:
        site.note(f"  the backup lacks revision {last.revision}")
        if not any("the backup lacks" in members.log(n)[logged[n] :] for n in running):
            raise Violation(f"an orderly stop leaves revision {last.revision} out, and no member says so")
    site.start(running)


def inherit_location(site: Site) -> None:
    """The operator forgets to give the next cluster a location of its own."""
    site.bucket.calm()
    site.location.inherited = site.location.contents()
    site.location.is_suspect = True


def force_new_cluster(site: Site) -> None:
    """The survivor may lack entries that the backup has, and then writes others in their place."""
    members = site.members
    survivor = site.random.choice(members.running)
    if site.chance(0.75):
        site.note("  the survivor lags")
        members.kill(survivor)
        check(site)
        if site.chance(0.5):
            # The backup then ends in the empty entry of an election, as any history may.
            site.is_idle = True
            time.sleep(3)
            kill_all(site)
            members.read()
            time.sleep(9)
    members.stop(members.running, kill=True)
    inherit_location(site)
    members.is_forced = True
    site.start([survivor])
    members.is_forced = site.is_idle = False
    for _ in range(site.random.choice([1, 60])):
        site.write()
    if site.chance(0.6):
        site.restart(kill=site.chance(0.5))


def restore_cluster(site: Site) -> None:
    """All members are lost. Their successors must have what the backup has claimed."""
    lost = site.members
    claimed = max(report.revision for report in reports(site))
    owed = {write for write in lost.read().writes if write.revision <= claimed}
    lost.stop(lost.running, kill=True)
    site.bucket.calm()
    members = site.members = site.new_members(3)
    flags = [f"--initial-cluster={members.initial_cluster()}", *(["--keep-revisions"] if site.chance(0.5) else [])]
    for n in range(members.size):
        own = [f"--data-dir={members.data_dir(n)}", f"--name={members.member_name(n)}"]
        site.must("restore", site.location.url, f"--at={claimed}", *own, *flags)
    if site.chance(0.5):
        inherit_location(site)
    else:
        site.location = site.new_location()
    site.start(list(range(members.size)))
    if missing := owed - members.read().writes:
        raise Violation(f"the restored cluster lacks {len(missing)} writes up to revision {claimed}")
    for n in range(lost.size):
        shutil.rmtree(lost.data_dir(n))


def weights(site: Site) -> dict[Callable[[Site], None], int]:
    is_alone = len(site.members.running) == 1
    return {
        cut_object: 4,
        remove_object: 4,
        lose_small_object: 2,
        delay_object: 2,
        delay_requests: 4 if site.is_s3 else 0,
        remove_bases: 1,
        remove_location: 1,
        kill_writer: 1,
        pause_writer: 0 if is_alone else 1,
        kill_all: 1,
        stop_all: 2,
        force_new_cluster: 0 if is_alone else 3,
        restore_cluster: 4 if is_alone else 1,
    }


def play(site: Site, steps: int, favor: str | None) -> None:
    check(site)
    for number in range(1, steps + 1):
        table = weights(site)
        favored = [weight * (20 if favor and re.search(favor, step.__name__) else 1) for step, weight in table.items()]
        step = site.random.choices(list(table), favored)[0]
        site.note(f"step {number}: {step.__name__}")
        step(site)
        check(site)
