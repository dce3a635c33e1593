"""Follows the pages that use `kvorum demo`. The tests of the manual and of the console share it."""

import re
import subprocess
from collections.abc import Callable

from pages import CHECKOUT
from transcript import Block, Terminal, blocks

REVISION_COLUMN = re.compile(r"^\d+\t", re.MULTILINE)
SPAN = re.compile(r"--since \d+ --until \d+")
REVISIONS_OF_ADVICE = re.compile(SPAN.pattern + "…")
RECOVER = re.compile(r"kvorum recover --config \S+")


def tutorial() -> list[Block]:
    """The first block starts the demo."""
    return blocks(CHECKOUT / "docs/guide/tutorial.md")


def readme_and_tutorial() -> list[Block]:
    [readme] = [block for block in blocks(CHECKOUT / "README.md") if "kvorum put" in block.text]
    start, *steps = tutorial()
    # The page says that earlier writes raise the revisions in its output.
    steps = [Block(step.language, REVISION_COLUMN.sub("…\t", step.text)) for step in steps]
    steps = [Block(step.language, REVISIONS_OF_ADVICE.sub("…", step.text)) for step in steps]
    return [start, readme, *steps]


class Demo:
    """The first terminal."""

    def __init__(self, command: str, environment: dict[str, str]) -> None:
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            ["bash", "-c", command], env=environment, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        )
        self.wait_for("Commands here")

    def wait_for(self, text: str) -> str:
        assert self.process.stdout
        for line in self.process.stdout:
            print(f"demo: {line}", end="", flush=True)
            if text in line:
                return line
        raise AssertionError(f"the demo has ended without printing '{text}'")

    def type(self, line: str) -> str:
        """Returns the last line of the response."""
        assert self.process.stdin
        self.process.stdin.write(line)
        self.process.stdin.flush()
        match line.split():
            case ["kill", member]:
                return self.wait_for(f"node-{member} killed")
            case ["restart", member]:
                return self.wait_for(f"node-{member} started")
            case _:
                return self.wait_for("kvorum recover")

    def close(self) -> None:
        self.process.terminate()
        self.process.wait()


def follow(steps: list[Block], terminal: Terminal, instruct_demo: Callable[[str], str]) -> None:
    """Gives the blocks `text` to the demo, and the others to the terminal."""
    response = ""
    for block in steps:
        # The reader copies these commands from an earlier output.
        if block.text.startswith("$ kvorum undo"):
            [span] = SPAN.findall(terminal.outputs[-1])
            terminal.follow(Block(block.language, SPAN.sub(span, block.text)))
        elif RECOVER.search(block.text):
            [command] = RECOVER.findall(response)
            terminal.follow(Block(block.language, RECOVER.sub(command, block.text)))
        elif block.language == "text":
            response = instruct_demo(block.text)
        else:
            terminal.follow(block)
