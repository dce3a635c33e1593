"""Follows docs/guide/configuration.md. tools/manual/run starts this in a network of its own, with `kvorum` in PATH."""

import os
import tempfile
import unittest
from pathlib import Path

from pages import CHECKOUT
from transcript import Terminal, blocks


class Configuration(unittest.TestCase):
    def test_commands_print_what_the_page_shows(self):
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        terminal = Terminal(home, {"PATH": os.environ["PATH"], "HOME": str(home)})
        self.addCleanup(terminal.close)
        # The page redirects the errors of its background commands, which would explain a mismatch.
        self.addCleanup(terminal.run, "tail -n 20 ./*.log")
        # After a mismatch, the page's member and program are still running.
        self.addCleanup(terminal.run, "jobs -p | xargs -r kill; wait")

        for block in blocks(CHECKOUT / "docs/guide/configuration.md"):
            terminal.follow(block)


if __name__ == "__main__":
    unittest.main()
