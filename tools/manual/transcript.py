"""Runs the commands of a page as a reader would, and compares their output with the page.

A block `sh` is pasted as a whole, and must succeed. In a block `console`, each line `$ COMMAND` is followed by what it
prints. There `…` stands for any text, and on a line of its own for any number of lines.
"""

import re
import subprocess
import textwrap
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path

PATIENCE_S = 90

# A block in a numbered step is indented.
BLOCK = re.compile(r"^ *```(?P<language>\w*)\n(?P<text>.*?)^ *```$", re.MULTILINE | re.DOTALL)
# These show a state that the cluster reaches by itself, so a reader on a slow machine runs them again.
REPEATABLE = re.compile(r"(tail|kvorum (status|doctor|backup (list|verify)|undo .* --from))\b")
REPORTS_FAILURE = re.compile(r"^(error:|CRITICAL|WARNING)", re.MULTILINE)


class Mismatch(Exception):
    pass


@dataclass(frozen=True)
class Block:
    language: str
    text: str


@dataclass(frozen=True)
class Result:
    output: str
    exit_code: int


def blocks(page: Path, heading: str = "") -> list[Block]:
    """The blocks of a page, or those between this heading and the next one."""
    text = page.read_text()
    if heading:
        text = text.split(f"## {heading}\n")[1].split("\n##")[0]
    return [Block(match["language"], textwrap.dedent(match["text"])) for match in BLOCK.finditer(text)]


def comparable(text: str) -> str:
    """Removes what differs from run to run: times, which member leads, widths of columns, and notes about retries."""
    text = re.sub(r"\d{4}-\d\d-\d\dT[\d:]+Z", "TIME", text)
    text = re.sub(r"\b(leader|follower)\b", "ROLE", text)
    lines = [" ".join(line.split()) for line in text.splitlines() if not line.startswith("no answer yet")]
    return "".join(f"{line}\n" for line in lines if line)


def matches(printed: str, result: Result) -> bool:
    pattern = "".join(
        r"(.*\n)*" if line == "…" else re.escape(line).replace("…", ".*") + r"\n"
        for line in comparable(printed).splitlines()
    )
    should_fail = bool(REPORTS_FAILURE.search(printed))
    return (result.exit_code != 0) == should_fail and bool(re.fullmatch(pattern, comparable(result.output)))


class Reader(ABC):
    """Follows blocks at a place where commands can be entered."""

    @abstractmethod
    def run(self, commands: str) -> Result: ...

    def expect(self, command: str, printed: str) -> None:
        deadline = time.monotonic() + (PATIENCE_S if REPEATABLE.match(command) else 0)
        while not matches(printed, result := self.run(command)):
            if time.monotonic() >= deadline:
                raise Mismatch(
                    f"$ {command}\nends with {result.exit_code}, and prints:\n{result.output}the page has:\n{printed}"
                )
            time.sleep(0.5)

    def follow(self, block: Block) -> None:
        if block.language == "sh":
            self.expect(block.text, "…")
        elif block.language == "console" and block.text.startswith("$ "):
            for step in re.split(r"^\$ ", block.text, flags=re.MULTILINE)[1:]:
                command, _, printed = step.partition("\n")
                self.expect(command, printed)
        else:
            raise Mismatch(f"cannot run this block of `{block.language}`:\n{block.text}")


class Terminal(Reader):
    """One shell, which keeps its variables and its directory from block to block."""

    END = "end of command, exit code "

    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        self.outputs: list[str] = []
        """The output of each command so far, including the attempts that `expect` has retried."""
        self.shell = subprocess.Popen(
            ["bash"],
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def close(self) -> None:
        self.shell.communicate()

    def run(self, commands: str) -> Result:
        assert self.shell.stdin and self.shell.stdout
        print(f"$ {commands.strip()}", flush=True)
        # The trap also notices a failure in the middle of a block or a loop.
        self.shell.stdin.write("failed=0; trap 'failed=$?' ERR\n")
        self.shell.stdin.write(f"{{\n{commands}\n}} </dev/null\n")
        self.shell.stdin.write(f"printf '\\n{self.END}%s\\n' $(($? ? $? : failed))\n")
        self.shell.stdin.flush()
        output = ""
        for line in self.shell.stdout:
            if line.startswith(self.END):
                print(output.strip(), flush=True)
                self.outputs.append(output)
                return Result(output, int(line.removeprefix(self.END)))
            output += line
        raise Mismatch(f"the shell has ended at:\n{commands}\n{output}")
