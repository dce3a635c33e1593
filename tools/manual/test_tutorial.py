"""Follows docs/guide/tutorial.md. tools/manual/run starts this in a network of its own, with `kvorum` in PATH."""

import os
import tempfile
import unittest
from pathlib import Path

from transcript import Terminal
from tutorial import Demo, follow, tutorial


class Tutorial(unittest.TestCase):
    def test_commands_print_what_the_page_shows(self):
        start, *steps = tutorial()
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        environment = {"PATH": os.environ["PATH"], "HOME": str(home), "TMPDIR": str(home)}
        demo = Demo(start.text, environment)
        self.addCleanup(demo.close)
        terminal = Terminal(home, environment)
        self.addCleanup(terminal.close)

        follow(steps, terminal, demo.type)

        demo.process.communicate("quit\n")
        self.assertEqual(demo.process.returncode, 0)
        self.assertEqual(list(home.iterdir()), [], "the demo deletes its data")


if __name__ == "__main__":
    unittest.main()
