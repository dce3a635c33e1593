"""The verdicts of tests/seeds/run, with shell commands in the place of tests."""

import contextlib
import io
import tempfile
import unittest
from pathlib import Path

from hunt import FAILURES_MAX, Hunt
from subjects import SALT, Subject


def hunt(script, cpu_seconds, variable="SEED"):
    with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()) as printed:
        subject = Subject("shell", ["sh", "-c", script], Path(folder), variable, "again {seed}")
        Hunt(first_seed=7, limit_seconds=1, logs=Path(folder)).spend([subject], cpu_seconds)
    return subject, printed.getvalue()


class Verdicts(unittest.TestCase):
    def test_failure_names_its_seed_and_its_command(self):
        subject, printed = hunt('[ "$SEED" -lt 9 ] || { echo "FAILED: too high"; exit 1; }', 60)
        self.assertEqual((subject.runs, subject.failures), (2 + FAILURES_MAX, FAILURES_MAX))
        self.assertIn("seed 9: too high", printed)
        self.assertIn("repeat: again 9", printed)

    def test_endless_loop_fails_with_its_seed(self):
        self.assertIn("seed 7: it hangs", hunt("while :; do :; done", 1e-9)[1])

    def test_endless_wait_fails_with_its_seed(self):
        self.assertIn("seed 7: it hangs", hunt("sleep 60", 1e-9)[1])

    def test_candidate_without_random_numbers_runs_once(self):
        self.assertEqual(hunt("true", 60, SALT)[0].runs, 1)


if __name__ == "__main__":
    unittest.main()
