"""Plays a runbook on etcd, and then on kvorum as far as etcd has come."""

import argparse
import re
from collections import Counter
from random import Random

from processes import append
from waiting import Violation

from . import refusals
from .installation import Installation
from .steps import BEGINNINGS, STEPS, Step

FAVORED_WEIGHT = 20
WAL_DIR_SHARE = 0.25


def draw_runbook(random: Random, count: int, favor: str | None, skip: str | None) -> list[Step]:
    steps = [step for step in STEPS if not (skip and re.search(skip, step.__name__))]
    weights = [FAVORED_WEIGHT if favor and re.search(favor, step.__name__) else 1 for step in steps]
    return [random.choice(BEGINNINGS), *random.choices(steps, weights, k=count)]


def play_on_etcd(site: Installation, runbook: list[Step], random: Random) -> list[Step]:
    """Returns the steps after which etcd was one cluster with the expected writes."""
    for number, step in enumerate(runbook):
        append(site.journal, f"on etcd, {number}: {step.__name__}")
        try:
            step(site, random)
            site.check_whole()
        except Violation as violation:
            if number == 0:
                raise Violation(f"etcd cannot be installed, so nothing is compared: {violation}") from None
            append(site.journal, f"etcd fails in {step.__name__}: {violation}")
            return runbook[:number]
    return runbook


def play(options: argparse.Namespace) -> None:
    refusals.check_listed()
    random = Random(options.seed)
    runbook = draw_runbook(random, options.steps, options.favor, options.skip)
    has_wal_dir = random.random() < WAL_DIR_SHARE
    before_steps = random.getstate()

    etcd = Installation(None, options.etcd_bin, options.dir, has_wal_dir, refusals.OF_ETCD)
    runbook = play_on_etcd(etcd, runbook, random)
    for host in etcd.hosts:
        host.stop(kills=True)

    random.setstate(before_steps)
    kvorum = Installation(options.program, options.etcd_bin, options.dir, has_wal_dir, refusals.OF_KVORUM)
    for number, step in enumerate(runbook):
        append(kvorum.journal, f"step {number}: {step.__name__}")
        step(kvorum, random)
        kvorum.check_whole()


def summary(journals: list[str]) -> str:
    """Has a line for each way out that was taken, and for each step at which etcd ended a comparison."""
    events = Counter(re.findall(r"way out: \S+|etcd fails in \w+", "".join(journals)))
    return "".join(f"{event} ({count})\n" for event, count in sorted(events.items()))
