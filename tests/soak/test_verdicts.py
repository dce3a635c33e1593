"""Plants faults in answers and samples, and checks that the soak test finds each. No member runs."""

import os
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import plot
import verdict
from history import Read, Watched, Written
from ledger import Change, Hold
from recording import DISK, MEMORY, SURVIVOR, Plan, Recording, Sample, line
from referee import Referee
from waiting import Violation

CREATED, UPDATED, OTHER, DELETED = CHANGES = [
    Change(2, "a/key", "one"),
    Change(3, "a/key", "two"),
    Change(4, "b/key", "three"),
    Change(5, "a/key", None),
]
HOUR = Plan(minutes=60, seed=1, is_patient=False, has_leak=False)


def new_referee():
    referee = Referee(Path(os.devnull))
    for change in CHANGES:
        referee.announce({change.key: change.value})
    return referee


class Answers(unittest.TestCase):
    def check(self, answer, is_right):
        """An answer may arrive before the history or after it, so it is submitted twice."""
        referee = new_referee()
        referee.submit("early", answer)
        referee.extend_history(CHANGES)
        referee.submit("late", answer)

        violations = referee.take_tally().violations
        self.assertEqual(len(violations), 0 if is_right else 2, answer)
        self.assertNotIn("Traceback", "".join(violations))
        self.assertTrue(referee.has_checked_all())

    def test_reads_must_have_the_state_of_their_revision(self):
        for name in ("a/key", "a/"):
            self.check(Read(4, name, {"a/key": UPDATED}), True)
            self.check(Read(5, name, {}), True)
            self.check(Read(4, name, {"a/key": CREATED}), False)
            self.check(Read(4, name, {}), False)
            self.check(Read(5, name, {"a/key": UPDATED}), False)

    def test_lost_write_and_false_comparison_are_found(self):
        self.check(Written(3, {"a/key": "two"}, {"a/key": 2}), True)
        self.check(Written(3, {"a/key": "lost"}, {}), False)
        self.check(Written(3, {"a/key": "two"}, {"a/key": 0}), False)

    def test_lost_repeated_reordered_and_foreign_events_are_found(self):
        self.check(Watched(5, 1, "a/", [CREATED, UPDATED, DELETED]), True)
        self.check(Watched(5, 1, "a/", [CREATED, DELETED]), False)
        self.check(Watched(3, 3, "a/", [UPDATED]), False)
        self.check(Watched(5, 1, "a/", [UPDATED, CREATED, DELETED]), False)
        self.check(Watched(5, 1, "a/", CHANGES), False)

    def test_gap_second_application_and_early_expiry_in_the_history_are_found(self):
        for events in ([CREATED, OTHER], [CREATED, replace(CREATED, revision=3)], [*CHANGES, Change(6, "b/key", None)]):
            referee = new_referee()
            referee.extend_history(events)
            self.assertEqual(len(referee.take_tally().violations), 1, events)

    def test_answer_beyond_the_history_stays_unchecked(self):
        referee = new_referee()
        referee.submit("client", Written(6, {"a/key": "lost"}, {}))
        referee.extend_history(CHANGES)
        self.assertFalse(referee.has_checked_all())

    def test_stale_revision_is_found(self):
        referee = new_referee()
        referee.acknowledge(4, known=4)
        self.assertRaises(Violation, referee.acknowledge, 3, known=4)
        self.assertRaises(Violation, referee.acknowledge, 4, known=4, has_written=True)

    def test_second_holder_of_the_lock_is_found(self):
        referee = new_referee()
        referee.held(Hold(1, since=0, until=1))
        referee.held(Hold(2, since=1, until=3))
        self.assertRaises(Violation, referee.held, Hold(3, since=2, until=4))


def hour(curves):
    """`curves` maps a subject and a quantity to a function of the minute. All other resources are constant."""
    samples = []
    for minute in range(1, 61):
        values = {}
        for subject, quantity in verdict.JUDGED:
            values.setdefault(subject, {})[quantity] = curves.get((subject, quantity), lambda _: 100)(minute)
        samples.append(Sample(60 * minute, values, {}, []))
    return Recording(HOUR, [*samples, Sample(3610, {}, {}, [], is_last=True)])


class Resources(unittest.TestCase):
    def test_warm_up_and_cycles_are_no_leak(self):
        curves = {(SURVIVOR, MEMORY): lambda minute: min(minute, 15), (SURVIVOR, DISK): lambda minute: 1 + minute % 3}
        self.assertEqual(verdict.violations(hour(curves)), [])

    def test_each_resource_may_change_by_a_tenth(self):
        for resource in verdict.JUDGED:
            for last, expected in ((109, 0), (111, 1), (89, 1)):
                recording = hour({resource: lambda minute, last=last: last if minute > 45 else 100})
                self.assertEqual(len(verdict.violations(recording)), expected, (resource, last))

    def test_missing_samples_fail(self):
        samples = hour({}).samples
        self.assertTrue(verdict.violations(Recording(HOUR, samples[:-1])))
        self.assertTrue(verdict.violations(Recording(HOUR, samples[30:])))

    def test_wrong_answer_fails_a_short_run(self):
        recording = Recording(replace(HOUR, minutes=1), [Sample(60, {}, {}, ["wrong"], is_last=True)])
        self.assertEqual(verdict.violations(recording), ["wrong"])

    def test_verdict_and_plot_follow_from_the_file(self):
        recording = hour({(SURVIVOR, MEMORY): lambda minute: 100 + minute})
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "samples.jsonl")
            path.write_text("".join(map(line, [recording.plan, *recording.samples])))
            again = Recording.read(path)
        self.assertEqual(verdict.violations(again), ["memory (MiB) of n0: +24.4% from the second quarter to the last"])
        self.assertIn("n0: +24.4%", ElementTree.fromstring(plot.draw(again)).itertext())


if __name__ == "__main__":
    unittest.main()
