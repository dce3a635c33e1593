"""Planned and forced switches, with faults at random moments."""

import json
import subprocess
import time
from contextlib import suppress

from audit import Audit
from ledger import era
from processes import finish
from sites import ROUND_TRIP_S, role_of
from waiting import NotYet, Violation, within
from world import World

# About the time of a planned switch, so that faults meet each of its stages.
SWITCH_S = 0.6
SEAL_S = 20.0
OUTAGE_S = 2.5


def reach_any_stage(world: World, command: subprocess.Popen[str]) -> None:
    """Chooses a moment of a planned switch. The seal is brief, so on a busy machine chance alone would miss it."""

    def has_stopped_writes() -> bool:
        with suppress(NotYet):
            return role_of(world.writer.call(0, "kvorum/site", {})) != "writer"
        return False

    if world.chance(0.4):
        world.linger(SWITCH_S)
    elif (
        within(SEAL_S, lambda: command.poll() is not None or has_stopped_writes(), 0.02) and command.returncode is None
    ):
        world.note("  the source has stopped its writes")
        world.counts["faults after the seal"] += 1
        world.linger(2 * ROUND_TRIP_S)


def planned(world: World, audit: Audit) -> None:
    """The operator repeats a switch that fails. Before that, one site must take writes again by itself."""
    target = world.standby
    if world.chance(0.2):
        world.disturb()
        world.linger(OUTAGE_S)
        if world.chance(0.5):
            world.mend()
    world.note("  kvorum promote")
    command = target.begin("promote")
    if world.chance(0.9):
        reach_any_stage(world, command)
        world.disturb()
    if world.chance(0.3):
        world.linger(SWITCH_S)
        world.disturb()
    if world.chance(0.1):
        world.note("  kill the command")
        command.kill()
    world.linger(OUTAGE_S)
    world.mend()
    outcome = finish(command)
    world.note(f"  {'done' if outcome.succeeded else 'failed'}: {outcome.stderr}")
    if not outcome.succeeded:
        world.counts["switches repeated"] += 1
        audit.wait_for_write(*world.sites)
        target.insist("promote")
    world.swap_roles()


def lose_writer(world: World) -> None:
    """A site that is cut off goes on writing."""
    if world.chance(0.25):
        world.note("  kvorum promote")
        command = world.standby.begin("promote")
        reach_any_stage(world, command)
        world.cut()
        command.kill()
        finish(command)
    elif world.chance(0.3):
        world.kill_site(world.writer)
    else:
        world.cut()
    world.linger(OUTAGE_S)
    if world.writer.processes and world.chance(0.3):
        world.kill_site(world.writer)


def forced(world: World, audit: Audit) -> None:
    old, new = world.writer, world.standby
    old_era = era(int(old.wait_for_role("writer")["revision"]))
    world.linger(1.0)
    lost_at = time.time()
    lose_writer(world)
    if world.chance(0.3):
        world.random.choice([world.kill_member, world.kill_site])(new)
        new.start_all()
    world.note("  kvorum promote --force")
    outcome = new.insist("promote", "--force", "--yes", "--output=json")
    complete_at = json.loads(outcome.stdout)["complete_ms"] / 1000
    world.note(f"  {outcome.stderr}")
    world.swap_roles()
    is_forced = era(audit.wait_for_write(new).change.revision) > old_era
    if not is_forced and "nothing to do" not in outcome.stderr:
        raise Violation("the revision has not jumped")
    if is_forced and not complete_at:
        raise Violation(f"the command names no moment: {outcome}")
    world.linger(OUTAGE_S)
    if world.chance(0.3):
        world.random.choice([world.kill_member, world.kill_site])(new)
    world.mend()
    if not is_forced:
        world.note("  the planned switch was faster, so force the way back")
        audit.check()
        forced(world, audit)
        return
    world.note(f"  the moment is {lost_at - complete_at:.2f} s before the loss")
    # A site that was sealed has nothing of its own, and becomes a standby by itself.
    status = old.wait_for_role("fenced", "standby")
    is_fenced = role_of(status) == "fenced"
    audit.check_refusals(old)
    audit.check_branch(old, old_era, complete_at, int(status["branch"]) if is_fenced else None)
    if is_fenced:
        rejoin(world)
    else:
        world.counts["forced from a sealed site"] += 1


def rejoin(world: World) -> None:
    world.note("  kvorum standby rejoin")
    world.standby.insist("standby", "rejoin", "--yes")
    if world.chance(0.4):
        world.linger(SWITCH_S)
        world.disturb()
        world.linger(OUTAGE_S)
        world.mend()


def play(world: World, planned_count: int, forced_count: int) -> None:
    """Raises `Violation` at the first one."""
    audit = Audit(world)
    audit.check()
    switches = [planned] * planned_count + [forced] * forced_count
    world.random.shuffle(switches)
    for number, switch in enumerate(switches, 1):
        world.note(f"switch {number}: {switch.__name__}, to {world.standby.name}")
        switch(world, audit)
        audit.check()
        world.counts[f"{switch.__name__} switches"] += 1
    audit.finish()
