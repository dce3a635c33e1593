"""Follows docs/tutorial.md. tools/manual/run starts this in a network of its own, with `kvorum` in PATH."""

import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from pages import CHECKOUT
from transcript import Block, Terminal, blocks

REVISION_COLUMN = re.compile(r"^\d+\t", re.MULTILINE)
SPAN = re.compile(r"--since \d+ --until \d+")
REVISIONS_OF_ADVICE = re.compile(SPAN.pattern + "…")


class Demo:
    """The first terminal."""

    def __init__(self, command, environment):
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            ["bash", "-c", command], env=environment, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        )
        self.wait_for("Commands here")

    def wait_for(self, text):
        for line in self.process.stdout:
            print(f"demo: {line}", end="", flush=True)
            if text in line:
                return
        raise AssertionError(f"the demo has ended without printing '{text}'")

    def type(self, line):
        self.process.stdin.write(line)
        self.process.stdin.flush()
        action, member = line.split()
        self.wait_for(f"node-{member} {'killed' if action == 'kill' else 'started'}")


class Tutorial(unittest.TestCase):
    def test_commands_print_what_the_page_shows(self):
        start, *steps = blocks(CHECKOUT / "docs/tutorial.md")
        self.follow(start, steps)

    def test_commands_work_after_those_of_the_readme(self):
        [readme] = [block for block in blocks(CHECKOUT / "README.md") if "kvorum put" in block.text]
        start, *steps = blocks(CHECKOUT / "docs/tutorial.md")
        # The page says that earlier writes raise the revisions in its output.
        steps = [Block(step.language, REVISION_COLUMN.sub("…\t", step.text)) for step in steps]
        steps = [Block(step.language, REVISIONS_OF_ADVICE.sub("…", step.text)) for step in steps]
        self.follow(start, [readme, *steps])

    def follow(self, start, steps):
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        environment = {"PATH": os.environ["PATH"], "HOME": str(home), "TMPDIR": str(home)}
        demo = Demo(start.text, environment)
        # After a failure, the next test needs the ports.
        self.addCleanup(demo.process.wait)
        self.addCleanup(demo.process.terminate)
        terminal = Terminal(home, environment)
        self.addCleanup(terminal.close)

        for block in steps:
            if block.language == "text":
                demo.type(block.text)
            elif block.text.startswith("$ kvorum undo"):
                # The reader copies the command that `history` has printed.
                [span] = SPAN.findall(terminal.outputs[-1])
                terminal.follow(Block(block.language, SPAN.sub(span, block.text)))
            else:
                terminal.follow(block)

        demo.process.communicate("quit\n")
        self.assertEqual(demo.process.returncode, 0)
        self.assertEqual(list(home.iterdir()), [], "the demo deletes its data")


if __name__ == "__main__":
    unittest.main()
