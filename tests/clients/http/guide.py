"""The code of docs/guide/http.md, and the processes that run it."""

import os
import re
import subprocess
import sys
from pathlib import Path

from waiting import NotYet, eventually

CHECKOUT = Path(__file__).resolve().parents[3]
PAGE = (CHECKOUT / "docs/guide/http.md").read_text()
[CURL_LINES, EXPORTS] = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
# The first line of each block is a comment with its name.
BLOCKS = dict(re.findall(r"^```(?:python|js)\n(?:#|//) (.*?)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL))


def wait_for(expectation, condition, explain=str):
    """Returns the first true result of `condition`. `explain` describes the state at the deadline."""

    def attempt():
        if result := condition():
            return result
        raise NotYet(explain()[-2000:] or "it did not happen")

    return eventually(expectation, attempt, pause_s=0.1, pause_s_max=0.5)


class Program(subprocess.Popen):
    def __init__(self, command, log, **options):
        self._stdout = log.with_suffix(".out")
        self._stderr = log.with_suffix(".err")
        with self._stdout.open("w") as stdout, self._stderr.open("w") as stderr:
            super().__init__(command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, **options)

    def lines(self):
        """The complete lines of its output so far."""
        assert self.poll() is None, f"{self.args} has ended:\n{self.warnings()}"
        return self.printed()

    def printed(self):
        return self._stdout.read_text().split("\n")[:-1]

    def warnings(self):
        return self._stderr.read_text()

    def wait_for_failure(self, words):
        wait_for(f"{self.args} ends", lambda: self.poll() is not None, self.warnings)
        assert self.returncode == 1
        assert words in self.warnings().splitlines()[-1]

    def wait_for_line(self, line):
        wait_for(f"{self.args} prints {line!r}", lambda: line in self.lines(), self.warnings)


class Programs:
    """A directory with the Python files of the guide."""

    def __init__(self, directory):
        self.directory = directory
        self.variables = {}
        self._started = []
        for name in ("kv.py", "count.py", "flags.py", "register.py", "elect.py", "worker.py"):
            (directory / name).write_text(BLOCKS[name])

    def start(self, command, **variables):
        log = self.directory / f"program-{len(self._started)}"
        self._started.append(Program(command, log, cwd=self.directory, env=os.environ | self.variables | variables))
        return self._started[-1]

    def python(self, urls, *arguments, **variables):
        # Without cached bytecode, each program would spend a second on compiling httpx.
        variables |= {"KV_URLS": ",".join(urls), "PYTHONDONTWRITEBYTECODE": ""}
        return self.start([sys.executable, *arguments], **variables)

    def close(self):
        for program in self._started:
            program.kill()
            program.wait()
