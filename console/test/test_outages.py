"""What the page says while members are killed, paused, partitioned, emptied or full."""

import contextlib
import json
import os
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import takewhile

import pytest
from page import PATIENCE
from playground import CURES, agrees, members_on, playground, tone_of
from store import served
from waiting import NotYet, until

INTERVAL_MS = 1000
# After a recovery, whose first finding the tutorial explains; the others come from a busy machine.
EXPECTED = {"set-aside", "slow-disk", "slow-network"}
# The first five steps of this seed have each kind of fault.
SEED = int(os.environ.get("KVORUM_TEST_SEED", "167"))
SCALE = int(os.environ.get("KVORUM_TEST_SCALE", "1"))
STEPS = 5 * SCALE


@pytest.fixture(scope="module")
def shared():
    with playground() as demo:
        yield demo


@pytest.fixture
def demo(shared, blank):
    yield shared
    blank.driver.get("about:blank")
    shared.heal()


def findings_of(demo):
    return json.loads(demo.run("doctor", "-o", "json"))["findings"]


def ui_of(demo, *names):
    endpoints = ",".join(f"127.0.0.1:{demo.ports[name]}" for name in names)
    return served("ui", "--listen", "127.0.0.1:0", "--endpoints", endpoints)


def test_lone_restarted_member_is_up_and_the_advice_is_to_start_the_others(blank, demo):
    demo.client("node-1").put({"lone": "1"})
    demo.act("kill", *demo.ports)
    demo.act("restart", "node-2")
    demo.settled()
    blank.open(demo.console("node-2"))
    blank.sees("1 of 3 members up · no leader", ".summary")
    blank.sees("Start the missing members", ".findings")
    assert members_on(blank) == {"node-1": "silent", "node-2": "has no leader", "node-3": "silent"}
    blank.photograph("lone-member")
    first = findings_of(demo)[0]
    assert first["problem"].startswith("node-2 finds no leader") and "Start the missing members" in first["advice"]


def test_frozen_cluster_is_not_green_and_old_figures_show_their_age(blank, demo):
    blank.open(demo.url, interval=INTERVAL_MS)
    blank.sees("No problems found")
    demo.act("pause", *demo.ports)
    agrees(blank, "a warning", lambda: tone_of(blank) == "bad" and "No problems found" not in blank.text("main"))
    blank.wait("the age", lambda: re.search(r"figures on this page are from [\d:]+, \d+ s ago", blank.text("main")))
    blank.sees("No member answers", ".summary")
    blank.photograph("frozen")


def test_paused_members_do_not_hold_up_a_new_page(blank, demo):
    demo.act("pause", "node-1", "node-2")
    with ui_of(demo, *demo.ports) as url:
        for console in (url, demo.console("node-3")):
            since = time.monotonic()
            blank.open(console, interval=INTERVAL_MS)
            agrees(blank, "the third member", lambda: "1 of 3 members up" in blank.text(".summary"), since)
            agrees(blank, "its findings", lambda: "This is the view of node-3" in blank.text("main"), since)
        blank.photograph("two-paused")


def test_heading_of_each_view_shows_the_worst_finding(blank, demo):
    blank.open(demo.url, "#/keys")
    # A busy machine may have a slow disk, which is a warning.
    blank.wait("no critical finding", lambda: tone_of(blank) in ("good", "warn"))
    try:
        demo.fill()
        blank.wait("a red heading", lambda: tone_of(blank) == "bad")
        blank.sees("quota", ".heading")
        blank.go("overview")
        blank.wait("one finding", lambda: sum("quota" in found for found in blank.texts(".findings li")) == 1)
        blank.photograph("full")
    finally:
        demo.make_room()
    blank.wait("the end of the alarm", lambda: tone_of(blank) in ("good", "warn"))


def test_kvorum_ui_outlives_its_only_endpoint(blank, demo):
    with ui_of(demo, "node-1") as url:
        blank.open(url)
        blank.is_healthy()
        demo.act("kill", "node-1")
        blank.driver.refresh()
        blank.sees("2 of 3 members up · node-", ".summary")
        blank.sees("node-1 does not answer.", ".findings")
        blank.photograph("one-killed")


def test_rates_say_that_they_lack_a_partitioned_member(blank, demo):
    """That member may still serve local reads, which the others cannot count."""
    demo.act("cut-off", "node-3")
    demo.settled()
    blank.open(demo.console("node-1"))
    blank.wait("the tile", lambda: re.search(r"Reads per second\n[\d.]+\n.*on 2 of 3 members", blank.text(".tiles")))
    blank.wait("the charts", lambda: re.search("Samples of .*node-3 are missing", blank.text("[aria-label=Load]")))


def test_count_comes_from_the_cluster_and_not_from_the_settings(blank, demo):
    def choose(*names):
        blank.click("Settings")
        blank.fill(list="\n".join(f"127.0.0.1:{demo.ports[name]}" for name in names))
        blank.click("Use these members")
        blank.lacks("dialog")

    demo.act("kill", "node-3")
    blank.open(demo.console("node-1"))
    for names in (["node-1"], ["node-1"] * 3):
        choose(*names)
        blank.sees("2 of 3 members up", ".summary")
        assert list(members_on(blank)) == list(demo.ports)
    choose("node-3")
    blank.sees(f"only the addresses in its Settings: 127.0.0.1:{demo.ports['node-3']}", ".findings")


def test_double_click_on_kill_does_not_restart_the_member(blank, demo):
    blank.open(demo.url, "#/raft")
    blank.is_healthy()
    blank.point_at("Kill node-3")
    blank.press_mouse(1)
    blank.wait("the next button", lambda: blank.texts("[data-member=node-3] > .bar button:enabled") == ["Restart"])
    blank.point_at("Restart node-3")
    blank.press_mouse(2)
    assert blank.texts("[data-member=node-3] > .bar button:enabled") == ["Restart"]
    assert demo.states()["node-3"] == "killed"


def test_emptied_members_are_called_waiting_and_leave_the_table_readable(blank, demo):
    """It is the last test with the shared demo, which it leaves without a leader."""
    demo.act("lose-disks")
    blank.open(demo.console("node-1"))
    blank.sees("1 of 3 members up, 2 waiting · no leader", ".summary")
    blank.sees("node-3 runs, but takes no part in the cluster.", ".findings")
    blank.sees("kvorum recover", ".findings .command")
    assert "stopped or hangs" not in blank.text("main") and "`" not in blank.text("main")
    assert blank.run("const table = document.querySelector('.scroll'); return table.scrollWidth <= table.clientWidth")
    blank.photograph("emptied")
    with ui_of(demo, "node-3") as url:
        blank.open(url)
        blank.sees("1 waiting", ".summary")
        assert "no leader" not in blank.text(".summary"), "a waiting member does not report the leader"
        blank.driver.get("about:blank")


@pytest.mark.skipif(SCALE == 1, reason="a long round: .ci/run release console")
def test_lost_disks_spare_a_member_with_all_writes():
    with playground(size=5) as demo:
        demo.client("node-1").put({"earlier": "yes"})
        demo.act("cut-off", "node-1")
        demo.settled()
        # The writes go on to the end, so that the backup lacks the last ones.
        acknowledged = set()
        with ThreadPoolExecutor() as pool:
            losing = pool.submit(demo.act, "lose-disks")
            for key in takewhile(lambda _: not losing.done(), (b"written/%d" % number for number in range(10_000))):
                with contextlib.suppress(NotYet):
                    demo.client("node-2").put({key: "1"})
                    acknowledged.add(key)
                time.sleep(0.02)
            losing.result()
        demo.recover()
        assert acknowledged and acknowledged <= set(demo.client("node-1").values("written/"))
        until("a verified backup", lambda: {found["code"] for found in findings_of(demo)} <= EXPECTED, PATIENCE, 1)


def next_step(chance, states, is_full, is_last):
    """An action of the demo with its member, or a change of the quota."""
    has_quorum = list(states.values()).count("running") >= 2
    if is_last or chance.random() < 0.05:
        return ("lose-disks",)
    if has_quorum and chance.random() < 0.25:
        return ("make_room",) if is_full else ("fill",)
    name = chance.choice(list(states))
    return CURES.get(states[name]) or chance.choice(["kill", "pause", "cut-off"]), name


def severity_by_doctor(demo):
    """The tone of the worst finding of `kvorum doctor`."""
    severities = {found["severity"] for found in findings_of(demo)}
    return "bad" if "critical" in severities else "warn" if severities else "good"


def doctor_spares_running(demo, expected):
    problems = {found["problem"] for found in findings_of(demo)}
    return not any(f"{name} does not answer." in problems for name, shown in expected.items() if shown != "silent")


def shows(page, expected, is_full):
    up = sum(shown not in ("silent", "waiting") for shown in expected.values())
    leaders = [name for name, shown in expected.items() if shown == "leader"]
    summary, findings = page.text(".summary"), page.text(".findings")
    if members_on(page) != expected:
        return False
    if set(expected.values()) == {"silent"}:
        return summary == "No member answers" and tone_of(page) == "bad"
    has_fault = is_full or not set(expected.values()) <= {"leader", "follower"}
    return (
        summary.startswith(f"{up} of 3 members up")
        and (f"{leaders[0]} leads" if leaders else "no leader") in summary
        and all((f"{name} does not answer" in findings) == (shown == "silent") for name, shown in expected.items())
        and (not leaders or ("quota" in findings) == is_full)
        and (tone_of(page) == "bad" if has_fault else tone_of(page) in ("good", "warn"))
    )


def test_open_and_new_pages_agree_with_the_cluster_after_each_seeded_step(blank):
    """With `-s` it prints how long the pages took."""
    chance, is_full = random.Random(SEED), False
    with playground() as demo, ui_of(demo, "node-1") as ui, blank.windows(2) as (own, *watching):
        for window, url in zip(watching, (ui, demo.console("node-1")), strict=True):
            blank.driver.switch_to.window(window)
            blank.open(url, interval=INTERVAL_MS)
            blank.is_healthy()

        for number in range(STEPS):
            if "empty" in demo.states().values():
                demo.recover()
                demo.settled()
            step = next_step(chance, demo.states(), is_full, number == STEPS - 1)
            if step == ("lose-disks",):
                demo.heal()
                demo.make_room()
            if step[0] in ("fill", "make_room"):
                getattr(demo, step[0])()
            else:
                demo.act(*step)
            is_full = step == ("fill",) or (is_full and step[0] not in ("make_room", "lose-disks"))
            expected, since = demo.settled(), time.monotonic()

            def check(since, expected=expected, is_full=is_full, step=step):
                what = f"{expected} after {step} (seed {SEED})"
                return agrees(blank, what, lambda: shows(blank, expected, is_full), since)

            took = []
            for window in watching:
                blank.driver.switch_to.window(window)
                took.append(check(since))
            blank.driver.switch_to.window(own)
            servers = [name for name, shown in expected.items() if shown not in ("silent", "waiting")]
            for url in (*map(demo.console, servers[-1:]), ui):
                since = time.monotonic()
                blank.open(url, interval=INTERVAL_MS)
                took.append(check(since))
            blank.wait("the verdict of doctor", lambda: tone_of(blank) == severity_by_doctor(demo))
            blank.wait("that doctor calls no running member down", partial(doctor_spares_running, demo, expected))
            blank.photograph(f"step-{number}-{step[0]}")
            blank.driver.get("about:blank")
            print(step, *(f"{seconds:.1f} s" for seconds in took))
