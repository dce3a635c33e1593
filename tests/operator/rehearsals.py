"""Recoveries beside an original that still runs: "Rehearse a recovery" in docs/guide/backup.md, and its mistakes.

The original's backup must restore its own writes. Only a quorum of clones may take it, and the original must report that.
"""

import itertools
import json
from collections.abc import Set as AbstractSet
from functools import partial
from pathlib import Path

import gateway
from disks import absent
from gateway import Write
from oracle import describe
from processes import Outcome, append
from rehearsal_ground import Ground, Machines
from waiting import NotYet, Violation, eventually

WRITER_IS_ALIVE = "still writes to"


def check_refusal(outcome: Outcome, reason: str) -> None:
    if outcome.succeeded or reason not in outcome.output:
        raise Violation(f"`kvorum recover` is not refused with {reason!r}: {outcome.output}")


def check_recovery(outcome: Outcome, machines: Machines, writes: AbstractSet[Write]) -> None:
    if not outcome.succeeded:
        raise Violation(f"`kvorum recover` fails: {outcome.output}")
    for port in machines.client_ports:
        view = eventually("the recovered members serve", partial(gateway.read, port))
        if missing := writes - view.writes:
            raise Violation(f"the recovered cluster lacks {describe(missing)}")

    listed = eventually("the members are listed", partial(gateway.members, machines.client_ports[0]))
    if sorted(member.peer_port for member in listed if not member.is_learner) != sorted(machines.peer_ports):
        raise Violation(f"the voters are not those at the ports {machines.peer_ports}: {listed}")


def check_backup(ground: Ground, machines: Machines, foreign: AbstractSet[Write], *, may_be_taken: bool) -> None:
    """`foreign` are the writes of the other cluster."""
    # An idle cluster finds a takeover at its next upload.
    last_write = ground.write(machines)
    owed = ground.oracle.owed | {last_write}
    location = machines.location

    def has_notice() -> bool:
        listing = json.loads(machines.run("backup", "list", location, "--output=json").stdout or "{}")
        if listing.get("takeover"):
            return True
        saved = ground.new_directory("restored")
        outcome = machines.run("snapshot", "save", f"{saved}/snapshot", "--format=etcd", f"--from={location}")
        if absent(owed | foreign, saved) != foreign:
            raise NotYet(f"it has no notice, and other writes than the cluster: {outcome.output}")
        return False

    is_taken = eventually("the backup has its cluster's writes or a notice", has_notice, 2.0, pause_s_max=5.0)
    ground.note("the backup has a takeover notice" if is_taken else "the backup restores its cluster's writes")
    if is_taken and not may_be_taken:
        raise Violation("the backup was taken over, although no quorum of clones has run")

    verified = machines.run("backup", "verify", location)
    if verified.succeeded == is_taken:
        raise Violation(f"`kvorum backup verify` has the wrong verdict: {verified.output}")

    def status_agrees() -> None:
        status = machines.run("status", "--endpoints=" + ",".join(map(machines.client, machines.processes))).output
        if "backup to" not in status or ("FAILS" in status) != is_taken:
            raise NotYet(status)

    eventually("`kvorum status` reports the state of the backup", status_agrees, 1.0)


def choose_source(ground: Ground) -> str:
    return ground.random.choice([f"--from={ground.original.location}", f"--at={ground.first_write.revision}"])


def try_without_quorum(ground: Ground) -> None:
    """No flag overrides a writer that is alive."""
    with ground.at_copy() as copy:
        copy.boot()
        flags = [choose_source(ground)] if ground.chance(0.5) else []
        if flags or ground.chance(0.5):
            flags.append("--force")
        if ground.chance(0.3):
            copy.kill(1)
            copy.kill(2)
            flags.append(f"--lost={copy.member_name(1)},{copy.member_name(2)}")
        check_refusal(copy.recover(*flags), WRITER_IS_ALIVE)
    check_backup(ground, ground.original, set(), may_be_taken=False)


def follow_the_manual(ground: Ground) -> None:
    plan = ground.original.recover("--dry-run", f"--at={ground.first_write.revision}")
    if not plan.succeeded:
        raise Violation(f"the dry run fails: {plan.output}")
    with ground.at_copy() as copy:
        copy.location = ground.new_location()
        if ground.chance(0.5):
            copy.change_addresses(0, 1, 2)
        copy.boot()
        check_recovery(copy.recover(f"--from={ground.original.location}", "--force"), copy, {ground.first_write})
        foreign = ground.write(copy)
        copy.wait_for_backup(foreign.revision)
    if changed := ground.foreign_changes():
        raise Violation(f"the rehearsal has changed {changed}")
    check_backup(ground, ground.original, {foreign}, may_be_taken=False)


def empty_machines(ground: Ground) -> None:
    """They have all of the original's settings."""
    try_without_quorum(ground)


def one_clone(ground: Ground) -> None:
    ground.clone_disks(0)
    try_without_quorum(ground)


def all_clones(ground: Ground) -> None:
    """The clones elect a leader, and so cannot always be told from their original."""
    ground.clone_disks(0, 1, 2)
    with ground.at_copy() as copy:
        copy.boot()
        copy.wait_until_serving()
        foreign = {ground.write(copy)} if ground.chance(0.5) else set[Write]()
        outcome = copy.recover(choose_source(ground), *(["--force"] if ground.chance(0.7) else []))
        ground.note("the clones are recovered" if outcome.succeeded else "the command fails")
        foreign.add(ground.write(copy))
    if ground.chance(0.5):
        ground.note("the clones stop")
        copy.kill_all()
    check_backup(ground, ground.original, foreign, may_be_taken=True)


def new_addresses(ground: Ground) -> None:
    """One member is partitioned, and gets empty replacements for its peers. Those serve at first, and are lost later."""
    original = ground.original
    original.kill(0)
    Path(original.data_dir(0)).rename(ground.copy.data_dir(0))
    ground.write(original)
    with ground.at_copy() as copy:
        copy.change_addresses(1, 2)
        copy.boot()
        check_refusal(copy.recover("--force"), WRITER_IS_ALIVE)

    with ground.writer.pause:
        check_backup(ground, original, set(), may_be_taken=False)
        ground.note("the original is lost")
        original.kill_all()
    with ground.at_copy() as copy:
        check_refusal(copy.recover(), "split brain")
        check_recovery(copy.recover("--force"), copy, ground.oracle.owed)
        check_backup(ground, copy, set(), may_be_taken=False)


STEPS = [follow_the_manual, empty_machines, one_clone, all_clones, new_addresses]


def play(program: Path, directory: Path, seed: int) -> None:
    """Consecutive seeds go through all combinations."""
    combinations = list(itertools.product(("directory", "s3"), ("busy", "idle"), STEPS))
    location, load, step = combinations[seed % len(combinations)]
    append(directory / "steps.log", f"step 1: {step.__name__}_{load}_{location}")
    ground = Ground(program, directory, seed, is_busy=load == "busy", is_s3=location == "s3")
    step(ground)
    for machines in (ground.original, ground.copy):
        machines.check_members()
